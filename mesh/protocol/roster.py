"""Gossips changes of membership, and decides which of them to accept (SWIM, Das et al. 2002, section 4).

News is flooded over all links. A node forwards only what raised ``(incarnation, state)`` in its table, so each flood
ends. That a member is alive or has left comes as its own signed record. That it is suspect or down comes as a
rumour from another node. A rumour is believed only with the record of its incarnation: links keep their order, so a
correct peer has sent that record before.

When a large mesh starts or heals, each node receives hundreds of records within milliseconds, over every link. So it
batches them for a moment, and forwards each only to the peers that have not sent it meanwhile. A busy node
forwards a series of new members at longer intervals, since a message on every link for each would be most of its work.

A former member has left, or is down and has no disk. A new neighbour is sent only some of them. If it then sends
outdated news about one that was left out, it gets the current state in reply.

The leave of a member with a disk outlasts its place in the table (``departures.py``). It overrides all earlier news,
and follows the table to each new neighbour.
"""

from collections.abc import Callable, Collection, Iterable
from itertools import filterfalse

from msgspec import Struct

from gossamer.mesh.base.messages import RECORDS_MAX, Departed, LinkMessage, Records, Rumour
from gossamer.mesh.protocol.effects import CloseLink, Connect, Effect, Emit, Send, SetTimer
from gossamer.mesh.protocol.facts import Dropped, MemberSuspect, PeerMisbehaved, PeerRefused
from gossamer.mesh.protocol.members import (
    ALIVE,
    DOWN,
    LEFT,
    MEMBERS_FEW,
    SUSPECT,
    Member,
    MemberChanged,
    MemberDeparted,
    MemberForgotten,
    MemberTable,
    State,
)
from gossamer.mesh.protocol.outdated import OutdatedNodes
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.protocol.record import INCARNATION_MAX, Keeping, MemberRecord, Status, decode, sign
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.errors import PeerFault, WrongVersion
from gossamer.transport.identity import Identity, Mesh, NodeId

GATHER = ("swim", "gather")  # the timer that sends the batch of records
GATHER_NS = 5 * MILLISECOND  # guess: about what the same news takes to come by the other links of a LAN
UNBATCHED_MEMBERS_MAX = 12  # in a mesh this small, even a burst of records takes few messages
BUSY_GATHER_PER_MEMBER_NS = 10 * MILLISECOND  # the interval grows with the mesh, as the cost of receiving a batch does
BUSY_GATHER_NS_MAX = 3 * SECOND
BURST_NS = 30 * SECOND  # guess: how long after a series of joins the new members still open their links
ACCUSERS_MAX = 16  # accusers that are remembered for one incarnation; by default only three confirmations matter
CAUSES = ("closed", "timeout")  # the causes of a failure that are shown; an accuser could send any text


class Accused(Struct, frozen=True):
    """A result for ``Swim``: ``member`` has a new accuser, so the deadline of its suspicion has to be set."""

    member: NodeId


type RosterEffect = Effect | MemberChanged | MemberDeparted | MemberForgotten | Accused


