"""Quorum membership: which members ``confirm`` and other majorities count, and which of them compaction waits for.

A member with a disk counts until it leaves or is retired. No time ends that: the failure detector does not distinguish
a crash from a partition, so each side of a long partition would take itself for a majority. A member without a disk
counts until it has been down for longer than its lease. The lease of a member with a disk only ends the waits that
save a cost (``is_expected``).

The list is stored on disk. A node that restarts during a partition reaches no member, and must neither compact nor
confirm alone. Its reports also name the absent members, or a new node would take the two of them for the whole mesh
(``chaos-folding``, seed 32).

A lease is measured as the absence that this node has seen, in monotonic time, added up over all its runs. So a wrong
clock ends no lease, and restarts prolong none. For a member that it never met, the node accepts a longer absence from
reports. A member that no longer counts is remembered for another ``lease_s``, so that a late report cannot make it
count again.

A leave is remembered for good (``leaves.py``). Incarnations order it against what the disk or a report says: it ends
the runs up to its own, and no later one. An unknown incarnation, as in data before format 7, counts as earlier.
"""

from collections.abc import Callable, Container, Iterable
from functools import lru_cache
from itertools import chain, repeat
from typing import Literal

from msgspec import Struct, structs

from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.journal import nothing
from gossamer.mesh.state.members.former_disks import FormerDisks
from gossamer.mesh.state.members.leaves import Leaves
from gossamer.mesh.state.members.majority import shortfall
from gossamer.mesh.state.members.older import OlderMembers
from gossamer.transport.base import SECOND, KeyRange, Put, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import UpkeepCall

type Level = Literal["one", "quorum", "all"]
LEVELS = ("one", "quorum", "all")  # for ``confirm``: one other member, a majority including this node, all members
REMEMBERED_MAX = 4096  # members known only from disk or from reports; a dishonest member can invent any number
STORE_EVERY_NS = 60 * SECOND  # how often the absences are stored
REPORTED_MAX = 32  # absent members in one report that the receiver probably knows already
# The flags in the first byte of a stored member, beside ``records.DURABLE``. ``MemberStatus`` explains them.
MET = 2
WAS_PARTED = 4
LEFT_UNSEEN = 8
NON_VOTER = 16
HAS_INCARNATION = 32  # 8 bytes with it precede the name
PRESENT = ("alive", "suspect")
# The state of a member with a disk that left while this node was stopping too. It does not count. But it could hand
# nothing over to this node, so it is remembered: see ``absences``.
PARTED = "parted"


class MemberStatus(Struct, frozen=True, gc=False):
    """The state of one member, from which ``Quorum`` decides whether it counts."""

    node: NodeId
    state: str
    durable: bool  # it has a disk
    since_ns: int  # when it entered this state, in monotonic time; that may be before this process started
    met: bool = False  # this node has seen it present
    # It has a disk, and left while this node was down or isolated. It is remembered, since it may have the only copies.
    has_left_unseen: bool = False
    votes: bool = True  # False with ``keeper=False``
    incarnation: int = 0  # the highest that this node knows of; 0 if it knows none

    @property
    def is_remembered(self) -> bool:
        return self.state != "left" or self.has_left_unseen


class StoredMember(Struct, frozen=True, gc=False):
    """A record of the table ``counted``."""

    bits: int
    away_s: int
    name: str
    incarnation: int = 0


