"""Records the timers of asyncio that fire while a function has an open call, and orders them on replay.

Each call, outcome and fired timer has a time on the function's clock. A replay jumps from one such time to the next,
so they come in the same order, and it waits for none of them. A timer has no name, so it is recognized by its delay.
One that is not on record runs in real time: it may limit work that the function does outside of steps.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from gossamer.mesh.extensions.tasks.journal.entries import FIRED_TIMERS_MAX, FiredTimer, Paced
from gossamer.mesh.extensions.tasks.journal.operation_names import is_unnamed
from gossamer.transport.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.execution.scheduler import Timer

SAME_MS = 20  # timers that are due within this time fire together
NEAR_MS = 1000  # entries of format 3 have no delay: each timer that is due so near their time counts as fired
DEADLINES_MAX = 8  # the last ones, which a later timer may share
OUTCOMES_MAX = 1000  # since the last timer; those before them are not recorded
TICKS_MAX = 100  # timers of one branch between two calls, so that a loop with ``asyncio.sleep`` fills no journal
ENTRY_BYTES_MAX = 40 << 10  # size of the calls in one entry
CALL_OVERHEAD_BYTES = 24  # what a call takes in an entry beside its name
ENTRY_TIMERS_MAX = 500


class CallTimes(NamedTuple):
    """When the function made a call, and when it saw its outcome or had cancelled it."""

    called_ms: int
    seen_ms: int | None  # None: the call was still open at the last timer


class TimerStart(NamedTuple):
    """What is known of a timer when it starts. The fields are as in ``FiredTimer``."""

    due_ms: int
    delay_ms: int
    first_delay_ms: int
    outcome_ms: int


class FunctionClock:
    """Milliseconds since the start of a function, with those that a replay has skipped. ``now`` is the loop's time."""

    def __init__(self, now: float) -> None:
        self.outcome_ms = 0  # when the function saw its last outcome
        self._began = now
        self._first_delays: dict[int, int] = {}  # by deadline

    def read(self, now: float) -> int:
        return round((now - self._began) * 1000)

    def set(self, now: float, to_ms: int) -> None:
        self._began = now - to_ms / 1000

    def start_timer(self, now: float, delay: float) -> TimerStart:
        """Describe a timer that starts now."""
        delay_ms = max(0, round(delay * 1000))
        due_ms = self.read(now + max(0.0, delay))
        delays = self._first_delays
        first_delay_ms = delays.get(due_ms) or delays.get(due_ms - 1) or delays.get(due_ms + 1) or delay_ms
        delays[due_ms] = first_delay_ms
        if len(delays) > DEADLINES_MAX:
            del delays[min(delays)]
        return TimerStart(due_ms, delay_ms, first_delay_ms, self.outcome_ms)


