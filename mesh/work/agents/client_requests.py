"""The requests by which a client lists and calls agents."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AbstractContextManager, aclosing, nullcontext
from dataclasses import replace
from typing import Any

import msgspec

from mesh.core.control_request import ControlRequest, ControlStream
from mesh.core.extension import Context
from mesh.core.membership import Member
from mesh.core.node import CoreNode
from mesh.messaging.content.spans import Parent
from mesh.transport.identity import NodeId
from mesh.trust.policy import Need
from mesh.work.agents.conversation import Conversation
from mesh.work.agents.extension import AgentsExtension
from mesh.work.agents.records import AgentRecord

GATHER_S = 0.05  # changes within this time are one message


class Changes(msgspec.Struct):
    """The members and agents that are new or different, by a key; None for those that are no longer listed.

    ``stronger``: the keys of all members at which the client could use more of its rights than at this one.
    ``is_outside``: this member is not in one of the client's private namespaces, and so knows none of its tasks.
    ``is_revoked``: this member is, so that its data is out of date.
    """

    members: dict[str, Member | None]
    agents: dict[str, AgentRecord | None]
    stronger: list[str] = []
    is_outside: bool = False
    is_revoked: bool = False


def to_plain(value: Any) -> Any:
    """A structure of these requests as plain values."""
    return msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=bytes)


def from_plain(value: Any, kind: Any) -> Any:
    """The reverse of ``to_plain``. Raises ``ValueError``."""
    return msgspec.convert(value, kind, dec_hook=lambda _, id: NodeId(id))


class WatchMesh(ControlStream, frozen=True, tag="watch-mesh"):
    """All members and agents, and then what changes: a stream of ``Changes``."""

    for_clients = True

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        extension, changed = AgentsExtension.of(node), asyncio.Event()
        directory, known = extension.host.directory, Changes({}, {})
        ends = [extension.context.on_members(changed.set), directory.watchers.add(changed.set)]
        if (guard := extension.context.guard) is not None:
            ends += guard.on_change.add(lambda *_: changed.set()), guard.on_shut_out.add(changed.set)
        try:
            while True:
                changed.clear()
                agents = {f"{each.namespace}/{each.name}/{each.node.id}": each for each in extension.list()}
                now = Changes({str(each.id): each for each in node.members()}, {**agents})
                changes = _changes(known.members, now.members), _changes(known.agents, now.agents)
                yield to_plain(_with_rights(extension.context, *changes))
                known = now
                await changed.wait()
                await asyncio.sleep(GATHER_S)
        finally:
            for end in ends:
                end()


class MemberRights(ControlRequest, frozen=True, tag="member-rights"):
    """``Changes`` without members and agents. A client that was refused asks, since its stream may lag."""

    for_clients = True

    async def answer(self, node: CoreNode) -> Any:
        return to_plain(_with_rights(AgentsExtension.of(node).context, {}, {}))


def _with_rights(context: Context, members: dict[str, Any], agents: dict[str, Any]) -> Changes:
    is_revoked = context.guard is not None and context.guard.is_out
    return Changes(members, agents, _stronger(context), context.sees_less_than_caller(), is_revoked)


def _stronger(context: Context) -> list[str]:
    """See ``Changes``. A reader as client needs a writer too, which passes on its name and what its grants allow."""
    guard, trust = context.guard, context.trust
    if guard is None or trust is None or guard.actor == context.id:
        return []
    special = [Need(None, "serve clients", role="admin")]
    for name in trust.private:
        special += Need("namespace", name), Need("namespace", name, access="read")
    needs = [Need(None, "serve clients"), *(each for each in special if guard.allows(guard.actor, each))]

    def rights(member: NodeId) -> set[Need]:
        return {each for each in needs if guard.allows(member, each)}

    if len(own := rights(context.id)) == len(needs):
        return []
    return [str(each.id) for each in context.node.members() if rights(each.id) > own]


def _changes(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    def essence(value: Any) -> Any:
        """Without the round-trip time, which differs each time."""
        if isinstance(value, AgentRecord):
            return replace(value, node=essence(value.node))
        return value and replace(value, rtt_ms=None)

    return {key: new.get(key) for key in {**old, **new} if essence(old.get(key)) != essence(new.get(key))}


class Turn(msgspec.Struct):
    """The state of a ``Conversation``, which stays with the client."""

    id: str
    saved: Any
    observed: list[Any]
    interrupted: bool
    provider: tuple[bytes, str] | None

    def conversation(self) -> Conversation:
        made = Conversation(self.id, self.saved)
        made.observed, made.interrupted = self.observed, self.interrupted
        made.provider = self.provider and (NodeId(self.provider[0]), self.provider[1])
        return made


class BaseCall(ControlRequest, frozen=True):
    """The arguments of ``Node.call``. ``selected``: the fields of a ``Selector``."""

    for_clients = delays_stop = True

    capability: str
    arguments: Any
    selected: dict[str, Any]
    turn: Turn | None

    async def need(self, node: CoreNode) -> Need:
        return Need("capability", self.capability, self.selected.get("namespace", "default"))

    def span(self, node: CoreNode, trace: str) -> AbstractContextManager[object]:
        """A span below that of the client, if ``trace`` names one."""
        parent = Parent.parse(trace) if trace else None
        return (
            AgentsExtension.of(node).context.spans.span("client", self.capability, parent) if parent else nullcontext()
        )


class ClientCall(BaseCall, frozen=True, tag="client-call"):
    """Answered with the result, and what became of the conversation."""

    timeout: float | None
    retries: int | None
    key: str
    trace: str = ""  # the client's span

    async def answer(self, node: CoreNode) -> Any:
        agents, conversation = AgentsExtension.of(node), None if self.turn is None else self.turn.conversation()
        with self.span(node, self.trace):
            value = await agents.call(
                self.capability, self.arguments, timeout=self.timeout, retries=self.retries, key=self.key,
                conversation=conversation, is_external=True, **self.selected,
            )  # fmt: skip
        return value, _outcome(conversation)


class ClientStream(BaseCall, ControlStream, frozen=True, tag="client-stream"):
    """Each item in a list of its own; then None, and what became of the conversation."""

    trace: str = ""  # the client's span

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        conversation = None if self.turn is None else self.turn.conversation()
        answers = AgentsExtension.of(node).call(
            self.capability, self.arguments, stream=True, conversation=conversation, is_external=True, **self.selected
        )
        with self.span(node, self.trace):
            async with aclosing(answers):
                async for item in answers:
                    yield [item]
        yield None, _outcome(conversation)


def _outcome(conversation: Conversation | None) -> Any:
    return conversation and (conversation.saved, conversation.provider)
