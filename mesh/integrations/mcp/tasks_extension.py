"""MCP's tasks extension (SEP-2663): a client gets the id of a task at once, and then polls, answers and cancels it.

An MCP task is the mesh's own, with the same id. The gateway keeps no state, so every gateway serves every task.
The SDK has no types for it. Results are dicts, since the SDK would drop the required ``"ttlMs": null`` of a model.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import mcp_types as types
from mcp import MCPError
from mcp.server.lowlevel import Server
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from gossamer.mesh.extensions.http.numbers import with_integers
from gossamer.mesh.integrations.gateway.base.stopping import Stopping
from gossamer.mesh.integrations.gateway.base.values import check_size
from gossamer.mesh.integrations.mcp.content import MESSAGE_CHARS_MAX, error_name, reason
from gossamer.mesh.integrations.mcp.forms import Form, form_for, json_form, message_of
from gossamer.mesh.integrations.mcp.task_results import ENDED, EmittedFiles, result_of
from gossamer.mesh.integrations.mcp.tool_access import Question, TaskInfo, ToolAccess, result_schema

EXTENSION = "io.modelcontextprotocol/tasks"
POLL_MS = 1000  # each poll reads the task's journal; a guess, short enough for a person who waits
CLIENT_ERRORS = ("UnknownTask", "AccessDenied")


class TaskParams(types.RequestParams):
    task_id: str


class UpdateParams(TaskParams):
    input_responses: dict[str, dict[str, Any]]


def has_extension(ctx: Any) -> bool:
    """Whether the client has declared the extension with this request."""
    client = ctx.session.client_capabilities
    return ctx.protocol_version in MODERN_PROTOCOL_VERSIONS and EXTENSION in ((client and client.extensions) or {})


def require_extension(ctx: Any) -> None:
    if not has_extension(ctx):
        text = f"declare the extension {EXTENSION} in the client's capabilities, with protocol 2026-07-28 or later"
        required: dict[str, Any] = {"requiredCapabilities": {"extensions": {EXTENSION: {}}}}
        raise MCPError(types.MISSING_REQUIRED_CLIENT_CAPABILITY, text, required)


def created(id: str, task: TaskInfo) -> dict[str, Any]:
    """The result of a call that gives its client a task to poll."""
    return {"resultType": "task", **_status(id, task)}


class TaskMethods:
    """Serves the requests of the extension. ``access`` returns the view of the caller of an HTTP request."""

    def __init__(self, access: Callable[[Any], ToolAccess], stopping: Stopping) -> None:
        self._access = access
        self._stopping = stopping

    def add_to(self, server: Server) -> None:
        server.extensions[EXTENSION] = {}
        server.add_request_handler("tasks/get", TaskParams, self._get)
        server.add_request_handler("tasks/update", UpdateParams, self._update)
        server.add_request_handler("tasks/cancel", TaskParams, self._cancel)

    @asynccontextmanager
    async def _serving(self, ctx: Any) -> AsyncIterator[ToolAccess]:
        """Yield the caller's access, and convert the errors of the block to those of JSON-RPC."""
        require_extension(ctx)
        try:
            async with self._stopping.limit():
                yield self._access(ctx.request)
        except MCPError:
            raise
        except Exception as failed:
            code = types.INVALID_PARAMS if error_name(failed) in CLIENT_ERRORS else types.INTERNAL_ERROR
            raise MCPError(code, reason(failed)) from failed

    async def _get(self, ctx: Any, params: TaskParams) -> dict[str, Any]:
        id = params.task_id
        async with self._serving(ctx) as access:
            task = await access.info(id)
            found = _status(id, task)
            if found["status"] == "completed":
                found["result"] = _on_wire(await _result(access, id, task))
            elif found["status"] == "input_required":
                found["inputRequests"] = {_key_of(question): _request_for(question) for question in task.questions}
            return found

    async def _update(self, ctx: Any, params: UpdateParams) -> dict[str, Any]:
        """Deliver answers. Those for other than unanswered questions are ignored, as the specification asks.

        An answer that is not delivered is an error. Its request stays open under its key, which clients show only once,
        so a client that got an acknowledgement would poll forever.
        """
        id = params.task_id
        async with self._serving(ctx) as access:
            refusals = []
            for question in (await access.info(id)).unanswered:
                response = params.input_responses.get(_key_of(question))
                if response is not None and (refusal := await _deliver(access, id, question, response)):
                    refusals.append(refusal)
        if refusals:
            remedy = f"The task {id} still waits: answer it again, or cancel it"
            raise MCPError(types.INVALID_PARAMS, f"{'; '.join(refusals)}. {remedy}")
        return {}

    async def _cancel(self, ctx: Any, params: TaskParams) -> dict[str, Any]:
        async with self._serving(ctx) as access:
            try:
                await access.cancel(params.task_id)
            except Exception as failed:
                if error_name(failed) != "TaskOver":  # a cancel may come too late, and is acknowledged all the same
                    raise
        return {}