class Pace:
    """Records and replays the timers of one run of the function of ``step``, beginning with those in ``recorded``.

    ``has_ended`` returns whether an operation has an outcome or a cancel on record. A retry clears some of these.
    """

    def __init__(
        self, step: str, clock: FunctionClock, recorded: Paced | None, has_ended: Callable[[str], bool]
    ) -> None:
        self._step = step
        self._clock = clock
        self._has_ended = has_ended
        self._open: dict[str, int] = {}  # when each open call was made
        self._call_ms = 0  # time of the last call
        self._fired_ms = -1  # time of the last timer

        # What the journal lacks. It is written only after a timer has fired, so most functions write nothing.
        self._new_timers: list[FiredTimer] = []
        self._new_calls: dict[str, CallTimes] = {}
        self._recent_open: dict[str, None] = {}  # calls that began after the last timer
        self._recent_ended: BoundedDict[str, CallTimes] = BoundedDict(OUTCOMES_MAX)
        self._ticks = Counter[object]()
        self._leader: tuple[TimerStart, FiredTimer] | None = None  # the first of the timers that fired together last

        # What the replay has yet to repeat.
        self._earlier_calls: dict[str, CallTimes] = {}
        self._earlier_timers: deque[FiredTimer] = deque()
        self._coming: dict[str, int] = {}  # when each open call has ended
        self._repeated_calls: set[int] = set()  # their times
        if recorded is not None:
            self._read(recorded)
        self._has_unnamed = any(map(is_unnamed, self._earlier_calls))  # if not, a checkpoint need not search for them

    def _read(self, recorded: Paced) -> None:
        self._earlier_calls = {name: CallTimes(*times) for name, times in recorded.calls.items()}
        called = sorted(times.called_ms for times in self._earlier_calls.values())
        for fired in sorted(recorded.fired or (), key=lambda fired: fired.at_ms):
            if fired.delay_ms is None:
                index = bisect_left(called, fired.at_ms)
                fired = fired._replace(call_ms=called[index - 1] if index else 0)
            self._earlier_timers.append(fired)

    @property
    def is_replaying(self) -> bool:
        """Whether recorded timers have yet to fire."""
        return bool(self._earlier_timers)

    def forget(self) -> None:
        """Drop the times of the earlier run, since the function no longer follows it."""
        self._earlier_calls.clear()
        self._earlier_timers.clear()
        self._coming.clear()
        self._recent_open = dict.fromkeys(self._open)

    # -- calls -------------------------------------------------------------------------------------------------------

    def begin(self, operation: str, now: float) -> None:
        """Note that the function calls ``operation``."""
        self._has_unnamed |= is_unnamed(operation)
        earlier = self._earlier_calls.pop(operation, None)
        if earlier is None:
            called_ms = self._time_after_timers(now)
            self._recent_open[operation] = None
        else:
            called_ms = earlier.called_ms
            self._clock.set(now, called_ms)
            self._repeated_calls.add(called_ms)
            if earlier.seen_ms is not None and self._has_ended(operation):
                self._coming[operation] = earlier.seen_ms
            elif earlier.seen_ms is not None:
                self._new_calls[operation] = CallTimes(called_ms, seen_ms=None)
        self._open[operation] = called_ms
        self._call_ms = max(self._call_ms, called_ms)

    def saw(self, operation: str, now: float) -> None:
        """Note that the function receives the outcome of ``operation``."""
        seen_ms = self._coming.get(operation, inf)
        # A timer that the function has not started again by now must not be mistaken for a later one.
        timers = self._earlier_timers
        while timers and timers[0].at_ms < seen_ms and timers[0].call_ms <= self._call_ms:
            timers.popleft()
        self._leader = None
        self._clock.outcome_ms = self._close(operation, now)

    def end(self, operation: str, now: float) -> None:
        """Note that the call has ended, with or without an outcome."""
        if operation in self._open:
            self._close(operation, now)

    def _close(self, operation: str, now: float) -> int:
        called_ms = self._open.pop(operation, 0)
        seen_ms = self._coming.pop(operation, None)
        if seen_ms is not None:
            self._clock.set(now, seen_ms)
            return seen_ms
        seen_ms = self._time_after_timers(now)
        if operation in self._recent_open:
            del self._recent_open[operation]
            self._recent_ended[operation] = CallTimes(called_ms, seen_ms)
        else:
            self._new_calls[operation] = CallTimes(called_ms, seen_ms)
        return seen_ms

    def _time_after_timers(self, now: float) -> int:
        """Return the time for a call or an outcome. At equal times a timer counts as the later one."""
        return max(self._clock.read(now), self._fired_ms + 1)

    def checkpoint(self) -> None:
        """Drop the times of unnamed waits. They are numbered anew from here, so later ones would get these times."""
        if not self._has_unnamed:
            return
        for calls in (self._recent_ended, self._new_calls, self._earlier_calls):
            for operation in [*filter(is_unnamed, calls)]:
                if operation not in self._open:
                    del calls[operation]
        self._has_unnamed = any(map(is_unnamed, self._open))

    # -- timers ------------------------------------------------------------------------------------------------------

    def next_timer(self, pending: Callable[[], Iterable[Timer]]) -> Timer | None:
        """Return the timer that the earlier run saw next, or None if a call or an outcome has to come first."""
        next_end_ms = min(self._coming.values(), default=inf)
        for fired in self._timers_reached():
            if fired.at_ms >= next_end_ms:
                break
            for timer in pending():
                # Many timers can be near a time without a delay, also one that an outcome came just in time for.
                if _is_same(timer.start, fired) and (fired.delay_ms is not None or timer.start.due_ms < next_end_ms):
                    return timer
        return None

    def _timers_reached(self) -> Iterable[FiredTimer]:
        """Yield the recorded timers whose last call was repeated. Those that a checkpoint skips never are."""
        for fired in self._earlier_timers:
            if fired.call_ms > self._call_ms:
                return
            if fired.call_ms in self._repeated_calls:
                yield fired

    def fired(self, start: TimerStart, branch: object, now: float) -> int | None:
        """Note that a timer of ``branch`` fires. Return its time if it is on record, or will be."""
        for earlier in self._timers_reached():
            if _is_same(start, earlier):
                if earlier.delay_ms is not None:
                    self._earlier_timers.remove(earlier)
                self._clock.set(now, earlier.at_ms if earlier.delay_ms is not None else start.due_ms)
                self._fired_ms = earlier.at_ms
                return earlier.at_ms
        is_full = len(self._new_timers) >= FIRED_TIMERS_MAX or self._ticks[branch] >= TICKS_MAX
        # Without an open call it races with nothing. And amid a replay it would contradict the recorded order.
        if not self._open or self._coming or is_full:
            return None
        self._ticks[branch] += 1
        record = self._record_of(start, now)
        self._fired_ms = record.at_ms
        self._new_timers.append(record)
        self._new_calls.update(self._recent_ended)
        for operation in self._recent_open:
            self._new_calls[operation] = CallTimes(self._open[operation], seen_ms=None)
        self._recent_ended.clear()
        self._recent_open = {}
        return record.at_ms

    def _record_of(self, start: TimerStart, now: float) -> FiredTimer:
        at_ms = max(self._clock.read(now), self._call_ms, self._clock.outcome_ms)
        record = FiredTimer(at_ms, start.delay_ms, start.first_delay_ms, start.outcome_ms, self._call_ms)
        if self._leader is not None:
            first, first_record = self._leader
            was_pending = start.due_ms - start.delay_ms < first_record.at_ms
            if was_pending and abs(start.due_ms - first.due_ms) < SAME_MS:
                # A replay may start them in another order, so none can wait for what another one has caused.
                return record._replace(at_ms=first_record.at_ms, call_ms=first_record.call_ms)
        self._leader = (start, record)
        return record

    def entries(self) -> list[Paced]:
        """Return the entries that the caller has to write. There are none unless a timer has fired since the last."""
        timers = self._new_timers
        if not timers:
            return []
        entries = []
        calls: dict[str, tuple[int, int | None]] = {}
        entry_bytes = 0
        for name, times in self._new_calls.items():
            call_bytes = len(name.encode()) + CALL_OVERHEAD_BYTES
            if calls and entry_bytes + call_bytes > ENTRY_BYTES_MAX:
                entries.append(Paced(self._step, calls, timers=[], fired=[]))
                calls = {}
                entry_bytes = 0
            calls[name] = times
            entry_bytes += call_bytes
        for start in range(0, len(timers), ENTRY_TIMERS_MAX):
            fired = timers[start : start + ENTRY_TIMERS_MAX]
            entries.append(Paced(self._step, calls, timers=sorted({timer.at_ms for timer in fired}), fired=fired))
            calls = {}
        self._new_calls = {}
        self._new_timers = []
        self._ticks.clear()
        return entries


def _is_same(start: TimerStart, fired: FiredTimer) -> bool:
    """Return whether a timer of this run is the one on record."""
    if fired.delay_ms is None:
        # After a checkpoint the clock jumps at the first call, and a timer around that call has started before.
        due_times = (start.due_ms, start.due_ms if start.outcome_ms else fired.call_ms + start.delay_ms)
        return any(abs(due_ms - fired.at_ms) <= NEAR_MS for due_ms in due_times)
    if start.outcome_ms > fired.outcome_ms:
        return False
    return is_same_delay(start.delay_ms, fired.delay_ms) or is_same_delay(start.delay_ms, fired.first_delay_ms)


def is_same_delay(delay_ms: int, recorded_ms: int) -> bool:
    """Compare with a tolerance: ``asyncio.timeout`` passes a deadline, which shortens its delay slightly."""
    return abs(delay_ms - recorded_ms) <= min(1 + delay_ms // 50, NEAR_MS // 4)
