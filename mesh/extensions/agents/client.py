"""Implements agent calls for ``Client``. The member that the client is connected to chooses the provider."""

import asyncio
import builtins
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any

from gossamer.crdt.typed.plain import plain
from gossamer.mesh.base.errors import AnswerLost
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.requests.mesh_requests import from_plain
from gossamer.mesh.control.session import Lost
from gossamer.mesh.extensions.agents.caller import RETRIES, Answers
from gossamer.mesh.extensions.agents.control import Call, CallStream, Turn
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.extension import matching
from gossamer.mesh.extensions.agents.large_values import within_limit
from gossamer.mesh.extensions.agents.records import AgentRecord
from gossamer.mesh.extensions.agents.results import as_type
from gossamer.mesh.messaging.content.spans import parent_text
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import cancel_and_wait

_END = object()


def agents_of(connection: Connection) -> builtins.list[AgentRecord]:
    """The agents that the client's member knows."""
    for key, agent in connection.agents.items():
        if not isinstance(agent, AgentRecord):  # the connection has received it as plain values
            connection.agents[key] = from_plain(agent, AgentRecord)
    return [*connection.agents.values()]


class RemoteAgents:
    """The client's counterpart of ``AgentsExtension``."""

    def __init__(self, connection: Callable[[], Connection]) -> None:
        self._connection = connection

    def list(self, capability: str | None, **filters: Any) -> builtins.list[AgentRecord]:
        agents = agents_of(self._connection().known("client.agents()"))
        found = sorted(agents, key=lambda each: (each.namespace, each.name, each.node.id))
        return matching(found, capability, **filters)

    def call(
        self, capability: str, arguments: Any, *, timeout: float | None, retries: int | None, stream: bool,
        returns: Any, conversation: Conversation | None, **selected: Any,
    ) -> Any:  # fmt: skip
        if stream:
            return RemoteAnswers(_stream(self._connection, capability, arguments, selected, conversation, returns))
        return _call(self._connection, capability, arguments, selected, conversation, returns, timeout, retries)


class RemoteAnswers(Answers):
    """The items of a streamed call, relayed by a member. It is the client's counterpart of ``Answers``."""

    def __init__(self, items: AsyncGenerator[Any]) -> None:
        self._items = None
        self._source = items
        self._pending: asyncio.Future[Any] | None = None  # it outlives a read that is cancelled

    async def __anext__(self) -> Any:
        coming = self._pending = self._pending or asyncio.ensure_future(anext(self._source, _END))
        await asyncio.wait([coming])
        self._pending = None
        if coming.cancelled() or (item := coming.result()) is _END:
            raise StopAsyncIteration
        return item

    async def aclose(self) -> None:
        if (coming := self._pending) is not None:
            await cancel_and_wait([coming])
        await self._source.aclose()

    def __del__(self) -> None:
        if self._pending is not None:
            with suppress(RuntimeError):  # its loop is closed
                self._pending.get_loop().call_soon_threadsafe(self._pending.cancel)


async def _call(
    connect: Callable[[], Connection], capability: str, arguments: Any, selected: dict[str, Any],
    conversation: Conversation | None, returns: Any, timeout: float | None, retries: int | None,
) -> Any:  # fmt: skip
    """See ``Node.call``. A call whose member fails counts as one whose answer was lost."""
    connection = connect()
    arguments = plain(within_limit(arguments, "the arguments"))
    clock, repeated = asyncio.get_running_loop().time, 0
    deadline = None if timeout is None else clock() + timeout
    attempt = connection.attempt()
    while True:
        with attempt:
            member = (await connection.session()).link.peer
            left = None if deadline is None else max(0.001, deadline - clock())
            fields = selected | _begin(connection, conversation)
            try:
                request = Call(capability, arguments, timeout=left, retries=retries, **fields)
                async with connection.open(request) as it:
                    value, outcome = await it.answer()
            except Lost as lost:
                repeated += lost.was_sent
                if repeated > (_default_retries(connection, capability, selected) if retries is None else retries):
                    raise AnswerLost(member, capability) from None
                raise
            except asyncio.CancelledError:
                _interrupt(conversation)
                raise
            _end(conversation, outcome)
            return as_type(value, returns, f"the call of {capability!r}")


async def _stream(
    connect: Callable[[], Connection], capability: str, arguments: Any, selected: dict[str, Any],
    conversation: Conversation | None, returns: Any,
) -> AsyncGenerator[Any]:  # fmt: skip
    """See ``Node.call``. Raises ``AnswerLost`` if the member fails."""
    connection = connect()
    within_limit(arguments, "the arguments")
    attempt = connection.attempt()
    while True:
        with attempt:
            member = (await connection.session()).link.peer
            request = CallStream(capability, plain(arguments), **selected, **_begin(connection, conversation))
            async with connection.open(request) as channel:
                try:
                    async for item in channel:
                        if len(item) == 1:
                            yield as_type(item[0], returns, f"the call of {capability!r}")
                        else:
                            _end(conversation, item[1])
                    return
                except Lost as lost:
                    if lost.was_sent:
                        raise AnswerLost(member, capability) from None
                    raise
                except asyncio.CancelledError, GeneratorExit:
                    _interrupt(conversation)
                    raise


def _default_retries(connection: Connection, capability: str, selected: dict[str, Any]) -> int:
    agents = (each for each in agents_of(connection) if each.namespace == selected["namespace"])
    offers = [each.capabilities[capability] for each in agents if capability in each.capabilities]
    return RETRIES if offers and all(each.idempotent for each in offers) else 0


def _begin(connection: Connection, conversation: Conversation | None) -> dict[str, Any]:
    """The fields that all calls of a client have."""
    turn = None if conversation is None else _turn(connection, conversation)
    return {"form": "turn", "turn": turn, "is_external": True, "trace": parent_text()}


def _turn(connection: Connection, conversation: Conversation) -> Turn:
    conversation.id = conversation.id or connection.env.entropy(16).hex()
    conversation.sent = len(conversation.observed)
    provider = conversation.provider and (bytes(conversation.provider[0]), conversation.provider[1])
    observed = plain(within_limit(conversation.observed, "the conversation"))
    return Turn(conversation.id, conversation.saved, observed, conversation.interrupted, provider)


def _end(conversation: Conversation | None, outcome: Any) -> None:
    if conversation is not None:
        conversation.saved, (node, agent) = outcome
        conversation.provider = NodeId(node), agent
        conversation.answered()


def _interrupt(conversation: Conversation | None) -> None:
    if conversation is not None:
        conversation.interrupted = True
