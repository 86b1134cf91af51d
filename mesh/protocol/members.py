"""The table of members and their states: alive, suspect, down, left (SWIM, Das et al. 2002, section 4.2).

News counts only if it raises ``(incarnation, state)``, with ALIVE < SUSPECT < DOWN < LEFT. So floods end, and two nodes
that have received the same news agree, in whatever order it came. Unlike in the paper, a higher incarnation revives a
member that is down: a node keeps its key, and has to return under it when a partition heals.
"""

import enum
from collections import Counter
from collections.abc import Iterator
from operator import attrgetter

from msgspec import Struct

from gossamer.mesh.base.member_state import MemberState
from gossamer.mesh.protocol.departures import Departures
from gossamer.mesh.protocol.record import MemberRecord
from gossamer.transport.identity import NodeId, fingerprint

MEMBERS_FEW = 32  # in a larger mesh, news and frames come in bursts and are batched


class State(enum.IntEnum):
    """The state of a member. Within one incarnation, a higher state overrides a lower one."""

    ALIVE = 0
    SUSPECT = 1
    DOWN = 2
    LEFT = 3

    is_present: bool  # alive or suspect

    def __init__(self, rank: int) -> None:
        self.is_present = rank <= 1

    @property
    def word(self) -> MemberState:
        """The state's name for observers."""
        return _WORDS[self]


ALIVE, SUSPECT, DOWN, LEFT = State  # a global is read ten times as fast as an attribute of an enum
_WORDS: tuple[MemberState, ...] = ("alive", "suspect", "down", "left")


class MemberView(Struct, frozen=True):
    """One row of ``stack.members()``. ``since``: monotonic ns of this node when it came to this state."""

    id: NodeId
    name: str
    state: MemberState
    addresses: tuple[str, ...]
    incarnation: int
    rtt_ms: float | None  # None: not linked
    since: int
    durable: bool
    machine: str = ""


class MemberChanged(Struct, frozen=True):
    """An event for the overlay: ``member`` has a new record or state. ``was`` is None for a new member."""

    member: NodeId
    was: State | None
    state: State
    addresses: tuple[str, ...]


class MemberForgotten(Struct, frozen=True):
    """An event for the overlay: ``member`` was removed, because it was absent too long or the table was full."""

    member: NodeId


class MemberDeparted(Struct, frozen=True):
    """An event for the stack: ``member``, which is not in the table, is now known to have left."""

    member: NodeId


class Member(Struct, eq=False, gc=False):
    """What is known of one member."""

    record: MemberRecord
    state: State
    since: int  # when it entered this state
    unlinked_since: int  # when it was first seen, or its link last closed
    cause: str = ""  # why it is not alive
    has_changed: bool = False  # false in the state in which it was first seen, which may be much older than ``since``
    accusers: tuple[NodeId, ...] = ()  # at this incarnation, in order of arrival

    @property
    def incarnation(self) -> int:
        """The version of the member's record. Only the member can raise it, since that takes its signature."""
        return self.record.incarnation

    @property
    def rank(self) -> tuple[int, State]:
        return self.incarnation, self.state

    @property
    def is_former(self) -> bool:
        """Whether the member has left, or is down and has no disk. Neighbours do not compare such members."""
        return self.state is LEFT or (self.state is DOWN and not self.record.durable)

    def view(self, rtt_ms: float | None) -> MemberView:
        """Return an immutable copy for observers."""
        record = self.record
        return MemberView(
            id=record.node,
            name=record.name,
            state=self.state.word,
            addresses=record.addresses,
            incarnation=record.incarnation,
            rtt_ms=rtt_ms,
            since=self.since,
            durable=record.durable,
            machine=record.machine,
        )


