"""Tasks of the mesh for A2A clients: sent, followed, answered and canceled through any gateway."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager, suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from a2a.utils.errors import (
    A2AError,
    InternalError,
    InvalidParamsError,
    TaskNotCancelableError,
    TaskNotFoundError,
    UnsupportedOperationError,
)

from mesh.base.errors import MeshError
from mesh.core.node import CoreNode
from mesh.gateway.a2a.parts import from_a2a, from_value
from mesh.gateway.a2a.raw import packed, unpacked
from mesh.gateway.a2a.request_info import RequestInfo
from mesh.gateway.a2a.task_origins import USED, Origin, encode_origin, origin_of
from mesh.gateway.a2a.task_view import CONTROL, View
from mesh.gateway.base.mesh_access import Offer
from mesh.records.errors import NoQuorum
from mesh.tasks.entries import Answered
from mesh.tasks.errors import AlreadyAnswered, NotAsked, TaskOver, UnfitValue, UnknownTask
from mesh.tasks.extension import TasksExtension

if TYPE_CHECKING:
    from mesh.tasks.handle import TaskHandle

CANCEL_S = 5.0  # how long to wait for a canceled task to end; then its current state is reported
SAME_MAX = 100  # tasks that one message may start
COMMANDS = ("pause", "resume", "retry")


class Tasks:
    """One gateway's access to tasks. Its methods raise A2A errors."""

    def __init__(self, node: CoreNode) -> None:
        self._node = node

    async def submit(
        self, info: RequestInfo, offer: Offer, arguments: dict[str, Any], message: Any, context: str
    ) -> tuple[TaskHandle, Origin]:
        """Submit a task.

        A repeated message, at this gateway or another, refers to the same task. The exception is a task whose id the
        caller has used: that answer has arrived, so the caller wants a new task.
        """
        content = blake2b(message.SerializeToString(deterministic=True), digest_size=16).hexdigest()
        about = encode_origin(info.caller, context, message)
        for time in range(SAME_MAX):
            key = info.name_for("task", message.message_id, content, str(time))
            try:
                task = await TasksExtension.of(self._node).engine.submit(
                    offer.name, arguments, key=key, namespace=info.caller.namespace, about=about
                )
            except MeshError as failed:
                raise InternalError(str(failed)) from failed
            origin = origin_of(task)
            if origin is not None and USED not in task.notes:
                return task, origin
        raise InvalidParamsError(f"{SAME_MAX} tasks were sent with this message: give the next one another id")

    async def named(self, info: RequestInfo, id: str) -> tuple[TaskHandle, Origin]:
        """Return the task that a caller names, and note that its id was used. Raises ``TaskNotFoundError``."""
        task, origin = await self.find(info, id)
        if task.about is not None and USED not in task.notes:
            with suppress(MeshError):
                await task.note(USED, True)
        return task, origin

    async def find(self, info: RequestInfo, id: str) -> tuple[TaskHandle, Origin]:
        """Return a task that this caller may see. Raises ``TaskNotFoundError``."""
        task = TasksExtension.of(self._node).engine.task(id)
        try:
            status = await task.refresh()
        except UnknownTask:
            raise TaskNotFoundError(f"there is no task {id!r}") from None
        except MeshError as failed:
            raise InternalError(str(failed)) from failed
        origin = origin_of(task)
        if origin is None and not info.is_known:  # submitted by a member; any client may see it
            origin = Origin(info.caller.name, status.task.namespace, id)
        if origin is None or (origin.caller, origin.namespace) != (info.caller.name, info.caller.namespace):
            raise TaskNotFoundError(f"there is no task {id!r}")
        return task, origin

    async def now(self, task: TaskHandle, origin: Origin, *, control: bool = False) -> Any:
        """Return the current state of the task."""
        async with aclosing(self.follow(task, origin, control=control)) as events:
            async for _, found in events:
                return found
        raise TaskNotFoundError(f"there is no task {task.id!r}")

    async def follow(
        self, task: TaskHandle, origin: Origin, *, control: bool = False, after: int | None = None, least: int = 0,
        is_new: bool = True,
    ) -> AsyncGenerator[tuple[View, Any], None]:  # fmt: skip
        """Yield the task as it is now or was at the event ``after``, then each update until it has ended.

        It starts no earlier than the event ``least``. If the task is not new to the caller, only updates are yielded.
        """
        found = self.events(task, origin, control=control, after=after, least=least, is_new=is_new)
        async with aclosing(found) as events:
            async for view, updates in events:
                for each in updates:
                    yield view, each

    async def events(
        self, task: TaskHandle, origin: Origin, *, control: bool = False, after: int | None = None, least: int = 0,
        is_new: bool = True,
    ) -> AsyncGenerator[tuple[View, list[Any]], None]:  # fmt: skip
        """Like ``follow``, but yield all updates of one event together."""
        view = View(task.id, origin.context, origin.history, control=control)
        status = task.known if task.known.seq else await task.refresh()
        first = max(1, least, status.seq if after is None else min(after, status.seq)) if is_new else least
        try:
            async with aclosing(task.events()) as events:
                async for event in events:
                    updates = view.take(event)
                    if event.seq == first and is_new:
                        yield view, [snapshot(view, task)]
                    elif event.seq >= first:
                        yield view, updates
        except UnknownTask:
            raise TaskNotFoundError(f"there is no task {task.id!r}") from None
        except MeshError as failed:
            raise InternalError(str(failed)) from failed

    async def cancel(self, info: RequestInfo, id: str) -> Any:
        """Cancel a task, wherever it runs, and return its state afterwards."""
        task, origin = await self.named(info, id)
        with _refusals(task, TaskNotCancelableError):
            await task.cancel(by=info.caller.name)
        with suppress(TimeoutError, MeshError):
            async with asyncio.timeout(CANCEL_S):
                await task.result()
        return await self.now(task, origin)

    async def deliver(self, info: RequestInfo, task: TaskHandle, origin: Origin, message: Any) -> bool:
        """Deliver a message to a task: the answer to its question, or a command of the extension.

        Returns False if the task already had this message.
        """
        if message.context_id and message.context_id != origin.context:
            raise InvalidParamsError(f"the task {task.id} belongs to another context than {message.context_id!r}")
        content = blake2b(message.SerializeToString(deterministic=True), digest_size=4).hexdigest()
        by = f"{info.caller.name} (message {content})"  # a repeated message is not a second answer
        with _refusals(task, UnsupportedOperationError):
            command = from_value(message.metadata).get(CONTROL)
            if isinstance(command, dict) and command.get("do") in COMMANDS:
                await getattr(task, command["do"])(by=info.caller.name)
                return True
            entries = (each.entry for each in task.known.outcomes.values())
            if any(isinstance(each, Answered) and each.by == by for each in entries):
                return False  # it must not answer the next question too
            asked = task.known.question
            is_raw = asked is not None and unpacked(asked.data) is not None
            value = packed(message) if is_raw else _answer(message, asked and asked.returns)
            try:
                await task.answer(value, by=by, question=None if asked is None else asked.name)
            except AlreadyAnswered as before:
                if before.by != by:
                    raise
                return False
        return True


