"""Submits, follows, answers and cancels durable tasks for A2A clients, through any gateway."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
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

from gossamer.mesh.base.errors import AccessDenied, BodyInvalid, MeshError, ValueRefused
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.numbers import Rounded, with_integers
from gossamer.mesh.extensions.records.errors import NoQuorum
from gossamer.mesh.extensions.tasks.api.firm_handle import FirmHandle
from gossamer.mesh.extensions.tasks.journal.errors import AlreadyAnswered, KeyTaken, NotAsked, TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.journal.values import ValueUnfit, check_answer
from gossamer.mesh.integrations.a2a.parts import doubtful_in, from_value, parts_of
from gossamer.mesh.integrations.a2a.raw import ENVELOPE, MESSAGE, envelope_of, packed, unpacked
from gossamer.mesh.integrations.a2a.request_info import RequestInfo, info_of
from gossamer.mesh.integrations.a2a.task_origins import USED, context_of, history_of, to_store
from gossamer.mesh.integrations.a2a.task_view import CONTROL, View
from gossamer.mesh.integrations.gateway.base.mesh_access import ListIncomplete, NodeAccess, Offer
from gossamer.mesh.integrations.gateway.base.shown_questions import was_shown
from gossamer.mesh.integrations.gateway.base.values import to_answer
from gossamer.mesh.integrations.gateway.http.retry_after import limit_data

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle

CANCEL_S = 5.0  # how long to wait for a canceled task to end; then its current state is reported
SAME_MAX = 100  # tasks that one message may start
COMMANDS = ("pause", "resume", "retry")
ACCESS_DENIED = "ACCESS_DENIED"  # the cause of an error that each binding gives its own status

Begins = Callable[[View], bool]  # whether a response begins with the task as it is after this event

log = escaping_logger("gossamer.gateway")


class Tasks:
    """One gateway's access to tasks. Its methods raise A2A errors."""

    def __init__(self, node: CoreNode, *, keep_output: bool = False) -> None:
        self._node = node
        self._keep_output = keep_output

    async def submit(
        self, info: RequestInfo, offer: Offer, arguments: dict[str, Any], message: Any, context_id: str
    ) -> TaskHandle:
        """Submit a task.

        A repeated message, at this gateway or another, refers to the same task. The exception is a task whose id the
        caller has used: that answer has arrived, so the caller wants a new task.
        """
        content = blake2b(message.SerializeToString(deterministic=True), digest_size=16).hexdigest()
        for time in range(SAME_MAX):
            key = info.name_for("task", message.message_id, content, str(time))
            with a2a_errors():
                try:
                    task = await info.access.create(
                        offer, arguments, key=key, context=context_id, message=to_store(message)
                    )
                    task = await FirmHandle.of(task)
                except KeyTaken as first:  # the same message with other headers
                    task = await info.access.task(first.task)
            if USED not in task.notes:
                return task
        raise InvalidParamsError(f"{SAME_MAX} tasks were sent with this message: give the next one another id")

    async def named(self, info: RequestInfo, id: str) -> TaskHandle:
        """Return the task that a caller names, and note that its id was used. Raises ``TaskNotFoundError``."""
        task = await self.find(info, id)
        if task.about is not None and USED not in task.notes:
            with suppress(MeshError):
                await task.note(USED, True)
        return task

    async def find(self, info: RequestInfo, id: str) -> TaskHandle:
        """Return a task that this caller may see. Raises ``TaskNotFoundError``."""
        with a2a_errors():
            return await info.access.task(id)

    async def now(self, task: TaskHandle, *, control: bool = False) -> View:
        async with aclosing(self.events(task, control=control)) as events:
            async for view, _ in events:
                return view
        raise TaskNotFoundError(f"there is no task {task.id!r}")

    async def events(
        self, task: TaskHandle, *, control: bool = False, after: int | None = None, begins: Begins | None = None
    ) -> AsyncGenerator[tuple[View, list[Any]]]:
        """Yield the task, then the updates of each event until it has ended.

        The task is as it is now, or was at the event ``after``, or at the first one from there for which ``begins``.
        If a majority replaces events that were yielded, the next updates lead to the task as the majority has it.
        """
        result = await NodeAccess(self._node, task.known.task.namespace).result_schema(task)
        new_view = partial(
            View, task.id, context_of(task), history_of(task), result, control=control, keep_output=self._keep_output
        )
        view = new_view()
        shown = None
        first = task.known.seq if after is None else min(after, task.known.seq)
        with a2a_errors():
            async with aclosing(task.events()) as events:
                async for event in events:
                    if event.seq <= view.seq:
                        view = new_view()
                        first = task.known.seq
                    updates = view.take(event, may_end=task.known.is_over or not task.missing_keepers())
                    if view is not shown:
                        if event.seq < min(first, task.known.seq) or (not shown and begins and not begins(view)):
                            continue
                        updates = view.changes_from(shown) if shown else [snapshot(view, task)]
                        shown = view
                    yield view, updates
        if view is not shown:
            yield view, [snapshot(view, task)]

    async def cancel(self, params: Any, context: Any) -> Any:
        """Cancel a task, wherever it runs, and return its state afterwards."""
        info = info_of(context)
        task = await self.named(info, params.id)
        with a2a_errors(TaskNotCancelableError):
            as_caller = info.access.authorized("task", task.known.task.name)
        if _has_executor(task) and not task.known.is_over:
            if (await self.now(task)).is_over:  # its executor has reported that, and has not returned yet
                raise TaskNotCancelableError(f"the task {task.id} has ended")
            try:
                await task.note(ENVELOPE, envelope_of(params, context))
            except MeshError as failed:
                log.warning("the executor of the task %s gets a cancel without its metadata: %s", task.id, failed)
        with a2a_errors(TaskNotCancelableError), as_caller:
            await task.cancel(by=info.caller.name)
        with suppress(TimeoutError, MeshError):
            async with asyncio.timeout(CANCEL_S):
                await task.result()
        return snapshot(await self.now(task), task)

    async def deliver(self, task: TaskHandle, params: Any, context: Any) -> Begins | None:
        """Deliver a message to a task: the answer to its question, or a command of the extension.

        Returns where the response begins, or None if the task already had this message.
        """
        info = info_of(context)
        message = params.message
        if message.context_id and message.context_id != context_of(task):
            raise InvalidParamsError(f"the task {task.id} does not belong to the context {message.context_id!r}")
        command = from_value(message.metadata).get(CONTROL)
        before = task.known.seq
        with a2a_errors(UnsupportedOperationError), info.access.authorized("task", task.known.task.name):
            if isinstance(command, dict) and command.get("do") in COMMANDS:
                await getattr(task, command["do"])(by=info.caller.name)
                return lambda view: view.seq > before
            content = blake2b(message.SerializeToString(deterministic=True), digest_size=4).hexdigest()
            by = f"{info.caller.name:.150} (message {content})"  # a repeated message is not a second answer
            while not _has_answer(task, by):
                if _has_executor(task):
                    await _end_of_turn(task)
                try:
                    return None if _has_answer(task, by) else await _answer(task, params, context, by)
                except AlreadyAnswered as first:
                    if first.by != by and (task.known.is_over or not _has_executor(task)):
                        raise
                    await task.refresh()
        return None


