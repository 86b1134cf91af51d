"""Prints the events of a running node, for ``gossamer up``."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.printer import EventLines
from gossamer.mesh.control.requests.node_requests import diagnosis
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.diagnosis import IS_COPY, NEW_ISSUER, OUTCOMES, whom
from gossamer.mesh.core.restore_extension import RestoreExtension
from gossamer.mesh.node import Node
from gossamer.mesh.protocol.facts import (
    CLOCK_AHEAD_REMEDY,
    CertificateExpiring,
    ClockAhead,
    ClockUnset,
    EventLoopBlocked,
    Fact,
    InvitationReused,
    LinkLost,
    LinkOpened,
    LogRenewed,
    MemberDown,
    MemberRevoked,
    MemberSuspect,
    MemberUp,
    NodeRestored,
    PartitionHealed,
    PartitionSuspected,
    PeerRefused,
    RightDenied,
    StateLost,
)
from gossamer.transport.address import host_of
from gossamer.transport.identity import NodeId, Origin

ALONE_S = 5.0  # a node that has found no peer by then prints why; on a LAN it takes a fraction of a second
TRANSIENT = frozenset(
    ("selfie", "unexpected-peer", "declined", "closed", "handshake-timeout")
)  # refusals that need no action
NAMES_MAX = 4096  # as many as a node remembers members
REFUSED_MAX = 256  # how many peers are remembered, so that each refusal is shown once


class EventPrinter:
    """Prints the lines of ``gossamer up`` that follow the ready line."""

    def __init__(self, node: Node, lines: EventLines) -> None:
        self._node = node
        self._lines = lines
        self._members: dict[NodeId, tuple[str, int]] = {}  # state and incarnation as shown
        self._names: dict[NodeId, str] = {}  # a cache: asking the node would scan all members for each line
        self._refused: set[tuple[str, str]] = set()

    async def print_events(self, facts: AsyncIterator[Fact]) -> None:
        """Print the members that the node already knows, then each event, without duplicates."""
        if restored := RestoreExtension.of(self._node).event:
            self._lines.event(*self._described(restored))
        for member in self._node.members():
            self._names[member.id] = member.name
            if member.id != self._node.id:
                self._members[member.id] = str(member.state), member.incarnation
                self._lines.event(*_member(member.id, member.name, str(member.state), None))
        async for fact in facts:
            Process.of(self._node).notice(fact)
            if isinstance(fact, MemberUp):
                self._names[fact.member] = fact.member_name
                if len(self._names) > NAMES_MAX:
                    del self._names[next(iter(self._names))]
            fields, text = self._described(fact)
            if isinstance(fact, MemberUp):
                shown = self._members.get(fact.member)
                if shown == ("alive", fact.incarnation):
                    continue
                self._members[fact.member] = "alive", fact.incarnation
                if shown and shown[0] == "suspect":
                    # The suspicion was not printed either: within seconds it is refuted, or the member is down.
                    text = None
            elif isinstance(fact, MemberSuspect):
                self._members[fact.member] = "suspect", 0
                text = None
            elif isinstance(fact, MemberDown):
                self._members.pop(fact.member, None)
            self._lines.event(fields, text)

    async def explain_if_alone(self) -> None:
        """Print once why no other node was found. The node continues to search."""
        await asyncio.sleep(ALONE_S)
        if self._refused or any(each.state == "alive" and each.id != self._node.id for each in self._node.members()):
            return
        causes = [each for each in await diagnosis(self._node) if each.level == "bad" and each.remedy]
        if causes:
            self._lines.say(f"no other node found yet: {escape(causes[0].text)} — {escape(causes[0].remedy)}")

    def _described(self, fact: Fact) -> tuple[dict[str, Any], str | None]:
        """Return the JSON fields of an event, and its text, which is None if the event is not shown as text."""
        match fact:
            case MemberUp():
                return _member(fact.member, fact.member_name, "alive", None)
            case MemberSuspect():
                return _member(fact.member, self._names.get(fact.member, ""), "suspect", None)
            case MemberDown():
                return _member(
                    fact.member, fact.member_name, "left" if fact.cause in ("left", "revoked") else "down", fact.cause
                )
            case PeerRefused():
                peer = None if fact.peer is None else str(fact.peer)
                fields = {"event": "refused", "address": fact.address, "reason": fact.reason, "peer": peer}
                return fields, self._refusal(fact, peer)
            case _:
                fields = {"event": fact.name, **{key: _textual(value) for key, value in fact.fields().items()}}
                return fields, self._text(fact)

    def _brief(self, value: Any) -> str:
        match value:
            case tuple() | list():
                return ", ".join(map(self._brief, value)) or "none"
            case Origin():
                return self.name_of(value.node)
            case NodeId():
                return self.name_of(value)
            case _:
                return escape(str(value))

    def name_of(self, node: NodeId) -> str:
        """Return the node's name, or its short id if the name is not known."""
        return escape(self._names.get(node, node.short))

    def _text(self, fact: Fact) -> str | None:
        match fact:
            case LinkOpened() | LinkLost():
                return None
            case PartitionSuspected():
                return f"possible network partition: lost {self._brief(fact.gone)}; reachable {self._brief(fact.here)}"
            case PartitionHealed():
                return f"partition healed: {self._brief(fact.back)} reachable again"
            case MemberRevoked() if fact.member == self._node.id:
                return f"this node was revoked — {OUTCOMES['revoked'][1]}"
            case MemberRevoked():
                return f"revoked: {escape(fact.member_name)} ({fact.member.short})"
            case RightDenied():
                repeats = f" ({fact.count} times)" if fact.count > 1 else ""
                return escape(f"denied: {fact.caller} may not {fact.action}{repeats}")
            case InvitationReused():
                return escape(f"the invitation of {fact.member_name} was used twice — revoke it, and invite it again")
            case CertificateExpiring():
                return f"this node's certificate is not renewed, and has {fact.left_s / 3600:.1f} h left — {NEW_ISSUER}"
            case StateLost():
                count = fact.last - fact.first + 1
                return f"writing to disk failed, and {count} of this node's writes were undone: {escape(fact.reason)}"
            case NodeRestored():
                return (
                    IS_COPY
                    if fact.is_copy
                    else "this node was restored from a backup: `gossamer doctor` shows what is on hold"
                )
            case LogRenewed():
                return f"this node continues in a new log: {escape(fact.reason)}"
            case ClockUnset():
                return f"this machine's clock is not set: it is {fact.behind_ms / 1000:.1f} s behind a member's"
            case ClockAhead():
                lead = f"{fact.by_ms / 1000:.1f} s ahead of this machine's"
                return f"the clock of {self._brief(fact.origin)} is {lead}: {CLOCK_AHEAD_REMEDY}"
            case EventLoopBlocked():
                return f"this node was blocked for {fact.for_ms / 1000:.1f} s: others may have seen it as down"
            case _ if text := fact._sentence(self.name_of):
                return text
            case _:
                details = ", ".join(f"{key} {self._brief(getattr(fact, key))}" for key in fact.fields())
                return f"{fact.name}: {details}"

    def _refusal(self, fact: PeerRefused, peer: str | None) -> str | None:
        """Describe a refusal and its remedy, but only the first time, since the peer keeps retrying."""
        host = host_of(fact.address)
        shown = peer or host, fact.reason
        if fact.reason in TRANSIENT or shown in self._refused or len(self._refused) >= REFUSED_MAX:
            return None
        self._refused.add(shown)
        means, remedy = OUTCOMES.get(fact.reason, (fact.reason, ""))
        return escape(f"refused: {whom(peer, [host])}: {means}" + (f" — {remedy}" if remedy else ""))


def _member(member: NodeId, name: str, state: str, cause: str | None) -> tuple[dict[str, Any], str]:
    fields = {"event": "member", "id": str(member), "name": name, "state": state, "cause": cause}
    why = f" ({cause})" if cause and cause != state else ""
    return fields, f"{state}: {escape(name)} ({member.short}){why}"


def _textual(value: Any) -> Any:
    if isinstance(value, NodeId):
        return str(value)
    return [_textual(each) for each in value] if isinstance(value, tuple | list) else value
