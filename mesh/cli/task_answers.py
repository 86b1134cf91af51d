"""Answers the requests of ``gossamer task``, inside the running node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from mesh import Node, TaskEvent, TaskHandle, UnknownTask
from mesh.cli import requests as ask

ID_CHARS = 20  # of a whole id; a unique prefix is enough
REASON_S = 2.0  # a watcher receives the reason why a task waits after this long without an event


async def answer_task(node: Node, request: ask.TaskRequest) -> Any:
    """Answer a request that is not a stream. Raises the node's errors."""
    match request:
        case ask.TaskSubmit():
            task = await node.submit(
                request.name, request.arguments, key=request.key, namespace=request.namespace,
                priority=request.priority, ttl=request.ttl, version=request.version,
            )  # fmt: skip
            return {**task_fields(node, task), "copies": task.copies}
        case ask.TaskList():
            tasks = await node.tasks()
            rows = [{**each.as_dict(), "node": _name(node, each.node)} for each in tasks]
            return {"tasks": rows, "silent": [each.name for each in tasks.silent]}
        case ask.TaskShow(id=id):
            task = await _found(node, id)
            return task_fields(node, task)
        case ask.TaskCommand(id=id, want=want, by=by):
            task = await _found(node, id)
            await getattr(task, want)(by)
            return task_fields(node, task)
        case ask.TaskAnswer(id=id, value=value, question=question, by=by):
            task = await _found(node, id)
            question = task.question if question is None else question
            await task.answer(value, by, question=question)
            return {**task_fields(node, task), "answered": question}
        case ask.TaskResolve(id=id, step=step, result=result, run_again=run_again, by=by):
            task = await _found(node, id)
            await task.resolve(step, result, run_again=run_again, by=by)
            return task_fields(node, task)
    raise TypeError(f"{type(request).__name__} is no request about tasks")


async def watch_task(node: Node, request: ask.TaskWatch) -> AsyncGenerator[Any, None]:
    """Events of a task, until it ends."""
    task = await _found(node, request.id)
    async with aclosing(task.events(request.after)) as events:
        while True:
            coming, last_reason = asyncio.ensure_future(anext(events, None)), ""
            try:
                while request.reasons and not (await asyncio.wait([coming], timeout=REASON_S))[0]:
                    if task.reason not in ("", last_reason):
                        yield {"reason": (last_reason := task.reason)}
                event = await coming
            finally:
                coming.cancel()
                await asyncio.gather(coming, return_exceptions=True)
            if event is None:
                return
            yield _event_fields(node, task, event)


def _event_fields(node: Node, task: TaskHandle, event: TaskEvent) -> dict[str, Any]:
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
        "provisional": task.known.is_provisional and event.seq >= task.known.seq,
    }


async def _found(node: Node, id: str) -> TaskHandle:
    """Return the task with this id or prefix. Raises ``UnknownTask``."""
    if len(id) < ID_CHARS:
        ids = [each.id for each in await node.tasks() if each.id.startswith(id)]
        if len(ids) != 1:
            raise UnknownTask(id) if not ids else ValueError(f"the ids of {len(ids)} tasks begin with {id!r}")
        id = ids[0]
    task = node.task(id)
    await task.refresh()
    return task


def task_fields(node: Node, task: TaskHandle) -> dict[str, Any]:
    """A task as ``task show --json`` prints it."""
    status = task.known
    steps, can_resolve = list(status.steps), status.state == "failed" and not status.is_final
    return {
        "id": task.id, "name": status.task.name, "namespace": status.task.namespace, "state": task.state,
        "progress": status.progress, "text": status.text, "question": task.question,
        "data": status.question and status.question.data, "reason": task.reason, "result": status.result,
        "error": status.error, "attempts": [{"error": each.error, "at_ms": each.at_ms} for each in status.attempts],
        "steps": steps, "arguments": status.task.arguments, "version": status.version,
        "by": status.task.by, "submitted_ms": status.task.at_ms, "began_ms": status.began_ms,
        "ended_ms": status.ended_ms, "events": status.seq, "epoch": status.epoch[0],
        "node": _name(node, status.epoch[1]), "provisional": status.is_provisional,
        "questions": [
            {"name": each.name, "text": each.text or each.name, "data": each.data, "schema": each.returns}
            for each in status.open_questions
        ],
        "unresolved": sorted(status.begun.difference(steps)) if can_resolve else [],
    }  # fmt: skip


def _name(node: Node, id: str) -> str:
    """Return the name of the node with this id, or the start of the id."""
    return next((each.name for each in node.members() if str(each.id) == id), id[:8])
