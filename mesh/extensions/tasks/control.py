"""The control requests with which ``gossamer task`` submits, lists, shows and changes tasks on a running node."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import compress
from typing import Annotated, Any, Literal, Protocol, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, ControlStream, Name, Priority
from gossamer.mesh.core.extension import UNKNOWN_MEMBERS
from gossamer.mesh.core.membership import Member
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.records.rights import WRITE_RECORDS
from gossamer.mesh.extensions.tasks.api.commands import implied_question
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle, signal_untyped
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.advice import advice_on
from gossamer.mesh.extensions.tasks.journal.entries import Asked, StepFailed
from gossamer.mesh.extensions.tasks.journal.errors import TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.journal.head import State
from gossamer.mesh.extensions.tasks.journal.refusals import reversed_by
from gossamer.mesh.extensions.tasks.journal.status import Status, TaskEvent
from gossamer.mesh.extensions.tasks.journal.timeline import TimelineEntry
from gossamer.mesh.extensions.tasks.journal.wire import RUNNING, RunningStep
from gossamer.mesh.extensions.tasks.lookup import Tasks, find_task
from gossamer.mesh.extensions.tasks.rights import READ_TASKS
from gossamer.mesh.extensions.tasks.store.listing import TaskSummary
from gossamer.mesh.trust.policy import Need
from gossamer.mesh.trust.statements import Access
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import cancel_and_wait
from gossamer.transport.upkeep import Upkeep

TaskId: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]
Want: TypeAlias = Literal["pause", "resume", "cancel", "retry", "accept"]
By: TypeAlias = Annotated[str, Meta(max_length=256)]

TREE_MAX = 200  # descendants that are read for one answer
OWNER_S = 2.0  # how long an owner may take to report its running steps
BATCH_MAX = 100  # tasks in one ``TaskBatch``
SEARCHED_MAX = 1000  # tasks whose arguments are read for one list
AT_ONCE = 25  # tasks that one request reads or changes at a time
REASON_S = 2.0  # a watcher receives the reason why a task waits after this long without an event


class Members(Protocol):
    """A node or a client."""

    def members(self) -> list[Member]: ...


class TaskChange(ControlRequest, frozen=True):
    """The base class of requests that create or change a task.

    Sent twice, one would count twice. So a command with ``--join`` runs ``apply`` itself, on the tasks of a client.
    These give the change an id, and send it in steps that can be repeated: see ``client_requests``.
    """

    for_clients = True

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        """Make the change, and return the answer."""
        raise NotImplementedError

    async def answer(self, node: CoreNode) -> Any:
        return await self.apply(TasksExtension.of(node).engine, node)


class OneTaskChange(TaskChange, frozen=True):
    """A change of the task ``id``."""

    id: TaskId

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "write")


class TaskSubmit(TaskChange, frozen=True, tag="task-submit"):
    """Submit a task. The answer comes once the task is on disk."""

    name: Name
    arguments: Any = None
    key: Annotated[str, Meta(max_length=256)] | None = None
    namespace: Name = "default"
    priority: Priority = "normal"
    ttl: Annotated[float, Meta(gt=0, le=10**9)] | None = None
    version: Name | None = None
    delay: Annotated[float, Meta(ge=0)] | None = None
    at_ms: Annotated[int, Meta(ge=0)] | None = None
    agent: Name | None = None
    by: By = ""

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.name, self.namespace)

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await tasks.submit(
            self.name,
            self.arguments,
            key=self.key,
            namespace=self.namespace,
            priority=self.priority,
            ttl=self.ttl,
            version=self.version,
            delay=self.delay,
            at=_datetime_of(self.at_ms),
            agent=self.agent,
            **({"by": self.by} if self.by else {}),  # a client names itself
        )
        return {**task_fields(node, task), "copies": task.copies}


class TaskList(ControlQuery, frozen=True, tag="task-list"):
    """List the newest ``limit`` tasks that match, whether there are more, and the members that did not answer.

    ``since_ms`` is the earliest time of submission, in milliseconds since 1970. ``is_open`` selects the tasks that
    have not ended, and ``is_asking`` those with an open question. ``argument`` is a text that their arguments
    contain. It is looked for in the newest ``SEARCHED_MAX`` tasks, and ``searched`` has that number if there are more.
    ``searches_all`` lifts that limit.
    """

    state: State | None = None
    name: str | None = None
    namespace: str | None = None
    since_ms: Annotated[int, Meta(ge=0)] | None = None
    limit: Annotated[int, Meta(ge=1)] | None = None
    is_open: bool = False
    is_asking: bool = False
    is_held: bool = False
    key: str | None = None
    argument: str | None = None
    searches_all: bool = False

    async def answer(self, node: CoreNode) -> Any:
        searched_max = None if self.searches_all else SEARCHED_MAX
        tasks = await TasksExtension.of(node).engine.list(
            state=self.state,
            name=self.name,
            namespace=self.namespace,
            since=_datetime_of(self.since_ms),
            limit=self.limit if self.argument is None else searched_max,
            is_open=self.is_open,
            is_asking=self.is_asking,
            is_held=self.is_held,
            key=self.key,
        )
        shown: list[TaskSummary] = tasks
        extent: dict[str, Any] = {"has_more": tasks.has_more}
        if self.argument is not None:
            matches = await _with_argument(node, tasks, self.argument)
            shown = matches[: self.limit]
            extent = {"has_more": len(shown) < len(matches), "searched": SEARCHED_MAX if tasks.has_more else None}
        rows = [{**task.as_dict(), "node": _node_name(node, task.node)} for task in shown]
        silent = [member.name for member in tasks.silent]
        if not silent and node.join_state == "unreached":
            silent = [UNKNOWN_MEMBERS]
        return {"tasks": rows, "silent": silent, **extent}


class TaskShow(ControlQuery, frozen=True, tag="task-show"):
    """Show all that is known of one task. ``history`` adds its timeline, its running steps and its children."""

    id: TaskId
    history: bool = False
    unanswered: bool = False  # adds ``unanswered_questions`` instead

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "read")

    async def answer(self, node: CoreNode) -> Any:
        task = await find_task(TasksExtension.of(node).engine, self.id)
        if self.unanswered:
            return {**task_fields(node, task), "unanswered": unanswered_questions(task.known)}
        if not self.history:
            return task_fields(node, task)
        running = await _running_steps(node, task)
        lines = _with_running(task.known, running or [])
        return {
            **task_fields(node, task),
            "running": msgspec.to_builtins(running),
            "timeline": [{**line.as_dict(), "node": _node_name(node, line.node)} for line in lines],
            "children": await _tree(node, task),
            "undos": await _current_undos(node, task.known),
        }


class TaskCommand(OneTaskChange, frozen=True, tag="task-wish"):
    """Pause, resume, cancel or retry a task, or accept that a held one continues with the code that its nodes have."""

    want: Want
    by: By = ""
    force: bool = False  # applies to a cancel
    from_step: str | None = None  # applies to a retry

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await find_task(tasks, self.id)
        if self.want == "retry":
            await task.retry(self.by, from_step=self.from_step)
            return {**task_fields(node, task), "warning": task.known.call_records.retry_warning()}
        if self.want == "cancel":
            await task.cancel(self.by, force=self.force)
        elif self.want == "accept":
            await task.resolve(accept=True, by=self.by)
        else:
            await getattr(task, self.want)(self.by)
        return task_fields(node, task)


class TaskBatch(TaskChange, frozen=True, tag="task-batch"):
    """Give one command to several tasks. The caller's right is checked for each, and one failure stops no other.

    The answer has for each its ``id``, a ``text``, and the ``outcome``: "done", "failed", or "skipped" if the command
    does not apply to its state.
    """

    right = "reader"

    ids: Annotated[tuple[TaskId, ...], Meta(max_length=BATCH_MAX)]
    want: Want
    by: By = ""
    force: bool = False  # applies to a cancel
    from_step: str | None = None  # applies to a retry

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        return await self._for_each(lambda change: change.apply(tasks, node))

    async def answer(self, node: CoreNode) -> Any:
        guard = TasksExtension.of(node).context.rights.guard
        if guard is None or guard.actor == node.id:
            return await self._for_each(lambda change: change.answer(node))
        caller = guard.actor

        async def as_caller(change: TaskChange) -> Any:
            # A new asyncio task would act with the rights of this node.
            with guard.acting_for(caller):
                guard.require(await change.need(node), caller)
                return await change.answer(node)

        return await self._for_each(as_caller)

    async def _for_each(self, make: Callable[[TaskChange], Awaitable[Any]]) -> list[dict[str, str]]:
        turns = asyncio.Semaphore(AT_ONCE)

        async def outcome_of(id: str) -> dict[str, str]:
            try:
                async with turns:
                    changed = await make(TaskCommand(id, self.want, self.by, self.force, self.from_step))
            except (MeshError, ValueError) as failed:
                # A failed task that cannot be retried any more still needs attention.
                is_needless = isinstance(failed, TaskOver) and (self.want, failed.state) != ("retry", "failed")
                return {"id": id, "outcome": "skipped" if is_needless else "failed", "text": str(failed)}
            return {"id": id, "outcome": "done", "text": changed.get("warning", "")}

        return await asyncio.gather(*map(outcome_of, self.ids))


class TaskAnswer(OneTaskChange, frozen=True, tag="task-answer"):
    """Answer a question of a task."""

    value: Any
    question: str | None = None
    by: By = ""

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await find_task(tasks, self.id)
        await task.answer(self.value, self.by, question=self.question, strict=True)
        return {**task_fields(node, task), "answered": self.question or implied_question(task.known)}


class TaskSignal(OneTaskChange, frozen=True, tag="task-signal"):
    """Send a signal to a task."""

    name: str
    value: Any = None
    key: str | None = None
    by: By = ""
    readings: Annotated[tuple[Any, ...], Meta(max_length=64)] = ()  # see ``Signaled``

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await find_task(tasks, self.id)
        await signal_untyped(task, self.name, (self.value, *self.readings), self.by, self.key)
        return task_fields(node, task)


class TaskResolve(OneTaskChange, frozen=True, tag="task-resolve"):
    """Settle a ``once`` of a failed task: it continues with ``result``, or runs the step again."""

    step: str
    result: Any = None
    run_again: bool = False
    by: By = ""

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await find_task(tasks, self.id)
        await task.resolve(self.step, self.result, run_again=self.run_again, by=self.by)
        return task_fields(node, task)


class TaskWatch(ControlQuery, ControlStream, frozen=True, tag="task-watch"):
    """Stream the events of a task after number ``after``, until it ends.

    With ``reasons``, items ``{"reason": TEXT}`` between them explain why it waits.
    """

    id: TaskId
    after: Annotated[int, Meta(ge=0)] = 0
    reasons: bool = False

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "read")

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        task = await find_task(TasksExtension.of(node).engine, self.id)
        async with aclosing(task.events(self.after)) as events:
            while True:
                # A timeout around ``anext`` would cancel the generator, so the read runs as a task of its own.
                next_event = asyncio.ensure_future(anext(events, None))
                last_reason = ""
                try:
                    while self.reasons:
                        with Upkeep():
                            done, _ = await asyncio.wait([next_event], timeout=REASON_S)
                        if done:
                            break
                        reason = task.reason
                        if reason and reason != last_reason:
                            last_reason = reason
                            yield {"reason": reason}
                    event = await next_event
                finally:
                    # The generator cannot be closed while that task still runs in it.
                    await cancel_and_wait([next_event])
                if event is None:
                    return
                yield _event_fields(node, task, event)


def _event_fields(node: CoreNode, task: TaskHandle, event: TaskEvent) -> dict[str, Any]:
    """Return an event as ``task watch --json`` prints it."""
    return {
        "id": task.id,
        "seq": event.seq,
        "state": event.state,
        "progress": event.progress,
        "text": event.text,
        "question": event.question,
        "epoch": event.epoch,
        "node": _node_name(node, event.node),
        "value": event.value,
        "is_parts": event.is_parts,
        "step_try": None if event.step_try is None else list(event.step_try),
        "voided": [list(step_try) for step_try in event.voided],
        "provisional": task.known.is_provisional and event.seq >= task.known.seq,
    }


async def _with_argument(node: CoreNode, tasks: list[TaskSummary], text: str) -> list[TaskSummary]:
    """Return the tasks whose arguments contain ``text``. Raises ``KeepersUnreachable``."""
    engine = TasksExtension.of(node).engine

    async def matches(task: TaskSummary) -> bool:
        with suppress(UnknownTask):  # it was removed after the list
            status = await engine.task(task.id).refresh()
            return _contains(status.task.arguments, text)
        return False

    found: list[TaskSummary] = []
    for first in range(0, len(tasks), AT_ONCE):
        batch = tasks[first : first + AT_ONCE]
        found += compress(batch, await asyncio.gather(*map(matches, batch)))
    return found


def _contains(value: Any, text: str) -> bool:
    if isinstance(value, dict):
        value = [*value.values()]
    if isinstance(value, list):
        return any(_contains(item, text) for item in value)
    return value is not None and text in str(value)


async def _running_steps(node: CoreNode, task: TaskHandle) -> list[RunningStep] | None:
    """Ask the owner what the task is doing. Return None if it does not answer."""
    status = task.known
    _, owner = status.epoch
    if (
        status.is_over
        or not owner
        or status.owner.parked is not None
        or task.state in ("pending", "recovering", "paused")
    ):
        return []
    context = TasksExtension.of(node).context.within(status.task.namespace)
    with suppress(MeshError, ValueError, msgspec.ValidationError):
        answer = await context.request(NodeId.parse(owner), RUNNING, task.id, timeout=OWNER_S)
        return msgspec.convert(answer, list[RunningStep])
    return None


def _with_running(status: Status, running: list[RunningStep]) -> list[TimelineEntry]:
    """Return the timeline with the running steps. The start of a ``once`` is in the journal already."""
    _, owner = status.epoch
    steps = [step for step in running if step.kind == "step"]
    return status.timeline + [TimelineEntry("step", step.name, step.at_ms, None, "open", owner) for step in steps]


async def _tree(node: CoreNode, root: TaskHandle) -> list[dict[str, Any]]:
    """Return the children of a task, each with its own, read level by level.

    Beyond ``TREE_MAX`` tasks, and for one that cannot be read, ``state`` is what its parent has recorded, and
    ``children`` is None.
    """
    engine = TasksExtension.of(node).engine

    def rows_of(task: TaskHandle) -> list[dict[str, Any]]:
        return [{**asdict(child), "children": None} for child in task.known.children]

    async def read(row: dict[str, Any]) -> None:
        with suppress(MeshError):
            task = engine.task(row["id"])
            status = await task.refresh()
            row.update(state=engine.state_of(status), children=rows_of(task))
            if _is_held(status):
                row["held"] = True

    tree = rows_of(root)
    reads_left = TREE_MAX
    level = tree[:reads_left]
    while level:
        await asyncio.gather(*map(read, level))
        reads_left -= len(level)
        children = [child for row in level for child in row["children"] or ()]
        level = children[:reads_left]
    return tree


def _undos(status: Status) -> list[dict[str, Any]]:
    """Return the undos in the order in which they run, as their parent has recorded them."""
    undos = status.undos
    return [
        {"name": undo.name, "id": undo.id, "task": undo.task, "state": undos.state_of(undo.id)}
        for undo in reversed(undos.recorded.values())
    ]


async def _current_undos(node: CoreNode, status: Status) -> list[dict[str, Any]]:
    """``_undos``, with the present state of those that run, or may have been retried."""
    engine = TasksExtension.of(node).engine

    async def read(row: dict[str, Any]) -> None:
        with suppress(MeshError):
            row["state"] = engine.state_of(await engine.task(row["id"]).refresh())

    rows = _undos(status)
    unsettled = [row for row in rows if row["state"] in ("running", "failed")]
    await asyncio.gather(*map(read, unsettled[:TREE_MAX]))
    return rows


def _datetime_of(ms: int | None) -> datetime | None:
    return None if ms is None else datetime.fromtimestamp(ms / 1000, UTC)


async def task_need(node: CoreNode, id: str, access: Access, *, is_prefix: bool = True) -> Need:
    """Return the right that ``access`` to this task needs. With ``is_prefix``, ``id`` is as for ``find_task``."""
    tasks = TasksExtension.of(node)
    trust = tasks.context.rights.trust
    guard = tasks.context.rights.guard
    assert trust is not None
    assert guard is not None
    by_role = READ_TASKS if access == "read" else WRITE_RECORDS
    # The role alone does not open a private namespace. If there is none, the task need not be read.
    if not trust.private and guard.allows(guard.actor, by_role):
        return by_role
    if is_prefix:
        task = await find_task(tasks.engine, id)
        status = task.known
    else:
        status = await tasks.engine.task(id).refresh()
    return Need("task", status.task.name, status.task.namespace, access)


def _is_held(status: Status) -> bool:
    return status.is_restored or bool(status.call_records.hold)


def task_fields(node: Members, task: TaskHandle) -> dict[str, Any]:
    """Return a task as ``task show --json`` prints it."""
    status = task.known
    epoch, owner = status.epoch
    steps = list(status.steps)
    can_resolve = status.can_retry and not status.is_resumable
    unresolved = sorted(status.onces.begun.difference(steps)) if can_resolve else []
    return {
        "id": task.id,
        "name": status.task.name,
        "namespace": status.task.namespace,
        "state": task.state,
        "progress": status.progress,
        "text": status.text,
        "question": task.question,
        "data": status.question and status.question.data,
        "reason": task.reason,
        "held": _is_held(status),
        "result": status.result,
        "error": status.error,
        "advice": advice_on(status),
        "can_retry": status.can_retry and not reversed_by(status),
        "cleaning_up": status.is_cleaning_up,
        "undos": _undos(status),
        "parent": status.parent,
        "agent": status.task.agent,
        "attempts": [asdict(attempt) for attempt in status.attempts],
        "steps": steps,
        "arguments": status.task.arguments,
        "version": status.version,
        "by": status.task.by,
        "submitted_ms": status.task.at_ms,
        "began_ms": status.began_ms,
        "ended_ms": status.ended_ms,
        "events": status.seq,
        "epoch": epoch,
        "node": _node_name(node, owner),
        "provisional": status.is_provisional,
        "questions": [_question_fields(asked) for asked in status.open_questions],
        "awaited_signals": {wait.name: wait.returns for wait in status.awaited_signals},
        "queued_signals": dict(Counter(signal.entry.name for signal in status.inbox.queued.values())),
        "pause_requested": status.request.do == "pause" and not status.is_over,
        "cancel_requested": status.request.do == "cancel" and not status.is_over,
        "unresolved": unresolved,
        "result_schemas": _result_schemas(status, unresolved),
    }


def _question_fields(asked: Asked) -> dict[str, Any]:
    return {
        "name": asked.name,
        "text": asked.text or asked.name,
        "data": asked.data,
        "schema": asked.returns,
        "is_parts": asked.is_parts,
    }


def unanswered_questions(status: Status) -> list[dict[str, Any]]:
    """Return the questions that take an answer, also while the task moves to another node, with their refusals."""
    records = status.question_records
    own = [asked for name, asked in records.own.items() if status.answer_refusal(name) is None]
    return [
        _question_fields(asked)
        | {"refusals": records.refused_answers.get(asked.name, 0), "refusal": records.refusals.get(asked.name, "")}
        | {"is_implied": asked.name == implied_question(status)}
        for asked in (*own, *(question.asked for question in records.of_children.open.values()))
    ]


def _result_schemas(status: Status, steps: list[str]) -> dict[str, Any]:
    """Return the recorded result types of failed steps. ``task resolve`` needs them to read 123 as text or number."""
    entries = (status.outcomes[step].entry for step in steps if step in status.outcomes)
    return {entry.name: entry.returns for entry in entries if isinstance(entry, StepFailed) and entry.returns}


def _node_name(node: Members, id: str) -> str:
    """Return the name of the node with this id, or the start of the id."""
    return next((member.name for member in node.members() if str(member.id) == id), id[:8])
