"""One call of a task's function, as a scope: its operations begin in it, and end with it."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar, Token, copy_context
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from msgspec import Raw

from mesh.core import function_threads as threads
from mesh.transport.tasks import start_later
from mesh.work.agents.waiting import HOLDER
from mesh.work.tasks.execution.call_order import SCOPE, CallOrder
from mesh.work.tasks.execution.forgotten import ForgottenCalls
from mesh.work.tasks.execution.name_reuse import NameReuse
from mesh.work.tasks.execution.ownership import Ownership
from mesh.work.tasks.execution.pace import SAME_MS
from mesh.work.tasks.execution.replay import STEP_CHARS_MAX, Activity, Errors, Interruption, Names, Operation
from mesh.work.tasks.execution.time_limits import TimeLimits
from mesh.work.tasks.execution.turnstile import Ticket, Turnstile
from mesh.work.tasks.journal.entries import TIMER, AnyEntry, BackingOff, Busy, Cleared, Overdue, StateChanged, large_of
from mesh.work.tasks.journal.errors import TookTooLong
from mesh.work.tasks.journal.status import Outcome, Status

CLEANUP_S = 10.0  # for ``finally`` blocks after a cancel or a timeout, and for a ``once`` that outlives its attempt
UNWIND_S = 1.0  # for a function that may run no further step
ONCE_S = 3600.0  # a replay waits this long for a running ``once``, which may need a branch that stands still; a guess
SUSPEND_S = 0.002  # a slot is given back when nothing has computed for this long
SLOW_WRITE_S = 1.0  # a write that takes longer counts as a wait
CATCH_UP_S = 60.0  # a canceled task is replayed up to its last recorded operation, for at most this long,
REPLAY_S = 1.0  # and from there until it has called nothing for this long,
STANDING_S = 0.1  # or for this long once a branch has come to new work
CANCEL_TURNS = 64  # of the loop, for a cancel to reach a branch: each ``TaskGroup`` or ``wait_for`` around it takes one

T = TypeVar("T")

STEP: ContextVar[Operation | None] = ContextVar("gossamer.step", default=None)
"""The step whose function is running."""

BEGAN_AFTER: ContextVar[Attempt | None] = ContextVar("gossamer.cleanup", default=None)
"""Set in branches that the function began after this attempt was interrupted."""


@dataclass(frozen=True, slots=True)
class Finally(Generic[T]):
    """A block that calls ``end``. ``contextmanager`` assigns to an error that passes, which fails if that is frozen."""

    value: T
    end: Callable[[], None]

    def __enter__(self) -> T:
        return self.value

    def __exit__(self, *_: object) -> None:
        self.end()


class Attempt:
    """``why`` is set when the engine has interrupted it; what the function returns after that is no result.
    ``retries``: those of the task, and by default of its steps."""

    def __init__(self, own: Ownership, timeout: float | None, stalled: float | None, *, retries: int) -> None:
        self.own, self.journal, self.add, self.retries = own, own.journal, own.add, retries
        self.names, self.errors, self.activity = Names(), Errors(), Activity()
        self.reuse, self.forgotten = NameReuse(self.names), ForgottenCalls()
        self.is_replaying = bool(self.status.outcomes) or self.status.checkpoint is not None  # until new work begins
        self.limits = TimeLimits(timeout, stalled, self._on_timeout if timeout or stalled else None)
        self.why: Interruption | None = None
        overdue = self.status.overdue
        self.too_long = None if overdue is None else TookTooLong(overdue.error)
        self.running_step = "" if overdue is None else overdue.step  # when it took too long
        self.error: Exception | None = None  # what the function raised
        self.unfit = ""  # why the code here cannot continue the task
        self.left_out: list[str] = []  # steps that were refused after a cancel
        self.cut_short = ""  # the last call of the clean-up that the function has cancelled
        self.unsure = {*self.status.begun} - self.status.outcomes.keys()  # each ``once`` without an outcome
        self.backoffs = 0  # steps that pause before their next try, or as a ``once`` until there is a majority
        self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        self._is_last = self.status.tries >= retries  # no attempt follows if this one takes too long
        self._turnstile = Turnstile(each.position for each in self.status.outcomes.values())
        self._inner: Turnstile | None = None  # for operations inside steps
        self._tickets: dict[Operation, Ticket] = {}
        self._order = CallOrder(self.journal, self.add, object(), self._began)
        self.unreached = self.status.frontier  # "" once the function has called it again
        self.is_out_of_time = False  # its clean-up was cut short
        self.is_standing = False  # a branch of a replay for the clean-up has come to new work
        self._must_replay = False  # see ``_replay_soon``
        self._context = copy_context()
        self._main: asyncio.Task[Any] | None = None
        self.is_plain = False  # its function runs in a thread
        self._branches: dict[Operation, asyncio.Task[Any]] = {}  # of the open operations
        self._over: asyncio.Future[None] = self._loop.create_future()
        self._timer: asyncio.TimerHandle | None = None  # ends the time after an interruption, or a replay
        self._updating: asyncio.TimerHandle | None = None
        self._is_busy = self._is_backing_off = self._is_paused = False  # as last written
        self._cancelled: asyncio.Future[int] | None = None  # the write of the last ``Cancelled``
        self._ending: Interruption = "canceled" if overdue is None else "timeout"
        self._canceled_at = self._began if overdue or self.status.request.do == "cancel" else None  # it only replays

    @property
    def status(self) -> Status:
        return self.journal.status

    # -- the function ------------------------------------------------------------------------------------------------

    async def run(self, function: Callable[..., Any], named: Mapping[str, Any]) -> asyncio.Task[Any]:
        """Call the function, and return when it and its operations have ended, or their time is over. The task that is
        returned has its outcome, unless ``why`` or ``error`` is set."""
        self.is_plain = not threads.is_async(function)
        main = self._main = start_later(self._call(function, named), "attempt of a task", context=self._context)
        main.add_done_callback(self._end)
        self.limits.resume()
        self._replay_on()
        try:
            await self._over
            if self._was_held_up(None):
                self._replay_soon()
            if self._must_replay:
                await self.own.wait(lambda: self.why is not None)
            while self._is_cleaning():  # in other branches, as under ``gather``
                await self.own.wait(lambda: not self._is_cleaning())
            self._close()
            if self._branches:
                await self._end_branches()
        finally:
            self._close()
            for each in (main, *self._branches.values()):
                each.cancel()
            if not main.done():
                self.own.hold_slot("", main)
        return main

    async def _call(self, function: Callable[..., Any], named: Mapping[str, Any]) -> Any:
        STEP.set(None)
        HOLDER.set(weakref.ref(self))
        if self._is_held(None):
            with self.operation("", is_cleanup=False) as operation:
                await self.safe_point(operation)
        SCOPE.set(self._order.scope)
        try:
            return await self.call("", function, (), named)
        except Exception as error:  # noqa: BLE001 - it is the attempt's outcome
            self.error = error

    async def call(
        self, name: str, function: Callable[..., Any], arguments: Sequence[Any], named: Mapping[str, Any]
    ) -> Any:
        """Call a function of the user. If it runs in a thread that outlives this call, that keeps a slot."""
        started: list[asyncio.Future[None]] = []
        try:
            return await threads.call(function, arguments, named, started.append, None if name else self._on_awaitable)
        finally:
            if started and not started[0].done():
                self.own.hold_slot(name, started[0])

    def _on_awaitable(self) -> None:
        self.is_plain = False

    def _end(self, main: asyncio.Task[Any] | None = None) -> None:
        if main is not None and not main.cancelled():
            main.exception()  # it may come too late to be looked at
        if not self._over.done():
            self._over.set_result(None)

    def _is_cleaning(self) -> bool:
        has_time = self.why in ("canceled", "timeout") and not self.is_out_of_time
        return has_time and any(each.is_cleanup and each.name for each in self._branches)

    def _lacks_majority_to_clean_up(self) -> bool:
        return any(each.is_cleanup and each.waits for each in self._branches) and self.journal.lacks_majority()

    def _on_time_over(self, was_cut_off: bool = False) -> None:
        """A clean-up that waits for a majority gets its time again afterwards: without one the task cannot end."""
        is_cut_off = self.why in ("canceled", "timeout") and self._lacks_majority_to_clean_up()
        if is_cut_off or was_cut_off:
            self._timer = self._loop.call_later(CLEANUP_S, self._on_time_over, is_cut_off)
        else:
            self.is_out_of_time = True
            self.own.notify()
            self._end()

    def _close(self) -> None:
        self.is_closed = True
        self.limits.pause()
        for timer in (self._timer, self._updating):
            if timer is not None:
                timer.cancel()

    async def _end_branches(self) -> None:
        """Cancel the operations that are still open. A ``once`` may finish first: cut short, it would be uncertain."""
        onces = {task for operation, task in self._branches.items() if operation.is_in_once and self.why is None}
        for task in dict.fromkeys(self._branches.values()):
            if task not in onces:
                task.cancel()
        await self.own.wait(lambda: not self._has_once(), CLEANUP_S if onces else 0.0)
        for task in dict.fromkeys(self._branches.values()):
            if task in onces:
                task.cancel()
        await self.own.wait(lambda: not self._branches, UNWIND_S)

    def has_once_below(self, step: Operation) -> bool:
        """Whether a ``once`` is running that ``step`` has called."""
        return any(each.is_once and each.is_below(step) for each in self._branches)

    async def end_calls(self, step: Operation, error: Exception) -> None:
        """Before ``step`` is tried again: let a ``once`` of its last try finish, cancel its other calls, and forget the
        cancellations that ended the try."""

        def inner() -> list[Operation]:
            return [each for each in self._branches if each.is_below(step)]

        while step.children and inner():
            await self.own.wait(lambda: not self.has_once_below(step))
            if not self.has_once_below(step):
                for each in inner():
                    each.is_abandoned = True
                for task in dict.fromkeys(self._branches[each] for each in inner()):
                    task.cancel()
                await self.own.wait(lambda: not inner(), UNWIND_S)
        for name in self.errors.last_cancels(step, error):
            await self.write(step, Cleared(name, "cancel"))

    # -- interruptions -----------------------------------------------------------------------------------------------

    def interrupt(self, why: Interruption) -> None:
        """Raise ``CancelledError`` in the function."""
        if self.is_closed or self._main is None or (self.why is not None and why in ("canceled", "timeout")):
            return
        self.why = why  # also during a clean-up, which the next owner then continues
        if self._timer is not None:
            self._timer.cancel()
        self.limits.pause()
        seconds = CLEANUP_S if why in ("canceled", "timeout") else UNWIND_S
        for order in (self._order, *(each.order for each in self._branches if each.order)):
            order.release_all()
        if self.is_plain:  # a thread can be interrupted only in its calls of the context
            seconds = seconds if self._branches or why == "canceled" else 0.0
            for operation, task in self._branches.items():
                if operation.parent is None:
                    task.cancel()
        else:
            self._loop.call_soon(self._cancel_main)
        self._timer = self._loop.call_later(seconds, self._on_time_over)
        self.own.notify()

    def _has_once(self) -> bool:
        return any(each.is_once for each in self._branches)

    def _replay_soon(self) -> None:
        """End the attempt as soon as no ``once`` runs. The function may be on a path that a replay does not take, so
        its calls and cancels stand still until then, and are not recorded."""
        if not self._has_once():
            self.interrupt("moved")
        elif not self._must_replay:
            self._must_replay = True
            self._timer = self._timer or self._loop.call_later(ONCE_S, self.interrupt, "moved")

    async def _stand_still(self, operation: Operation) -> None:
        """Return when the end of the attempt has cancelled ``operation``."""
        while self.why is None and not self.is_closed:
            with self.waiting(operation), suppress(asyncio.CancelledError):
                await self._loop.create_future()

    async def admit(self, *, is_named: bool) -> None:
        """The function makes a call. If it has to be replayed first, this raises ``CancelledError``."""
        step = STEP.get()
        if self.why is not None or (step is not None and step.is_in_once):
            return
        if self._must_replay or (is_named and self._was_held_up(step)):
            self._replay_soon()
            with self.operation("", is_cleanup=False) as operation:
                await self._stand_still(operation)
            raise asyncio.CancelledError("the attempt has ended")

    def _cancel_main(self) -> None:
        assert self._main is not None
        self._context.run(BEGAN_AFTER.set, self)
        self._main.cancel()

    def _on_timeout(self, error: TookTooLong) -> None:
        if self.why is None:
            self.too_long = error
            running = (each.name for each in reversed(self._branches) if not each.waits and each.name[:1] != TIMER)
            self.running_step = next(running, "")
            if self._is_last and self.status.overdue is None:
                self.add(Overdue(str(error), self.running_step[:STEP_CHARS_MAX]))  # its clean-up may have effects
            self.interrupt("timeout")

    async def stop_here(self, why: Interruption) -> None:
        """Interrupt the attempt from one of its operations, which does not return."""
        self.interrupt(why)
        await self._loop.create_future()

    @property
    def is_catching_up(self) -> bool:
        """Whether the task is canceled or overdue, and the function has not yet come back to where it stood."""
        return self._canceled_at is not None and self.why is None and bool(self.unreached)

    def _replay_on(self) -> None:
        """A canceled or overdue task is replayed up to where it stood, for its ``finally`` blocks."""
        if self._canceled_at is not None and self.why is None:
            if self._timer is not None:
                self._timer.cancel()
            seconds = self._canceled_at + CATCH_UP_S - self._loop.time() if self.unreached else REPLAY_S
            self._timer = self._loop.call_later(STANDING_S if self.is_standing else seconds, self._end_replay)

    def _end_replay(self) -> None:
        assert self._canceled_at is not None
        replayed = (each for each in self._branches if not self._is_withheld(each))
        is_replaying = any(each.name in self.status.outcomes or each.is_held_back for each in replayed)
        if self.is_standing and is_replaying and self._loop.time() < self._canceled_at + CATCH_UP_S:
            self._replay_on()
        else:
            self.interrupt(self._ending)

    def _is_withheld(self, operation: Operation) -> bool:
        """Whether a replay for the clean-up stands before this outcome, as the function did. Else it could leave a
        ``try``, and the cancel would end its ``finally`` block."""
        return self.why is None and self.status.is_withheld(operation.name)

    def update(self) -> None:
        """Something has changed: a request came, the node wants to stop, or operations began or ceased to wait."""
        if self.is_closed:
            return
        if self.status.request.do == "cancel" and self._canceled_at is None:
            self._canceled_at = self._loop.time()
            if self.unreached:
                self._replay_on()
            else:
                self.interrupt("canceled")
        may_change = self.activity.waiting or self._is_busy or self._is_backing_off or self.own.must_stop
        if self._updating is None and (may_change or self._must_replay):
            self._updating = self._loop.call_later(SUSPEND_S, self._update)

    def _update(self) -> None:
        self._updating, own, status = None, self.own, self.status
        is_suspended = self.activity.is_suspended
        must_end = own.must_stop or self._must_replay or (own.is_leaving and is_suspended)
        if self.why is None and must_end and not self._has_once():
            self.interrupt("moved")
            return
        if is_suspended and own.has_slot:
            own.give_slot()
            self.limits.pause()
        if (is_busy := bool(status.waits) and not is_suspended) != self._is_busy:
            self._is_busy = is_busy
            self.add(Busy(is_busy))
        if (is_backing_off := self.backoffs > 0 and is_suspended) != self._is_backing_off:
            self._is_backing_off = is_backing_off
            self.add(BackingOff(is_backing_off))
        if status.request.do == "pause" and is_suspended and not self._is_paused and self.why is None:
            self._is_paused = True
            self.add(StateChanged("paused", status.request.by))
        self._unpause()

    def _unpause(self) -> None:
        if self._is_paused and self.status.request.do == "resume":
            self._is_paused = False
            self.add(StateChanged(self.status.waiting_state, self.status.request.by))

    # -- operations --------------------------------------------------------------------------------------------------

    def is_cleanup(self, handled: BaseException | None) -> bool:
        """Whether a call after an interruption belongs to the clean-up. ``handled``: the exception that the caller is
        handling."""
        while handled is not None and not isinstance(handled, asyncio.CancelledError):
            handled = handled.__context__
        if handled is not None or ((step := STEP.get()) is not None and step.is_cleanup):
            return True
        is_new_branch = BEGAN_AFTER.get() is self and asyncio._get_running_loop() is not None
        return is_new_branch and asyncio.current_task() is not self._main

    def operation(self, name: str, *, is_cleanup: bool) -> AbstractContextManager[Operation]:
        """Begin one call of the context, which ends with the block. Raises ``CancelledError`` if the attempt takes no
        more."""
        operation, task = Operation(name, STEP.get(), is_cleanup), asyncio.current_task()
        assert task is not None
        self._check(operation)
        self.errors.begin(operation)
        self._branches[operation] = task
        self.activity.change(operation, is_open=True)
        if name == self.unreached:
            self.unreached = ""
        self._replay_on()
        scope = SCOPE.set(None)
        if name:
            operation.order = self._order_in(operation.parent)
            operation.order.begin(operation, is_recorded=self.why is None)
        return Finally(operation, lambda: self._end_operation(operation, scope))

    def _end_operation(self, operation: Operation, scope: Token[object]) -> None:
        if operation.order is not None:
            operation.order.end(operation)
        self._leave_line(operation)
        del self._branches[operation]
        self.activity.change(operation, is_open=False)
        self.update()
        if self.is_closed or operation.parent is not None or self.why is not None:
            self.own.notify()
        with suppress(ValueError):  # the garbage collector closes it, in another context
            SCOPE.reset(scope)

    def _was_held_up(self, step: Operation | None) -> bool:
        """Whether the function of ``step`` goes on, after a time, while a pause or a stop holds one of its calls back.
        That may have used up the time of an ``asyncio.wait``. A replay gives the function all of it again."""
        order = self._order if step is None else step.inner_order
        if order is None or not self._is_held(None):
            return False
        return order.times_ms()[0] >= SAME_MS and any(it.was_paused and it.order is order for it in self._branches)

    def _order_in(self, step: Operation | None) -> CallOrder:
        if step is None:
            return self._order
        if step.inner_order is None:
            step.inner_order = CallOrder(self.journal, self.add, step, step.try_began, step.name)
            if self.why is not None:
                step.inner_order.release_all()
        return step.inner_order

    async def check(self, operation: Operation) -> None:
        """Raises ``CancelledError`` unless ``operation`` may begin."""
        if self.why is not None:
            await self._let_cancel_arrive(operation)
        self._check(operation)

    async def _let_cancel_arrive(self, operation: Operation) -> None:
        """The cancel of an interruption may be on its way to this branch. It has to arrive in ``operation``, since it
        would end the ``finally`` block that a refusal or an outcome begins."""
        if not self.is_closed and not operation.is_cleanup:
            for _ in range(CANCEL_TURNS):
                await asyncio.sleep(0)

    def _check(self, operation: Operation) -> None:
        if operation.is_in_ended_try:
            raise asyncio.CancelledError("the step that makes this call was cut short")
        if self.why is None and (not self.is_closed or operation.is_in_once):
            return
        is_ending = self.why == "canceled" or (self.why == "timeout" and self._is_last)  # else the next attempt goes on
        if self.is_closed or not operation.is_cleanup or not is_ending:
            if operation.name and self.why == "canceled" and (operation.is_cleanup or self.is_closed):
                self.left_out.append(operation.name)
            raise asyncio.CancelledError(f"the attempt has ended: {self.why or 'its function returned'}")

    @contextmanager
    def waiting(self, operation: Operation) -> Iterator[None]:
        """In this block ``operation`` needs no slot, and its time does not count."""
        self.activity.change(operation, waits=1)
        self.update()
        try:
            yield
        finally:
            self.activity.change(operation, waits=-1)
            self.update()

    async def wait(self, operation: Operation, holds: Callable[[], object], seconds: float | None = None) -> bool:
        """Wait until ``holds``, at most ``seconds``; whether it does."""
        with self.waiting(operation):
            return await self.own.wait(holds, seconds)

    async def without_slot(self, work: Coroutine[Any, Any, T]) -> T:
        """The function waits for ``work``, which is no call of its context and is not recorded."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop:
            return await work
        try:
            with self._unrecorded() as operation:
                try:
                    with self.waiting(operation):
                        value = await work
                except (Exception, asyncio.CancelledError):
                    await self.resume(operation)
                    raise
                await self.resume(operation)
                return value
        finally:
            work.close()

    @contextmanager
    def _unrecorded(self) -> Iterator[Operation]:
        """A thread cannot be cancelled, so its wait is a branch, which ends with the attempt. A coroutine is left
        alone, since it may be meant to outlive the task."""
        if threads.waiting_thread() is not None:
            with self.operation("", is_cleanup=True) as operation:
                yield operation
            return
        operation = Operation("", STEP.get())
        self.activity.change(operation, is_open=True)
        try:
            yield operation
        finally:
            self.activity.change(operation, is_open=False)
            self.update()

    async def resume(self, operation: Operation) -> None:
        """Return with a slot."""
        while not self.own.has_slot and not self.is_closed:
            self.own.request_slot(force=self.why is not None)
            with self.waiting(operation):
                await self.own.wait_for_slot(lambda: self.is_closed)
        if self.why is None and not self.is_closed:
            self.limits.resume()

    def _is_held(self, operation: Operation | None) -> bool:
        """Whether new work must wait, since the task is paused or about to move."""
        if self.why is not None or (operation is not None and operation.is_in_once):
            return False
        return self.status.request.do == "pause" or self.own.is_leaving

    async def safe_point(self, operation: Operation) -> None:
        """Return when new work may begin."""
        if self._canceled_at is not None and self.why is None:
            self.is_standing = True
            self._replay_on()
            await self._loop.create_future()
        if self._cancelled is not None and not self._cancelled.done():  # this branch may follow from it
            await self.written(operation, self._cancelled)
        while self._is_held(operation) or not self.own.has_slot:
            operation.was_paused |= self._is_held(operation)
            await self.wait(operation, lambda: not self._is_held(operation))
            await self.resume(operation)
            await self.check(operation)
        self._unpause()
        await self.check(operation)
        self.errors.unused_cancels.clear()

    async def write(
        self, operation: Operation, entry: AnyEntry | None, *, decision: bool = False, patient: bool = False
    ) -> int:
        """Write an entry, and return its number of copies. See ``Journal.write``."""
        self.own.flush_reports()
        copies = await self.written(operation, self.journal.write(entry, decision=decision, patient=patient))
        self.limits.heartbeat()
        return copies

    async def written(self, operation: Operation, write: asyncio.Future[T]) -> T:
        """The result of a write, which goes on if this is cancelled."""
        if not write.done():
            await asyncio.wait((write,), timeout=SLOW_WRITE_S)
        if not write.done():
            with self.waiting(operation):
                await asyncio.wait((write,))
        return write.result()

    async def load(self, operation: Operation, stored: Raw) -> bytes:
        """A recorded value. Raises ``Fatal`` for an imported one whose blob is gone."""
        if large_of(stored) is None:
            return bytes(stored)
        with self.waiting(operation):
            return await self.own.load(stored)

    async def outcome(
        self, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool = False
    ) -> Outcome:
        """The recorded outcome of ``operation``, or else the one that ``perform`` records. ``is_repeated``: it is
        performed in any case."""
        assert operation.order is not None
        if (cancelled := self.status.cancelled.get(operation.name)) is not None:
            await self._hold_back(operation, operation.order.wait_for_cancel(cancelled))
            await self.write(operation, Cleared(operation.name, "cancel"))
        self._leave_line(operation)  # an earlier outcome was refused
        if is_new := is_repeated or operation.name not in self.status.outcomes:
            await self.safe_point(operation)
            self.is_replaying = False  # it has come to new work
            self.unreached = self.unreached if operation.is_cleanup else ""
        elif self._is_withheld(operation):
            self.is_standing = True
            self._replay_on()
            await self.own.wait(lambda: self.why is not None)
        outcome = await perform() if is_new else self.status.outcomes[operation.name]
        self._tickets[operation] = self._line_of(operation).join(outcome.position)
        if is_new and self.status.request.do == "pause" and self._is_held(operation):
            operation.was_paused = True
            await self.wait(operation, lambda: self.status.request.do != "pause" or not self._is_held(operation))
        return outcome

    async def deliver(self, operation: Operation, outcome: Outcome) -> None:
        """Return when the function may see ``outcome``."""
        order = operation.order
        assert order is not None
        if order.holds(outcome.position):
            await self._hold_back(operation, order.wait(outcome.position))
        if order.pace.is_early(operation.name, self._loop.time()):
            await self._hold_back(operation, self._keep_pace(operation, order))
        await self.resume(operation)
        self._unpause()
        branch = None if self.is_plain else asyncio.current_task()
        is_alone = operation.parent is None and order.has_one_call
        await self._line_of(operation).enter(self._tickets[operation], branch, order.scope, is_alone=is_alone)
        if self.why is not None:
            await self._let_cancel_arrive(operation)
        order.saw(operation)
        self.errors.saw(operation)

    async def _keep_pace(self, operation: Operation, order: CallOrder) -> None:
        while True:
            await self._line_of(operation).reach_front(self._tickets[operation])
            if not (seconds := order.pace.wait_s(operation.name, self._loop.time())):
                return
            order.pacing += 1
            try:
                await asyncio.sleep(seconds)
            finally:
                order.pacing -= 1

    def on_checkpoint(self) -> None:
        """A new one is recorded."""
        for order in dict.fromkeys((self._order, *(each.order for each in self._branches if each.order))):
            order.pace.checkpoint()

    async def _hold_back(self, operation: Operation, wait: Awaitable[None]) -> None:
        operation.is_held_back = True  # it stays so if this is cancelled
        with self.waiting(operation):
            await wait
        operation.is_held_back = False

    def _line_of(self, operation: Operation) -> Turnstile:
        if operation.parent is None:
            return self._turnstile
        if self._inner is None:
            self._inner = Turnstile(each.position for each in self.status.outcomes.values())
        return self._inner

    def _leave_line(self, operation: Operation) -> None:
        if (ticket := self._tickets.pop(operation, None)) is not None:
            self._line_of(operation).leave(ticket)

    async def recorded(self, operation: Operation, work: Coroutine[Any, Any, T]) -> T:
        """The result of ``work``. If the function cancels it, that is the outcome of ``operation``."""
        try:
            return await work
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            is_by_engine = self.is_closed or self.why in ("moved", "fenced") or (self.why and not operation.is_cleanup)
            if is_by_engine or task is None or not task.cancelling():
                raise
            order, ticket = operation.order, self._tickets.get(operation)
            assert order is not None
            self._leave_line(operation)
            if operation.is_abandoned and operation.is_held_back and ticket is not None:
                raise  # it has an outcome, which the next try gets
            is_early = operation.is_held_back and ticket is not None
            was_held_up = (operation.was_paused or self._must_replay) and not operation.is_in_once
            if self.why is None and (is_early or was_held_up):
                # The engine may have used up the time of a ``wait_for``. A replay gives the function all of it again.
                if is_early and self.status.releases:  # else an error may have caused this, which does not recur
                    order.give_up()
                if operation.is_in_once:  # which cannot end without it
                    self.interrupt("moved")
                else:
                    self._replay_soon()
                    await self._stand_still(operation)
                raise
            if self.why is not None and operation.parent is None and operation.name[:1] != TIMER:
                self.cut_short = operation.name
            self.errors.add(operation, error, "cancel")
            order.pace.fired(self._loop.time())
            if operation.name not in self.status.cancelled:
                self.own.flush_reports()
                self._cancelled = self.journal.write(order.cancel(operation, self.own.wall_ms()))
                self.errors.unused_cancels.add(operation.name)
            self._replay_on()
            try:
                await self.resume(operation)
            finally:
                self._line_of(operation).react(task, order.scope)
                order.pass_cancel(operation.name)
            raise
