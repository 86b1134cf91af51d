"""Lets the timers of asyncio fire on replay as they did before.

On replay outcomes come at once, while timers start anew. So a timer that began later could fire before one that began
earlier, or before an outcome that once was in time. Therefore a call or a cancel that follows a timer records when the
function saw its outcomes. While a timer is pending that led to one, a replay delivers them at that pace again. At
other times it skips ahead, so it takes no longer than those timers do.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import NamedTuple

from mesh.work.tasks.journal.entries import Paced, is_unnamed

NEAR_MS = 1000  # a timer that is due so near a recorded time counts as the one that fired; a busy loop is late
SAME_MS = 20  # what follows an outcome or a timer within this time needs no record of its own
EARLY_MS = 2  # a replayed outcome rather comes before its own time limit than behind it
OUTCOMES_MAX = 1000  # since the last timer; those before them are not recorded, and are replayed at once
ENTRY_BYTES_MAX = 40 << 10  # of the calls in one entry
CALL_OVERHEAD_BYTES = 24  # what a call takes in an entry beside its name
ENTRY_TIMERS_MAX = 1000


class CallTimes(NamedTuple):
    """When the function made a call and saw its outcome, counted from the function's start."""

    called_ms: int
    seen_ms: int | None  # None: the call was still open at the last timer