@contextmanager
def _refusals(task: TaskHandle, refused: type[A2AError]) -> Iterator[None]:
    """Convert the errors of a command to A2A errors. ``refused`` is for one that the task does not accept now."""
    try:
        yield
    except NoQuorum as failed:
        data = {"cause": "NO_QUORUM", "mayTakeEffect": "true" if failed.may_take_effect else "false"}
        raise refused(str(failed), data=data) from None
    except (AlreadyAnswered, NotAsked, TaskOver) as failed:
        raise refused(str(failed)) from None
    except UnfitValue as failed:
        raise InvalidParamsError(str(failed)) from None
    except UnknownTask:
        raise TaskNotFoundError(f"there is no task {task.id!r}") from None
    except MeshError as failed:
        raise InternalError(str(failed)) from failed


def snapshot(view: View, task: TaskHandle) -> Any:
    """Return the task of ``view``, with the time at which it reached its state."""
    known = task.known
    return view.task(known.ended_ms or known.began_ms or known.task.at_ms)


def _answer(message: Any, returns: Any) -> Any:
    """Convert a message to an answer: data unchanged, and text as text or as the type that the question expects."""
    parts = [from_a2a(each) for each in message.parts]
    if len(parts) == 1 and parts[0].data is not None:
        return parts[0].data
    if any(each.text is None for each in parts):
        return parts
    text = "\n".join(each.text or "" for each in parts)
    wanted = returns.get("type") if isinstance(returns, dict) else None
    if wanted not in (None, "string"):
        with suppress(ValueError):
            return json.loads(text)
    return text