class MemberTable:
    """The members by key, including this node. ``Roster`` keeps their number within ``members_max``.

    A member is present while it is alive or suspect, and otherwise absent. A former member has left, or is down
    and has no disk. A new neighbour is sent only some former members, so the ``digest`` leaves them all out.
    """

    __slots__ = ("_absent", "_digest", "_members", "_members_max", "changed", "departures", "former_raws", "me", "raws")

    def __init__(self, me: MemberRecord, members_max: int, now: int) -> None:
        self.me = me.node
        self._members_max = members_max
        self._members: dict[NodeId, Member] = {me.node: Member(me, State.ALIVE, now, now)}
        self._absent: dict[NodeId, Member] = {}  # the other members that are down or have left, the latest last
        self.raws = {me.raw}  # the encoded records of all members, to recognise a duplicate without decoding it
        self.former_raws: set[bytes] = set()  # those of former members
        self.changed = {me.node}  # the members that have changed; the code that mirrors this table clears it
        self.departures = Departures()  # ``drop`` does not affect them
        self._digest = b""  # empty if it has to be computed again

    @property
    def others(self) -> int:
        """How many members are present beside this node."""
        return len(self._members) - 1 - len(self._absent)

    @property
    def size(self) -> int:
        """How many members are present, this node included. Only these count towards a threshold of size."""
        return len(self._members) - len(self._absent)

    def named(self, name: str) -> list[NodeId]:
        """Return the members with this name or short id, in any state, sorted by key."""
        return sorted(node for node, member in self._members.items() if name in member.record.names)

    def name_of(self, node: NodeId) -> str:
        """Return the name of ``node``, or its short id if the name is unknown or ambiguous."""
        member = self._members.get(node)
        return member.record.name if member is not None and self.named(member.record.name) == [node] else node.short

    def __contains__(self, node: NodeId) -> bool:
        return node in self._members

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[Member]:
        return iter(self._members.values())

    def get(self, node: NodeId) -> Member | None:
        return self._members.get(node)

    def by_name(self) -> list[Member]:
        """Return all members including this node, sorted by name and key."""
        return sorted(self._members.values(), key=attrgetter("record.order"))

    def standings(self) -> list[tuple[NodeId, MemberState, bool, int]]:
        """Return for each member its key, its state, whether it has a disk, and when it entered that state."""
        return [
            (member.record.node, _WORDS[member.state], member.record.durable, member.since) for member in self.by_name()
        ]

    def shared_machines(self) -> dict[NodeId, str]:
        """Return the machine of each member that shares it with another one, for ``placement.spread``."""
        machines = {node: member.record.machine for node, member in self._members.items()}
        counts = Counter(machines.values())
        return {node: machine for node, machine in machines.items() if counts[machine] > 1}

    def digest(self) -> bytes:
        """Return a 16-byte hash of the records and states of all members but the former ones."""
        if not self._digest:
            accused = [
                member for member in self._members.values() if member.state is not ALIVE and not member.is_former
            ]
            states = sorted(member.record.node + bytes((member.state,)) for member in accused)
            self._digest = fingerprint(b"".join(sorted(self.raws - self.former_raws)), b"".join(states))
        return self._digest

    def introduced(self) -> list[Member]:
        """Return the members to send to a new neighbour.

        Of the absent members without a disk, only the latest are included, so replaced pods add no cost. A member with
        a disk is always included: a node that missed that it has left would wait for it for good.

        The limit for members that are down is higher than the number of present ones. So a node that joins the minority
        side of a partition learns that it is a minority.
        """
        omitted = {*self._diskless(LEFT)[:-MEMBERS_FEW], *self._diskless(DOWN)[: -MEMBERS_FEW - self.size]}
        return [member for member in self if member not in omitted]

    def _diskless(self, state: State) -> list[Member]:
        """The members without a disk that are down, or that have left; the latest last."""
        return [member for member in self._absent.values() if member.state is state and not member.record.durable]

    def left_for_good(self) -> set[NodeId]:
        """Return the members that have signed that they left, and have no disk on which to keep their key."""
        return {member.record.node for member in self._diskless(LEFT) if member.record.left}

    def _set_record(self, member: Member, record: MemberRecord) -> None:
        self.raws.discard(member.record.raw)
        self.former_raws.discard(member.record.raw)
        self.raws.add(record.raw)
        member.record = record
        self.changed.add(record.node)
        if record.node != self.me:
            self.departures.note(record)

    def is_present(self, node: NodeId) -> bool:
        """Whether ``node`` is known, and alive or suspect."""
        member = self._members.get(node)
        return member is not None and member.state.is_present

    def is_alive(self, node: NodeId) -> bool:
        """Whether ``node`` is alive and not suspected."""
        member = self._members.get(node)
        return member is not None and member.state is State.ALIVE

    def own(self, record: MemberRecord, now: int) -> None:
        """Store a new record of this node."""
        member = self._members[self.me]
        state = State.LEFT if record.left else State.ALIVE
        if not member.record.addresses or state is not member.state:
            member.since = now
        self._set_record(member, record)
        member.state = state
        self._digest = b""

    def learn(self, record: MemberRecord, state: State, cause: str, now: int) -> MemberChanged | None:
        """Apply a verified record. Return None if it does not raise the member's incarnation or state.

        If the member is new and the table ``is_full``, the caller has to drop another one first.
        """
        member = self._members.get(record.node)
        if member is None:
            member = self._members[record.node] = Member(record, state, now, now, cause)
            self._set_record(member, record)
            if not state.is_present:
                self._reindex(member)
            self._digest = b""
            return MemberChanged(record.node, None, state, record.addresses)
        if (record.incarnation, state) <= member.rank:
            return None
        if record.incarnation > member.incarnation:
            member.accusers = ()
        self._set_record(member, record)
        return self._set_state(member, state, cause, now)

    def accuse(self, node: NodeId, incarnation: int, state: State, cause: str, now: int) -> MemberChanged | None:
        """Raise the state of ``node`` at ``incarnation``. Return None if it is unknown or the news is stale."""
        member = self._members.get(node)
        if member is None or incarnation != member.incarnation or state <= member.state:
            return None
        return self._set_state(member, state, cause, now)

    def _set_state(self, member: Member, state: State, cause: str, now: int) -> MemberChanged:
        was = member.state
        if state is not was:
            member.has_changed = True
            member.since = now
        member.state = state
        member.cause = cause
        self._digest = b""
        self._reindex(member)
        return MemberChanged(member.record.node, was, state, member.record.addresses)

    def _reindex(self, member: Member) -> None:
        node = member.record.node
        self.changed.add(node)
        self._absent.pop(node, None)
        if not member.state.is_present and node != self.me:
            self._absent[node] = member
        if member.is_former:
            self.former_raws.add(member.record.raw)

    def is_full(self) -> bool:
        """Whether a member has to be dropped before another can be added."""
        return len(self._members) >= self._members_max

    def longest_absent(self) -> NodeId | None:
        """Return the member that has been down or left for longest, or None if all are present."""
        if not self._absent:
            return None
        oldest = min(self._absent.values(), key=lambda member: (member.since, member.record.node))
        return oldest.record.node

    def stale(self, before: int, diskless_before: int) -> list[NodeId]:
        """Return the members to forget: those absent since before ``before``, or ``diskless_before`` without a disk.

        A member that is down may only be behind a partition. It is safe to forget it early if a member with a disk is
        present, since the other side remembers that one and keeps dialling it. Otherwise the members that went down
        last are kept for the longer time, or the two sides would forget each other.
        """
        early = {
            member for member in self._absent.values() if member.since < diskless_before and not member.record.durable
        }
        if early and not any(member.record.durable and member.state.is_present for member in self):
            early.difference_update(self._diskless(DOWN)[-MEMBERS_FEW - self.size :])
        return [node for node, member in self._absent.items() if member.since < before or member in early]

    def drop(self, node: NodeId) -> MemberForgotten:
        raw = self._members.pop(node).record.raw
        self.raws.discard(raw)
        self.former_raws.discard(raw)
        self.changed.discard(node)
        self._absent.pop(node, None)
        self._digest = b""
        return MemberForgotten(node)
