"""``node.import_a2a``: adds an A2A agent outside of the mesh to the directory."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from ssl import SSLContext
from typing import Any

import msgspec
from a2a.utils.errors import A2AError

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.call import Call
from gossamer.mesh.integrations.a2a.backend import A2ABackend, Keys, Position, Unsent
from gossamer.mesh.integrations.a2a.replies import is_plain
from gossamer.mesh.integrations.gateway.backends.base import CONTEXTS_MAX, NoEndpoint, Reply, Turn, describe
from gossamer.mesh.integrations.gateway.backends.conversation_state import ConversationState
from gossamer.mesh.integrations.gateway.backends.imported import (
    Connection,
    Failure,
    Imported,
    NotSent,
    RateLimited,
    ToolLimited,
)
from gossamer.mesh.integrations.gateway.backends.tool_list import Tool
from gossamer.mesh.integrations.gateway.base.external_functions import TIMEOUT_S
from gossamer.mesh.integrations.gateway.base.values import NONE, NOTHING, PART_FIELDS, as_parts
from gossamer.mesh.integrations.gateway.http.outbound import Token, without_secrets
from gossamer.mesh.integrations.gateway.http.retry_after import pause_behind, pause_in
from gossamer.mesh.messaging.content.part import Part
from gossamer.transport.bounded_dict import BoundedDict

HELD_BYTES_MAX = 128 * 1024  # observed messages that wait in the saved state, which has to fit into a message
NO_SKILLS = "the agent card lists no skills, so it has no capability yet. Use node.remote(url, backend=A2ABackend())"
PART = {"title": "Part", "type": "object", "properties": {name: {} for name in sorted(PART_FIELDS)}}
TEXT = {
    "type": "object",
    "properties": {"text": {"type": "string"}, "parts": {"type": "array", "items": PART}},
    "additionalProperties": True,
    "description": "What to tell the agent: text, parts, or any other fields as data.",
}


async def import_a2a(
    node: CoreNode, url: str, *, name: str | None = None, namespace: str = "default", keys: Keys | None = None,
    allow: Iterable[str] = (), token: Token = "", tls: SSLContext | None = None, tools: Iterable[str] | None = None,
) -> Agent:  # fmt: skip
    """Offer the skills of the A2A agent at ``url`` as capabilities. ``Node.import_a2a`` describes the options."""
    outside = A2AConnection(url, A2ABackend(keys=keys, allow=allow, token=token, tls=tls, timeout=TIMEOUT_S))
    return await Imported(node, without_secrets(url), outside.connected).add(name, namespace, "a2a", tools)


class A2AConnection(Connection):
    """An imported A2A agent. A2A has no sessions, so this object and its open questions survive reconnects."""

    def __init__(self, url: str, backend: A2ABackend) -> None:
        super().__init__()
        self._url = url
        self._backend = backend
        # Kept here too, because a call that raises cannot save its state.
        self._states: BoundedDict[tuple[str, str], ConversationState] = BoundedDict(CONTEXTS_MAX)
        self._has_failed = False  # the next check then asks for more than the card, which is often public

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Connection]:
        """Read the card, and use the addresses in it during the block."""
        self.needs_check = asyncio.Event()  # the node may have started again on another loop
        await self._backend.register_endpoint(self._url, self._url)
        try:
            await self._backend.connect(self._url)
        except NoEndpoint as failed:
            pause_s = pause_behind(failed)
            raise (Failure(failed.why) if pause_s is None else RateLimited(failed.why, pause_s)) from failed
        try:
            yield self
        finally:
            await self._backend.close()

    async def tools(self) -> list[Tool]:
        has_failed = self._has_failed
        self._has_failed = False
        with self._explained():
            card = await self._backend.read_card(self._url)
            if has_failed or card.security_requirements or not card.skills:
                await self._backend.probe(self._url)
        self.name = card.name
        self.refusals = [] if card.skills else [NO_SKILLS]
        return [Tool(each.id, each.description or each.name, TEXT, tags=tuple(each.tags)) for each in card.skills]

    async def call(self, tool: Tool, arguments: Any, call: Call) -> Any:
        key = str(call.sender), call.conversation  # two callers may choose one id
        saved = ConversationState.of(call.saved)
        state = max(saved, self._states.get(key, saved), key=lambda each: each.turns)
        agent = without_secrets(self._url)
        skill = f"{agent} {tool.name}"
        context = state.contexts.get(agent, call.conversation)
        position = Position(context, state.tasks.get(skill, ""), state.questions.get(skill, ""))
        held = state.held.get(agent, [])
        queued = [*held, *(part for each in call.observed for part in _parts(each, None))]
        new_parts = tuple(_parts(arguments, call.is_parts))
        can_hold = bool(queued and new_parts) and len(msgspec.msgpack.encode(queued)) <= HELD_BYTES_MAX
        refused = asyncio.Event()
        on_refusal = refused.set if can_hold or saved.returns_refusal else None
        try:
            with self._explained():
                turn = Turn((*queued, *new_parts), call.conversation, on_refusal=on_refusal)
                reply = await self._backend.ask(self._url, turn, tool.name, position)
                if refused.is_set() and saved.returns_refusal:
                    return None
                if refused.is_set():
                    reply = await self._backend.ask(self._url, Turn(new_parts, call.conversation), tool.name, position)
            self.remark(tool.name, reply.remark)
            value = value_of(reply)
            # Only now, since the caller sends its observed messages again after an error.
            held = queued if refused.is_set() else []
            return value
        finally:
            if call.conversation and (state.turns or position != Position(call.conversation)):
                state = ConversationState(
                    turns=state.turns + 1,
                    asks=bool(position.task_id),
                    contexts=state.contexts | {agent: position.context},
                    tasks=state.tasks | {skill: position.task_id},
                    questions=state.questions | {skill: position.question},
                    held=state.held | {agent: held},
                    is_refused=refused.is_set() and saved.returns_refusal,
                )
                self._states.set_newest(key, state)
                if call.saved is None or saved.turns:  # else another agent uses this conversation too
                    call.save(state.as_saved())

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except Exception as failed:
            if isinstance(failed, A2AError) and (pause_s := pause_in(failed.data)) is not None:
                raise ToolLimited(str(failed), pause_s) from failed
            if not (cause := self._backend.explain(failed)):
                raise
            if (pause_s := pause_behind(failed)) is not None:
                raise RateLimited(cause, pause_s) from failed
            self._has_failed = True
            raise (NotSent if isinstance(failed, Unsent) else Failure)(cause) from failed


def _parts(value: Any, is_parts: bool | None) -> list[Part]:
    """Convert plain values to a message: text and parts unchanged, anything else as data.

    If ``is_parts`` is None, it is not known whether they were parts. Bytes or a media type then decide.
    """
    items = value if isinstance(value, list | tuple) else [value]
    if is_parts is None:
        is_parts = any(isinstance(each, dict) and ("media_type" in each or "raw" in each) for each in items)
    if is_parts and (found := _listed(items)):
        return found
    match value:
        case str(text):
            return [Part(text=text)]
        case {"text": str(text), **rest} if not rest:
            return [Part(text=text)]
        case {"parts": [*parts], **rest} if found := _listed(parts):
            texts = [Part(text=str(rest.pop("text")))] if isinstance(rest.get("text"), str) else []
            return [*texts, *found, *([Part(data=rest)] if rest else [])]
    return [] if value is None else [Part(data=value)]


def _listed(items: Sequence[Any]) -> list[Part] | None:
    """Read a list of parts, between which texts may stand. None if it is another list."""
    if all(isinstance(each, str) for each in items):
        return None
    return as_parts([Part(text=each) if isinstance(each, str) else each for each in items])


def value_of(reply: Reply) -> Any:
    """Convert a reply to a return value: text or data if it has only that, else its parts. Raises ``RuntimeError``."""
    if reply.error:
        raise RuntimeError(reply.error)
    question = describe(reply.parts) if reply.asks else ""
    if reply.needs_auth:
        raise RuntimeError(
            f"the agent needs an authorization (TASK_STATE_AUTH_REQUIRED): {question or 'no details were given'}"
        )
    if reply.asks and not question:
        raise RuntimeError("the agent waits for input (TASK_STATE_INPUT_REQUIRED), but asks no question")
    values = [*map(_value, reply.parts)]
    is_text = reply.shape == "items" and values and all(isinstance(each, str) for each in values)
    if reply.shape in ("list", "items") and not is_text:
        return list(reply.parts) if any(isinstance(each, Part) for each in values) else values
    if values == [None] or (not values and reply.shape == "value"):
        return None
    if not is_plain(reply.parts):
        return list(reply.parts)
    return reply.parts[0].data if reply.parts and reply.parts[0].text is None else reply.text


def _value(part: Part) -> Any:
    """The value that a part stands for, or else the part itself."""
    if part.text == "" and not part.metadata.keys().isdisjoint((NONE, NOTHING)):
        return None
    if part.text is not None and not part.filename:
        return part.text
    return part.data if part.data is not None and part == Part(data=part.data) else part
