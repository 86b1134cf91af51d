"""Lets the timers of asyncio fire on replay as they did before.

On replay outcomes come at once, while timers start anew. So a timer that began later could fire before one that began
earlier, or before an outcome that once was in time. Therefore a call or a cancel that follows a timer records when the
function saw its outcomes. While a timer is pending that led to one, a replay delivers them at that pace again. At
other times it skips ahead, so it takes no longer than those timers do.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable

from mesh.work.tasks.journal.entries import Paced, is_unnamed

NEAR_MS = 1000  # a timer that is due so near a recorded time counts as the one that fired; a busy loop is late
SAME_MS = 20  # what follows an outcome or a timer within this time needs no record of its own
EARLY_MS = 2  # a replayed outcome rather comes before its own time limit than behind it
OUTCOMES_MAX = 1000  # since the last timer; those before them are not recorded, and are replayed at once
ENTRY_BYTES_MAX = 40 << 10


class Pace:
    """The times of one run of the function of ``step``, which began at ``now``. ``recorded``: of an earlier run.
    ``timers`` returns when the function's timers are due. Arguments and results are seconds of one monotonic clock."""

    def __init__(self, step: str, recorded: Paced | None, now: float, timers: Callable[[], Iterable[float]]) -> None:
        self._step, self._timers = step, timers
        self._began = self._replay_began = now  # the second moves back when time is skipped
        self._open: dict[str, int] = {}  # when each was called
        self._unmarked: dict[str, None] = {}  # of these: those that began after the last timer
        self._recent: dict[str, tuple[int, int | None]] = {}  # calls that have ended since the last timer
        self._calls: dict[str, tuple[int, int | None]] = {}  # to be recorded
        self._fired: list[int] = []  # the same
        self._last_fired_ms, self._is_first = -SAME_MS, True
        self._earlier = {} if recorded is None else dict(recorded.calls)
        self._earlier_fired = [] if recorded is None else sorted(recorded.timers)
        self._has_unnamed = any(map(is_unnamed, self._earlier))  # since the last checkpoint

    def forget(self) -> None:
        """The function does not follow the earlier run any more."""
        self._earlier, self._earlier_fired = {}, []

    # -- this run ----------------------------------------------------------------------------------------------------

    def begin(self, operation: str, now: float) -> None:
        """The function calls ``operation``. If that was much later before, a checkpoint has skipped the time."""
        self._open[operation], self._unmarked[operation] = self._ms(now), None
        self._has_unnamed |= is_unnamed(operation)
        called_ms, _ = self._earlier.get(operation, (0, None))
        if called_ms > self._replay_ms(now) + NEAR_MS:
            self._replay_began = now - called_ms / 1000

    def saw(self, operation: str, now: float) -> None:
        """The function gets its outcome."""
        times = self._open.get(operation, 0), self._ms(now)
        (self._recent if operation in self._unmarked else self._calls)[operation] = times
        if len(self._recent) > OUTCOMES_MAX:
            del self._recent[next(iter(self._recent))]
        if (seen_ms := self._seen_ms(operation)) is not None:
            self._replay_began = now - seen_ms / 1000
        self._earlier.pop(operation, None)

    def end(self, operation: str) -> None:
        self._open.pop(operation, None)
        self._unmarked.pop(operation, None)

    def fired(self, now: float) -> None:
        """The function calls or cancels, and a timer may be the cause."""
        if self._ms(now) - self._last_fired_ms >= SAME_MS:
            self._last_fired_ms = self._ms(now)
            self._fired.append(self._last_fired_ms)
            self._calls |= self._recent | {each: (self._open[each], None) for each in self._unmarked}
            self._recent, self._unmarked = {}, {}

    def checkpoint(self) -> None:
        """Names of waits are used again from here."""
        if not self._has_unnamed:
            return
        for times in (self._recent, self._calls, self._earlier):
            for each in [*filter(is_unnamed, times)]:
                del times[each]
        self._has_unnamed = any(map(is_unnamed, self._open))

    def entries(self) -> list[Paced]:
        """What was not recorded yet, if a timer has fired since."""
        if not self._fired:
            return []
        parts, size = [Paced(self._step, {}, [], self._is_first)], 0
        for name, times in self._calls.items():
            if (size := size + len(name.encode()) + 24) > ENTRY_BYTES_MAX and parts[-1].calls:
                parts.append(Paced(self._step, {}, [], False))
                size = len(name.encode()) + 24
            parts[-1].calls[name] = times
        parts[-1].timers.extend(self._fired[:OUTCOMES_MAX])
        for at in range(OUTCOMES_MAX, len(self._fired), OUTCOMES_MAX):
            parts.append(Paced(self._step, {}, self._fired[at : at + OUTCOMES_MAX], False))
        self._calls, self._fired, self._is_first = {}, [], False
        return parts

    def _ms(self, now: float) -> int:
        return round((now - self._began) * 1000)

    # -- the earlier run ---------------------------------------------------------------------------------------------

    def is_early(self, operation: str, now: float) -> bool:
        """Whether that outcome came later in the earlier run."""
        return self._left_s(operation, now) > 0

    def wait_s(self, operation: str, now: float) -> float:
        """For how long to hold that outcome before asking again. Ask when all earlier ones have passed."""
        due = self._next_due()
        return 0.0 if due is None else min(self._left_s(operation, now), max(0.0, due - now) + EARLY_MS / 1000)

    def _replay_ms(self, now: float) -> int:
        return round((now - self._replay_began) * 1000)

    def _seen_ms(self, operation: str) -> int | None:
        if operation not in self._earlier or not self._earlier_fired:
            return None
        _, seen_ms = self._earlier[operation]
        return self._earlier_fired[-1] + SAME_MS if seen_ms is None else seen_ms

    def _left_s(self, operation: str, now: float) -> float:
        return max(0, (self._seen_ms(operation) or 0) - EARLY_MS - self._replay_ms(now)) / 1000

    def _next_due(self) -> float | None:
        """The next timer of the function among those that have fired in the earlier run."""
        return min(filter(self._has_fired, self._timers()), default=None)

    def _has_fired(self, due: float) -> bool:
        at = bisect_left(fired := self._earlier_fired, self._replay_ms(due) - NEAR_MS)
        return at < len(fired) and fired[at] <= self._replay_ms(due) + NEAR_MS
