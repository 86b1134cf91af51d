"""Child tasks: how the owner of a task creates them, records their ends, and cancels them.

The parent's journal names a child's id, with a majority, before the child exists. So every later owner means the same
child, and can cancel it. The owner copies each child's end into that journal, whether the function waits for it or not.

After a retry of the parent, a child that has no result is *stale*. It runs again only when the function waits for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context as Variables
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Raw
from msgspec.structs import replace

from mesh.base.errors import Closed, ValueRefused
from mesh.base.loggers import escaping_logger
from mesh.base.values.hints import type_name
from mesh.core.extension import Context
from mesh.storage.errors import KeepersUnreachable
from mesh.storage.records.log import is_majority
from mesh.storage.records.wire import Config
from mesh.transport.tasks import start_later
from mesh.work.agents.errors import UnexpectedResult
from mesh.work.agents.results import as_type
from mesh.work.tasks.api.handle import TaskHandle
from mesh.work.tasks.execution.attempt import Attempt
from mesh.work.tasks.execution.operations import filled_in, outcome_of, require_kind
from mesh.work.tasks.execution.ownership import Ownership
from mesh.work.tasks.execution.replay import Operation
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.child_records import Child
from mesh.work.tasks.journal.entries import TIMER, Awaited, ChildCreated, ChildEnded, ChildGivenUp, ChildStarted, Joined
from mesh.work.tasks.journal.errors import NO_RETRY, TaskCanceled, TaskFailed, TaskOver, TasksFull, UnknownTask
from mesh.work.tasks.journal.status import Outcome, Status
from mesh.work.tasks.journal.submission import Submission

if TYPE_CHECKING:
    from mesh.work.tasks.engine import Engine

AGAIN_S, AGAIN_MAX_S = 0.5, 8.0  # pauses while keepers are away or too many tasks are pending, doubled
CANCELS_AT_ONCE = 32
ERROR_CHARS_MAX = 500  # of a child's error, where an explanation is added to it
TOO_LATE = (
    f"{NO_RETRY}: its `keep` is over, or its keepers are at the limit StateConfig.failed_tasks_max or "
    "finished_tasks_bytes_max. Submit a new task"
)

T = TypeVar("T")

log = escaping_logger("gossamer.tasks")


class Children:
    """The children of one task, while this node owns it."""

    def __init__(self, engine: Engine, context: Context, own: Ownership) -> None:
        self.engine, self._context, self._own = engine, context, own
        self._members = engine.store.records.members
        self._watching: dict[str, asyncio.Task[None]] = {}  # by id
        self._creating: set[asyncio.Task[Any]] = set()
        self._renewing: set[str] = set()  # by name
        self._is_closed = False

    @property
    def _status(self) -> Status:
        return self._own.journal.status

    def started(self, name: str) -> ChildStarted:
        """The entry that names the current child ``name``."""
        return self._status.child_records[name].started

    # -- creating ----------------------------------------------------------------------------------------------------

    async def submit(self, attempt: Attempt, operation: Operation, submission: Submission, *, detached: bool) -> None:
        """Create the child, or replay that."""
        name = operation.name
        if not self.engine.serves(submission.namespace):
            raise ValueRefused(
                f"a task of the namespace {self._status.task.namespace!r} cannot have a child in "
                f"{submission.namespace!r}, since one of them is private. Use `node.submit` with a key, in a step"
            )

        async def perform() -> Outcome:
            await self._create(attempt, operation, name, submission, detached)
            return await outcome_of(attempt, operation)

        await require_kind(attempt, name, "child")
        outcome = await attempt.outcome(operation, perform)
        child = self._status.child_records.get(name)
        if child is None or (not child.is_created and self._status.request.do != "cancel"):
            await self._create(attempt, operation, name, submission, detached)
        elif self._status.is_stale(child) and self._status.request.do != "cancel":
            with attempt.waiting(operation):
                found = await _patiently(lambda: self._settled(child.started.id))
            if found is not None and (not found.is_over or found.state == "completed"):
                await self._keep(attempt, operation, name)
        await attempt.deliver(operation, outcome)

    async def _create(
        self, attempt: Attempt, operation: Operation, name: str, submission: Submission, detached: bool
    ) -> None:
        """Finish the creation of the child ``name``. One that exists is replaced."""
        child = self._status.child_records.get(name)
        started = None if child is None or child.is_created else child.started
        id = self.engine.new_id() if started is None else started.id
        submission, pause = replace(submission, id=id, parent=self._status.id), AGAIN_S
        while True:
            if self._may_create(submission, started):
                is_first, keepers = started is None, self._place(id, () if started is None else started.keepers)
                at_ms = self._context.now_ms() if started is None else started.at_ms
                started = ChildStarted(
                    name, id, submission.name, detached, at_ms, keepers, self._status.retries,
                    submission.namespace, submission.version, submission.agent,
                )  # fmt: skip
                await attempt.write(operation, started, decision=True)
                await attempt.check(operation)
                creating = start_later(self._store(submission, keepers, is_first), "child task", context=Variables())
                self._creating.add(creating)
                creating.add_done_callback(self._creating.discard)
                if (handle := await attempt.written(operation, creating)) is not None:
                    await attempt.write(operation, ChildCreated(name))
                    self._watch(name, handle)
                    return
            await attempt.wait(operation, lambda: False, pause)
            await attempt.safe_point(operation)
            pause = min(2 * pause, AGAIN_MAX_S)

    def _place(self, id: str, earlier: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """The keepers of the earlier try, while most of them can take it. One that has crashed may hold a copy from
        that try, and drops it only if the others have the new one."""
        return earlier if is_majority(Config(earlier), self._members.usable) else self._members.place(id)

    def _may_create(self, submission: Submission, earlier: ChildStarted | None) -> bool:
        """Not while too many tasks are pending, nor while an earlier try may have succeeded behind a cut."""
        if self._own.journal.lacks_majority() or (earlier is not None and self.engine.are_cut_off(earlier.keepers)):
            return False
        try:
            self.engine.admit(submission, submission.id or "")
        except TasksFull:
            return False
        return True

    async def _store(self, submission: Submission, keepers: tuple[bytes, ...], is_first: bool) -> TaskHandle | None:
        """Create it on ``keepers``, where the next owner looks for it. None: that has to be tried again."""
        id, loop = submission.id or "", asyncio.get_running_loop()
        if self._place(id, keepers) != keepers:
            return None

        def on_members() -> None:
            if self._place(id, keepers) != keepers and not limit.expired():
                limit.reschedule(loop.time())

        with suppress(KeepersUnreachable, TimeoutError):
            async with asyncio.timeout(None) as limit:
                end = self._context.on_members(on_members)
                try:
                    return await self.engine.create(submission, is_first=is_first, is_admitted=True, keepers=keepers)
                finally:
                    end()
        return None

    # -- after a retry of the parent ---------------------------------------------------------------------------------

    async def _settled(self, id: str) -> Status | None:
        """The status of a child, after its end if it is being canceled. None: it was removed."""
        handle = self.engine.task(id)
        try:
            status = await handle.refresh()
            if status.request.do == "cancel" and not status.is_over:
                with suppress(TaskFailed):
                    await handle.stored_result(is_firm=True)
        except UnknownTask:
            return None
        return handle.known

    async def _keep(self, attempt: Attempt, operation: Operation, name: str) -> None:
        """From now on the end of this child counts again."""
        self._watch(name, self.engine.task(self.started(name).id))
        await attempt.write(operation, replace(self.started(name), retries=self._status.retries))

    async def _renew(self, attempt: Attempt, operation: Operation, name: str, submission: Submission) -> None:
        """The function waits for a stale child. Retry it if it has failed. Replace it if it was rejected, or canceled
        by the parent's failure. Any other end stays."""
        child = self._status.child_records[name]
        if child.is_created:
            with attempt.waiting(operation):
                found = await _patiently(lambda: self._settled(child.started.id))
                if found is not None and found.state == "failed" and not found.is_final and not child.is_given_up:
                    with suppress(TaskOver, UnknownTask):
                        await _patiently(lambda: self.engine.task(found.id).retry(f"its parent {self._status.id}"))
            is_by_failure = found is not None and found.request.by == _end_of(self._status)
            is_void = found is not None and (found.state == "rejected" or (found.state == "canceled" and is_by_failure))
            if child.is_given_up or not is_void:
                await self._keep(attempt, operation, name)
                return
        await self._create(attempt, operation, name, submission, child.started.is_detached)

    async def give_up(self, name: str) -> None:
        """The function is about to cancel this child."""
        child = self._status.child_records[name]
        if not child.is_given_up and not self._is_closed:
            self._own.flush_reports()
            await asyncio.wait((self._own.journal.write(ChildGivenUp(name)),))
            if child.is_created and child.end is None:
                self._watch(name, self.engine.task(child.started.id))

    # -- their ends --------------------------------------------------------------------------------------------------

    def watch_all(self) -> None:
        """Follow the children that earlier owners have created."""
        for name, child in self._status.child_records.items():
            if child.is_created and child.end is None and not self._status.is_stale(child):
                self._watch(name, self.engine.task(child.started.id))

    def _watch(self, name: str, handle: TaskHandle) -> None:
        if handle.id not in self._watching and not self._is_closed:
            work = self._record_end(name, handle)
            self._watching[handle.id] = start_later(work, "end of a child task", context=Variables())

    async def _record_end(self, name: str, handle: TaskHandle) -> None:
        id, own = handle.id, self._own
        try:
            stored = await _patiently(lambda: handle.stored_result(is_firm=True))
            entry = ChildEnded(name, id, "completed", handle.known.ended_ms or 0, Raw(stored))
        except TaskFailed as failed:
            is_too_late = failed.state == "failed" and handle.known.is_final and self._status.retries > 0
            error = f"{failed.error[:ERROR_CHARS_MAX]}. {TOO_LATE}" if is_too_late else failed.error
            entry = ChildEnded(name, id, failed.state, handle.known.ended_ms or 0, error=error)
        except UnknownTask as unknown:
            entry = ChildEnded(name, id, "unknown", 0, error=str(unknown))
        except Closed:
            return
        except Exception as bug:
            if self._context.guard is not None and self._context.guard.is_out:
                return  # the next owner reads it
            log.exception("the end of the task %s, a child of %s, cannot be read", id, self._status.id)
            entry = ChildEnded(name, id, "failed", 0, error=f"its end cannot be read: {bug!r:.1000}")
        own.flush_reports()
        await own.journal.write(entry)
        del self._watching[id]
        own.notify()

    async def join(
        self, attempt: Attempt, operation: Operation, name: str, submission: Submission, returns: Any
    ) -> Any:
        """Wait for the child ``name``, or replay that. Returns its result as ``returns``, or raises its failure."""

        def end_of() -> ChildEnded | None:
            return self._status.child_records[name].end

        async def perform() -> Outcome:
            while name in self._renewing:
                await attempt.wait(operation, lambda: name not in self._renewing)
            if not (child := self._status.child_records[name]).is_created or self._status.is_stale(child):
                self._renewing.add(name)
                try:
                    await self._renew(attempt, operation, name, submission)
                finally:
                    self._renewing.remove(name)
                    self._own.notify()
            if end_of() is None:
                attempt.add(Awaited(operation.name))
                await attempt.wait(operation, end_of)
            if (end := end_of()) is not None and end.state != "completed":
                attempt.errors.unseen[operation.name] = None
            await attempt.write(operation, Joined(operation.name, name))
            return await outcome_of(attempt, operation)

        try:
            outcome = await attempt.outcome(operation, perform)
            while (end := end_of()) is None:
                await attempt.wait(operation, end_of)
            value = None
            if end.state == "completed":
                try:
                    value = await _result(attempt, operation, end, returns)
                except (UnexpectedResult, values.ValueUnfit) as wrong:
                    why = wrong.__cause__ or wrong
                    attempt.unfit = f"the result of the child {name!r} does not fit the code here: {why}"
                    await attempt.stop_here("moved")
            await attempt.deliver(operation, outcome)
        finally:
            attempt.names.wake(operation.name)
        if end.state == "completed":
            return value
        kind = TaskCanceled if end.state == "canceled" else TaskFailed
        failed = kind(end.id, self.started(name).task, end.state, end.error, can_retry=False)
        error = _removed(self._status.child_records[name]) if end.state == "unknown" else failed
        attempt.errors.add(operation, error, "step", name)
        raise error

    # -- the end of the parent ---------------------------------------------------------------------------------------

    async def cancel_open(self) -> None:
        """The task is about to end: cancel its children that are open and not detached."""
        self._stop_watching()
        if self._creating:
            await asyncio.wait(self._creating)
        if self._status.attached:
            await self._own.journal.write(None, decision=True)  # the end of a minority must not cancel anything
            await cancel_children(self.engine, self._status)

    def _stop_watching(self) -> None:
        self._is_closed = True
        for each in self._watching.values():
            each.cancel()
        self._watching.clear()

    def close(self) -> None:
        """This node no longer runs the task."""
        self._stop_watching()
        for each in [*self._creating]:
            each.cancel()


