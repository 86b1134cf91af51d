"""Which members count for ``confirm`` and for clean-up, and for how long after they go offline."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Literal, TypeAlias

from msgspec import Struct, structs

from mesh.state.base import records
from mesh.state.base.services import Services
from mesh.state.disk.journal import nothing
from mesh.state.members.former_disks import FormerDisks
from mesh.state.members.majority import shortfall
from mesh.transport.base import SECOND, Put, Timer
from mesh.transport.identity import NodeId
from mesh.transport.upkeep import UpkeepCall

Level: TypeAlias = Literal["one", "quorum", "all"]
LEVELS = ("one", "quorum", "all")  # of confirmation: one other, more than half with this node, everybody
REMEMBERED_MAX = 4096  # that are known from disk or by hearsay alone: a member can make up as many as it likes
KEPT_EVERY_NS = 60 * SECOND  # how often it is written down for how long members have been away
TOLD_MAX = 32  # members that others know to be away as well: of these, who has been away longest
MET = 2  # a bit of the first byte on disk, beside `records.DURABLE`
WAS_PARTED = 4
LEFT_UNSEEN = 8
NON_VOTER = 16
PRESENT = ("alive", "suspect")
# The state of a member with a disk that left while this node was stopping too. It does not count. But it could hand
# nothing over to this node, so it is remembered: see ``absences``.
PARTED = "parted"


class Standing(Struct, frozen=True, gc=False):
    """A member, as far as counting goes. ``since_ns``: monotonic, when it came to this state. Of one that is away that
    can lie before the start of this process. ``met``: this node itself has known it present."""

    node: NodeId
    state: str
    durable: bool
    since_ns: int
    met: bool = False
    # It has a disk, and left while this node was off or cut off. It is remembered, since it may have the only copies.
    has_left_unseen: bool = False
    votes: bool = True  # False with ``keeper=False``

    @property
    def is_remembered(self) -> bool:
        return self.state != "left" or self.has_left_unseen


class Quorum:
    """The other members, and which of them count: not left, not retired, not past their lease, able to remember.

    Kept on disk: a node that starts again in a split has heard of nobody, and must neither fold nor confirm alone. And
    who meets such a node learns from its reports whom it remembers, or it would fold with that one alone. (Found by
    ``chaos-folding``, seed 32: a newcomer on its side of a cut.)

    A lease is measured in monotonic time: the absence that this node saw, added up over all its runs. So a wrong clock
    ends none, and a node that restarts again and again prolongs none. Of a member that it never met, others know better
    how long it has been away. A lease that ended is remembered for a week more: meanwhile a node that heard of the
    member later may speak of it anew, and somebody may want to send to it.
    """

    def __init__(
        self, services: Services, *, is_retired: Callable[[NodeId], bool], recount: Callable[[], None]
    ) -> None:
        self._services, self._is_retired, self._recount = services, is_retired, recount
        self._members: dict[NodeId, Standing] = {}
        self._unheard: set[NodeId] = set()  # of those: known from disk or by hearsay, and not as members now
        self._kept: dict[NodeId, tuple[int, int, str]] = {}  # on disk: the bits, seconds away, and the name
        self.former = FormerDisks(is_retired)
        self._timer: Timer | None = None
        self._is_closed = False
        self._is_stopping = False

    def __contains__(self, node: NodeId) -> bool:
        return node in self._members or node == self._services.identity.id

    def load(self) -> None:
        """Who counted when this node last ran. Raises ``StorageFault``."""
        if self._services.restore is not None and self._services.restore.is_copy:
            return
        self.former.load(self._services.storage)
        now = self._services.env.mono()
        for key, value in self._services.storage.scan(records.COUNTED, b""):
            node = NodeId(key)
            bits = value[0]  # format 1 has these alone, and format 3 no name
            away_s = int.from_bytes(value[1:6], "big")
            self._kept[node] = bits, away_s, value[6:].decode(errors="replace")
            has_left_unseen = bool(bits & LEFT_UNSEEN)
            state = "left" if has_left_unseen else PARTED if bits & WAS_PARTED else "down"
            since = now - away_s * SECOND
            durable, was_met, votes = bool(bits & records.DURABLE), bool(bits & MET), not bits & NON_VOTER
            self._members[node] = Standing(node, state, durable, since, was_met, has_left_unseen, votes)
            self._unheard.add(node)
        self._look_later()

    def members(self, standings: Iterable[tuple[NodeId, str, bool, int]]) -> list[NodeId]:
        """The members that are known now, this node or not. Answers who of them came (back)."""
        me, members, came = self._services.identity.id, self._members, []
        self._unheard = set(members)
        for node, state, durable, since in standings:
            if node != me:
                self._unheard.discard(node)
                held = members.pop(node, None)  # they are kept in this order
                if held is not None and held.state == state == "down":
                    since = min(since, held.since_ns)  # it was away already when this process first heard of it
                if self._is_stopping and durable and state == "left" and held is not None and held.state != "left":
                    state = PARTED
                is_present = state in PRESENT
                if is_present and (held is None or held.state not in PRESENT):
                    came.append(node)
                was_met = is_present or (held is not None and held.met)
                was_unseen = held is not None and (held.state == "down" or held.has_left_unseen)
                has_left_unseen = durable and state == "left" and was_unseen
                members[node] = Standing(node, state, durable, since, was_met, has_left_unseen, self.votes(node))
        self._keep()
        self._look_later()
        return came

    def _away_ns(self, each: Standing) -> int:
        return 0 if _is_present(each) else self._services.env.mono() - each.since_ns

    def _lease_ns(self, each: Standing) -> int:
        config = self._services.config
        return int((config.lease_s if each.durable else min(config.lease_s, config.diskless_lease_s)) * SECOND)

    def _counts(self, each: Standing) -> bool:
        if each.state == "alive":
            return True
        if each.state in ("left", PARTED) or (not _is_present(each) and self._is_retired(each.node)):
            return False
        return self._services.env.mono() - each.since_ns <= self._lease_ns(each)

    # -- on disk -----------------------------------------------------------------------------------------------------

    def _keep(self, least_s: int = KEPT_EVERY_NS // SECOND // 2) -> None:
        """Keep on disk who is known, and for how much of its lease it has been away, once that is ``least_s`` more than
        is there. Forget who left, and whose lease ended long ago."""
        unheard = [self._members[node] for node in sorted(self._unheard)]
        unheard.sort(key=lambda each: (self._is_over(each), -each.since_ns))  # whom to forget comes last
        for at, each in enumerate(unheard):
            if at >= REMEMBERED_MAX or self._is_over(each):
                del self._members[each.node]
                self._unheard.remove(each.node)
        puts: list[Put] = []
        for node, each in self._members.items():
            if not each.is_remembered:
                continue
            bits = records.DURABLE * each.durable | MET * each.met | WAS_PARTED * (each.state == PARTED)
            bits |= LEFT_UNSEEN * each.has_left_unseen | NON_VOTER * (not each.votes)
            away_s = 0 if each.state in PRESENT else min(self._away_ns(each), self._lease_ns(each) + SECOND) // SECOND
            held = self._kept.get(node)
            member = self._services.network.table.get(node) if each.durable else None
            name = member.record.name if member is not None else held[2] if held is not None else ""
            if held is None or held[0] != bits or held[2] != name or not held[1] <= away_s < held[1] + least_s:
                self._kept[node], put = _record(node, bits, away_s, name)
                puts.append(put)
        gone = [node for node in self._kept if node not in self._members or not self._members[node].is_remembered]
        former = {}
        for node in gone:
            bits, _, name = self._kept.pop(node)
            if bits & records.DURABLE:
                former[node] = name or node.short
        if puts or gone:
            former_puts, cuts = self.former.update(former, current=self._kept)
            puts += former_puts
            cuts += [(records.COUNTED, bytes(node), bytes(node) + b"\0") for node in gone]
            self._services.journal.append(puts, cuts, saved=nothing)

    def _is_over(self, each: Standing) -> bool:
        may_hold_keys = each.durable and each.state != "left" and not self._is_retired(each.node)
        if may_hold_keys and not self._services.network.joining.may_be_alone:
            return False
        forget_ns = self._lease_ns(each) + int(self._services.config.lease_s * SECOND)
        return not each.is_remembered or self._away_ns(each) > forget_ns

    def _look_later(self) -> None:
        """Ring when the next lease ends, and now and then to write down how long they have run."""
        now = self._services.env.mono()
        away = [each for each in self._members.values() if each.state not in PRESENT and self._counts(each)]
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if away and not self._is_closed:
            ends = min(each.since_ns + self._lease_ns(each) for each in away) + 1
            look = UpkeepCall(self._look).until(lambda: (ends - self._services.env.mono()) / SECOND)
            self._timer = self._services.env.call_at(min(ends, now + KEPT_EVERY_NS), look)

    def _look(self) -> None:
        self._timer = None
        self._keep()
        self._look_later()
        self._recount()

    def on_stopping(self) -> None:
        """This node takes over no more data from members that leave."""
        self._is_stopping = True

    def close(self) -> None:
        """Write down how long members have been away, to the second."""
        self._keep(1)
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    # -- by hearsay --------------------------------------------------------------------------------------------------

    def absent(self, most: int) -> list[tuple[bytes, bool, int]]:
        """Who is away: key, has a disk, seconds away. First those that count and that others may not know, so many at
        most; then some that they may take for absent since they heard of them."""
        unheard, others = [], []
        recent_ns = self._services.env.mono() - int(self._services.config.diskless_lease_s * SECOND)
        has_newcomer = any(_is_present(each) and each.since_ns > recent_ns for each in self._members.values())
        for each in self._members.values():
            if each.state == "down":
                if each.node in self._unheard and self._counts(each):
                    unheard.append(each)
                elif each.durable or has_newcomer:
                    others.append(each)
        others.sort(key=lambda each: (0, each.since_ns) if each.durable else (1, -each.since_ns))
        told = [*unheard, *others[:TOLD_MAX]][:most]
        return [(bytes(each.node), each.durable, self._away_ns(each) // SECOND) for each in told]

    def learn(self, absent: Iterable[tuple[bytes, bool, int]], non_voters: Iterable[bytes] = ()) -> None:
        """A member knows these to be away for so long. Nobody is made younger by it, so leases end."""
        is_news = False
        without_vote = set(non_voters)
        for key, durable, away_s in absent:
            node, since = NodeId(key), self._services.env.mono() - away_s * SECOND
            held = self._members.get(node)
            may_have_returned = held is not None and held.has_left_unseen and node in self._unheard
            if held is not None and held.state != PARTED and not may_have_returned:
                if held.state == "down" and not held.met and since < held.since_ns:
                    self._members[node], is_news = structs.replace(held, since_ns=since), True
            elif node != self._services.identity.id and len(self._members) < REMEMBERED_MAX:
                each = Standing(node, "down", durable, since, votes=key not in without_vote)
                if self._counts(each):
                    self._members[node], is_news = each, True
                    self._unheard.add(node)
        if is_news:
            self._keep()
            self._look_later()

    # -- who counts --------------------------------------------------------------------------------------------------

    def counted(self) -> list[NodeId]:
        """The other members that count."""
        return [each.node for each in self._members.values() if self._counts(each)]

    def counts(self, node: NodeId) -> bool:
        """Whether ``node`` is one of them."""
        return (each := self._members.get(node)) is not None and self._counts(each)

    def has_disk(self, node: NodeId) -> bool:
        """Whether ``node`` is another member, and has a data directory."""
        return (each := self._members.get(node)) is not None and each.durable

    def votes(self, node: NodeId) -> bool:
        """Whether ``node`` counts for majorities, as all do unless their ``keeper=False`` has taken effect."""
        if (member := self._services.network.table.get(node)) is not None:
            return member.record.keeping != "no"
        return (standing := self._members.get(node)) is None or standing.votes

    def stopped_disks(self) -> list[NodeId]:
        """The members with a disk that have left, and are not retired."""
        left = (member.node for member in self._members.values() if member.durable and member.state == "left")
        return [node for node in left if not self._is_retired(node)]

    def may_return(self, node: NodeId) -> bool:
        """Whether ``node`` counts, or is one of the ``stopped_disks`` and has left less than a lease ago."""
        if node not in self.stopped_disks():
            return self.counts(node)
        member = self._members[node]
        return self._away_ns(member) <= self._lease_ns(member)

    def may_deliver(self, node: NodeId) -> bool:
        """Whether to wait for data that ``node`` has announced.

        While the mesh is unreached, the end of a lease does not count: this node may be the one that is cut off.
        """
        if self.may_return(node):
            return True
        member = self._members.get(node)
        is_silent = member is not None and member.state == "down" and not self._is_retired(node)
        return is_silent and self._services.network.joining.misses_mesh()

    def missed_disks(self) -> list[NodeId]:
        """The other members with a disk that ``may_return``, unless one of them is present."""
        disks = [member.node for member in self._members.values() if member.durable]
        return [] if any(map(self.is_present, disks)) else list(filter(self.may_return, disks))

    def has_majority(self) -> bool:
        """Whether more than half of them and this node are present."""
        me = self._services.identity.id
        return not shortfall([me, *self.counted()], {me, *self.present()}, self.votes)

    def unheard(self) -> list[NodeId]:
        """Those of them with a disk that this node knows only from its own disk, or by hearsay."""
        return [node for node in sorted(self._unheard) if (each := self._members[node]).durable and self._counts(each)]

    def absences(self) -> dict[NodeId, float]:
        """The seconds for which each member with a disk has been down, also past its lease, unless it is retired."""
        down = [member for member in self._members.values() if member.state in ("down", PARTED) and member.durable]
        return {member.node: self._away_ns(member) / SECOND for member in down if not self._is_retired(member.node)}

    def remembered_name(self, node: NodeId) -> str:
        """The name that a member with a disk had when this node last heard of it, or else its short id."""
        _, _, name = self._kept.get(node, (0, 0, ""))
        return name or self.former.name_of(node) or node.short

    def name_of(self, node: NodeId) -> str:
        """How to show a member to people, also one that is known from disk alone."""
        table = self._services.network.table
        return self.remembered_name(node) if table.get(node) is None else table.name_of(node)

    def shown_as(self, name: str) -> list[NodeId]:
        """The members with this name or ``NodeId.short``, also those that are known from disk alone."""
        named = {node for node, (_, _, kept_name) in self._kept.items() if name and kept_name == name}
        return [node for node in self._members if node in named or node.short == name]

    def leads(self, space: str | None = None) -> bool:
        """Whether this node is the first of those that are present: it does what one has to do for all. For work in
        ``space``, members without the right to write it are passed over."""
        rights, me = self._services.rights, self._services.identity.id
        able = (node for node in (me, *self.present()) if rights is None or space is None or rights.writes(node, space))
        return min(able, default=None) == me

    def present(self) -> list[NodeId]:
        """The other members that count and are online."""
        return [node for node in self.counted() if self.is_present(node)]

    def why_gone(self, node: NodeId, *, is_replaced: bool = False) -> str:
        """Why ``node`` does not come back under this id; empty: it may, as far as is known. One that keeps nothing on
        disk is waited for until its lease ends, unless it left or ``is_replaced``."""
        each = self._members.get(node)
        if _is_present(each):
            return ""
        if self._is_retired(node):
            return "it was retired"
        if each is None or each.durable or (self._counts(each) and not is_replaced):
            return ""
        how = "left" if each.state == "left" else f"has been down for {self._services.config.diskless_lease_s:g} s"
        return f"it {how}, and keeps nothing on disk"

    def is_present(self, node: NodeId) -> bool:
        """Whether it is alive or suspect: worth asking."""
        return _is_present(self._members.get(node))


def needed(level: str, others: int) -> int:
    """How many of ``others`` must have something on disk for this one of ``LEVELS``."""
    return 1 if level == "one" else (others + 1) // 2 if level == "quorum" else others


@lru_cache(REMEMBERED_MAX)  # nodes in one process, as in a simulated world, hold the same objects
def _record(node: NodeId, bits: int, away_s: int, name: str) -> tuple[tuple[int, int, str], Put]:
    value = bytes((bits,)) + away_s.to_bytes(5, "big") + name.encode()
    return (bits, away_s, name), (records.COUNTED, bytes(node), value)


def _is_present(standing: Standing | None) -> bool:
    return standing is not None and standing.state in PRESENT
