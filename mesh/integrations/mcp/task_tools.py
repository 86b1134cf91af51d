"""Tasks as MCP tools: the call returns when the task ends, reports its progress, and asks its questions.

A client with the tasks extension gets the task's id at once instead.
"""

import json
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, TypeAlias

import anyio
import mcp_types as types
import msgspec
from mcp import MCPError
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from gossamer.crdt.typed.schema_reader import Schema
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.http.numbers import with_integers
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.integrations.gateway.base.mesh_access import Event, Offer
from gossamer.mesh.integrations.gateway.base.schemas import for_clients
from gossamer.mesh.integrations.gateway.base.stopping import Stopping
from gossamer.mesh.integrations.gateway.base.unknown_fields import closed
from gossamer.mesh.integrations.gateway.base.values import check_size, parts_in
from gossamer.mesh.integrations.mcp.cancels import OpenCall
from gossamer.mesh.integrations.mcp.content import (
    as_progress,
    as_text,
    failure,
    reason,
    to_content,
)
from gossamer.mesh.integrations.mcp.forms import FIELD, Form, form_for, message_of
from gossamer.mesh.integrations.mcp.names import ANSWER, ToolNames
from gossamer.mesh.integrations.mcp.progress import Progress
from gossamer.mesh.integrations.mcp.request_state import Round
from gossamer.mesh.integrations.mcp.task_results import ENDED, EmittedFiles, emitted_by, result_of
from gossamer.mesh.integrations.mcp.tasks_extension import created, has_extension
from gossamer.mesh.integrations.mcp.tool_access import Question, TaskInfo, ToolAccess, result_schema

KEY = "gossamer.key"  # in the ``_meta`` of a call: repeating the call with this key starts no second task
KEY_CHARS_MAX = 256
ROUNDS_MAX = 8  # forms in one call of a client that repeats it for each; the official ones give up after 10

Result: TypeAlias = types.CallToolResult | types.InputRequiredResult | dict[str, Any]  # the last is a task's id

log = escaping_logger("gossamer.gateway")