class Pace:
    """Records the times of one run of a function, and compares them with those of an earlier run.

    The function is that of ``step``, and began at ``now``. ``recorded`` has the times of the earlier run. ``timers``
    returns when the function's timers are due. Arguments and results are seconds of one monotonic clock.
    """

    def __init__(self, step: str, recorded: Paced | None, now: float, timers: Callable[[], Iterable[float]]) -> None:
        self._step = step
        self._timers = timers
        self._began = now
        self._open: dict[str, int] = {}  # when each open call was made
        # Calls that began after the last timer. They are recorded only if another one fires, so a function without
        # timers adds nothing to its journal.
        self._recent_open: dict[str, None] = {}
        self._recent_ended: dict[str, CallTimes] = {}
        self._calls_to_record: dict[str, CallTimes] = {}
        self._timers_to_record: list[int] = []
        self._last_fired_ms = -SAME_MS
        self._is_first_entry = True
        self._replay_began = now  # the origin of the earlier run's times; it moves back when time is skipped
        self._earlier_calls: dict[str, CallTimes] = {}
        self._earlier_timers: list[int] = []
        if recorded is not None:
            self._earlier_calls = {name: CallTimes(*times) for name, times in recorded.calls.items()}
            self._earlier_timers = sorted(recorded.timers)
        self._has_unnamed = any(map(is_unnamed, self._earlier_calls))  # if not, a checkpoint need not search for them

    def forget(self) -> None:
        """Drop the times of the earlier run, since the function no longer follows it."""
        self._earlier_calls = {}
        self._earlier_timers = []

    # -- this run ----------------------------------------------------------------------------------------------------

    def begin(self, operation: str, now: float) -> None:
        """Note that the function calls ``operation``."""
        self._open[operation] = self._elapsed_ms(now)
        self._recent_open[operation] = None
        self._has_unnamed |= is_unnamed(operation)
        earlier = self._earlier_calls.get(operation)
        called_ms = 0 if earlier is None else earlier.called_ms
        if called_ms > self._replay_ms(now) + NEAR_MS:
            # A checkpoint has skipped the work before this call. Its time is skipped too, or no timer would match.
            self._replay_began = now - called_ms / 1000

    def saw(self, operation: str, now: float) -> None:
        """Note that the function receives the outcome of ``operation``."""
        times = CallTimes(self._open.get(operation, 0), self._elapsed_ms(now))
        if operation in self._recent_open:
            self._recent_ended[operation] = times
        else:
            self._calls_to_record[operation] = times
        if len(self._recent_ended) > OUTCOMES_MAX:
            oldest = next(iter(self._recent_ended))
            del self._recent_ended[oldest]
        seen_ms = self._earlier_seen_ms(operation)
        if seen_ms is not None:
            # Both runs are at the same point now, so a timer that starts here is due at its recorded time.
            self._replay_began = now - seen_ms / 1000
        self._earlier_calls.pop(operation, None)

    def end(self, operation: str) -> None:
        """Note that the call has ended, with or without an outcome."""
        self._open.pop(operation, None)
        self._recent_open.pop(operation, None)

    def fired(self, now: float) -> None:
        """Note that the function makes a call or a cancel that a timer may have caused."""
        fired_ms = self._elapsed_ms(now)
        if fired_ms - self._last_fired_ms < SAME_MS:
            return
        self._last_fired_ms = fired_ms
        self._timers_to_record.append(fired_ms)
        self._calls_to_record.update(self._recent_ended)
        for operation in self._recent_open:
            self._calls_to_record[operation] = CallTimes(self._open[operation], seen_ms=None)
        self._recent_ended = {}
        self._recent_open = {}

    def checkpoint(self) -> None:
        """Drop the times of unnamed waits. They are numbered anew from here, so later ones would get these times."""
        if not self._has_unnamed:
            return
        for calls in (self._recent_ended, self._calls_to_record, self._earlier_calls):
            for operation in [*filter(is_unnamed, calls)]:
                del calls[operation]
        self._has_unnamed = any(map(is_unnamed, self._open))

    def entries(self) -> list[Paced]:
        """Return the entries that the caller has to write. There are none unless a timer has fired since the last."""
        timers = self._timers_to_record
        if not timers:
            return []
        entry = Paced(self._step, calls={}, timers=[], is_first=self._is_first_entry)
        entries = [entry]
        entry_bytes = 0
        for name, times in self._calls_to_record.items():
            call_bytes = len(name.encode()) + CALL_OVERHEAD_BYTES
            if entry.calls and entry_bytes + call_bytes > ENTRY_BYTES_MAX:
                entry = Paced(self._step, calls={}, timers=[], is_first=False)
                entries.append(entry)
                entry_bytes = 0
            entry.calls[name] = times
            entry_bytes += call_bytes
        entry.timers.extend(timers[:ENTRY_TIMERS_MAX])
        for start in range(ENTRY_TIMERS_MAX, len(timers), ENTRY_TIMERS_MAX):
            entries.append(Paced(self._step, calls={}, timers=timers[start : start + ENTRY_TIMERS_MAX], is_first=False))
        self._calls_to_record = {}
        self._timers_to_record = []
        self._is_first_entry = False
        return entries

    def _elapsed_ms(self, now: float) -> int:
        return round((now - self._began) * 1000)

    # -- the earlier run ---------------------------------------------------------------------------------------------

    def is_early(self, operation: str, now: float) -> bool:
        """Return whether that outcome came later in the earlier run."""
        return self._early_by_s(operation, now) > 0

    def wait_s(self, operation: str, now: float) -> float:
        """Return how long to hold that outcome before asking again. Ask when all earlier ones have been delivered."""
        next_due = min(filter(self._has_fired_before, self._timers()), default=None)
        if next_due is None:
            # The outcome can overtake no timer that matters, so the replay skips ahead.
            return 0.0
        # That timer may be the last one, and then the rest of the wait is skipped.
        until_fired_s = max(0.0, next_due - now) + EARLY_MS / 1000
        return min(self._early_by_s(operation, now), until_fired_s)

    def _replay_ms(self, now: float) -> int:
        """Return the time of the earlier run that corresponds to ``now``."""
        return round((now - self._replay_began) * 1000)

    def _earlier_seen_ms(self, operation: str) -> int | None:
        """Return when the earlier run saw that outcome, or None if it needs no pacing."""
        earlier = self._earlier_calls.get(operation)
        if earlier is None or not self._earlier_timers:
            return None
        if earlier.seen_ms is None:
            # Any time after the last timer keeps the order.
            return self._earlier_timers[-1] + SAME_MS
        return earlier.seen_ms

    def _early_by_s(self, operation: str, now: float) -> float:
        seen_ms = self._earlier_seen_ms(operation) or 0
        return max(0, seen_ms - EARLY_MS - self._replay_ms(now)) / 1000

    def _has_fired_before(self, due: float) -> bool:
        """Return whether the earlier run had a timer near ``due``. Only its time identifies a timer across runs."""
        due_ms = self._replay_ms(due)
        index = bisect_left(self._earlier_timers, due_ms - NEAR_MS)
        return index < len(self._earlier_timers) and self._earlier_timers[index] <= due_ms + NEAR_MS
