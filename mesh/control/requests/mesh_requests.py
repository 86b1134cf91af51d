"""The requests by which a client follows the members and agents, and chooses its member."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.core.control_request import ControlQuery, ControlStream
from gossamer.mesh.core.membership import Member
from gossamer.mesh.trust.policy import Need
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.control.server.extension import ClientsExtension
    from gossamer.mesh.core.extension import Context
    from gossamer.mesh.core.node import CoreNode

GATHER_S = 0.05  # changes within this time are one message


class Changes(msgspec.Struct):
    """The members and agents that are new or different, by a key; None for those that are no longer listed.

    ``stronger``: the keys of all members at which the client could use more of its rights than at this one.
    ``is_outside``: this member is not in one of the client's private namespaces, and so knows none of its tasks.
    ``is_revoked``: this member is, so that its data is out of date.
    ``version``: that of this member's protocol.
    ``release``: as in this member's record. A member that leaves it out is too old, and clients refuse it.
    """

    members: dict[str, Member | None]
    agents: dict[str, Any]
    stronger: list[str] = []
    is_outside: bool = False
    is_revoked: bool = False
    version: int = 0
    release: int = 0


def to_plain(value: Any) -> Any:
    """Convert a structure of these requests to plain values."""
    return msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=bytes)


def from_plain(value: Any, kind: Any) -> Any:
    """The reverse of ``to_plain``. Raises ``ValueError``."""
    return msgspec.convert(value, kind, dec_hook=lambda _, id: NodeId(id))


class WatchMesh(ControlQuery, ControlStream, frozen=True, tag="watch-mesh"):
    """All members and agents, and then what changes: a stream of ``Changes``."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        extension = clients_of(node)
        context = extension.context
        changed = asyncio.Event()
        known = Changes({}, {})
        ends = [context.on_members(changed.set)]
        if extension.agents is not None:
            ends.append(extension.agents.watch(changed.set))
        if (guard := context.rights.guard) is not None:
            ends += guard.on_change.add(lambda *_: changed.set()), guard.on_presumed_revoked.add(changed.set)
        try:
            while True:
                changed.clear()
                agents = {} if extension.agents is None else {**extension.agents.by_key()}
                now = Changes({str(each.id): each for each in node.members()}, agents)
                changes = _changes(known.members, now.members), _changes(known.agents, now.agents)
                yield to_plain(_with_rights(extension, *changes))
                known = now
                await changed.wait()
                await asyncio.sleep(GATHER_S)
        finally:
            for end in ends:
                end()


class MemberRights(ControlQuery, frozen=True, tag="member-rights"):
    """``Changes`` without members and agents. A client requests this after a refusal, since its stream may lag."""

    async def answer(self, node: CoreNode) -> Any:
        return to_plain(_with_rights(clients_of(node), {}, {}))


def _with_rights(extension: ClientsExtension, members: dict[str, Any], agents: dict[str, Any]) -> Changes:
    context = extension.context
    is_revoked = context.rights.guard is not None and context.rights.guard.is_out
    is_outside = context.rights.sees_less_than_caller()
    stronger = _stronger(context)
    return Changes(members, agents, stronger, is_outside, is_revoked, extension.protocol_version, extension.release)


def _stronger(context: Context) -> list[str]:
    """Compute ``Changes.stronger``. Even a reader client needs a writer member, to pass on its name and its grants."""
    guard = context.rights.guard
    trust = context.rights.trust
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
    def without_rtt(value: Any) -> Any:
        """Remove the round-trip time, which differs each time."""
        if isinstance(value, Member):
            return replace(value, rtt_ms=None)
        return value and replace(value, node=without_rtt(value.node))

    return {key: new.get(key) for key in {**old, **new} if without_rtt(old.get(key)) != without_rtt(new.get(key))}