class Answer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments of the tool that answers tasks."""

    task: str
    answer: Any = None
    question: str | None = None
    after: int | None = None
    wait: bool | None = None


def answer_tool(name: str) -> types.Tool:
    properties = {
        "task": {"type": "string"},
        "answer": {"description": "The user's answer, as any JSON value."},
        "question": {"type": "string", "description": "Which question, as the result has named it. Always give it."},
        "after": {"type": "integer", "description": "Progress up to this event is not reported again."},
        "wait": {"type": "boolean", "description": "If true, the answer is ignored, and the call only waits."},
    }
    return types.Tool(
        name=name, description="Answer the question that a task has asked, and wait for its result.",
        input_schema=closed({"type": "object", "properties": properties, "required": ["task", "answer"]}),
        annotations=types.ToolAnnotations(idempotent_hint=False),
    )  # fmt: skip


@dataclass(slots=True)
class TaskCall:
    """One call of a client that leads to a task. ``tool`` is the name of the tool that answers tasks, once known."""

    ctx: Any
    access: ToolAccess
    stopping: Stopping
    progress: Progress
    tool: str = ANSWER
    _id: str = ""
    _after: int = 0
    _rounds: int = 0
    _form_key: str = ""
    _only_waits: bool = True  # a cancel of the call then leaves the task running

    def __post_init__(self) -> None:
        self.progress.total = 1.0

    async def run(self, offer: Offer, arguments: Any, call: OpenCall) -> Result:
        """Submit a task, and wait for its result or its question.

        A cancel of a call with a key ends only that wait. Clients send one at their timeout, and then repeat the call;
        and the task may be that of another call.
        """
        key = (self.ctx.meta or {}).get(KEY)
        if key is not None and not (isinstance(key, str) and 0 < len(key) <= KEY_CHARS_MAX):
            return failure(f"`{KEY}` must be a string of 1 to {KEY_CHARS_MAX} characters, got {key!r:.80}")
        with anyio.CancelScope(shield=True):  # without its id, the task of a cancelled call could not be canceled
            self._id = await self.access.submit(offer, arguments, key)
        log.info("the call of %r is the task %s", offer.name, self._id)
        self._only_waits = key is not None
        if not self._only_waits:
            call.add_task(self.access, self._id, self.stopping)
        return await self._wait(offer.result)

    async def answer(self, arguments: dict[str, Any]) -> Result:
        """Answer a question of a task, and wait for its result or its next question.

        A cancel ends only that wait: this call has not started the task, and clients send one at their timeout.
        """
        given = msgspec.convert(arguments, Answer)
        if not given.wait and "answer" not in arguments:
            return failure("the argument `answer` is missing; nothing was sent to the task")
        check_size(given.answer, "the answer")
        self._id = given.task
        self._after = given.after or 0
        result, task = await self._look_up()
        if not given.wait:
            question = given.question
            # That a later question was sent proves nothing, since a client repeats a call whose response is lost.
            if question is None and len(task.unanswered) == 1 and task.unanswered[0].is_implied:
                question = task.unanswered[0].name
            if question is None:
                unused = "The answer was not used: `question` is missing, and it may be for one that is no longer open"
                return self._through_model(task.questions, unused) if task.questions else self._interrupted(unused)
            schema = next((each.schema for each in task.unanswered if each.name == question), None)
            await self.access.answer(self._id, with_integers(given.answer, schema), question)
        return await self._wait(result)

    async def resume(self, state: str, responses: Any, call: OpenCall) -> Result:
        """Continue a call that the client has repeated with a filled form."""
        last = Round.decode(state)
        self._id = last.task
        self._rounds = last.number
        self._only_waits = last.only_waits
        if not self._only_waits:
            call.add_task(self.access, self._id, self.stopping)  # ``access`` refuses to cancel that of another caller
        try:
            self.tool = ToolNames(await self.access.offers()).answer
            result, task = await self._look_up()
        except UnknownTask as unknown:
            return failure(f"the answer was not sent: {reason(unknown)}")
        except Exception as failed:  # noqa: BLE001 - the model has not seen the id yet
            return self._interrupted(f"the answer was not sent: {reason(failed)}")
        last.verify(self._form_key)
        self._after = last.after
        questions = sorted(task.questions, key=lambda each: each.name != last.question)
        if not isinstance(filled := (responses or {}).get(FIELD), types.ElicitResult):
            return await self._wait(result)  # which asks again
        if not questions or questions[0].name != last.question or not (form := form_for(questions[0].schema)):
            return self._interrupted(f"the answer was not used, since {last.question!r:.200} is no longer open")
        return await self._deliver(questions, form, filled) or await self._wait(result)

    async def _look_up(self) -> tuple[Schema, TaskInfo]:
        """The schema of the task's result, and its status. Raises an error for the task of another caller."""
        info = await self._info()
        return await result_schema(self.access, info), info

    async def _info(self) -> TaskInfo:
        info = await self.access.info(self._id)
        self._form_key = info.form_key
        return info

    # -- waiting -----------------------------------------------------------------------------------------------------

    async def _wait(self, result: Schema) -> Result:
        try:
            async with self.stopping.limit(0):  # the task continues: no client has asked to cancel it
                if has_extension(self.ctx):
                    return created(self._id, await self._info())
                while isinstance(found := await self._follow(result), list):
                    if (asked := await self._ask(found)) is not None:
                        return asked
                return found
        except Exception as failed:  # noqa: BLE001 - whatever happened to it is for the model to read
            return self._interrupted(reason(failed))

    async def _follow(self, result: Schema) -> types.CallToolResult | list[Question]:
        """Report progress until the task has ended, or waits for answers."""
        if self._after and (questions := (await self._info()).questions):
            return questions
        last: Event | None = None
        files = EmittedFiles()
        # All events are read, for the files of earlier calls.
        async with aclosing(self.access.events(self._id)) as events:
            async for event in events:
                if last is not None and event.seq <= last.seq:  # a majority has replaced what came before
                    files = EmittedFiles()
                    self._after = 0
                last = event
                files.add(last)
                if last.seq <= self._after:
                    continue
                # Earlier events may show a question that has its answer by now, or an end that was followed by a retry.
                if last.state == "waiting_input":
                    questions = (await self._info()).questions
                    if any(each.name == last.text for each in questions):
                        self._after = last.seq
                        return questions
                elif last.state not in ENDED:
                    emitted = emitted_by(last)
                    await self._report(last.progress, last.text if emitted is None else as_progress(emitted))
        if last is None or last.state not in ENDED:
            self._after = 0
            return self._interrupted("the events of the task ended before its result")
        if getattr(last, "provisional", False):  # only the control socket sends such an end
            return self._interrupted("the task has no result yet, since most of its keepers do not answer")
        return result_of(self._id, last, result, files)

    async def _report(self, progress: float, text: str) -> None:
        if text or progress > self.progress.value:
            await self.progress.report(progress, text)

    def _interrupted(self, why: str) -> types.CallToolResult:
        how = json.dumps({"task": self._id, "answer": None, "wait": True})
        return failure(
            f"{why}. The task was not canceled: `gossamer task watch {self._id}` shows its result. "
            f"To wait for it again, call {self.tool} with {how}"
        )

    # -- asking ------------------------------------------------------------------------------------------------------

    async def _ask(self, questions: list[Question]) -> Result | None:
        """Ask the user the first question, in a form if possible. None: the task has got the answer."""
        question = questions[0]
        session = self.ctx.session
        form = form_for(question.schema)
        if form is None or not form.fits(self.ctx.protocol_version):
            return self._through_model(questions)
        if not _has_forms(session.client_capabilities) or parts_in(question.data):
            return self._through_model(questions)
        message = message_of(question)
        if self.ctx.protocol_version in MODERN_PROTOCOL_VERSIONS and self._rounds < ROUNDS_MAX:
            params = types.ElicitRequestFormParams(message=message, requested_schema=form.schema)
            state = Round(self._id, question.name, self._after, self._rounds + 1, self._only_waits).encode(
                self._form_key
            )
            return types.InputRequiredResult(
                input_requests={FIELD: types.ElicitRequest(params=params)}, request_state=state
            )
        if self.ctx.protocol_version in MODERN_PROTOCOL_VERSIONS or not session.can_send_request:
            return self._through_model(questions)
        try:
            filled = await session.elicit_form(message, form.schema, self.ctx.request_id)
        except MCPError as failed:
            return self._through_model(questions, f"The client could not show the question: {failed}")
        return await self._deliver(questions, form, filled)

    async def _deliver(self, questions: list[Question], form: Form, filled: types.ElicitResult) -> Result | None:
        """Send a filled form as the answer to the first question. None: the task has got it."""
        if filled.action != "accept":
            did = "declined" if filled.action == "decline" else "dismissed"
            ends = f"`gossamer task cancel {self._id}` ends it"
            return self._through_model(questions, f"The user {did} the question. The task still waits; {ends}")
        try:
            answer = with_integers(form.answer(filled.content), questions[0].schema)
            await self.access.answer(self._id, answer, questions[0].name)
        except Exception as failed:  # noqa: BLE001 - the model may fix it
            return self._through_model(questions, f"The user's answer was not accepted: {reason(failed)}")
        return None

    def _through_model(self, questions: list[Question], trouble: str = "") -> types.CallToolResult:
        """A result that has the model ask the user. Its first text ends with the arguments of the next call."""
        first, *others = questions
        files = parts_in(first.data)
        data = "" if first.is_bare or files else f" {as_text(first.data, quote=True)}"
        names = ", ".join(repr(each.name) for each in others)
        lines = [
            f"{trouble}." if trouble else "",
            f"The task asks: {first.text}{data}",
            f"It also waits for: {names}. Each answer returns the next question." if others else "",
            f"{'If the user wants to answer,' if trouble else 'Ask the user, then'} call {self.tool} with "
            + as_text({"task": self._id, "question": first.name, "answer": "…", "after": self._after}),
        ]
        texts = ["\n".join(filter(None, lines))]
        if first.schema:
            texts.append(f"The JSON schema of the answer: {as_text(closed(for_clients(first.schema)))}")
        content = [*(types.TextContent(text=each) for each in texts), *map(to_content, files)]
        return types.CallToolResult(content=content, is_error=bool(trouble))


def _has_forms(client: types.ClientCapabilities | None) -> bool:
    """Whether the client supports forms. One that names no elicitation mode does."""
    modes = client and client.elicitation
    return modes is not None and (modes.form is not None or modes.url is None)