async def _answer(task: TaskHandle, params: Any, context: Any, by: str) -> Begins:
    """Answer the question that the task shows, by its name: if it is closed meanwhile, no later one is answered."""
    status = task.known
    before = status.seq
    if (asked := status.next_question or next(reversed(status.question_records.own.values()), None)) is None:
        raise NotAsked(task.id)
    if unpacked(asked.data) is not None:
        value = packed(params.message) | {ENVELOPE: envelope_of(params, context)}
    elif asked is status.next_question and not was_shown(task, asked.name):
        raise NotAsked(task.id, "the question that you have seen is closed. Get the task to see what it asks now")
    else:
        given = to_answer(parts_of(params.message), asked.returns)
        value = with_integers(given, asked.returns, doubtful_in(params.message.parts))
    try:
        await task.answer(value, by=by, question=asked.name, strict=True)
    except NotAsked as refused:
        if task.known.answer_refusal(asked.name) is None and not _fits(value, asked.returns):
            raise InvalidParamsError(str(refused)) from None
        raise
    return lambda view: view.seq > before and not (view.takes_answer and view.question == asked.name)


def _fits(answer: Any, schema: Any) -> bool:
    try:
        check_answer(schema, answer)
    except ValueUnfit:
        return False
    return True


def _has_answer(task: TaskHandle, by: str) -> bool:
    status = task.known
    answers = map(status.answer_to, (*status.question_records.own, *status.question_records.of_children))
    return any(answer is not None and answer.by == by for answer in answers)


def _has_executor(task: TaskHandle) -> bool:
    return isinstance(arguments := task.known.task.arguments, dict) and MESSAGE in arguments


async def _end_of_turn(task: TaskHandle) -> None:
    """Wait until an executor takes its next message, or its task has ended. The request waits as long as its client."""
    if task.known.next_question is None and not task.known.is_over:
        async with aclosing(task.events(task.known.seq)) as events:
            async for _ in events:
                if task.known.next_question is not None:
                    break
        await task.refresh()


@contextmanager
def a2a_errors(refused: type[A2AError] = InternalError) -> Iterator[None]:
    """Convert the errors of the mesh to A2A errors. ``refused`` is for a command that a task does not accept now."""
    try:
        yield
    except NoQuorum as failed:
        data = {"cause": "NO_QUORUM", "mayTakeEffect": "true" if failed.may_take_effect else "false"}
        raise refused(str(failed), data=data) from None
    except (AlreadyAnswered, NotAsked, TaskOver) as failed:
        raise refused(str(failed)) from None
    except (BodyInvalid, Rounded, ValueRefused) as failed:
        raise InvalidParamsError(str(failed)) from None
    except AccessDenied as failed:  # A2A has no error for it, and a client may retry an internal one
        raise UnsupportedOperationError(str(failed), data={"cause": ACCESS_DENIED}) from None
    except ListIncomplete as failed:
        raise InternalError(str(failed), data={"cause": "LIST_INCOMPLETE"}) from None
    except UnknownTask as failed:
        raise TaskNotFoundError(f"there is no task {failed.task!r:.80}") from None
    except MeshError as failed:
        raise InternalError(str(failed), data=limit_data(failed)) from failed


def snapshot(view: View, task: TaskHandle) -> Any:
    """Return the task of ``view``, with the time of the last change that its journal has."""
    known = task.known
    return view.task(known.ended_ms or max((each.at_ms or 0) + (each.duration_ms or 0) for each in known.timeline))
