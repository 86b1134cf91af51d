"""The control requests about tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Annotated, Any, Literal, Protocol, TypeAlias

from msgspec import Meta

from mesh.base.errors import MeshError
from mesh.core.control_request import ControlQuery, ControlRequest, ControlStream, Name, Priority
from mesh.core.membership import Member
from mesh.core.node import CoreNode
from mesh.trust.policy import READ_TASKS, WRITE_RECORDS, Need
from mesh.trust.statements import Access
from mesh.work.tasks.api.handle import TaskHandle
from mesh.work.tasks.extension import TasksExtension
from mesh.work.tasks.journal.entries import StepFailed
from mesh.work.tasks.journal.errors import UnknownTask
from mesh.work.tasks.journal.head import State
from mesh.work.tasks.journal.status import TaskEvent

TaskId: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]

ID_CHARS = 20  # of a whole id; a unique prefix is enough
TREE_MAX = 200  # descendants that are read for one answer
REASON_S = 2.0  # a watcher receives the reason why a task waits after this long without an event


class Tasks(Protocol):
    """The engine of a node, or its counterpart in a client."""

    async def submit(self, name: str, arguments: Any, **options: Any) -> TaskHandle: ...
    async def list(self, **filters: Any) -> Sequence[Any]: ...
    def task(self, id: str) -> TaskHandle: ...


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


class TaskSubmit(TaskChange, frozen=True, tag="task-submit"):
    """Submit a task; answered once it is on disk."""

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

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.name, self.namespace)

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await tasks.submit(
            self.name, self.arguments, key=self.key, namespace=self.namespace, priority=self.priority, ttl=self.ttl,
            version=self.version, delay=self.delay, at=_time(self.at_ms), agent=self.agent,
        )  # fmt: skip
        return {**task_fields(node, task), "copies": task.copies}


class TaskList(ControlQuery, frozen=True, tag="task-list"):
    """The newest ``limit`` tasks that match, whether there are more, and the members that did not answer.

    ``since_ms`` is the earliest time of submission, in milliseconds since 1970. ``is_open``: only those that have
    not ended. ``is_asking``: only those with an open question.
    """

    state: State | None = None
    name: str | None = None
    namespace: str | None = None
    since_ms: Annotated[int, Meta(ge=0)] | None = None
    limit: Annotated[int, Meta(ge=1)] | None = None
    is_open: bool = False
    is_asking: bool = False

    async def answer(self, node: CoreNode) -> Any:
        tasks = await TasksExtension.of(node).engine.list(
            state=self.state,
            name=self.name,
            namespace=self.namespace,
            since=_time(self.since_ms),
            limit=self.limit,
            is_open=self.is_open,
            is_asking=self.is_asking,
        )
        rows = [{**each.as_dict(), "node": _name(node, each.node)} for each in tasks]
        return {"tasks": rows, "silent": [each.name for each in tasks.silent], "has_more": tasks.has_more}


class TaskShow(ControlQuery, frozen=True, tag="task-show"):
    """All that is known of one task. ``history``: also its timeline, and the tree of its children."""

    id: TaskId
    history: bool = False

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "read")

    async def answer(self, node: CoreNode) -> Any:
        task = await _found(TasksExtension.of(node).engine, self.id)
        if not self.history:
            return task_fields(node, task)
        timeline = [{**each.as_dict(), "node": _name(node, each.node)} for each in task.known.timeline]
        return {**task_fields(node, task), "timeline": timeline, "children": await _tree(node, task)}


class TaskCommand(TaskChange, frozen=True, tag="task-wish"):
    """Pause, resume, cancel or retry a task."""

    id: TaskId
    want: Literal["pause", "resume", "cancel", "retry"]
    by: Annotated[str, Meta(max_length=256)] = ""

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "write")

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await _found(tasks, self.id)
        await getattr(task, self.want)(self.by)
        return task_fields(node, task)


class TaskAnswer(TaskChange, frozen=True, tag="task-answer"):
    """Answer a question of a task."""

    id: TaskId
    value: Any
    question: str | None = None
    by: Annotated[str, Meta(max_length=256)] = ""

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "write")

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await _found(tasks, self.id)
        question = task.question if self.question is None else self.question
        await task.answer(self.value, self.by, question=question, strict=True)
        return {**task_fields(node, task), "answered": question}


class TaskResolve(TaskChange, frozen=True, tag="task-resolve"):
    """Settle a ``once`` of a failed task: it continues with ``result``, or runs the step again."""

    id: TaskId
    step: str
    result: Any = None
    run_again: bool = False
    by: Annotated[str, Meta(max_length=256)] = ""

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "write")

    async def apply(self, tasks: Tasks, node: Members) -> Any:
        task = await _found(tasks, self.id)
        await task.resolve(self.step, self.result, run_again=self.run_again, by=self.by)
        return task_fields(node, task)


class TaskWatch(ControlQuery, ControlStream, frozen=True, tag="task-watch"):
    """The events of a task after number ``after``, until it ends: a stream.

    With ``reasons``, items ``{"reason": TEXT}`` between them explain why it waits.
    """

    id: TaskId
    after: Annotated[int, Meta(ge=0)] = 0
    reasons: bool = False

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "read")

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        task = await _found(TasksExtension.of(node).engine, self.id)
        async with aclosing(task.events(self.after)) as events:
            while True:
                coming, last_reason = asyncio.ensure_future(anext(events, None)), ""
                try:
                    while self.reasons and not (await asyncio.wait([coming], timeout=REASON_S))[0]:
                        if task.reason not in ("", last_reason):
                            yield {"reason": (last_reason := task.reason)}
                    event = await coming
                finally:
                    coming.cancel()
                    await asyncio.gather(coming, return_exceptions=True)
                if event is None:
                    return
                yield _event_fields(node, task, event)


def _event_fields(node: CoreNode, task: TaskHandle, event: TaskEvent) -> dict[str, Any]:
    """An event as ``task watch --json`` prints it."""
    return {
        "id": task.id,
        "seq": event.seq,
        "state": event.state,
        "progress": event.progress,
        "text": event.text,
        "question": event.question,
        "epoch": event.epoch,
        "node": _name(node, event.node),
        "value": event.value,
        "is_parts": event.is_parts,
        "provisional": task.known.is_provisional and event.seq >= task.known.seq,
    }


async def _tree(node: CoreNode, root: TaskHandle) -> list[dict[str, Any]]:
    """The children of a task, each with its own. Beyond ``TREE_MAX`` tasks, and for one that cannot be read, ``state``
    is what its parent has recorded, and ``children`` is None."""
    engine, left = TasksExtension.of(node).engine, TREE_MAX

    def rows_of(task: TaskHandle) -> list[dict[str, Any]]:
        return [{**asdict(each), "children": None} for each in task.known.children]

    async def read(row: dict[str, Any]) -> None:
        with suppress(MeshError):
            status = await (task := engine.task(row["id"])).refresh()
            row.update(state=engine.state_of(status), children=rows_of(task))

    level = found = rows_of(root)
    while level := level[:left]:
        left -= len(level)
        await asyncio.gather(*map(read, level))
        level = [child for row in level for child in row["children"] or ()]
    return found


def _time(ms: int | None) -> datetime | None:
    return None if ms is None else datetime.fromtimestamp(ms / 1000, UTC)


async def _found(tasks: Tasks, id: str) -> TaskHandle:
    """Return the task with this id or prefix. Raises ``UnknownTask``."""
    if len(id) < ID_CHARS:
        ids = [each.id for each in await tasks.list(prefix=id)]
        if len(ids) != 1:
            raise UnknownTask(id) if not ids else ValueError(f"the ids of {len(ids)} tasks begin with {id!r}")
        id = ids[0]
    task = tasks.task(id)
    await task.refresh()
    return task


async def task_need(node: CoreNode, id: str, access: Access, *, is_prefix: bool = True) -> Need:
    """The right to the task with this id. The task is read only if its name or namespace can matter."""
    tasks = TasksExtension.of(node)
    trust, guard = tasks.context.trust, tasks.context.guard
    assert trust is not None
    assert guard is not None
    if not trust.private and guard.allows(guard.actor, by_role := READ_TASKS if access == "read" else WRITE_RECORDS):
        return by_role
    status = (await _found(tasks.engine, id)).known if is_prefix else await tasks.engine.task(id).refresh()
    return Need("task", status.task.name, status.task.namespace, access)


def task_fields(node: Members, task: TaskHandle) -> dict[str, Any]:
    """A task as ``task show --json`` prints it."""
    status = task.known
    steps, can_resolve = list(status.steps), status.state == "failed" and not status.is_final
    unresolved = sorted(status.begun.difference(steps)) if can_resolve else []
    ends = (status.outcomes[each].entry for each in unresolved if each in status.outcomes)
    return {
        "id": task.id, "name": status.task.name, "namespace": status.task.namespace, "state": task.state,
        "progress": status.progress, "text": status.text, "question": task.question,
        "data": status.question and status.question.data, "reason": task.reason, "result": status.result,
        "error": status.error, "parent": status.parent, "agent": status.task.agent,
        "attempts": [
            {"error": each.error, "at_ms": each.at_ms, "step": each.step, "traceback": each.traceback}
            for each in status.attempts
        ],
        "steps": steps, "arguments": status.task.arguments, "version": status.version,
        "by": status.task.by, "submitted_ms": status.task.at_ms, "began_ms": status.began_ms,
        "ended_ms": status.ended_ms, "events": status.seq, "epoch": status.epoch[0],
        "node": _name(node, status.epoch[1]), "provisional": status.is_provisional,
        "questions": [
            {"name": each.name, "text": each.text or each.name, "data": each.data, "schema": each.returns,
             "is_parts": each.is_parts}
            for each in status.open_questions
        ],
        "pause_requested": status.request.do == "pause" and not status.is_over,
        "unresolved": unresolved,
        "result_schemas": {each.name: each.returns for each in ends if isinstance(each, StepFailed) and each.returns},
    }  # fmt: skip


def _name(node: Members, id: str) -> str:
    """Return the name of the node with this id, or the start of the id."""
    return next((each.name for each in node.members() if str(each.id) == id), id[:8])
