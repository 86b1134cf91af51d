"""``node.import_a2a``: adds an A2A agent outside of the mesh to the directory."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from ssl import SSLContext
from typing import Any

from mesh.agents.agent import Agent
from mesh.agents.call import Call
from mesh.core.node import CoreNode
from mesh.gateway.a2a.backend import A2ABackend, Keys, Position, Unsent
from mesh.gateway.a2a.replies import is_plain
from mesh.gateway.backends.base import NoEndpoint, Reply, Turn, describe, parts_of, remember
from mesh.gateway.backends.conversation_state import ConversationState
from mesh.gateway.backends.imported import Connection, Failure, Imported, NotSent
from mesh.gateway.backends.tool_list import Tool
from mesh.gateway.base.external_functions import TIMEOUT_S
from mesh.gateway.base.values import as_parts
from mesh.gateway.http.outbound import Token, without_secrets

TEXT = {
    "type": "object",
    "properties": {"text": {"type": "string"}, "parts": {"type": "array"}},
    "additionalProperties": True,
    "description": "What to tell the agent: text, parts, or any other fields as data.",
}


async def import_a2a(
    node: CoreNode, url: str, *, name: str | None = None, namespace: str = "default", keys: Keys | None = None,
    allow: Iterable[str] = (), token: Token = "", tls: SSLContext | None = None, tools: Iterable[str] | None = None,
) -> Agent:  # fmt: skip
    """Offer the skills of the A2A agent at ``url`` as capabilities. ``Node.import_a2a`` describes the options."""
    outside = Outside(url, A2ABackend(keys=keys, allow=allow, token=token, tls=tls, timeout=TIMEOUT_S))
    return await Imported(node, without_secrets(url), outside.connected).add(name, namespace, "a2a", tools)


class Outside(Connection):
    """An A2A agent. It has no session, so one object serves for all connections, and questions outlast them."""

    def __init__(self, url: str, backend: A2ABackend) -> None:
        super().__init__()
        self._url, self._backend = url, backend
        self._states: dict[tuple[str, str], ConversationState] = {}  # a call that raises cannot save its own
        self._has_failed = False  # the next check then asks for more than the card, which is often public

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Connection]:
        """Read the card, and use the addresses in it during the block."""
        self.doubt = asyncio.Event()  # the node may have started again on another loop
        await self._backend.register_endpoint(self._url, self._url)
        try:
            await self._backend.connect(self._url)
        except NoEndpoint as failed:
            raise Failure(failed.why) from failed
        try:
            yield self
        finally:
            await self._backend.close()

    async def tools(self) -> list[Tool]:
        has_failed, self._has_failed = self._has_failed, False
        with self._explained():
            card = await self._backend.read_card(self._url)
            if has_failed or card.security_requirements or not card.skills:
                await self._backend.probe(self._url)
        self.name = card.name
        return [Tool(each.id, each.description or each.name, TEXT, tags=tuple(each.tags)) for each in card.skills]

    async def call(self, tool: Tool, arguments: dict[str, Any], call: Call) -> Any:
        key = str(call.sender), call.conversation  # two callers may choose one id
        saved = ConversationState.of(call.saved)
        state = max(saved, self._states.get(key, saved), key=lambda each: each.turns)
        agent = without_secrets(self._url)
        skill = f"{agent} {tool.name}"
        position = Position(state.contexts.get(agent, call.conversation), state.tasks.get(skill, ""))
        try:
            with self._explained():
                turn = Turn(_parts(arguments), call.conversation)
                reply = await self._backend.ask(self._url, turn, tool.name, position)
        finally:
            if call.conversation and (state.turns or position != Position(call.conversation)):
                contexts, tasks = state.contexts | {agent: position.context}, state.tasks | {skill: position.task_id}
                state = ConversationState(state.turns + 1, bool(position.task_id), contexts, tasks)
                remember(self._states, key, state)
                if call.saved is None or saved.turns:  # else another agent uses this conversation too
                    call.save(state.as_saved())
        self.remark(tool.name, reply.remark)
        return value_of(reply)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except Exception as failed:
            if not (cause := self._backend.explain(failed)):
                raise
            self._has_failed = True
            raise (NotSent if isinstance(failed, Unsent) else Failure)(cause) from failed


def _parts(arguments: dict[str, Any]) -> Any:
    """Convert arguments to a message: text and parts unchanged, anything else as data by name."""
    match arguments:
        case {"text": str(text), **rest} if not rest:
            return parts_of(text)
        case {"parts": list(parts), **rest} if not rest and (found := as_parts(parts)) is not None:
            return tuple(found)
        case _:
            return parts_of(arguments)


def value_of(reply: Reply) -> Any:
    """Convert a reply to a return value: text or data if it has only that, else its parts. Raises ``RuntimeError``."""
    if reply.error:
        raise RuntimeError(reply.error)
    question = describe(reply.parts) if reply.asks else ""
    if reply.needs_auth:
        raise RuntimeError(
            f"the agent needs an authorization (TASK_STATE_AUTH_REQUIRED): {question or 'it names none'}"
        )
    if reply.asks and not question:
        raise RuntimeError("the agent waits for input (TASK_STATE_INPUT_REQUIRED), but asks no question")
    if not is_plain(reply.parts):
        return list(reply.parts)
    return reply.parts[0].data if reply.parts and reply.parts[0].text is None else reply.text