def _status(id: str, task: TaskInfo) -> dict[str, Any]:
    """The fields that each description of a task has.

    MCP's "failed" is for errors of the protocol. A task that has failed is "completed", and its result is an error.
    """
    if task.state in ENDED:
        status = "cancelled" if task.state == "canceled" else "completed"
    else:
        status = "input_required" if task.questions else "working"
    message = task.questions[0].text if status == "input_required" else task.text
    return {
        "taskId": id,
        "status": status,
        **({"statusMessage": message[:MESSAGE_CHARS_MAX]} if message else {}),
        "createdAt": _timestamp(task.submitted_ms),
        "lastUpdatedAt": _timestamp(max(task.updated_ms, task.submitted_ms)),  # they come from different clocks
        "ttlMs": None,  # it counts from the creation, whereas ``keep`` counts from the end
        "pollIntervalMs": POLL_MS,
    }


async def _result(access: ToolAccess, id: str, task: TaskInfo) -> types.CallToolResult:
    """Read the result of a task that has ended."""
    files = EmittedFiles()
    async with aclosing(access.events(id)) as events:
        async for event in events:
            files.add(event)
    if event.state not in ENDED:
        raise MCPError(types.INTERNAL_ERROR, f"the events of the task {id} ended before its result; ask again")
    return result_of(id, event, await result_schema(access, task), files)


async def _deliver(access: ToolAccess, id: str, question: Question, response: dict[str, Any]) -> str:
    """Send a filled form to the task. Returns why it is refused, or "" if it needs no other answer."""
    try:
        filled = types.ElicitResult.model_validate(response)
        if filled.action != "accept":
            return f"the user {'declined' if filled.action == 'decline' else 'dismissed'} {question.text!r:.200}"
        answer = with_integers(_form_of(question).answer(filled.content), question.schema)
        check_size(answer, "the answer")
    except ValueError as wrong:
        return f"the answer to {question.text!r:.200} is not valid: {wrong}"
    try:
        await access.answer(id, answer, question.name)
    except Exception as failed:
        if error_name(failed) == "NotAsked":
            return reason(failed)
        if error_name(failed) != "AlreadyAnswered":
            raise
    return ""


def _key_of(question: Question) -> str:
    """A key may be used only once, and a task asks again under the same name after it has refused an answer."""
    return f"{question.refusals}:{question.name}"


def _form_of(question: Question) -> Form:
    return form_for(question.schema) or json_form(question.schema)


def _request_for(question: Question) -> dict[str, Any]:
    params = types.ElicitRequestFormParams(message=message_of(question), requested_schema=_form_of(question).schema)
    return _on_wire(types.ElicitRequest(params=params))


def _on_wire(model: Any) -> dict[str, Any]:
    return model.model_dump(by_alias=True, mode="json", exclude_none=True)


def _timestamp(ms: int) -> str:
    return datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
