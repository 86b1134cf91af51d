"""Child tasks: how the owner of a task creates them, records their ends, and cancels them.

The parent's journal names a child's id, with a majority, before the child exists. So every later owner means the same
child, and can cancel it. The owner copies each child's end into that journal, whether the function waits for it or not.

After a retry of the parent, a child that has no result is stale. It runs again only when the function waits for it.

A child that no member has after a restore is lost. It may have run, so a parent that waits for it is held.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Raw
from msgspec.structs import replace

from gossamer.crdt.typed.hints import type_name
from gossamer.mesh.base.errors import Closed, MeshError, ValueRefused
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import retry
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.restore_extension import RestoreExtension
from gossamer.mesh.extensions.agents.errors import UnexpectedResult
from gossamer.mesh.extensions.agents.results import as_type
from gossamer.mesh.extensions.records.log import is_majority
from gossamer.mesh.extensions.records.wire import Config
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.extensions.tasks.api.handle import TaskAccess, TaskHandle, cancel_for_parent
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.child_retry import canceler_name, obstacle_to, renewal_of
from gossamer.mesh.extensions.tasks.execution.operations import filled_in, outcome_of, require_kind
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.child_records import Child, name_in_parent
from gossamer.mesh.extensions.tasks.journal.entries import (
    NOTHING,
    Asked,
    Awaited,
    ChildAnswered,
    ChildAsked,
    ChildCreated,
    ChildEnded,
    ChildGivenUp,
    ChildHeld,
    ChildStarted,
    Ended,
    Joined,
    QuestionId,
    Role,
)
from gossamer.mesh.extensions.tasks.journal.errors import (
    NO_RETRY,
    SignalsFull,
    TaskCanceled,
    TaskFailed,
    TaskOver,
    TasksFull,
    UnknownTask,
)
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.status import Outcome, Status
from gossamer.mesh.extensions.tasks.journal.submission import Submission
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import start_later

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.scheduling.metrics import TaskMetrics
    from gossamer.mesh.extensions.tasks.store.store import TaskStore

AGAIN_S = 0.5  # the first pause while keepers are unreachable, or too many tasks are pending
AGAIN_MAX_S = 8.0
BACKOFF_STREAM = "task backoff"  # for ``Context.rng``
CANCELS_AT_ONCE = 32
ERROR_CHARS_MAX = 500  # length of a child's error, where an explanation is added to it


log = escaping_logger("gossamer.tasks")


class EngineAccess(TaskAccess, Protocol):
    """The attributes of ``Engine`` that this package uses. They are documented there."""

    @property
    def store(self) -> TaskStore: ...
    @property
    def metrics(self) -> TaskMetrics: ...
    def serves(self, namespace: str) -> bool: ...
    def runs_tasks(self, member: NodeId) -> bool: ...
    def admit(self, submission: Submission, id: str) -> None: ...
    async def create(
        self, submission: Submission, *, is_first: bool, is_admitted: bool, keepers: tuple[bytes, ...]
    ) -> TaskHandle: ...
    def task(self, id: str) -> TaskHandle: ...
    async def cancel_children(self, parent: Status, end: Ended) -> None: ...
    def are_partitioned(self, keepers: tuple[bytes, ...]) -> bool: ...


class Children:
    """The children of one task, while this node owns it."""

    def __init__(self, engine: EngineAccess, context: Context, own: Ownership) -> None:
        self.engine = engine
        self._context = context
        self._own = own
        self._rng = context.rng(BACKOFF_STREAM)
        self._members = engine.store.records.members
        self._watching: dict[str, asyncio.Task[None]] = {}  # by id
        self._creating: set[asyncio.Task[Any]] = set()
        self._awaited: set[str] = set()  # the detached ones for which the function has waited, by name
        self._renewing: set[str] = set()  # by name
        self._lost: set[str] = set()  # by name
        self._is_closed = False

    @property
    def _status(self) -> Status:
        return self._own.journal.status

    def started(self, name: str) -> ChildStarted:
        """Return the entry that names the current child ``name``."""
        return self._status.child_records[name].started

    # -- creating ----------------------------------------------------------------------------------------------------

    def require_namespace(self, namespace: str) -> None:
        """Raise ``ValueRefused`` unless this task can have a child or an undo there."""
        if not self.engine.serves(namespace):
            raise ValueRefused(
                f"a task of the namespace {self._status.task.namespace!r} cannot have a child or an undo in "
                f"{namespace!r}, since one of them is private. Use `node.submit` with a key, in a step"
            )

    async def submit(
        self, attempt: RunningAttempt, operation: Operation, submission: Submission, *, detached: bool
    ) -> None:
        """Create the child, or replay that."""
        name = operation.name
        self.require_namespace(submission.namespace)

        async def perform() -> Outcome:
            await self._create(attempt, operation, name, submission, detached)
            return await outcome_of(attempt, operation)

        await require_kind(attempt, name, "child")
        outcome = await attempt.outcome(operation, perform)
        child = self._status.child_records.get(name)
        # A canceled task is replayed only for its clean-up, which must not start the children of its earlier work.
        is_canceled = self._status.request.do == "cancel"
        if child is None or (not child.is_created and not is_canceled):
            # Despite the outcome it may not exist: an earlier owner may have crashed while it replaced the child.
            await self._create(attempt, operation, name, submission, detached)
            child = self._status.child_records[name]
        if self._status.is_stale(child) and not is_canceled:
            with attempt.waiting(operation):
                found = await _until_reachable(lambda: self._settled_status(child.started.id), self._rng)
            if found is not None and (not found.is_over or found.state == "completed"):
                await self._adopt(attempt, operation, name)
        await deliver(attempt, operation, outcome)

    async def _create(
        self, attempt: RunningAttempt, operation: Operation, name: str, submission: Submission, detached: bool
    ) -> None:
        """Begin or finish the creation of the child ``name``. One that exists is replaced."""
        # Two parents with one key would each have a child of their own, and both children would run their ``once``.
        await attempt.wait_for_key(operation)
        child = self._status.child_records.get(name)
        earlier = None if child is None or child.is_created else child.started
        # An earlier try may have succeeded unnoticed. With a new id there would be two children.
        id = self.engine.new_id() if earlier is None else earlier.id
        role: Role = "in saga" if self._status.is_in_saga and not detached else ""
        is_in_undo = self._status.task.role == "undo"
        submission = replace(submission, id=id, parent=self._status.id, role="undo" if is_in_undo else role)
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._rng)
        while True:
            if self._may_create(submission, id, earlier):
                started = ChildStarted(
                    name=name,
                    id=id,
                    task=submission.name,
                    is_detached=detached,
                    at_ms=self._context.now_ms() if earlier is None else earlier.at_ms,
                    keepers=self._choose_keepers(id, () if earlier is None else earlier.keepers),
                    # The failure of the parent may have canceled what an earlier try has created, so that stays stale.
                    retries=self._status.retry.count if earlier is None else earlier.retries,
                    namespace=submission.namespace,
                    version=submission.version,
                    agent=submission.agent,
                )
                # A majority has the id before the child exists. Otherwise the next owner could create another one.
                await attempt.write(operation, started, decision=True)
                # The attempt may have been interrupted during that write.
                await attempt.check(operation)
                # The creation outlives a cancel of this call, so that ``cancel_open`` can wait for its outcome.
                work = self._store(submission, started, is_first=earlier is None)
                creating = _start_in_background(work, "child task")
                self._creating.add(creating)
                creating.add_done_callback(self._creating.discard)
                handle = await attempt.written(operation, creating)
                if handle is not None:
                    await attempt.write(operation, ChildCreated(name))
                    if not self._status.is_stale(self._status.child_records[name]):
                        self._watch(name, handle)
                    return
                earlier = started
            # Unlike a sleep, this frees the slot, which the pending tasks may need.
            await attempt.wait(operation, lambda: False, backoff.next_s())
            await attempt.safe_point(operation)

    def _choose_keepers(self, id: str, earlier: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Return the keepers of the earlier try while most of them are usable, and new ones otherwise."""
        # A keeper that has crashed may hold a copy from that try, and drops it only if the others have the new one.
        # Otherwise the copy would become a second task.
        if is_majority(Config(earlier), self._members.usable):
            return earlier
        return self._members.place(id)

    def _may_create(self, submission: Submission, id: str, earlier: ChildStarted | None) -> bool:
        """Return whether a try may begin now. If so, the child is counted as pending."""
        if self._own.journal.lacks_majority():
            return False
        if earlier is not None and self.engine.are_partitioned(earlier.keepers):
            # The earlier try may have succeeded across the partition. The child would then run on both sides.
            return False
        try:
            self.engine.admit(submission, id)
        except TasksFull:
            return False
        return True

    async def _store(self, submission: Submission, started: ChildStarted, *, is_first: bool) -> TaskHandle | None:
        """Create the child on the recorded keepers, where the next owner looks for it. Returns None if that fails."""
        loop = asyncio.get_running_loop()
        keepers = started.keepers

        def needs_other_keepers() -> bool:
            return self._choose_keepers(started.id, keepers) != keepers

        def on_members() -> None:
            # Other keepers have to be recorded in the parent first, so this try ends at once.
            if needs_other_keepers() and not limit.expired():
                limit.reschedule(loop.time())

        if needs_other_keepers():
            return None
        with suppress(KeepersUnreachable, TimeoutError):
            async with asyncio.timeout(None) as limit:
                unsubscribe = self._context.on_members(on_members)
                try:
                    return await self.engine.create(submission, is_first=is_first, is_admitted=True, keepers=keepers)
                finally:
                    unsubscribe()
        return None

    # -- after a retry of the parent ---------------------------------------------------------------------------------

    async def _settled_status(self, id: str) -> Status | None:
        """Return the status of a child, or None if it was removed."""
        handle = self.engine.task(id)
        try:
            status = await handle.refresh()
            if status.request.do == "cancel" and not status.is_over:
                # A child that is still cleaning up looks open. If it were adopted, its cancel would fail the retry.
                with suppress(TaskFailed):
                    await handle.stored_result(is_firm=True)
        except UnknownTask:
            return None
        return handle.known

    async def _adopt(self, attempt: RunningAttempt, operation: Operation, name: str) -> None:
        """Record that a child is no longer stale, so that its outcome is valid again."""
        started = self.started(name)
        self._watch(name, self.engine.task(started.id))
        await attempt.write(operation, replace(started, retries=self._status.retry.count))

    async def _renew_if_stale(
        self, attempt: RunningAttempt, operation: Operation, name: str, submission: Submission
    ) -> None:
        """Make sure that the child for which the function waits will have a valid outcome."""
        # Several branches may wait for one child. Each of them would otherwise create a replacement.
        while name in self._renewing:
            await attempt.wait(operation, lambda: name not in self._renewing)
        child = self._status.child_records[name]
        if child.is_created and not self._status.is_stale(child):
            return
        self._renewing.add(name)
        try:
            await self._renew(attempt, operation, name, submission)
        finally:
            self._renewing.remove(name)
            self._own.notify()

    async def _renew(self, attempt: RunningAttempt, operation: Operation, name: str, submission: Submission) -> None:
        """Let a stale child continue, restart, or keep its outcome: see ``child_retry``."""
        child = self._status.child_records[name]
        if child.is_created:
            with attempt.waiting(operation):
                found = await _until_reachable(lambda: self._settled_status(child.started.id), self._rng)
                renewal = "keep" if child.is_given_up else renewal_of(found, self._status)
                if renewal == "retry":
                    by = f"its parent {self._status.id}"
                    with suppress(TaskOver, UnknownTask):
                        await _until_reachable(lambda: self.engine.task(child.started.id).retry(by), self._rng)
            if child.is_given_up or renewal != "replace":
                await self._adopt(attempt, operation, name)
                return
        await self._create(attempt, operation, name, submission, child.started.is_detached)

    async def give_up(self, name: str) -> None:
        """Record that the function is about to cancel this child, so that a retry does not run it again."""
        child = self._status.child_records[name]
        if child.is_given_up or self._is_closed:
            return
        await asyncio.wait((self._own.write(ChildGivenUp(name)),))
        if child.is_created and child.end is None:
            # If it was stale, nothing watches it yet, and a wait for its end would never return.
            self._watch(name, self.engine.task(child.started.id))

    async def until_accepted(self, command: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Repeat a command for a child until its keepers have it."""
        await _until_reachable(command, self._rng)

    # -- their ends --------------------------------------------------------------------------------------------------

    def watch_all(self) -> None:
        """Follow the children that earlier owners have created."""
        for name, child in self._status.child_records.items():
            if child.is_created and child.end is None and not self._status.is_stale(child):
                self._watch(name, self.engine.task(child.started.id))

    def _watch(self, name: str, handle: TaskHandle) -> None:
        if handle.id not in self._watching and not self._is_closed:
            self._lost.discard(name)
            work = self._record_end(name, handle)
            self._watching[handle.id] = _start_in_background(work, "end of a child task")

    def _show_questions(self, name: str) -> None:
        """Let a detached child show its questions here too, now that they hold up this task."""
        started = self.started(name)
        if started.is_detached and name not in self._awaited and started.id in self._watching:
            self._awaited.add(name)
            self._watching.pop(started.id).cancel()
            self._watch(name, self.engine.task(started.id))

    async def _record_end(self, name: str, handle: TaskHandle) -> None:
        """Copy the end of a child into the parent's journal, since a replay may come after the child was removed."""
        end = await self._wait_for_end(name, handle)
        if end is None:
            return
        if end.state == "unknown" and await _until_reachable(partial(self._is_lost, name), self._rng):
            self._lost.add(name)
        else:
            await self._own.write(end)
        del self._watching[handle.id]
        self._own.notify()

    async def _is_lost(self, name: str) -> bool:
        """Whether a child that no member has is still wanted, and may be missing from a backup."""
        child = self._status.child_records[name]
        try:
            restored_ms = await RestoreExtension.of(self._context.node).last_restore_ms()
        except MeshError as failed:
            raise KeepersUnreachable(child.started.id, [], str(failed)) from failed
        is_wanted = not child.is_given_up and self._status.request.do != "cancel"
        has_survived = child.former_end is not None and child.former_end.at_ms > restored_ms
        return is_wanted and child.started.at_ms < restored_ms and not has_survived

    async def _hold_for_lost(self, attempt: RunningAttempt, operation: Operation, name: str) -> None:
        """End the attempt, and hold the task until a person decides about all children that are known to be lost."""
        # The search for others may still be under way, and each would need a decision of its own.
        for child in [*self._status.child_records.values()]:
            if child.started.id in self._watching:
                await self._wait_if_missing(attempt, operation, child.started.id)
        for lost in sorted(self._lost):
            if not self.started(lost).is_lost:
                await attempt.write(operation, replace(self.started(lost), is_lost=True))
        attempt.calls.replay_check.hold_for_decision(
            f"a restored backup lacks {len(self._lost)} of its children, such as {name!r:.80} "
            f"({self.started(name).id}), which may have run. Check their effects. Then cancel the task, or create them "
            f"again with `gossamer task resolve {self._status.id} --accept`, which can repeat a `once`"
        )
        await attempt.safe_point(operation)  # which lets a ``once`` of another branch finish
        await attempt.stop_here()

    async def _wait_if_missing(self, attempt: RunningAttempt, operation: Operation, id: str) -> None:
        """If no member has this child, wait until its watcher has found out why."""
        try:
            with attempt.waiting(operation), suppress(KeepersUnreachable):
                await self.engine.task(id).refresh()
        except UnknownTask:
            await attempt.wait(operation, lambda: id not in self._watching)

    async def _wait_for_end(self, name: str, handle: TaskHandle) -> ChildEnded | None:
        """Return the end of a child, or None if the next owner has to read it."""
        id = handle.id
        is_shown = not self.started(name).is_detached or name in self._awaited
        relay = partial(_relay_questions, self._own, name) if is_shown else None
        try:
            # A provisional end could still be replaced, while its copy in the parent would stay.
            stored = await _until_reachable(lambda: handle.stored_result(is_firm=True, on_read=relay), self._rng)
            end = handle.known.end
            assert end is not None
            return ChildEnded(name, id, "completed", end.at_ms, Raw(stored), error_places=end.error_places)
        except TaskFailed as failed:
            obstacle = obstacle_to(handle.known, self._status)
            error = f"{failed.error[:ERROR_CHARS_MAX]}. {obstacle}" if obstacle else failed.error
            end = handle.known.end
            assert end is not None
            has_cleaned_up = bool(end.cleaned_up) or handle.known.has_undos
            return ChildEnded(name, id, failed.state, end.at_ms, error=error, has_cleaned_up=has_cleaned_up)
        except UnknownTask as unknown:
            return ChildEnded(name, id, "unknown", 0, error=str(unknown))
        except Closed:
            return None
        except Exception as bug:
            guard = self._context.rights.guard
            if guard is not None and guard.is_out:
                # This node was revoked, which is no failure of the child.
                return None
            # Without an outcome the parent would wait for ever.
            log.exception("the outcome of the task %s, a child of %s, cannot be read", id, self._status.id)
            return ChildEnded(name, id, "failed", 0, error=f"its outcome cannot be read: {bug!r:.1000}")

    async def join(
        self, attempt: RunningAttempt, operation: Operation, name: str, submission: Submission, returns: Any
    ) -> Any:
        """Wait for the child ``name``, or replay that. Returns its result as ``returns``, or raises its failure."""

        def recorded_end() -> ChildEnded | None:
            return self._status.child_records[name].end

        async def perform() -> Outcome:
            await self._renew_if_stale(attempt, operation, name, submission)
            if recorded_end() is None:
                self._show_questions(name)
                attempt.own.add(Awaited(operation.name))
                await attempt.wait(operation, lambda: recorded_end() or name in self._lost)
                if recorded_end() is None:
                    await self._hold_for_lost(attempt, operation, name)
            end = recorded_end()
            if end is not None and end.state != "completed":
                # Another branch may fail the task before this error is raised. A retry must still include this child.
                attempt.calls.errors.unseen[operation.name] = None
            await attempt.write(operation, Joined(operation.name, name))
            return await outcome_of(attempt, operation)

        outcome = await attempt.outcome(operation, perform)
        while (end := recorded_end()) is None:
            await attempt.wait(operation, recorded_end)
        value = None
        if end.state == "completed":
            try:
                value = await _result(attempt, operation, end, returns)
            except (UnexpectedResult, values.ValueUnfit) as unfit:
                # If this were raised, the function could take another branch than it did with the earlier code.
                cause = unfit.__cause__ or unfit
                await attempt.stop_here(unfit=f"the result of the child {name!r} does not fit the code here: {cause}")
        await deliver(attempt, operation, outcome)
        if end.state == "completed":
            return value
        error = _error_of(self._status.child_records[name], end)
        attempt.calls.errors.add(operation, error, "step", name)
        raise error

    # -- the end of the parent ---------------------------------------------------------------------------------------

    async def cancel_open(self, end: Ended) -> None:
        """Cancel the children that are open and not detached. Call it before the end of the task is written."""
        self._stop_watching()
        if self._creating:
            # A cancel that overtook the creation would find no task, and the child would run without its parent.
            await asyncio.wait(self._creating)
        if self._status.attached:
            # A majority confirms this owner first. The parent may be running on the other side of a partition.
            await self._own.journal.write(None, decision=True)
            await self.engine.cancel_children(self._status, end)

    def _stop_watching(self) -> None:
        self._is_closed = True
        for watcher in self._watching.values():
            watcher.cancel()
        self._watching.clear()

    def close(self) -> None:
        """End the background work, since this node no longer runs the task. The children continue."""
        self._stop_watching()
        for creation in [*self._creating]:
            creation.cancel()


async def cancel_children(engine: EngineAccess, context: Context, parent: Status, end: Ended) -> None:
    """Cancel each attached child. Returns when a majority of its keepers has the cancel, however long that takes."""
    # A clean-up that continues still needs its own children.
    needed = parent.commands.cleanup_calls if end.is_cleaning_up else ()
    remaining = iter([child for child in parent.attached.values() if child.started.name not in needed])
    rng = context.rng(BACKOFF_STREAM)
    may_be_retried = end.state == "failed" or (end.state == "canceled" and parent.request.is_resumable)
    may_be_retried = may_be_retried and not parent.is_in_saga

    async def cancel(child: Child) -> None:
        handle = engine.task(child.started.id)
        try:
            await cancel_for_parent(handle, canceler_name(parent), is_resumable=may_be_retried)
        except TaskOver, UnknownTask:
            pass
        except KeepersUnreachable:
            # While a member is down, a child that was never created looks unreachable too. A wait for that one could
            # keep the parent open for ever.
            is_known_to_exist = child.is_created or handle.known.count > 0
            if is_known_to_exist or engine.are_partitioned(child.started.keepers):
                raise

    async def cancel_remaining() -> None:
        for child in remaining:
            await _until_reachable(partial(cancel, child), rng)

    concurrency = min(CANCELS_AT_ONCE, len(parent.attached))
    await asyncio.gather(*(cancel_remaining() for _ in range(concurrency)))


def _error_of(child: Child, end: ChildEnded) -> TaskFailed | UnknownTask:
    """Return what a wait raises for a child that has no result."""
    if end.state != "unknown":
        error_class = TaskCanceled if end.state == "canceled" else TaskFailed
        return error_class(end.id, child.started.task, end.state, end.error, can_retry=False)
    # This is no ``TaskFailed``: the child may have completed after the last end that its parent has seen.
    error = UnknownTask(child.started.id)
    last = child.former_end
    seen = "" if last is None else f", and was last seen as {last.state}: {last.error[:ERROR_CHARS_MAX]}"
    error.args = (
        f"the child {child.started.name!r:.80} ({error.task}) was removed after its `keep` or at the limit of disk"
        f"{seen}. {NO_RETRY}, since that could repeat its `once` steps. "
        "Submit a new task",
    )
    return error


def _start_in_background[T](work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
    # With the caller's context variables, its waits would count as those of the task's function.
    return start_later(work, name, context=contextvars.Context())


async def _until_reachable[T](work: Callable[[], Coroutine[Any, Any, T]], rng: Random) -> T:
    """Return the result of ``work``, which is repeated while keepers are unreachable or an inbox is full."""
    backoff = Backoff(AGAIN_S, AGAIN_MAX_S, rng)
    report = partial(log.info, "a task cannot reach or signal its child; retrying: %s")
    return await retry(work, (KeepersUnreachable, SignalsFull), backoff, on_failure=report, is_upkeep=True)


async def _result(attempt: RunningAttempt, operation: Operation, end: ChildEnded, returns: Any) -> Any:
    """Return the result of a completed child as the type ``returns``."""

    def build(raw: bytes) -> Any:
        return values.with_errors(values.decode(raw), end.error_places, lambda value: as_type(value, returns, "it"))

    if end.error_places or not values.has_factories(returns):
        return build(await attempt.load(operation, end.stored))
    # A default factory would give another value in each replay, so its values are recorded.
    entry_name = f"{TIMER}{end.id}/{type_name(returns):.100}"
    return await filled_in(attempt, operation, entry_name, end.stored, build)


async def _relay_questions(own: Ownership, name: str, child: Status, source: Source) -> None:
    """Make the task of ``own`` show what its child ``name`` asks now. ``source`` reads the journal of that child."""
    shown = own.journal.status.question_records.of_children.open_of(name)
    asking = {name_in_parent(name, asked.name): asked for asked in child.asking}
    entries: list[ChildAsked | ChildAnswered] = []
    for key, question in shown.items():
        if key in asking and _id_of(asking[key], child) == question.origin.question:
            del asking[key]
            continue
        answer = child.answer_to(key.removeprefix(name_in_parent(name, "")))
        if answer is None:
            entries.append(ChildAnswered(key))
        else:
            entries.append(ChildAnswered(key, answer.stored, answer.by, answer.is_parts))
    for key, asked in asking.items():
        copy = replace(asked, name=key, text=asked.text or asked.name, stored=NOTHING)
        entries.append(ChildAsked(name, _id_of(asked, child), copy, asked.stored))
    for entry in entries:
        # A reference to a large value is valid only in the record of the child.
        stored = Raw(await source.load(entry.stored))
        await own.write(replace(entry, stored=stored))
    await _relay_hold(own, name, child)


async def _relay_hold(own: Ownership, name: str, child: Status) -> None:
    """Show in the parent that a descendant is held, since an operator may only look at the root task."""
    held = child.id if child.call_records.hold else child.child_records.first_held
    if held != own.journal.status.child_records.held.get(name, ""):
        await own.write(ChildHeld(name, held))


def _id_of(asked: Asked, child: Status) -> QuestionId:
    return child.origin_of(asked.name) or QuestionId(
        child.id, asked.name, child.question_records.refused_answers.get(asked.name, 0)
    )
