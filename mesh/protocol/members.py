"""The table of members and their states: alive, suspect, down, left (SWIM, Das et al. 2002, section 4.2).

Law: news counts only if ``(incarnation, state)`` rises, with ALIVE < SUSPECT < DOWN < LEFT; so floods end, and any
two nodes that heard the same news agree. Beyond the paper, a higher incarnation revives the dead: our keys are
permanent, so a split must heal. Alive and left are the member's own signed word; suspect and down are others'.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator
from operator import attrgetter
from typing import Literal, TypeAlias

from msgspec import Struct

from mesh.protocol.record import MACHINES_VERSION, MemberRecord
from mesh.transport.identity import NodeId, fingerprint

MEMBERS_FEW = 32  # above so many, news and frames come in bursts, and are gathered

MemberState: TypeAlias = Literal["alive", "suspect", "down", "left"]  # a ``State``, as observers read it


class State(enum.IntEnum):
    """How a member stands. The order is that of news at one incarnation."""

    ALIVE = 0
    SUSPECT = 1
    DOWN = 2
    LEFT = 3

    is_present: bool  # alive, or not yet proven otherwise

    def __init__(self, rank: int) -> None:
        self.is_present = rank <= 1

    @property
    def word(self) -> MemberState:
        """Its name for observers."""
        return _WORDS[self]


ALIVE, SUSPECT, DOWN, LEFT = State  # by these names they are found ten times as fast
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
    """Inside the stack: ``member`` is known anew or stands otherwise than before. ``was`` is None for the unknown."""

    member: NodeId
    was: State | None
    state: State
    addresses: tuple[str, ...]


class MemberForgotten(Struct, frozen=True):
    """Inside the stack: ``member`` was dropped from the table, by age or by the bound."""

    member: NodeId


class Member(Struct, eq=False, gc=False):
    """What is known of one member."""

    record: MemberRecord
    state: State
    since: int
    unlinked_since: int
    cause: str = ""
    accusers: tuple[NodeId, ...] = ()  # at this incarnation, in order of arrival

    @property
    def incarnation(self) -> int:
        """The member's own counter: nobody else can raise it."""
        return self.record.incarnation

    @property
    def rank(self) -> tuple[int, State]:
        return self.incarnation, self.state

    @property
    def is_former(self) -> bool:
        """Whether it has left, or is down and has no disk. Neighbours do not compare such members."""
        return self.state is LEFT or (self.state is DOWN and not self.record.durable)

    def view(self, rtt_ms: float | None) -> MemberView:
        """What observers are shown."""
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
    """The members, by key. Holds at most ``members_max``; at the bound the one longest down or left makes room."""

    __slots__ = ("_digest", "_gone", "_members", "_members_max", "changed", "former_raws", "me", "raws")

    def __init__(self, me: MemberRecord, members_max: int, now: int) -> None:
        self.me = me.node
        self._members_max = members_max
        self._members: dict[NodeId, Member] = {me.node: Member(me, State.ALIVE, now, now)}
        self._gone: dict[NodeId, Member] = {}  # of the others, those that are down or left
        self.raws = {me.raw}  # the bytes of all records held: they are no news, whatever they say
        self.former_raws: set[bytes] = set()  # those of former members
        self.changed = {me.node}  # since the one who mirrors this table last cleared it; without those dropped
        self._digest = b""  # empty: not worked out since something changed

    @property
    def others(self) -> int:
        """How many members are present beside this node."""
        return len(self._members) - 1 - len(self._gone)

    @property
    def size(self) -> int:
        """How many members are present, this node included. Only these count towards a threshold of size."""
        return len(self._members) - len(self._gone)

    def named(self, name: str) -> list[NodeId]:
        """The members of that name or short id, in any state, by key."""
        return sorted(node for node, each in self._members.items() if name in each.record.names)

    def name_of(self, node: NodeId) -> str:
        """Its name; its short id if that is unknown, or another member has it too."""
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
        """Every member, itself included, by name and key."""
        return sorted(self._members.values(), key=attrgetter("record.order"))

    def standings(self) -> list[tuple[NodeId, MemberState, bool, int]]:
        """Of each member: its key, its state, whether it has a disk, and since when it is in that state."""
        return [(each.record.node, _WORDS[each.state], each.record.durable, each.since) for each in self.by_name()]

    def shared_machines(self) -> dict[NodeId, str]:
        """The machine of each member that shares it with another one, for ``placement.spread``.

        It is empty while a member is present that places data without them, since all have to choose alike.
        """
        if any(member.state.is_present and member.record.version < MACHINES_VERSION for member in self):
            return {}
        machines = {node: member.record.machine for node, member in self._members.items()}
        counts = Counter(machines.values())
        return {node: machine for node, machine in machines.items() if counts[machine] > 1}

    def digest(self) -> bytes:
        """16 bytes that stand for the records and states of all members but the former ones."""
        if not self._digest:
            unwell = [each for each in self._members.values() if each.state and not each.is_former]
            states = sorted(each.record.node + bytes((each.state,)) for each in unwell)
            self._digest = fingerprint(b"".join(sorted(self.raws - self.former_raws)), b"".join(states))
        return self._digest

    def introduced(self) -> list[Member]:
        """The members to send to a new neighbour.

        Only the latest of those that ended without a disk are included, so replaced pods add no cost. A member with a
        disk is always included: a node that misses its end would count it for days. The limit for members that are
        down exceeds the number of present ones, so a node that joins a minority does not take it for the whole mesh.
        """
        omitted = {*self._diskless(LEFT)[:-MEMBERS_FEW], *self._diskless(DOWN)[: -MEMBERS_FEW - self.size]}
        return [each for each in self if each not in omitted]

    def _diskless(self, state: State) -> list[Member]:
        """The members without a disk that are down, or that have left; the latest last."""
        return [member for member in self._gone.values() if member.state is state and not member.record.durable]

    def left_for_good(self) -> set[NodeId]:
        """The members that have signed that they left, and have no disk on which their key could outlast that."""
        return {member.record.node for member in self._diskless(LEFT) if member.record.left}

    def _keep(self, member: Member, record: MemberRecord) -> None:
        self.raws.discard(member.record.raw)
        self.former_raws.discard(member.record.raw)
        self.raws.add(record.raw)
        member.record = record
        self.changed.add(record.node)

    def is_present(self, node: NodeId) -> bool:
        """Whether ``node`` is known, and alive or suspect."""
        member = self._members.get(node)
        return member is not None and member.state.is_present

    def is_alive(self, node: NodeId) -> bool:
        """Whether ``node`` is known, and nobody doubts it."""
        member = self._members.get(node)
        return member is not None and member.state is State.ALIVE

    def own(self, record: MemberRecord, now: int) -> None:
        """This node's own word of itself, at its newest incarnation."""
        member = self._members[self.me]
        state = State.LEFT if record.left else State.ALIVE
        if not member.record.addresses or state is not member.state:
            member.since = now
        self._keep(member, record)
        member.state, self._digest = state, b""

    def learn(self, record: MemberRecord, state: State, cause: str, now: int) -> MemberChanged | None:
        """Take news about ``record.node``, whose signature was checked. None: it did not rise, nothing changed.

        The caller made room first (``is_full``, ``oldest_gone``).
        """
        member = self._members.get(record.node)
        if member is None:
            member = self._members[record.node] = Member(record, state, now, now, cause)
            self._keep(member, record)
            if not state.is_present:
                self._sort(member)
            self._digest = b""
            return MemberChanged(record.node, None, state, record.addresses)
        if (record.incarnation, state) <= member.rank:
            return None
        if record.incarnation > member.incarnation:
            member.accusers = ()
        self._keep(member, record)
        return self._stand(member, state, cause, now)

    def accuse(self, node: NodeId, incarnation: int, state: State, cause: str, now: int) -> MemberChanged | None:
        """Take the news that ``node`` is suspect or down at ``incarnation``. None: unknown, or it did not rise."""
        member = self._members.get(node)
        if member is None or incarnation != member.incarnation or state <= member.state:
            return None
        return self._stand(member, state, cause, now)

    def _stand(self, member: Member, state: State, cause: str, now: int) -> MemberChanged:
        was = member.state
        if state is not was:
            member.since = now
        member.state, member.cause, self._digest = state, cause, b""
        self._sort(member)
        return MemberChanged(member.record.node, was, state, member.record.addresses)

    def _sort(self, member: Member) -> None:
        node = member.record.node
        self.changed.add(node)
        self._gone.pop(node, None)
        if not member.state.is_present and node != self.me:
            self._gone[node] = member
        if member.is_former:
            self.former_raws.add(member.record.raw)

    def is_full(self) -> bool:
        """Whether somebody must go before a new member is learnt."""
        return len(self._members) >= self._members_max

    def oldest_gone(self) -> NodeId | None:
        """Who has been down or left for longest. None: everybody is present."""
        gone = self._gone.values()
        return min(gone, key=lambda each: (each.since, each.record.node)).record.node if gone else None

    def stale(self, before: int, diskless_before: int) -> list[NodeId]:
        """The members that have been down or left since before ``before``, or ``diskless_before`` without a disk.

        One that is down may be behind a cut. It then dials the members with a disk on this side. If there are none,
        the latest are kept for the longer time, or the two sides would forget each other.
        """
        early = {
            member for member in self._gone.values() if member.since < diskless_before and not member.record.durable
        }
        if early and not any(member.record.durable and member.state.is_present for member in self):
            early.difference_update(self._diskless(DOWN)[-MEMBERS_FEW - self.size :])
        return [node for node, member in self._gone.items() if member.since < before or member in early]

    def drop(self, node: NodeId) -> MemberForgotten:
        raw = self._members.pop(node).record.raw
        self.raws.discard(raw)
        self.former_raws.discard(raw)
        self.changed.discard(node)
        self._gone.pop(node, None)
        self._digest = b""
        return MemberForgotten(node)
