"""Spreads news about members, and decides which news to believe (SWIM, Das et al. 2002, section 4).

News floods on links and is forwarded only where it raised ``(incarnation, state)``, so floods end. Alive and left come
as the member's own signed record, suspect and down as rumours. A rumour at an incarnation whose record is not held is
not believed: links are in order, so who tells it told the record before, or invents it.

When a large mesh starts or heals, each node hears of hundreds within milliseconds, and by every link. There records are
gathered for a moment before they are handed on, and only to who has not brought them meanwhile.

A new neighbour receives only some former members. If it sends older news of another one, the reply corrects it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from itertools import filterfalse
from typing import TypeAlias

from msgspec import Struct

from mesh.base.messages import RECORDS_MAX, LinkMessage, Records, Rumour
from mesh.protocol.effects import CloseLink, Connect, Effect, Emit, Send, SetTimer
from mesh.protocol.facts import Dropped, MemberSuspect, PeerMisbehaved, PeerRefused
from mesh.protocol.members import (
    ALIVE,
    DOWN,
    LEFT,
    MEMBERS_FEW,
    SUSPECT,
    Member,
    MemberChanged,
    MemberForgotten,
    MemberTable,
    State,
)
from mesh.protocol.outdated import OutdatedNodes
from mesh.protocol.reasons import DropReason
from mesh.protocol.record import INCARNATION_MAX, OLDEST_VERSION, Keeping, MemberRecord, Status, decode, sign
from mesh.transport.base import MILLISECOND
from mesh.transport.errors import PeerFault, WrongVersion
from mesh.transport.identity import Identity, Mesh, NodeId

GATHER = ("swim", "gather")
GATHER_NS = 5 * MILLISECOND  # guess: about what the same news takes to come by the other links of a LAN
ACCUSERS_MAX = 16  # of one incarnation; Lifeguard counts three
CAUSES = ("closed", "timeout")  # why somebody is down, for people; what else an accuser says is not shown to them


class Doubted(Struct, frozen=True):
    """Inside swim: ``member`` is suspected, or one more peer confirmed it; its deadline is to be set anew."""

    member: NodeId


RosterEffect: TypeAlias = Effect | MemberChanged | MemberForgotten | Doubted


class Roster:
    """This node's word about itself, the member table, and the floods that keep tables alike.

    State: ``table``, and for a moment the news in it. ``peers`` are the links to flood on: its owner sets them, once.
    """

    def __init__(
        self,
        identity: Identity,
        mesh: Mesh,
        *,
        name: str,
        incarnation: int,
        durable: bool,
        members_max: int,
        is_guest: bool = False,
        boot: bytes = b"",
        machine: str = "",
        keeping: Keeping = "yes",
    ) -> None:
        self._identity, self._mesh, self._name, self._durable = identity, mesh, name, durable
        self._is_guest = is_guest
        self._boot = boot
        self._machine = machine
        self._keeping = keeping
        self._status: Status = ""
        self._record = self._sign(incarnation, left=False, addresses=())
        self.me = identity.id
        self.table = MemberTable(self._record, members_max, 0)
        self.outdated = OutdatedNodes(self.table)
        self.peers: Collection[NodeId] = ()
        self.admits: Callable[[MemberRecord], bool] | None = None
        self._greeted: dict[NodeId, None] = {}  # new neighbours that have not said yet whether they know the same
        self._gathered: dict[bytes, None] = {}  # records about to be handed on
        self._brought: dict[NodeId, set[bytes]] = {}  # which of them a neighbour has

    @property
    def incarnation(self) -> int:
        """This node's own, as last signed."""
        return self._record.incarnation

    @property
    def addresses(self) -> tuple[str, ...]:
        """This node's own, as last signed."""
        return self._record.addresses

    # -- telling -----------------------------------------------------------------------------------------------------

    def _sign(self, incarnation: int, *, left: bool, addresses: tuple[str, ...]) -> MemberRecord:
        return sign(
            self._identity,
            self._mesh,
            name=self._name,
            incarnation=incarnation,
            left=left,
            addresses=addresses,
            durable=self._durable,
            is_guest=self._is_guest,
            boot=self._boot,
            status=self._status,
            machine=self._machine,
            keeping=self._keeping,
        )

    def speak(
        self, incarnation: int, now: int, *, addresses: tuple[str, ...] | None = None, left: bool = False
    ) -> list[RosterEffect]:
        """Sign a new record of this node and tell every neighbour."""
        where = self._record.addresses if addresses is None else addresses
        self._record = self._sign(incarnation, left=left, addresses=where)
        self.table.own(self._record, now)
        return self._flood(Records([self._record.raw]))

    def announce(self, status: Status, now: int, keeping: Keeping | None = None) -> list[RosterEffect]:
        """Send this node's new status to all members. Only a higher incarnation counts as news."""
        keeping = keeping or self._keeping
        if status == self._status and keeping == self._keeping:
            return []
        self._status = status
        self._keeping = keeping
        return self.speak(self.incarnation + 1, now)

    def _refute(self, incarnation: int, now: int) -> list[RosterEffect]:
        """Somebody doubts us, or holds another word of ours: outlive it."""
        if incarnation < self.incarnation or incarnation >= INCARNATION_MAX:
            return []
        return self.speak(incarnation + 1, now)

    def _flood(self, message: LinkMessage, besides: NodeId | None = None) -> list[RosterEffect]:
        before = self.hand_on()  # a rumour is not believed by who does not hold its record
        return [*before, *[Send(peer, message) for peer in self.peers if peer != besides]]

    def _hand_on_soon(self, fresh: list[bytes], peer: NodeId) -> list[RosterEffect]:
        if self.table.size <= MEMBERS_FEW:
            return self._flood(Records(fresh), besides=peer)
        is_first = not self._gathered
        self._gathered.update(dict.fromkeys(fresh))
        self._brought.setdefault(peer, set()).update(fresh)
        return [SetTimer(GATHER, GATHER_NS)] if is_first else []

    def hand_on(self) -> list[RosterEffect]:
        """Tell what was gathered: each neighbour what it did not bring itself."""
        if not self._gathered:
            return []
        gathered, brought, self._gathered, self._brought = self._gathered, self._brought, {}, {}
        out: list[RosterEffect] = []
        for peer in self.peers:
            words = [*filterfalse(brought.get(peer, set()).__contains__, gathered)]
            out += [Send(peer, Records(words[at : at + RECORDS_MAX])) for at in range(0, len(words), RECORDS_MAX)]
        return out

    def greet(self, peer: NodeId) -> list[Effect]:
        """``peer`` is a new neighbour. In a large mesh it is sent a hash first: most know the same members."""
        if len(self.table) <= MEMBERS_FEW:
            return self._introduce(peer)
        self._greeted[peer] = None
        return [Send(peer, Records([], self.table.digest()))]

    def compare(self, peer: NodeId, table: bytes) -> list[Effect]:
        """What a new neighbour sent first came with this hash of all it knows, or with none."""
        if peer not in self._greeted:
            return []
        del self._greeted[peer]
        return [] if table == self.table.digest() else self._introduce(peer)

    def lost(self, peer: NodeId) -> None:
        """The link to ``peer`` ended."""
        self._greeted.pop(peer, None)

    def _introduce(self, peer: NodeId) -> list[Effect]:
        if self._gathered:
            self._brought[peer] = set(self._gathered)
        return self._describe(peer, self.table.introduced())

    def _correct(self, peer: NodeId, held: Iterable[tuple[NodeId, int, State]]) -> list[Effect]:
        """``peer`` holds these incarnations and states: send it the members that have ended since."""
        if len(self.table) <= MEMBERS_FEW:  # the introduction omitted no member
            return []
        ended = []
        for node, incarnation, state in held:
            member = self.table.get(node)
            if member is None or not member.is_former or (incarnation, state) >= member.rank:
                continue
            if member.state is DOWN or member.record.left:  # a revocation travels by itself
                ended.append(member)
        return self._describe(peer, ended)

    def _describe(self, peer: NodeId, members: list[Member]) -> list[Effect]:
        """The records of those that are alive or have left, and rumours about the others."""
        words = [each.record.raw for state in (ALIVE, LEFT) for each in members if each.state is state]
        out: list[Effect] = [
            Send(peer, Records(words[at : at + RECORDS_MAX])) for at in range(0, len(words), RECORDS_MAX)
        ]
        for member in members:
            if member.state in (SUSPECT, DOWN):
                out.append(Send(peer, self.rumour_of(member, whole=True)))
        return out

    def rumour_of(self, member: Member, *, whole: bool = False, accuser: NodeId | None = None) -> Rumour:
        """How ``member`` stands, if not well. ``whole``: with its record, for who may not know it."""
        by = accuser or next(iter(member.accusers), self.me)
        raw = member.record.raw if whole else b""
        return Rumour(member.record.node, member.incarnation, member.state is DOWN, by, member.cause, raw)

    def suspect(self, target: NodeId, now: int) -> list[RosterEffect]:
        """This node itself doubts ``target``: say so once an incarnation, whoever said it before."""
        member = self.table.get(target)
        if member is None or not member.state.is_present:
            return []
        out: list[RosterEffect] = []
        if changed := self.table.accuse(target, member.incarnation, SUSPECT, "timeout", now):
            out += [changed, Emit(MemberSuspect(target, self.me))]
        if self.me not in member.accusers:
            member.accusers += (self.me,)
            out += self._flood(self.rumour_of(member, accuser=self.me))
        return [*out, Doubted(target)]

    def declare(self, target: NodeId, cause: str, now: int) -> list[RosterEffect]:
        """This node finds ``target`` down."""
        member = self.table.get(target)
        changed = member and self.table.accuse(target, member.incarnation, DOWN, cause, now)
        if not member or not changed:
            return []
        out = [changed, *self._flood(self.rumour_of(member, accuser=self.me), besides=target)]
        return [*out, CloseLink(target, "timeout")] if target in self.peers else out

    def expel(self, target: NodeId, now: int) -> list[RosterEffect]:
        """``target`` counts as having left."""
        member = None if target == self.me else self.table.get(target)
        changed = member and self.table.accuse(target, member.incarnation, LEFT, "revoked", now)
        return [changed] if changed else []

    def forget(self, target: NodeId) -> MemberForgotten:
        """Too long gone."""
        return self.table.drop(target)

    # -- believing ---------------------------------------------------------------------------------------------------

    def _read(self, peer: NodeId, raw: bytes) -> MemberRecord | Emit:
        """The authentic record in ``raw``, or what to tell about the peer that sent something else."""
        try:
            record = decode(peer, raw)
        except PeerFault as fault:
            return Emit(PeerMisbehaved(peer, fault.rule))
        member = self.table.get(record.node)
        if member is not None and record.rank < member.record.rank:
            return record  # stale: nothing will be made of it, so its signature does not matter
        if raw in self.table.raws:
            return record  # checked when it came first
        if not record.is_authentic(self._mesh, self._identity.suite):
            return Emit(PeerMisbehaved(peer, "a member record is signed by its member"))
        return record

    def on_records(self, peer: NodeId, records: Collection[bytes], now: int) -> list[RosterEffect]:
        """Members' own words. A peer that brings a forged one loses its link."""
        out: list[RosterEffect] = []
        fresh: list[bytes] = []
        old = [decode(peer, raw) for raw in filter(self.table.former_raws.__contains__, records)]
        if self._gathered:
            self._brought.setdefault(peer, set()).update(self._gathered.keys() & records)
        for raw in filterfalse(self.table.raws.__contains__, records):  # few: floods come by every link
            record = self._read(peer, raw)
            if not isinstance(record, MemberRecord):
                out += [record, CloseLink(peer, "banned")]
                break
            if record.node == self.me:
                out += self._refute(record.incarnation, now)
                if not (record.left or set(record.addresses) <= set(self._record.addresses)):
                    out.append(Connect(self.me, record.addresses))  # an earlier life of ours, or a copy of our key
            elif record.version < OLDEST_VERSION and not record.left:
                out += self._refuse(peer, record, now)
            elif news := self._learn(record, LEFT if record.left else ALIVE, "", now):
                out += news
                if record.raw in self.table.raws:
                    fresh.append(record.raw)
            else:
                old.append(record)
        if old:
            out += self._correct(peer, [(each.node, each.incarnation, LEFT if each.left else ALIVE) for each in old])
        return out + self._hand_on_soon(fresh, peer) if fresh else out

    def _refuse(self, peer: NodeId, record: MemberRecord, now: int) -> list[RosterEffect]:
        """An outdated node runs. One that has ended is listed as usual, since it may return upgraded."""
        out: list[RosterEffect] = []
        member = self.table.get(record.node)
        is_stale = member is not None and record.rank <= member.record.rank
        if not is_stale and self.outdated.add(record, peer, now):
            address = next(iter(record.addresses), record.name)
            out.append(Emit(PeerRefused(address, WrongVersion.reason, record.node)))
        if record.node == peer:
            out.append(CloseLink(peer, WrongVersion.reason))
        return out

    def _learn(self, record: MemberRecord, state: State, cause: str, now: int) -> list[RosterEffect]:
        """Take a checked record. Empty: no news."""
        if self.admits is not None and not self.admits(record):
            return []
        out: list[RosterEffect] = []
        if self.table.is_full() and record.node not in self.table:
            oldest = self.table.oldest_gone()
            if oldest is None or not state.is_present:
                return [
                    Emit(Dropped(DropReason.MEMBERS_MAX, 1))
                ]  # and not forwarded: what is not kept would flood for ever
            out.append(self.forget(oldest))
        changed = self.table.learn(record, state, "left" if record.left else cause, now)
        if changed is None:
            return []
        self.outdated.on_stopped(record.node)  # if it was one of those, it has ended or was upgraded
        return [*out, changed]

    def on_rumour(self, peer: NodeId, rumour: Rumour, now: int, *, heard: bool) -> list[RosterEffect]:
        """Somebody is said to be suspect or down. ``heard``: this node itself had a sign of life of it just now."""
        node = NodeId(rumour.member)
        state = DOWN if rumour.down else SUSPECT
        if node == self.me:
            return self._on_own_rumour(peer, rumour, now)
        if state is DOWN and not rumour.record:
            self.outdated.on_stopped(node)
        member = self.table.get(node)
        if rumour.record and (member is None or member.incarnation < rumour.incarnation):
            return self._on_whole_rumour(peer, rumour, state, now)
        if member is not None and rumour.record and member.is_former and (rumour.incarnation, state) < member.rank:
            return [*self._correct(peer, [(node, rumour.incarnation, state)])]
        if member is None or rumour.incarnation != member.incarnation:
            return []
        if state <= member.state:
            return self._confirm(member, rumour)
        if state is DOWN and heard:
            return [Send(node, rumour)]  # not believed against one's own ears: it shall answer for itself
        changed = self.table.accuse(node, rumour.incarnation, state, _cause_of(rumour), now)
        if changed is None:
            return []
        out: list[RosterEffect] = [changed]
        if state is SUSPECT:
            member.accusers += (NodeId(rumour.accuser),)
            out += [Emit(MemberSuspect(node, NodeId(rumour.accuser))), Doubted(node)]
        elif node in self.peers:
            out.append(CloseLink(node, "timeout"))
        return out + self._flood(rumour, besides=peer)

    def _on_own_rumour(self, peer: NodeId, rumour: Rumour, now: int) -> list[RosterEffect]:
        if rumour.incarnation == self.incarnation:
            return self._refute(rumour.incarnation, now)
        if rumour.incarnation > self.incarnation and rumour.record:
            return self.on_records(peer, [rumour.record], now)  # of an earlier life of ours
        return []  # stale, or an incarnation that we never signed

    def _on_whole_rumour(self, peer: NodeId, rumour: Rumour, state: State, now: int) -> list[RosterEffect]:
        """A rumour that brings the record it is about: a member we did not know, or not at that incarnation."""
        record = self._read(peer, rumour.record)
        if not isinstance(record, MemberRecord):
            return [record, CloseLink(peer, "banned")]
        if record.node != rumour.member or record.incarnation != rumour.incarnation or record.left:
            fault = PeerMisbehaved(peer, "a rumour and the record it brings are about the same life")
            return [Emit(fault), CloseLink(peer, "banned")]
        if record.version < OLDEST_VERSION and state.is_present:
            return self._refuse(peer, record, now)
        out = self._learn(record, state, _cause_of(rumour), now)
        if not out or record.node not in self.table:
            return out
        if state is SUSPECT and (member := self.table.get(record.node)):
            member.accusers += (NodeId(rumour.accuser),)
            out.append(Doubted(record.node))
        return out + self._flood(rumour, besides=peer)

    def _confirm(self, member: Member, rumour: Rumour) -> list[RosterEffect]:
        """Old news about a suspect may still be another's independent suspicion (Lifeguard's LHA-Suspicion)."""
        accuser = NodeId(rumour.accuser)
        if member.state is not SUSPECT or rumour.down or accuser in member.accusers:
            return []
        if len(member.accusers) >= ACCUSERS_MAX:
            return []
        member.accusers += (accuser,)
        return [Doubted(member.record.node)]


def _cause_of(rumour: Rumour) -> str:
    return rumour.cause if rumour.cause in CAUSES else "timeout"
