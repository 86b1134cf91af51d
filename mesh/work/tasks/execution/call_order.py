"""Keeps the order between what a function does by itself and the outcomes that it sees.

A function may call B while A is open, as after ``asyncio.wait([a], timeout=1)`` has given up. On replay A's outcome
is there at once, so the function would take the other branch. Therefore such calls are recorded, each with the last
outcome that came before it. On replay an outcome is held back until the calls that came before it were made again.
A cancel beside other open calls counts as such a call, and the cancelled one waits until it is cancelled again.

That may never happen: the code has changed, or an error did not recur. It may also take much longer than it did, since
a timer of asyncio starts anew while the outcomes come at once. So a wait lasts while the function has such a timer.
``pace`` keeps such timers in their order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf

from mesh.base.loggers import escaping_logger
from mesh.work.tasks.execution.loop_timers import due_times, next_timer
from mesh.work.tasks.execution.pace import SAME_MS, Pace
from mesh.work.tasks.execution.replay import LOOK_S, Operation, Patience
from mesh.work.tasks.journal.entries import CANCEL, AnyEntry, Called, Cancelled, Cleared
from mesh.work.tasks.journal.interface import Journal

LOGGED_S = 60.0  # a longer wait is logged, since the task seems to hang meanwhile

SCOPE: ContextVar[object] = ContextVar("gossamer.scope", default=None)
"""The ``scope`` of the function whose own code is running; None inside its calls of the context."""

log = escaping_logger("gossamer.tasks")


class CallOrder:
    """The calls of one attempt outside of steps, or those of one try of ``step``, since the loop time ``began``.
    A function that makes one call at a time writes no entry for it. ``add`` writes an entry."""

    def __init__(
        self, journal: Journal, add: Callable[[AnyEntry], object], scope: object, began: float, step: str = ""
    ) -> None:
        self._journal, self._add, self.scope, self._began, self._step = journal, add, scope, began, step
        self._loop, status = asyncio.get_running_loop(), journal.status
        self._last, self._last_at = "", began  # the outcome that the function saw last
        self.pace = Pace(step, status.paces.get(step), began, lambda: due_times(SCOPE, scope) or ())
        self.pacing = 0  # outcomes that wait for their time
        self._open: dict[Operation, None] = {}
        self._alone: Called | None = None  # the only open call, while it is not recorded
        self._missing = {
            name: each for name, each in status.calls.get(step, {}).items()
            if not each.after or each.after in status.outcomes
        }  # fmt: skip
        self._expected = [
            (status.outcomes[each.after].position if each.after else 0, name) for name, each in self._missing.items()
        ]
        heapify(self._expected)
        self._held: list[tuple[int, int, asyncio.Future[None]]] = []
        self._holding, self._numbers = 0, count()
        self._timer: asyncio.TimerHandle | None = None
        self._looked_at, self._next_event = -inf, inf

    @property
    def has_one_call(self) -> bool:
        """Whether the function is in one call only."""
        return len(self._open) == 1

    def times_ms(self) -> tuple[int, int]:
        """How long ago the function saw its last outcome, and how long ago it began."""
        now = self._loop.time()
        return round((now - self._last_at) * 1000), round((now - self._began) * 1000)

    def begin(self, operation: Operation, *, is_recorded: bool) -> None:
        """The function calls ``operation``."""
        name = operation.name
        call = None if name in self._missing else Called(name, self._last, *self.times_ms(), self._step)
        calls, self._alone = ((self._alone, call), None) if self._open else ((), call)
        self._open[operation] = None
        if self._missing.pop(name, None):
            self._release()
        is_timed = (call is None or bool(calls)) and self.times_ms()[0] >= SAME_MS
        if is_timed:
            self.pace.fired(self._loop.time())
        self.pace.begin(name, self._loop.time())
        for each in calls if is_recorded else ():
            known = each and self._journal.status.calls.get(self._step, {}).get(each.operation)
            if each and not (known and known.after == each.after):
                if is_timed:
                    self._record_pace()
                self._add(each)

    def _record_pace(self) -> None:
        for each in self.pace.entries():
            self._add(each)

    def end(self, operation: Operation) -> None:
        """That call is over, with or without an outcome."""
        self._open.pop(operation, None)
        self.pace.end(operation.name)

    def cancel(self, operation: Operation, at_ms: int) -> Cancelled:
        """The entry for a call that the function cancels now."""
        after_ms, age_ms = self.times_ms()
        after = None if self.has_one_call else self._last
        self._record_pace()
        return Cancelled(operation.name, age_ms, at_ms, after_ms, after, self._step)

    def saw(self, operation: Operation) -> None:
        """The function gets the outcome of ``operation``."""
        self._last, self._last_at = operation.name, self._loop.time()
        self.pace.saw(operation.name, self._last_at)

    # -- outcomes that wait for a call -------------------------------------------------------------------------------

    def holds(self, position: float) -> bool:
        """Whether the outcome at ``position`` waits for a call."""
        expected = self._expected
        while expected and expected[0][1] not in self._missing:
            heappop(expected)
        return bool(expected) and expected[0][0] < position

    async def wait(self, position: int) -> None:
        """Return when it no longer does."""
        released: asyncio.Future[None] = self._loop.create_future()
        heappush(self._held, (position, next(self._numbers), released))
        self._holding += 1
        if self._timer is None:
            self._timer = self._loop.call_later(LOOK_S, self._watch, None, None)
        try:
            await released
        finally:
            self._holding -= 1
            if not self._holding and self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def _watch(self, awaited: Called | None, patience: Patience | None) -> None:
        self._timer = None
        if not self.holds(self._held[0][0] if self._held else 0):
            return
        call = self._missing[self._expected[0][1]]
        if call is not awaited or patience is None:
            patience = Patience(self._loop.time(), call.after_ms / 1000, call.age_ms / 1000)
        if (seconds := self._look(patience, *_awaited(call.operation))) is not None:
            self._timer = self._loop.call_later(seconds, self._watch, call, patience)
        else:
            self.give_up()

    def give_up(self) -> None:
        """The function has taken another path. Later replays do not wait for the old one either."""
        if self.holds(inf):
            log.warning(
                "the task %s did not %s %.200r again on replay: its code has changed, or it may take another path",
                self._journal.status.id,
                *_awaited(self._expected[0][1]),
            )
        self._add(Cleared(self._step, "calls"))
        self.release_all()

    def release_all(self) -> None:
        """Wait for no call any more."""
        self._missing.clear()
        self.pace.forget()
        self._release()

    def _release(self) -> None:
        while self._held and not self.holds(self._held[0][0]):
            if not (released := heappop(self._held)[2]).done():
                released.set_result(None)

    # -- calls that wait for a cancel --------------------------------------------------------------------------------

    async def wait_for_cancel(self, cancelled: Cancelled) -> None:
        """Return if the function does not repeat it."""
        patience = Patience(self._loop.time(), cancelled.after_ms / 1000, cancelled.age_ms / 1000)
        seconds: float | None = LOOK_S
        while seconds is not None:
            await asyncio.sleep(seconds)
            seconds = self._look(patience, "cancel", cancelled.operation)
        self.pass_cancel(cancelled.operation)

    def pass_cancel(self, operation: str) -> None:
        """No outcome waits for the cancel of ``operation`` any more."""
        if self._missing.pop(CANCEL + operation, None):
            self._release()

    def _look(self, patience: Patience, verb: str, operation: str) -> float | None:
        """When to look again; None: it will not come."""
        now, status = self._loop.time(), self._journal.status
        if now - self._looked_at >= LOOK_S / 2:  # thousands of calls may wait at once
            is_replaying = self.pacing or any(it.name in status.outcomes and not it.is_held_back for it in self._open)
            self._looked_at, self._next_event = now, 0.0 if is_replaying else next_timer(SCOPE, self.scope)
        if not patience.is_logged and now - patience.began >= LOGGED_S:
            patience.is_logged = True
            text = "the replay of the task %s waits for the function to %s %.200r again, for at most another %.0f s"
            log.warning(text, status.id, verb, operation, patience.ends - now)
        return patience.look(now, self._last_at, self._next_event)


def _awaited(name: str) -> tuple[str, str]:
    """What the function is to do, and with which operation."""
    return ("cancel", name.removeprefix(CANCEL)) if name.startswith(CANCEL) else ("call", name)
