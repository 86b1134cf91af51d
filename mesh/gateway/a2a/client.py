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
from mesh.gateway.a2a.backend import A2ABackend, Keys
from mesh.gateway.backends.base import NoEndpoint, Reply, Turn, parts_of
from mesh.gateway.backends.imported import Connection, Failure, Imported
from mesh.gateway.backends.tool_list import Tool
from mesh.gateway.base.values import as_parts
from mesh.gateway.http.outbound import Token, without_secrets

CALLER = "a2a caller"  # in what a conversation has saved: the node on which it began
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
    outside = Outside(url, A2ABackend(keys=keys, allow=allow, token=token, tls=tls))
    return await Imported(node, without_secrets(url), outside.connected).add(name, namespace, "a2a", tools)


class Outside(Connection):
    """An A2A agent. It has no session, so one object serves for all connections, and questions outlast them."""

    def __init__(self, url: str, backend: A2ABackend) -> None:
        super().__init__()
        self._url, self._backend = url, backend
        self._waiting: dict[tuple[str, str], str] = {}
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
        # Two callers may choose one id for their conversations. A conversation that moves to another node, as between
        # gateways, takes along what it has saved.
        caller = str(call.saved.get(CALLER, call.sender) if isinstance(call.saved, dict) else call.sender)
        turn, key = Turn(_parts(arguments), call.conversation), (f"{caller} {tool.name}", call.conversation)
        with self._explained():
            reply = await self._backend.ask(self._url, turn, tool.name, self._waiting, key)
        if reply.error:
            raise RuntimeError(reply.error)
        if reply.asks and call.conversation and call.saved is None:
            call.save({CALLER: caller})
        return _value(reply)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except Exception as failed:
            if not (cause := self._backend.explain(failed)):
                raise
            self._has_failed = True
            raise Failure(cause) from failed


def _parts(arguments: dict[str, Any]) -> Any:
    """Convert arguments to a message: text and parts unchanged, anything else as data by name."""
    match arguments:
        case {"text": str(text), **rest} if not rest:
            return parts_of(text)
        case {"parts": list(parts), **rest} if not rest and (found := as_parts(parts)) is not None:
            return tuple(found)
        case _:
            return parts_of(arguments)


def _value(reply: Reply) -> Any:
    """Convert a reply to a return value: text or data if it has only that, else its parts."""
    if all(each.text is not None for each in reply.parts):
        return reply.text
    if len(reply.parts) == 1 and reply.parts[0].data is not None:
        return reply.parts[0].data
    return list(reply.parts)