class Roster:
    """Signs this node's record, and keeps its member table in agreement with those of its peers."""

    def __init__(
        self,
        identity: Identity,
        mesh: Mesh,
        *,
        name: str,
        incarnation: int,
        durable: bool,
        members_max: int,
        peers: Collection[NodeId] = (),
        is_guest: bool = False,
        boot: bytes = b"",
        machine: str = "",
        keeping: Keeping = "yes",
        allows_exec: bool = False,
    ) -> None:
        self._identity = identity
        self._mesh = mesh
        # These are the fields of this node's ``MemberRecord``.
        self._name = name
        self._durable = durable
        self._is_guest = is_guest
        self._boot = boot
        self._machine = machine
        self._keeping = keeping
        self._allows_exec = allows_exec
        self._status: Status = ""
        self._record = self._sign(incarnation, left=False, addresses=())

        self.me = identity.id
        self.table = MemberTable(self._record, members_max, 0)
        self.outdated = OutdatedNodes(self.table)
        self.peers = peers  # a live view of the links to flood on
        # Filters the records in a mesh with invitations. ``Admission.open`` sets it through ``Swim.admit_only``.
        self.admits: Callable[[MemberRecord], bool] | None = None
        self._greeted: dict[NodeId, None] = {}  # new peers whose digest of the table has not arrived yet
        self._batch: dict[bytes, None] = {}  # the records that wait to be forwarded
        self._held_by: dict[NodeId, set[bytes]] = {}  # those of them that each peer has already
        self._forward_at = 0  # when the batch is due, or else when records were last forwarded
        self.burst_until = 0  # in the future if members have recently joined faster than this node forwarded them

    @property
    def incarnation(self) -> int:
        """The incarnation in this node's latest record."""
        return self._record.incarnation

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses in this node's latest record."""
        return self._record.addresses

    # -- sending -----------------------------------------------------------------------------------------------------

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
            allows_exec=self._allows_exec,
        )

    def publish(
        self, incarnation: int, now: int, *, addresses: tuple[str, ...] | None = None, left: bool = False
    ) -> list[RosterEffect]:
        """Sign a new record of this node, and send it to all peers."""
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
        return self.publish(self.incarnation + 1, now)

    def _refute(self, incarnation: int, now: int) -> list[RosterEffect]:
        """Override a rumour or another record about this node, by publishing a higher incarnation."""
        if incarnation < self.incarnation or incarnation >= INCARNATION_MAX:
            return []
        return self.publish(incarnation + 1, now)

    def _flood(self, message: LinkMessage, besides: NodeId | None = None) -> list[RosterEffect]:
        # The batch is sent first, since a peer ignores a rumour whose record it does not have.
        before = self.flush()
        return [*before, *[Send(peer, message) for peer in self.peers if peer != besides]]

    def _forward(self, fresh: list[bytes], peer: NodeId, now: int, *, may_wait: bool) -> list[RosterEffect]:
        size = self.table.size
        previous_at = min(now, self._forward_at)
        if size <= UNBATCHED_MEMBERS_MAX or (size <= MEMBERS_FEW and now - previous_at >= GATHER_NS):
            self._forward_at = now
            return self._flood(Records(fresh), besides=peer)
        due = now + GATHER_NS
        interval_end = previous_at + min(BUSY_GATHER_NS_MAX, size * BUSY_GATHER_PER_MEMBER_NS)
        if may_wait and size > MEMBERS_FEW and interval_end > due:
            due = interval_end
            self.burst_until = now + BURST_NS
        is_due_already = bool(self._batch) and self._forward_at <= due
        self._batch.update(dict.fromkeys(fresh))
        self._held_by.setdefault(peer, set()).update(fresh)
        if is_due_already:
            return []
        self._forward_at = due
        return [SetTimer(GATHER, due - now)]

    def flush(self) -> list[RosterEffect]:
        """Send the batched records, each to the peers that do not have it."""
        if not self._batch:
            return []
        batch = self._batch
        held_by = self._held_by
        self._batch = {}
        self._held_by = {}
        out: list[RosterEffect] = []
        for peer in self.peers:
            raws = [*filterfalse(held_by.get(peer, set()).__contains__, batch)]
            out += [Send(peer, Records(raws[at : at + RECORDS_MAX])) for at in range(0, len(raws), RECORDS_MAX)]
        return out

    def greet(self, peer: NodeId) -> list[Effect]:
        """Send the member table to a new peer. In a large mesh a digest goes first, since most tables are equal."""
        if len(self.table) <= MEMBERS_FEW:
            return self._introduce(peer)
        self._greeted[peer] = None
        return [Send(peer, Records([], self.table.digest()))]

    def compare(self, peer: NodeId, table: bytes) -> list[Effect]:
        """Send the member table to a new peer, unless the digest ``table`` in its first message equals this node's."""
        if peer not in self._greeted:
            return []
        del self._greeted[peer]
        return [] if table == self.table.digest() else self._introduce(peer)

    def lost(self, peer: NodeId) -> None:
        self._greeted.pop(peer, None)

    def _introduce(self, peer: NodeId) -> list[Effect]:
        if self._batch:
            self._held_by[peer] = set(self._batch)
        raws = [record.raw for record in self.table.departures if record.node not in self.table]
        departed = [Send(peer, Departed(raws[at : at + RECORDS_MAX])) for at in range(0, len(raws), RECORDS_MAX)]
        return [*self._describe(peer, self.table.introduced()), *departed]

    def _correct(self, peer: NodeId, held: Iterable[tuple[NodeId, int, State]]) -> list[Effect]:
        """Send ``peer`` the current state of each former member about which its news in ``held`` is outdated."""
        is_complete = len(self.table) <= MEMBERS_FEW  # the introduction omitted no member of the table
        ended = []
        out: list[Effect] = []
        for node, incarnation, state in held:
            member = self.table.get(node)
            if member is None:
                departure = self.table.departures.get(node)
                if departure is not None and (incarnation, state) < (departure.incarnation, LEFT):
                    out.append(Send(peer, Records([departure.raw])))
                continue
            if is_complete or not member.is_former or (incarnation, state) >= member.rank:
                continue
            # A revoked member counts as left, but has signed no such record. The peer gets the revocation instead.
            if member.state is DOWN or member.record.left:
                ended.append(member)
        return out + self._describe(peer, ended)

    def _describe(self, peer: NodeId, members: list[Member]) -> list[Effect]:
        """Send the records of the ``members`` that are alive or have left, and rumours about the others."""
        raws = [member.record.raw for state in (ALIVE, LEFT) for member in members if member.state is state]
        out: list[Effect] = [
            Send(peer, Records(raws[at : at + RECORDS_MAX])) for at in range(0, len(raws), RECORDS_MAX)
        ]
        for member in members:
            if member.state in (SUSPECT, DOWN):
                out.append(Send(peer, self.rumour_of(member, whole=True)))
        return out

    def rumour_of(self, member: Member, *, whole: bool = False, accuser: NodeId | None = None) -> Rumour:
        """Return the rumour that ``member`` is suspect or down. With ``whole``, it includes the member's record."""
        by = accuser or next(iter(member.accusers), self.me)
        raw = member.record.raw if whole else b""
        return Rumour(member.record.node, member.incarnation, member.state is DOWN, by, member.cause, raw)

    def suspect(self, target: NodeId, now: int) -> list[RosterEffect]:
        """Suspect ``target`` on this node's own evidence."""
        member = self.table.get(target)
        if member is None or not member.state.is_present:
            return []
        out: list[RosterEffect] = []
        if changed := self.table.accuse(target, member.incarnation, SUSPECT, "timeout", now):
            out += [changed, Emit(MemberSuspect(target, self.me))]
        if self.me not in member.accusers:
            # This is sent even if the member was suspected before, since each confirmation shortens the timeout.
            member.accusers += (self.me,)
            out += self._flood(self.rumour_of(member, accuser=self.me))
        return [*out, Accused(target)]

    def declare(self, target: NodeId, cause: str, now: int) -> list[RosterEffect]:
        """Declare ``target`` down, flood that, and close its link."""
        member = self.table.get(target)
        if member is None:
            return []
        changed = self.table.accuse(target, member.incarnation, DOWN, cause, now)
        if changed is None:
            return []
        out = [changed, *self._flood(self.rumour_of(member, accuser=self.me), besides=target)]
        return [*out, CloseLink(target, "timeout")] if target in self.peers else out

    def expel(self, target: NodeId, now: int) -> list[RosterEffect]:
        """Mark a revoked member as left. This is not flooded, since each node receives the revocation itself."""
        member = self.table.get(target)
        if member is None or target == self.me:
            return []
        changed = self.table.accuse(target, member.incarnation, LEFT, "revoked", now)
        return [changed] if changed else []

    def forget(self, target: NodeId) -> MemberForgotten:
        """Remove an absent member from the table."""
        return self.table.drop(target)

    # -- receiving ---------------------------------------------------------------------------------------------------

    def _read(self, peer: NodeId, raw: bytes) -> MemberRecord | Emit:
        """Decode and verify a record. If it is malformed or forged, return the report on ``peer`` instead."""
        try:
            record = decode(peer, raw)
        except PeerFault as fault:
            return Emit(PeerMisbehaved(peer, fault.rule))
        member = self.table.get(record.node)
        if member is not None and record.rank < member.record.rank:
            return record  # it is too old to change the table, so its signature does not matter
        if raw in self.table.raws or record == self.table.departures.get(record.node):
            return record  # it was verified when it first arrived
        if not record.is_authentic(self._mesh, self._identity.suite):
            return Emit(PeerMisbehaved(peer, "a member record must be signed by its member"))
        return record

    def on_records(
        self, peer: NodeId, records: Collection[bytes], now: int, may_wait: bool = False
    ) -> list[RosterEffect]:
        """Apply the records from ``peer``, and forward the new ones. A peer that sends a forged one loses its link.

        With ``may_wait``, new members are forwarded at the interval of a busy node.
        """
        out: list[RosterEffect] = []
        fresh: list[bytes] = []
        old = [decode(peer, raw) for raw in filter(self.table.former_raws.__contains__, records)]
        if self._batch:
            self._held_by.setdefault(peer, set()).update(self._batch.keys() & records)
        for raw in filterfalse(self.table.raws.__contains__, records):  # most have arrived over another link already
            record = self._read(peer, raw)
            if not isinstance(record, MemberRecord):
                out += [record, CloseLink(peer, "banned")]
                break
            if record.node in self.table or record.node in self.peers:
                may_wait = False  # it may refute a suspicion, or this node may be the only one that has it
            if record.node == self.me:
                out += self._refute(record.incarnation, now)
                if not (record.left or set(record.addresses) <= set(self._record.addresses)):
                    # The record is from an earlier run, or from a process with a copy of this key. A dial shows which.
                    out.append(Connect(self.me, record.addresses))
            elif record.is_outdated and not record.left:
                out += self._refuse(peer, record, now)
            elif news := self._learn(record, LEFT if record.left else ALIVE, "", now):
                out += news
                if record.raw in self.table.raws:
                    fresh.append(record.raw)
            else:
                old.append(record)
        if old:
            out += self._correct(
                peer, [(stale.node, stale.incarnation, LEFT if stale.left else ALIVE) for stale in old]
            )
        if fresh:
            out += self._forward(fresh, peer, now, may_wait=may_wait)
        return out

    def on_departed(self, peer: NodeId, records: Iterable[bytes], now: int) -> list[RosterEffect]:
        """Apply the leaves that ``peer`` remembers, and forward the new ones. They add no member to the table."""
        departures = self.table.departures
        out: list[RosterEffect] = []
        listed: list[bytes] = []
        fresh: list[bytes] = []
        for raw in records:
            record = self._read(peer, raw)
            if not isinstance(record, MemberRecord):
                out += [record, CloseLink(peer, "banned")]
                break
            if not (record.left and record.durable):
                continue
            if record.node in self.table:
                listed.append(raw)
            elif departures.is_news(record) and (self.admits is None or self.admits(record)):
                departures.note(record)
                fresh.append(raw)
                out.append(MemberDeparted(record.node))
        if fresh:
            out += [Send(other, Departed(fresh)) for other in self.peers if other != peer]
        return out + self.on_records(peer, listed, now)

    def _refuse(self, peer: NodeId, record: MemberRecord, now: int) -> list[RosterEffect]:
        """Refuse a running node whose release is too old.

        The callers do add such a node to the table if it is down or has left, since it may return upgraded.
        """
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
        """Apply a verified record. The result is empty if it is not admitted or not new."""
        if self.table.departures.overrides(record) or (self.admits is not None and not self.admits(record)):
            return []
        out: list[RosterEffect] = []
        if self.table.is_full() and record.node not in self.table:
            oldest = self.table.longest_absent()
            if oldest is None or not state.is_present:
                # It is not forwarded either. A record that is not stored would be new each time, and flood for ever.
                return [Emit(Dropped(DropReason.MEMBERS_MAX, 1))]
            out.append(self.forget(oldest))
        changed = self.table.learn(record, state, "left" if record.left else cause, now)
        if changed is None:
            return []
        self.outdated.on_stopped(record.node)  # if it was outdated, it has ended or was upgraded
        return [*out, changed]

    def on_rumour(self, peer: NodeId, rumour: Rumour, now: int, *, heard: bool) -> list[RosterEffect]:
        """Apply a rumour that a member is suspect or down. ``heard``: this node's own link to it still works."""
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
            # The member has refuted it already, or there is no record to show that this incarnation exists.
            return []
        if state <= member.state:
            return self._confirm(member, rumour)
        if state is DOWN and heard:
            # This node has better evidence than the accuser. The member gets the rumour, so that it can refute it.
            return [Send(node, rumour)]
        changed = self.table.accuse(node, rumour.incarnation, state, _cause_of(rumour), now)
        if changed is None:
            return []
        out: list[RosterEffect] = [changed]
        if state is SUSPECT:
            member.accusers += (NodeId(rumour.accuser),)
            out += [Emit(MemberSuspect(node, NodeId(rumour.accuser))), Accused(node)]
        elif node in self.peers:
            out.append(CloseLink(node, "timeout"))
        return out + self._flood(rumour, besides=peer)

    def _on_own_rumour(self, peer: NodeId, rumour: Rumour, now: int) -> list[RosterEffect]:
        if rumour.incarnation == self.incarnation:
            return self._refute(rumour.incarnation, now)
        if rumour.incarnation > self.incarnation and rumour.record:
            # It is about an earlier run of this node. The signature has to prove that, or a peer could use up all
            # incarnations with one rumour.
            return self.on_records(peer, [rumour.record], now)
        return []  # it is stale, or has no proof that this node signed that incarnation

    def _on_whole_rumour(self, peer: NodeId, rumour: Rumour, state: State, now: int) -> list[RosterEffect]:
        """Apply a rumour that includes its record, because the member or its incarnation is new to this node."""
        record = self._read(peer, rumour.record)
        if not isinstance(record, MemberRecord):
            return [record, CloseLink(peer, "banned")]
        if record.node != rumour.member or record.incarnation != rumour.incarnation or record.left:
            fault = PeerMisbehaved(peer, "a rumour must match its member record")
            return [Emit(fault), CloseLink(peer, "banned")]
        if self.table.departures.overrides(record):
            return [*self._correct(peer, [(record.node, record.incarnation, state)])]
        if record.is_outdated and state.is_present:
            return self._refuse(peer, record, now)
        out = self._learn(record, state, _cause_of(rumour), now)
        if not out or record.node not in self.table:
            return out
        member = self.table.get(record.node)
        if state is SUSPECT and member is not None:
            member.accusers += (NodeId(rumour.accuser),)
            out.append(Accused(record.node))
        return out + self._flood(rumour, besides=peer)

    def _confirm(self, member: Member, rumour: Rumour) -> list[RosterEffect]:
        """Count a further accuser of a suspect, which shortens its timeout (Lifeguard's LHA-Suspicion)."""
        accuser = NodeId(rumour.accuser)
        if member.state is not SUSPECT or rumour.down or accuser in member.accusers:
            return []
        if len(member.accusers) >= ACCUSERS_MAX:
            return []
        member.accusers += (accuser,)
        return [Accused(member.record.node)]


def _cause_of(rumour: Rumour) -> str:
    return rumour.cause if rumour.cause in CAUSES else "timeout"