class Quorum:
    """The other members that this node knows or remembers."""

    def __init__(
        self,
        services: Services,
        *,
        is_retired: Callable[[NodeId], bool],
        recount: Callable[[], None],
        is_linked: Callable[[NodeId], bool] = lambda node: False,
    ) -> None:
        self._services = services
        self._is_retired = is_retired
        self._is_linked = is_linked
        self._recount = recount  # called when a lease may have ended
        self._members: dict[NodeId, MemberStatus] = {}
        self._unheard: set[NodeId] = set()  # the subset that is not in the member table
        self._stored: dict[NodeId, StoredMember] = {}
        self.former = FormerDisks(is_retired)
        self._older = OlderMembers(services)
        self._leaves = Leaves(services)
        self._timer: Timer | None = None
        self._is_closed = False
        self._is_stopping = False

    def __contains__(self, node: NodeId) -> bool:
        return node in self._members or node == self._services.identity.id

    def load(self) -> None:
        """Read the members of the previous run. Raises ``StorageFault``."""
        if self._services.restore is not None and self._services.restore.is_copy:
            return  # a copy never meets the mesh, so it must not wait for it
        self.former.load(self._services.storage)
        self._leaves.load()
        now = self._services.env.mono()
        for key, value in self._services.storage.scan(records.COUNTED, b""):
            node = NodeId(key)
            bits = value[0]  # format 1 has these alone, and format 3 no name
            away_s = int.from_bytes(value[1:6], "big")
            name_at = 14 if bits & HAS_INCARNATION else 6
            incarnation = int.from_bytes(value[6:name_at], "big")
            self._stored[node] = StoredMember(bits, away_s, value[name_at:].decode(errors="replace"), incarnation)
            if bits & LEFT_UNSEEN:
                state = "left"
            elif bits & WAS_PARTED:
                state = PARTED
            else:
                state = "down"
            self._members[node] = MemberStatus(
                node,
                state,
                durable=bool(bits & records.DURABLE),
                since_ns=now - away_s * SECOND,
                met=bool(bits & MET),
                has_left_unseen=bool(bits & LEFT_UNSEEN),
                votes=not bits & NON_VOTER,
                incarnation=incarnation,
            )
            self._unheard.add(node)
        self._older.load([*self._stored, *self.former])
        self._set_timer()

    def members(self, statuses: Iterable[tuple[NodeId, str, bool, int]]) -> list[NodeId]:
        """Update the list from the whole member table, and return the members that have come online."""
        me = self._services.identity.id
        members = self._members
        came = []
        unchanged = set()
        self._unheard = set(members)
        for node, state, durable, since in statuses:
            if node == me:
                continue
            self._unheard.discard(node)
            held = members.pop(node, None)  # it is inserted again, so that the order follows the table
            listed = self._services.network.table.get(node)
            incarnation = listed.record.incarnation if listed else 0
            if held is not None and durable and held.incarnation > incarnation and self._is_outdated(node, state):
                if state == "left" and self._counts(held):
                    # It has returned since that leave, and only the disk or a report shows it.
                    members[node] = structs.replace(held, state="down")
                    self._unheard.add(node)
                    continue
                incarnation = held.incarnation
            if held and held.state == state == "alive" and (held.since_ns, held.incarnation) == (since, incarnation):
                members[node] = held
                unchanged.add(node)
                continue
            if held is not None and held.state == state == "down":
                since = min(since, held.since_ns)  # it was away already when this process first heard of it
            if self._is_stopping and durable and state == "left" and held is not None and held.state != "left":
                state = PARTED
            is_present = state in PRESENT
            if is_present and (held is None or held.state not in PRESENT):
                came.append(node)
            met = is_present or (held is not None and held.met)
            # A member that goes from "down" straight to "left" has stopped while this node could not reach it.
            was_unseen = held is not None and (held.state == "down" or held.has_left_unseen)
            left_unseen = durable and state == "left" and was_unseen
            members[node] = MemberStatus(node, state, durable, since, met, left_unseen, self.votes(node), incarnation)
        for node in self._unheard:
            held = members[node]
            if held.state == "down" and self._leaves.has_ended(node, held.incarnation):
                now = self._services.env.mono()
                members[node] = structs.replace(held, state="left", since_ns=now, has_left_unseen=held.durable)
        self._store(unchanged=unchanged)
        self._set_timer()
        return came

    def _is_outdated(self, node: NodeId, state: str) -> bool:
        """Whether a record of ``node`` with a lower incarnation than a known one is from an earlier run.

        A member that was restored from a backup may start with a lower one than it had.
        """
        return not (state in PRESENT and self._is_linked(node))

    def _away_ns(self, status: MemberStatus) -> int:
        return 0 if _is_present(status) else self._services.env.mono() - status.since_ns

    def _lease_ns(self, status: MemberStatus) -> int:
        config = self._services.config
        return int((config.lease_s if status.durable else min(config.lease_s, config.diskless_lease_s)) * SECOND)

    def _counts(self, status: MemberStatus) -> bool:
        if status.state == "alive":
            return True
        if status.state in ("left", PARTED) or (not _is_present(status) and self._is_retired(status.node)):
            return False
        return status.durable or self._has_lease(status)

    def _has_lease(self, status: MemberStatus) -> bool:
        return status.state == "alive" or self._services.env.mono() - status.since_ns <= self._lease_ns(status)

    # -- on disk -----------------------------------------------------------------------------------------------------

    def _store(self, least_s: int = STORE_EVERY_NS // SECOND // 2, unchanged: Container[NodeId] = ()) -> None:
        """Forget the members that have left or expired long ago, and store the others.

        A record is rewritten for a longer absence only if that has grown by at least ``least_s``.
        """
        unheard = [self._members[node] for node in sorted(self._unheard)]
        unheard.sort(key=lambda status: (self._may_forget(status), -status.since_ns))  # those to forget come last
        for at, status in enumerate(unheard):
            if at >= REMEMBERED_MAX or self._may_forget(status):
                del self._members[status.node]
                self._unheard.remove(status.node)

        puts: list[Put] = []
        for node, status in self._members.items():
            if node in unchanged or not status.is_remembered:
                continue
            new = self._to_store(status)
            old = self._stored.get(node)
            if (
                old is None
                or old.bits != new.bits
                or old.name != new.name
                or old.incarnation != new.incarnation
                or not 0 <= new.away_s - old.away_s < least_s
            ):
                self._stored[node], put = _record(node, new)
                puts.append(put)

        gone = [node for node in self._stored if node not in self._members or not self._members[node].is_remembered]
        former = {}
        non_keepers = {node for node in gone if self._stored[node].bits & NON_VOTER or not self.votes(node)}
        for node in gone:
            stored = self._stored.pop(node)
            if stored.bits & records.DURABLE:
                former[node] = stored.name or node.short
        deletes: list[KeyRange] = []
        if puts or gone:
            former_puts, deletes = self.former.update(former, non_keepers, current=self._stored)
            puts += former_puts
            deletes += [(records.COUNTED, bytes(node), bytes(node) + b"\0") for node in gone]
        puts += self._older.update([*self._stored, *self.former])
        left, returned = self._leaves.update()
        puts += left
        deletes += returned
        if puts or deletes:
            self._services.journal.append(puts, deletes, saved=nothing)

    def _to_store(self, status: MemberStatus) -> StoredMember:
        bits = records.DURABLE * status.durable | MET * status.met | WAS_PARTED * (status.state == PARTED)
        bits |= LEFT_UNSEEN * status.has_left_unseen | NON_VOTER * (not status.votes)
        incarnation = status.incarnation if status.durable else 0  # one without a disk has no later run
        bits |= HAS_INCARNATION * bool(incarnation)
        away_s = 0
        if status.state not in PRESENT:
            # The absence is capped just above the lease, so an expired member causes no more writes.
            away_s = min(self._away_ns(status), self._lease_ns(status) + SECOND) // SECOND
        member = self._services.network.table.get(status.node) if status.durable else None
        if member is not None:
            return StoredMember(bits, away_s, member.record.name, incarnation)
        old = self._stored.get(status.node)
        return StoredMember(bits, away_s, "" if old is None else old.name, incarnation)

    def _may_forget(self, status: MemberStatus) -> bool:
        """Whether a member that is not in the member table may be removed from memory and disk."""
        if self._counts(status):
            return False
        # One that stopped together with this node, or out of its sight, may have the only copies of tasks. Their keys
        # must not pass for unused, so it is remembered until it returns or is retired.
        if status.durable and status.is_remembered and not self._is_retired(status.node):
            return False
        forget_ns = self._lease_ns(status) + int(self._services.config.lease_s * SECOND)
        return not status.is_remembered or self._away_ns(status) > forget_ns

    def _set_timer(self) -> None:
        """Set the timer for the end of the next lease, or sooner to store the absences."""
        now = self._services.env.mono()
        away = [
            status for status in self._members.values() if status.state not in PRESENT and self.is_expected(status.node)
        ]
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if away and not self._is_closed:
            ends = min(status.since_ns + self._lease_ns(status) for status in away) + 1
            call = UpkeepCall(self._on_timer).until(lambda: (ends - self._services.env.mono()) / SECOND)
            self._timer = self._services.env.call_at(min(ends, now + STORE_EVERY_NS), call)

    def _on_timer(self) -> None:
        self._timer = None
        self._store()
        self._set_timer()
        self._recount()

    def on_stopping(self) -> None:
        """Record that this node is stopping, and takes over no more data from members that leave."""
        self._is_stopping = True

    def close(self) -> None:
        """Store the absences exactly, and stop the timer."""
        self._store(1)
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    # -- reports of other members ------------------------------------------------------------------------------------

    def absent(self, most: int) -> list[tuple[bytes, bool, int]]:
        """Return up to ``most`` absent members for a report: the key, whether it has a disk, and the seconds away.

        First come the counted members that the receiver may not know, and then some whose absence it may underestimate.
        """
        unheard = []
        others = []
        recent_ns = self._services.env.mono() - int(self._services.config.diskless_lease_s * SECOND)
        has_newcomer = any(_is_present(status) and status.since_ns > recent_ns for status in self._members.values())
        for status in self._members.values():
            if status.state == "down":
                if status.node in self._unheard and self._counts(status):
                    unheard.append(status)
                elif status.durable or has_newcomer:
                    others.append(status)
        others.sort(key=lambda status: (0, status.since_ns) if status.durable else (1, -status.since_ns))
        reported = [*unheard, *others[:REPORTED_MAX]][:most]
        return [(bytes(status.node), status.durable, self._away_ns(status) // SECOND) for status in reported]

    def learn(
        self,
        absent: Iterable[tuple[bytes, bool, int]],
        non_voters: Iterable[bytes] = (),
        older: Iterable[bytes] = (),
        incarnations: Iterable[int] = (),
    ) -> None:
        """Merge the absent members of a report. No absence becomes shorter by it, so every lease ends eventually."""
        is_news = False
        without_vote = set(non_voters)
        older_keys = set(older)
        for (key, durable, away_s), incarnation in zip(absent, chain(incarnations, repeat(0)), strict=False):
            node = NodeId(key)
            if self._leaves.has_ended(node, incarnation):
                continue
            since = self._services.env.mono() - away_s * SECOND
            held = self._members.get(node)
            may_have_returned = held is not None and held.has_left_unseen and node in self._unheard
            is_later = held is not None and durable and incarnation > held.incarnation
            has_returned = held is not None and held.state == "left" and is_later
            if held is not None and held.state != PARTED and not may_have_returned and not has_returned:
                if held.state == "down" and is_later:
                    held = self._members[node] = structs.replace(held, incarnation=incarnation)
                    is_news = True
                if held.state == "down" and not held.met and since < held.since_ns:
                    self._members[node] = structs.replace(held, since_ns=since)
                    is_news = True
            elif node != self._services.identity.id and len(self._members) < REMEMBERED_MAX:
                status = MemberStatus(
                    node, "down", durable, since, votes=key not in without_vote, incarnation=incarnation
                )
                if self._counts(status):
                    self._members[node] = status
                    is_news = True
                    self._unheard.add(node)
                    if key in older_keys:
                        self._older.add(node)
        if is_news:
            self._store()
            self._set_timer()

    # -- who counts --------------------------------------------------------------------------------------------------

    def counted(self) -> list[NodeId]:
        """Return the other members that count."""
        return [status.node for status in self._members.values() if self._counts(status)]

    def counts(self, node: NodeId) -> bool:
        """Whether ``node`` is another member, and counts."""
        status = self._members.get(node)
        return status is not None and self._counts(status)

    def is_expected(self, node: NodeId) -> bool:
        """Whether ``node`` counts, and has not been down for longer than its lease. Use it only to bound a cost."""
        return self.counts(node) and self._has_lease(self._members[node])

    def is_retired(self, node: NodeId) -> bool:
        """Whether ``node`` was retired or revoked."""
        return self._is_retired(node)

    def has_disk(self, node: NodeId) -> bool:
        """Whether ``node`` is another member, and has a data directory."""
        status = self._members.get(node)
        return status is not None and status.durable

    def votes(self, node: NodeId) -> bool:
        """Whether ``node`` counts for majorities, as all do unless their ``keeper=False`` has taken effect."""
        member = self._services.network.table.get(node)
        if member is not None:
            return member.record.keeping != "no"
        status = self._members.get(node)
        return status is None or status.votes

    def incarnation_of(self, node: NodeId) -> int:
        """Return the highest known incarnation of another member, or 0."""
        status = self._members.get(node)
        return 0 if status is None else status.incarnation

    def is_older(self, node: NodeId) -> bool:
        """Whether ``node`` was last known with an earlier version of the protocol."""
        return node in self._older

    def older(self) -> list[NodeId]:
        """Return the other members with an earlier version of the protocol that are present or may return.

        A member with a disk may return until it is retired, and any other one while it counts.
        """
        # A large mesh updates ``_members`` with a delay, so the present members come from the table.
        present = {member.record.node for member in self._services.network.table if member.state.is_present}
        disks = {node for node in self._members if self.has_disk(node) and not self._is_retired(node)}
        remaining = {*present, *disks, *self.counted(), *self.former.names()} - {self._services.identity.id}
        return sorted(filter(self.is_older, remaining))

    def disks(self) -> list[NodeId]:
        """Return the other members with a disk that are not retired, however long they have been offline."""
        listed = (node for node, status in self._members.items() if status.durable and not self._is_retired(node))
        return sorted({*listed, *self.former.names()})

    def stopped_disks(self) -> list[NodeId]:
        """Return the members with a disk that have left, and are not retired."""
        return [member.node for member in self._members.values() if self._is_stopped_disk(member)]

    def _is_stopped_disk(self, member: MemberStatus) -> bool:
        return member.durable and member.state == "left" and not self._is_retired(member.node)

    def knows_other_disk(self) -> bool:
        """Whether any present or former member has a disk, and is not retired."""
        disks = (member.node for member in self._members.values() if member.durable)
        return not all(map(self._is_retired, disks)) or bool(self.former.names())

    def knows_retired_disk(self) -> bool:
        """Whether a member with a disk was retired, and so data that only it had will never arrive."""
        return any(self._is_retired(member.node) for member in self._members.values() if member.durable)

    def may_return(self, node: NodeId) -> bool:
        """Whether ``node`` counts, or is one of the ``stopped_disks`` and has left less than a lease ago."""
        member = self._members.get(node)
        if member is None or not self._is_stopped_disk(member):
            return self.counts(node)
        return self._away_ns(member) <= self._lease_ns(member)

    def may_deliver(self, node: NodeId) -> bool:
        """Whether to wait for data that ``node`` has announced.

        While the mesh is unreached, the lease of a member without a disk does not end: this node may be the one that is
        isolated.
        """
        if self.may_return(node):
            return True
        member = self._members.get(node)
        is_silent = member is not None and member.state == "down" and not self._is_retired(node)
        return is_silent and self._services.network.joining.misses_mesh()

    def missed_disks(self) -> list[NodeId]:
        """Return the other members with a disk that ``may_return``, or none if one with a disk is present."""
        disks = [member.node for member in self._members.values() if member.durable]
        return [] if any(map(self.is_present, disks)) else list(filter(self.may_return, disks))

    def has_majority(self) -> bool:
        """Whether this node and the present members are a majority of those that count."""
        me = self._services.identity.id
        return not shortfall([me, *self.counted()], {me, *self.present()}, self.votes)

    def unheard(self) -> list[NodeId]:
        """Return the counted members with a disk that this node knows only from its disk or from reports."""
        statuses = (self._members[node] for node in sorted(self._unheard))
        return [status.node for status in statuses if status.durable and self._counts(status)]

    def absences(self) -> dict[NodeId, float]:
        """Return for how many seconds the unretired members with a disk have been down."""
        down = [member for member in self._members.values() if member.state in ("down", PARTED) and member.durable]
        return {member.node: self._away_ns(member) / SECOND for member in down if not self._is_retired(member.node)}

    def state_age_s(self, node: NodeId) -> float | None:
        """Return for how many seconds another member has had its state. For "down", that includes earlier runs."""
        status = self._members.get(node)
        return None if status is None else (self._services.env.mono() - status.since_ns) / SECOND

    def remembered_name(self, node: NodeId) -> str:
        """Return the last known name of a member with a disk, or else its short id."""
        stored = self._stored.get(node)
        if stored is not None and stored.name:
            return stored.name
        return self.former.name_of(node) or node.short

    def name_of(self, node: NodeId) -> str:
        """Return the name to show for a member, even one that is known only from disk."""
        table = self._services.network.table
        return self.remembered_name(node) if table.get(node) is None else table.name_of(node)

    def shown_as(self, name: str) -> list[NodeId]:
        """Return the members with this name or ``NodeId.short``, including those known only from disk."""
        named = {node for node, stored in self._stored.items() if name and stored.name == name}
        return [node for node in self._members if node in named or node.short == name]

    def leads(self, space: str | None = None) -> bool:
        """Whether this node has the lowest id of the present members, and so does the work that only one has to do.

        With ``space``, only its writers are considered. This is not an election: in a partition both sides have one.
        """
        rights = self._services.rights
        me = self._services.identity.id
        able = (node for node in (me, *self.present()) if rights is None or space is None or rights.writes(node, space))
        return min(able, default=None) == me

    def present(self) -> list[NodeId]:
        """Return the other members that count and are online."""
        return [node for node in self.counted() if self.is_present(node)]

    def why_gone(self, node: NodeId, *, is_replaced: bool = False) -> str:
        """Return why ``node`` will not return under this id, or "" if it may.

        A member without a disk may return until its lease ends, unless it has left or ``is_replaced``.
        """
        status = self._members.get(node)
        if _is_present(status):
            return ""
        if self._is_retired(node):
            return "it was retired"
        if status is None or status.durable or (self._counts(status) and not is_replaced):
            return ""
        how = "left" if status.state == "left" else f"has been down for {self._services.config.diskless_lease_s:g} s"
        return f"it {how}, and keeps nothing on disk"

    def is_present(self, node: NodeId) -> bool:
        """Whether ``node`` is alive or suspect, and so worth asking."""
        return _is_present(self._members.get(node))


def needed(level: str, others: int) -> int:
    """Return how many of the ``others`` members must have a write on disk for ``level``."""
    match level:
        case "one":
            return 1
        case "quorum":
            # With this node, that is a majority.
            return (others + 1) // 2
        case _:  # "all"
            return others


@lru_cache(REMEMBERED_MAX)  # saves memory in the simulator, whose nodes then share these objects
def _record(node: NodeId, stored: StoredMember) -> tuple[StoredMember, Put]:
    incarnation = stored.incarnation.to_bytes(8, "big") if stored.bits & HAS_INCARNATION else b""
    value = bytes((stored.bits,)) + stored.away_s.to_bytes(5, "big") + incarnation + stored.name.encode()
    return stored, (records.COUNTED, bytes(node), value)


def _is_present(status: MemberStatus | None) -> bool:
    return status is not None and status.state in PRESENT