async def cancel_children(engine: Engine, parent: Status) -> None:
    """Return when a majority of its keepers has a cancel for each attached child, however long they are away."""
    left = iter([*parent.attached.values()])

    async def cancel(child: Child) -> None:
        handle = engine.task(child.started.id)
        try:
            await handle.cancel(_end_of(parent))
        except (TaskOver, UnknownTask):
            pass
        except KeepersUnreachable:
            if child.is_created or handle.known.count or engine.are_cut_off(child.started.keepers):
                raise

    async def cancel_next() -> None:
        for child in left:
            await _patiently(lambda child=child: cancel(child))  # type: ignore[misc]

    await asyncio.gather(*(cancel_next() for _ in range(min(CANCELS_AT_ONCE, len(parent.attached)))))


def _removed(child: Child) -> UnknownTask:
    """Not ``TaskFailed``: the child may have completed after the last end that its parent has seen."""
    error, last = UnknownTask(child.started.id), child.former_end
    seen = "" if last is None else f", and was last seen as {last.state}: {last.error[:ERROR_CHARS_MAX]}"
    error.args = (
        f"the child {child.started.name!r:.80} ({error.task}) was removed after its `keep` or at the limit of disk"
        f"{seen}. {NO_RETRY}, since that could repeat its `once` steps. Submit a new task",
    )
    return error


def _end_of(parent: Status) -> str:
    """Who cancels the children that are open at the end of ``parent``."""
    return f"the end of its parent {parent.id}"


async def _patiently(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """The result of ``work``, which is repeated while keepers are away."""
    pause = AGAIN_S
    while True:
        try:
            return await work()
        except KeepersUnreachable as away:
            log.info("a task waits for the keepers of its child: %s", away)
        await asyncio.sleep(pause)
        pause = min(2 * pause, AGAIN_MAX_S)


async def _result(attempt: Attempt, operation: Operation, end: ChildEnded, returns: Any) -> Any:
    """The result of a completed child, with the same defaults in each run."""

    def build(raw: bytes) -> Any:
        return as_type(values.decode(raw), returns, "it")

    if not values.has_factories(returns):
        return build(await attempt.load(operation, end.stored))
    return await filled_in(attempt, operation, f"{TIMER}{end.id}/{type_name(returns):.100}", end.stored, build)
