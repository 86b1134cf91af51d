"""Chooses the members to link to: HyParView (Leitão, Pereira, Rodrigues, DSN 2007).

The active view has the members with a link. The passive view has only the nodes that are known from a shuffle
(an exchange of addresses with a peer) and are not in the member table yet. In a small mesh all members
are linked to each other (a full mesh). In a larger one a node aims for ln(N) + 2 links, by default between 6 and 12.
It evicts peers only above 16 links, so that a mesh that grows past the limit keeps the links that it has.

There are two differences from the paper. Members that are down are dialled again and again (``_maintain``), since
HyParView's overlay can stay partitioned (iroh-gossip #86, #152). And there are no random walks (JOIN, FORWARDJOIN),
since membership is flooded anyway. Candidates come from the member table, and shuffles add those whose record is
missing.

The paper assumes that every member can dial every other. That is not so in a site, a group of members behind one NAT.
They can dial each other and a hub with a public address, but cannot be dialled from outside. So a member that is
evicted and finds no replacement returns: it dials the evicting peer again, and marks the link as needed. The hub
neither evicts such a dependant nor counts it towards its limit, until the dependant has enough other links.

A large site has enough links within itself, so their number does not show that it is isolated. Therefore an eviction
names a witness: a member whose link stays. An evicted member that cannot dial the witness returns, too. A site can
also lose its link to the hub with the member that held it, so the neighbours of that member make the same check.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import filterfalse
from random import Random
from typing import TypeAlias, assert_never, cast, get_args

from msgspec import Struct

from gossamer.mesh.base.messages import Contact, Disconnect, Shuffle
from gossamer.mesh.protocol.effects import (
    CancelTimer,
    CloseLink,
    Connect,
    Effect,
    Emit,
    Forget,
    Leave,
    LinkClosed,
    LinkUp,
    Reach,
    Reached,
    Received,
    SeedFound,
    Send,
    SetTimer,
    Started,
    TimerFired,
    Wanted,
)  # fmt: skip
from gossamer.mesh.protocol.facts import LinkLost, LinkOpened
from gossamer.mesh.protocol.members import ALIVE, DOWN, LEFT, MemberChanged, MemberForgotten, State
from gossamer.mesh.protocol.ring import RingCheck
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId

Event: TypeAlias = (
    Started | LinkUp | LinkClosed | Wanted | Received | TimerFired | Leave | MemberChanged | MemberForgotten
    | Reached | SeedFound
)  # fmt: skip

DUTY = ("overlay", "duty")  # the timer of the periodic maintenance
SHUFFLE = ("overlay", "shuffle")
# How many members that are down are dialled at once in a large mesh. A dial to a silent host occupies one of the
# dialer's 16 slots for seconds.
ABSENT_DIALS_MAX = 4
DEPENDANTS_MAX = 400  # further ones are evicted like any neighbour: a process usually has 1,024 file descriptors
REPLACE_NS = 2 * SECOND  # an evicted node that has other links looks this long for a replacement, and then returns
RETURN_NS = 10 * SECOND  # a link that opens this soon after its eviction is a return
WITNESS_PAUSE_NS_MAX = 15 * SECOND  # between dials of a witness, which fail for as long as the NAT is there
# The range of seconds until the first maintenance after the mesh has become too large for a full mesh. It is short
# because each link that opens later disturbs all broadcast trees.
FIRST_DUTY_S = (0.05, 0.3)
# The target of a busy node while members keep joining, since those will dial it. If each dialled its whole target, the
# early members would get too many links, and every eviction would cost further dials.
GROWING_TARGET = 4
GROWING_NS = 10 * SECOND  # guess: how long after a join more are expected


@dataclass(frozen=True, slots=True, kw_only=True)
class HyParViewConfig:
    """Settings of the overlay, which chooses the members that a node has links to (HyParView)."""

    # Up to this many members, every node has a link to every other: a full mesh.
    full_members_max: int = 12
    # The fewest links that a node aims for in a larger mesh. The default is gossipsub's D: a random 6-regular graph is
    # almost surely connected.
    active_min: int = 6
    # The most links that a node aims for in a larger mesh. Between the two limits, the target is ln(members) + 2.
    active_max: int = 12
    # With more links than this, a node in a larger mesh closes some, down to `active_max`. Links of members that
    # find no replacement, as behind NAT, stay and do not count.
    links_max: int = 16
    # The size of the passive view (known members without a link), as a multiple of the target number of links. The
    # default is the paper's.
    passive_factor: int = 6
    # Milliseconds that the node with the larger key waits before it connects. This avoids most simultaneous attempts.
    larger_key_waits_ms: int = 300
    # The range of seconds between attempts to connect to a member, during the first `retry_first_s` without a link.
    retry_s: tuple[float, float] = (1.0, 2.0)
    # The range of seconds between attempts after that.
    retry_late_s: tuple[float, float] = (10.0, 30.0)
    # Seconds without a link after which `retry_late_s` replaces `retry_s`.
    retry_first_s: float = 120.0
    # Seconds for which a node in a larger mesh keeps connecting to an unreachable member that is new, or whose link
    # was lost. Any other member is replaced at its first retry, so that links behind NAT recover quickly. The default
    # is an estimate.
    give_up_s: float = 10.0
    # Members that are retried in one round. The others wait for the next round.
    retry_members_max: int = 16
    # Seconds between shuffles, in which two nodes exchange addresses of members. The default is Partisan's.
    shuffle_s: float = 10.0
    # Linked members that are named in one shuffle. This is the paper's ka.
    shuffle_active: int = 3
    # Members of the passive view that are named in one shuffle. This is the paper's kp.
    shuffle_passive: int = 4

    def __post_init__(self) -> None:
        if not 1 <= self.active_min <= self.active_max <= self.links_max:
            raise ValueError(f"view sizes must satisfy 1 <= active_min <= active_max <= links_max, got {self}")
        if not 0 < self.retry_s[0] <= self.retry_s[1] or not 0 < self.retry_late_s[0] <= self.retry_late_s[1]:
            raise ValueError(f"retry_s and retry_late_s must satisfy 0 < shortest <= longest, got {self}")


class _Peer(Struct, gc=False):
    """A member, as the overlay sees it."""

    state: State
    addresses: tuple[str, ...]
    alone_since: int  # when it was first seen, lost its link to this node, or went down
    retry_at: int  # the earliest time of the next dial
    is_retried: bool = False  # whether it was dialled since it went down


class _Witness(Struct, gc=False):
    """A member that this node dials after an eviction. Until that succeeds, it needs its link to the evicting peer."""

    member: NodeId
    dial_at: int
    pause_ns: int = REPLACE_NS


Message: TypeAlias = Disconnect | Shuffle


class HyParView:
    """The overlay of one node: the links that it has, and those that it is trying to open."""

    __slots__ = (
        "_absent",
        "_config",
        "_dependants",
        "_evicted_by",
        "_expects_dials",
        "_goodbyes",
        "_has_outgrown",
        "_hub",
        "_is_connecting",
        "_passive",
        "_peers",
        "_rng",
        "_seeds",
        "_short_since",
        "_started",
        "_wanted",
        "_witnesses",
        "growing_until",
        "is_busy",
        "is_full_mesh",
        "links",
        "me",
        "ring",
        "size",
    )  # fmt: skip

    handles = get_args(Message)

    def __init__(
        self,
        me: NodeId,
        config: HyParViewConfig,
        rng: Random,
        is_connecting: Callable[[NodeId], bool] = lambda member: False,
    ) -> None:
        self.me = me
        self._config = config
        self._rng = rng
        self._is_connecting = is_connecting  # see ``Stack``
        self._started = False

        self._peers: dict[NodeId, _Peer] = {}  # all other members, with or without a link
        self._absent: dict[NodeId, None] = {}  # those that are down or have left, the latest last
        self._passive: dict[NodeId, tuple[str, ...]] = {}  # the addresses of nodes that only shuffles have named
        self.size = 1  # the number of present members, including this node
        self.is_full_mesh = config.full_members_max >= 1  # whether all members should be linked to each other
        self._has_outgrown = False  # whether the mesh was too large for that at the last ``settle``
        self.is_busy = False  # whether this node's event loop was late recently; the stack sets it
        self.growing_until = 0  # in the future if a member has joined recently
        self._expects_dials = False  # whether ``GROWING_TARGET`` applies

        self.links: dict[NodeId, None] = {}  # the active view, the newest link last
        self._wanted: dict[NodeId, None] = {}  # the members that this node has chosen to dial
        self._goodbyes: dict[NodeId, str] = {}  # the cause in a peer's ``Disconnect``, until its link closes
        self.ring = RingCheck(me)

        # The rest keeps sites behind NAT connected.
        self._seeds: dict[NodeId, None] = {}  # the members at the addresses that this node was given
        self._evicted_by: dict[NodeId, int] = {}  # when each peer evicted this node; kept for ``RETURN_NS``
        self._witnesses: dict[NodeId, _Witness] = {}  # by the member that evicted this node
        self._hub: NodeId | None = None  # the peer to which this node has returned after an eviction
        self._dependants: set[NodeId] = set()  # the peers that have returned to this node
        self._short_since: int | None = None  # since when this node has too few links

    # -- queries -----------------------------------------------------------------------------------------------------

    @property
    def is_short(self) -> bool:
        """Whether this is a full mesh in which this node lacks the link to a present member."""
        return self.is_full_mesh and any(
            known.state.is_present and node not in self.links for node, known in self._peers.items()
        )

    @property
    def target(self) -> int:
        """How many links this node wants."""
        if self.is_full_mesh:
            return self.size - 1
        if self._expects_dials:
            return min(GROWING_TARGET, self._config.active_min)
        return min(self._config.active_max, max(self._config.active_min, math.ceil(math.log(self.size)) + 2))

    @property
    def _missing(self) -> int:
        """How many more links this node wants. The hub does not count, so the search for its replacement continues."""
        return self.target - len(self.links) + (self._hub is not None)

    def lacks_links(self) -> bool:
        """Whether this node has fewer links than it wants."""
        return self._missing > 0

    def may_dial(self, member: NodeId) -> bool:
        """Whether the overlay can take an extra link to ``member``.

        This node must have reached its target and still have a free slot, so that an eviction at either end is
        unlikely.
        """
        has_free_slot = self.target <= len(self.links) < self._config.active_max
        return has_free_slot and self._is_present(member) and self._lacks(member)

    def _is_present(self, member: NodeId) -> bool:
        return member in self._peers and self._peers[member].state.is_present

    def _needs(self, peer: NodeId) -> bool:
        """Whether this node asks ``peer`` to keep their link."""
        return peer == self._hub or peer in self._witnesses

    def may_be_hub(self, peer: NodeId) -> bool:
        """Whether the link to ``peer`` may be the only way out of this node's site."""
        return not self.is_full_mesh and (peer in self._seeds or self._needs(peer))

    def serves(self, member: NodeId) -> bool:
        """Whether the overlay alone decides on a link to ``member``, as for any present member of a large mesh."""
        known = self._peers.get(member)
        return known is not None and known.state.is_present and not self.is_full_mesh

    def cause(self, peer: NodeId, cause: str) -> str:
        """Return why a link ended. The cause in the peer's ``Disconnect`` replaces a plain "closed"."""
        return self._goodbyes.get(peer, cause) if cause == "closed" else cause

    def explain(self) -> dict[str, object]:
        return {
            "active": [str(peer) for peer in self.links],
            "target": self.target,
            "wished": [str(node) for node in sorted(self._wanted)],
            "passive": len(self._passive),
        }

    # -- the machine -------------------------------------------------------------------------------------------------

    def handle(self, event: Event, now: int) -> list[Effect]:
        match event:
            case MemberChanged():
                return self._on_member(event.member, event.state, event.addresses, now)
            case TimerFired() if event.key == DUTY:
                return self._maintain(now)
            case Started():
                return self._on_started(now)
            case LinkUp(peer):
                return self._on_link_up(peer, now)
            case LinkClosed(peer, cause):
                return self._on_link_closed(peer, cause, now)
            case Wanted(member):
                return self._dial(member) if self.may_dial(member) else []
            case Reached(member):
                return self._on_reached(member)
            case SeedFound(member):
                self._seeds[member] = None
                return []
            case MemberForgotten(member):
                for table in (self._peers, self._wanted, self._absent, self._seeds):
                    table.pop(member, None)
                self._count()
                return [Forget(member), CancelTimer(("overlay", "dial", member))]
            case Received(peer, message):
                return self._on_message(peer, cast(Message, message), now)
            case TimerFired(("overlay", "shuffle")):
                return self._shuffle()
            case TimerFired(("overlay", "dial", NodeId() as member)):
                return self._on_dial_due(member)
            case TimerFired():
                return []
            case Leave():
                out: list[Effect] = [CancelTimer(DUTY), CancelTimer(SHUFFLE)]
                for member in self._peers:
                    out += [CancelTimer(("overlay", "dial", member)), Forget(member)]
                out += [Send(peer, Disconnect("left")) for peer in self.links]
                self._started = False
                return out
            case _:
                assert_never(event)

    def _on_started(self, now: int) -> list[Effect]:
        if self._started:
            return []
        self._started = True
        return [SetTimer(DUTY, self._random_ns(self._config.retry_s)), SetTimer(SHUFFLE, self._shuffle_delay_ns())]

    def _random_ns(self, range_s: tuple[float, float]) -> int:
        return int(self._rng.uniform(*range_s) * SECOND)

    def _shuffle_delay_ns(self) -> int:
        return int(self._config.shuffle_s * self._rng.uniform(0.8, 1.2) * SECOND)

    def _on_link_up(self, peer: NodeId, now: int) -> list[Effect]:
        self.links[peer] = None
        self._goodbyes.pop(peer, None)
        self._passive.pop(peer, None)
        out: list[Effect] = [Emit(LinkOpened(peer)), CancelTimer(("overlay", "dial", peer))]
        # One hub at most: the search for its replacement causes evictions elsewhere, and those cause more returns.
        if peer in self._evicted_by and self._hub is None and len(self.links) <= self.target:
            self._hub = peer
        if self._needs(peer):
            out.append(self._shuffle_to(peer, [], answer=True))
        return out + self._evict(peer)

    def _on_link_closed(self, peer: NodeId, cause: str, now: int) -> list[Effect]:
        goodbye = self._goodbyes.pop(peer, None)
        if peer not in self.links:
            return []
        del self.links[peer]
        self._dependants.discard(peer)
        if peer == self._hub:
            self._hub = None
        if known := self._peers.get(peer):
            known.alone_since = now
            if cause in ("closed", "timeout"):
                self._wanted[peer] = None  # failure detection dials it again
                self.ring.on_link_lost(now)
            known.retry_at = now + self._random_ns(self._config.retry_s)
        out: list[Effect] = [Emit(LinkLost(peer, cause))]
        if goodbye == "evicted":
            out += self._on_evicted(peer, now)
        elif cause not in ("evicted", "replaced") and not self.is_full_mesh:
            out += self._on_neighbour_lost(peer, now)
        return out + self._fill(now)

    def _on_neighbour_lost(self, peer: NodeId, now: int) -> list[Effect]:
        """Act as if a seed had evicted this node, since ``peer`` may have held the only link out of this site."""
        unlinked = [seed for seed in self._seeds if seed not in self.links and seed not in self._witnesses]
        seeds = [seed for seed in unlinked if seed != peer and self._is_present(seed)]
        if not seeds:
            return []
        seed = self._rng.choice(seeds)
        (witness,) = self._draw(1, besides=(peer, seed)) or [peer]
        self._witnesses[seed] = _Witness(witness, now)
        self._evicted_by[seed] = now
        self._peers[seed].alone_since = now
        return self._check_witnesses(now)

    def _on_evicted(self, peer: NodeId, now: int) -> list[Effect]:
        """Return to ``peer`` at once if it was the only link, or if the search for others has already failed."""
        # A node does not return twice in a row, since a full hub evicts another peer for each one that returns.
        is_repeated = peer in self._evicted_by
        self._evicted_by[peer] = now
        out = self._check_witnesses(now)
        has_searched = self._hub is None and self._short_since is not None and now - self._short_since >= REPLACE_NS
        has_searched = has_searched and not self._is_replacing()
        if (has_searched or not self.links) and not is_repeated and self._lacks(peer):
            out += self._dial(peer)
        return out

    def _on_member(self, member: NodeId, state: State, addresses: tuple[str, ...], now: int) -> list[Effect]:
        known = self._peers.get(member)
        if known is None:
            known = _Peer(state, addresses, alone_since=now, retry_at=now)
            self._peers[member] = known
            self.growing_until = now + GROWING_NS
        if state.is_present:
            self._absent.pop(member, None)
        else:
            self._absent[member] = None
        self._count()
        if state is DOWN and known.state.is_present:
            known.alone_since = now
            known.is_retried = False
            self.ring.on_down(self.size, now)
        has_moved = known.addresses != addresses
        has_returned = state.is_present and not known.state.is_present
        known.state = state
        known.addresses = addresses
        self._passive.pop(member, None)
        if state is LEFT:
            self._wanted.pop(member, None)
            return [Forget(member), CancelTimer(("overlay", "dial", member))]
        if has_moved or has_returned:
            self._wanted.pop(member, None)  # so that ``_fill`` may dial it without waiting for a retry
        return []

    def _count(self) -> None:
        self.size = 1 + len(self._peers) - len(self._absent)
        self.is_full_mesh = self.size <= self._config.full_members_max

    def settle(self, now: int) -> list[Effect]:
        """Adjust the links after a batch of changes of members."""
        had_outgrown = self._has_outgrown
        self._has_outgrown = not self.is_full_mesh
        if self.is_full_mesh or not self.links:
            return self._fill(now)
        # In a large mesh a node with a link waits for its next maintenance, while others dial it. If all nodes that
        # start together dialled their whole target, each would get too many links.
        if had_outgrown:
            return []
        # The mesh has just become too large for a full mesh, so the dials for that are cancelled. Those that
        # have cost some work already may fill the target.
        connecting = [*filter(self._is_connecting, self._pending())][: max(0, self._missing)]
        pending = [node for node in self._pending() if node not in connecting]
        for node in pending:
            del self._wanted[node]
        return [*map(Forget, pending), SetTimer(DUTY, self._random_ns(FIRST_DUTY_S))]

    def _lacks(self, member: NodeId) -> bool:
        """Whether ``member`` has no link and may be dialled. One that is down may be, but not one that has left."""
        known = self._peers.get(member)
        return self._started and known is not None and known.state is not LEFT and member not in self.links

    def _fill(self, now: int) -> list[Effect]:
        """Dial random members until the links and the pending dials reach the target."""
        if not self._started or (not self.is_full_mesh and self._missing <= 0):
            return []
        free_slots = self.size if self.is_full_mesh else self._missing - len(self._pending())
        if free_slots <= 0:
            return []
        out: list[Effect] = []
        for node in self._draw(free_slots, besides=self._wanted):
            self._wanted[node] = None
            self._peers[node].retry_at = now + self._random_ns(self._config.retry_s)
            # Both ends may choose each other at the same moment. The larger key waits, which avoids a second link.
            if self.me < node:
                out += self._dial(node)
            else:
                out.append(SetTimer(("overlay", "dial", node), self._config.larger_key_waits_ms * MILLISECOND))
        return out

    def _draw(self, count: int, besides: Iterable[NodeId] = ()) -> list[NodeId]:
        """Return at most ``count`` random members that are present and have no link."""
        left_out = {*self._absent, *self.links, *besides}
        enough = count + len(left_out)
        if len(self._peers) > 8 * enough:  # then it is cheaper to filter a sample than all members
            return [*filterfalse(left_out.__contains__, self._rng.sample([*self._peers], enough))][:count]
        others = [*filterfalse(left_out.__contains__, self._peers)]
        return others if len(others) < count else self._rng.sample(others, count)

    def _on_dial_due(self, member: NodeId) -> list[Effect]:
        """Dial a member with a smaller key that has not dialled this node, if the link is still needed."""
        if not self._lacks(member) or member not in self._wanted:
            return []
        if not self.is_full_mesh and self._missing <= 0:
            self._wanted.pop(member, None)
            return []
        return self._dial(member)

    def _pending(self) -> list[NodeId]:
        """Return the present members that this node has chosen, and has no link to yet."""
        return [node for node in self._wanted if node not in self.links and self._peers[node].state.is_present]

    def _dial(self, member: NodeId) -> list[Effect]:
        self._wanted[member] = None
        return [Connect(member, self._peers[member].addresses)]

    def _evict(self, newcomer: NodeId) -> list[Effect]:
        """Close random links down to ``active_max``, if there are more than ``links_max``."""
        active = len(self.links) - len(self._dependants)
        if self.is_full_mesh or active <= self._config.links_max:
            return []
        # The newest link stays, as in the paper, which drops before it adds. Some node has just asked for it, and it
        # might close before its peer has read the ``Disconnect``.
        others = [peer for peer in self.links if peer != newcomer and peer not in self._dependants]
        evicted = self._rng.sample(others, active - self._config.active_max)
        staying = [peer for peer in self.links if peer not in evicted and self._is_present(peer)]
        out: list[Effect] = []
        for peer in evicted:
            witness = self._rng.choice(staying) if staying else newcomer
            self._wanted.pop(peer, None)
            out += [Send(peer, Disconnect("evicted", witness)), Forget(peer), CloseLink(peer, "evicted")]
        return out

    def _review_evictions(self, now: int) -> list[Effect]:
        """Return to the evicting peers that could not be replaced. Release the hub if there are enough other links."""
        self._evicted_by = {peer: at for peer, at in self._evicted_by.items() if now - at < RETURN_NS}
        out = self._check_witnesses(now)
        if self._hub is not None and self._missing <= 0:
            hub = self._hub
            self._hub = None
            out.append(self._shuffle_to(hub, [], answer=True))
        if self._missing <= 0:
            self._short_since = None
        elif self._short_since is None:
            self._short_since = now
        seeks_hub = self._hub is None and self._missing > 0
        for peer, at in self._evicted_by.items():
            is_due = now - at >= REPLACE_NS and (seeks_hub or peer in self._witnesses)
            if not is_due or not self._lacks(peer) or peer in self._wanted:
                continue
            witness = self._witnesses.get(peer)
            is_undecided = self._is_connecting(witness.member) if witness else self._is_replacing()
            if is_undecided and self.links:
                # A slow dial is no sign of a NAT, and a return would cause the next eviction. It stays due.
                self._evicted_by[peer] = now - REPLACE_NS
            else:
                out += self._dial(peer)
        return out

    def _is_replacing(self) -> bool:
        """Whether the dials in progress will probably bring all missing links."""
        return 0 < self._missing <= sum(map(self._is_connecting, self._pending()))

    def _check_witnesses(self, now: int) -> list[Effect]:
        """Dial the witnesses that are due, outside the overlay: a link within it would cause the next eviction."""
        out: list[Effect] = []
        for peer, witness in [*self._witnesses.items()]:
            is_present = self._is_present(witness.member)
            # A witness that has left proves nothing, and the next eviction names another. Before the return, it may
            # be only its record that is missing.
            has_returned = peer in self.links
            is_useful = is_present if has_returned else peer in self._evicted_by
            if not is_useful or witness.member in self.links:
                out += self._drop_witness(peer)
            elif is_present and now >= witness.dial_at:
                witness.dial_at = now + witness.pause_ns
                witness.pause_ns = min(2 * witness.pause_ns, WITNESS_PAUSE_NS_MAX)
                out.append(Reach(witness.member, self._peers[witness.member].addresses))
        return out

    def _on_reached(self, member: NodeId) -> list[Effect]:
        """Stop needing the peers whose witness is ``member``, since this node now has a link to it."""
        out: list[Effect] = []
        for peer, witness in [*self._witnesses.items()]:
            if witness.member != member:
                continue
            if peer in self.links and self._lacks(member):
                # This node had to return to ``peer``, so its other links may all end within its site. It adds the
                # witness to the overlay before it allows ``peer`` to evict it again.
                out += self._dial(member)
            out += self._drop_witness(peer)
        return out

    def _drop_witness(self, peer: NodeId) -> list[Effect]:
        """Forget the witness of ``peer``, and notify ``peer`` whether its link is still needed."""
        del self._witnesses[peer]
        return [self._shuffle_to(peer, [], answer=True)] if peer in self.links else []

    def _maintain(self, now: int) -> list[Effect]:
        """Do the periodic work: retry failed dials, and bring the number of links within its limits.

        Members that are down are retried too. They may be behind a partition, which heals only if one side dials.
        """
        # The nodes return to their full target in the order of their keys, or all would dial at the same moment.
        own_turn_ns = GROWING_NS * self.me[0] // 256
        self._expects_dials = self.is_busy and now < self.growing_until + own_turn_ns
        first_ns = int(self._config.retry_first_s * SECOND)
        give_up_ns = int(self._config.give_up_s * SECOND)
        retry_min_s, _ = self._config.retry_s
        out: list[Effect] = [SetTimer(DUTY, self._random_ns((retry_min_s / 2, retry_min_s)))]
        down = [node for node in self._absent if self._lacks(node)]
        unlinked = {*self._wanted, *down} - self.links.keys() - self.ring.dialled.keys()
        if down and self.size + len(down) > self._config.full_members_max:
            unlinked.difference_update(down)
            out += self._retry_some(down, unlinked, now)
        due = [node for node in sorted(unlinked) if self._lacks(node) and now >= self._peers[node].retry_at]
        # A slow connection is not replaced. In an overloaded mesh the next one would be as slow, and add to the load.
        due = [node for node in due if not (self._is_present(node) and self._is_connecting(node))]
        if len(due) > self._config.retry_members_max:
            due = self._rng.sample(due, self._config.retry_members_max)
        for node in due:
            known = self._peers[node]
            early = now - known.alone_since < first_ns
            known.retry_at = now + self._random_ns(self._config.retry_s if early else self._config.retry_late_s)
            if known.state.is_present and not self.is_full_mesh and now - known.alone_since > give_up_ns:
                self._wanted.pop(node, None)  # this node cannot reach it, so ``_fill`` chooses another
                out.append(Forget(node))
            else:
                out += self._dial(node)
        newest = next(reversed(self.links), self.me)  # too many may have come while the mesh seemed small
        out += self._check_ring(now)
        out += self._evict(newest)
        out += self._review_evictions(now)
        return out + self._fill(now)

    def _retry_some(self, down: list[NodeId], chosen: set[NodeId], now: int) -> list[Effect]:
        """Cancel the previous round's dials of members that are down, and add the next few to ``chosen``.

        This node tries each of them once, beginning with the one that went down last. After that the nodes share the
        work, as in Serf. Each dials a random sample, so that a member that is down is dialled a few times in each round
        by the whole mesh, whatever its size.
        """
        over = [node for node in down if node in self._wanted]
        for node in over:
            del self._wanted[node]
        due = [node for node in reversed(down) if now >= self._peers[node].retry_at]
        retried = [node for node in due if not self._peers[node].is_retried][: ABSENT_DIALS_MAX // 2]
        # Adding a random fraction rounds up or down in proportion, so the shares of all nodes add up.
        share = int(ABSENT_DIALS_MAX * len(down) / self.size + self._rng.random())
        if share > 1:
            retried += due[:1]
        retried += self._rng.sample(due, min(len(due), share, ABSENT_DIALS_MAX - len(retried)))
        for node in retried:
            self._peers[node].is_retried = True
        chosen.update(retried)
        return [*map(Forget, over)]

    def _check_ring(self, now: int) -> list[Effect]:
        """Start and cancel the dials with which ``RingCheck`` looks for unwatched members after a mass failure."""
        alive = (node for node, known in self._peers.items() if known.state is ALIVE and not self.is_full_mesh)
        failed, fresh = self.ring.turn(alive, self.links, now)
        for node in failed:
            self._wanted.pop(node, None)
        out: list[Effect] = [*map(Forget, failed)]
        for node in fresh:
            out += self._dial(node)
        return out

    # -- shuffles ----------------------------------------------------------------------------------------------------

    def _contact(self, node: NodeId) -> Contact:
        return Contact(node, list(self._peers[node].addresses))

    def _sample(self, besides: NodeId) -> list[Contact]:
        active = [node for node in self.links if node != besides and node in self._peers]
        chosen = self._rng.sample(active, min(len(active), self._config.shuffle_active))
        chosen += self._draw(self._config.shuffle_passive)
        return [self._contact(node) for node in chosen]

    def _shuffle(self) -> list[Effect]:
        out: list[Effect] = [SetTimer(SHUFFLE, self._shuffle_delay_ns())]
        if self.is_full_mesh or not self.links:
            return out  # a full mesh needs no passive view
        peer = self._rng.choice(list(self.links))
        return [*out, self._shuffle_to(peer, self._sample(peer), answer=False)]

    def _shuffle_to(self, peer: NodeId, contacts: list[Contact], *, answer: bool) -> Send:
        """Return a shuffle for ``peer``, which also states whether this node needs their link.

        An ``answer`` gets no reply, so an answer without contacts serves to send only that flag.
        """
        return Send(peer, Shuffle(contacts, answer, is_needed=self._needs(peer)))

    def _on_message(self, peer: NodeId, message: Message, now: int) -> list[Effect]:
        match message:
            case Disconnect(cause, witness):
                if peer not in self.links or cause not in ("left", "evicted", "replaced", "banned"):
                    return []
                self._goodbyes[peer] = cause
                if cause != "evicted":
                    return []
                if witness is not None:
                    self._witnesses[peer] = _Witness(NodeId(witness), now)
                self._wanted.pop(peer, None)
                # Without ``Forget``, the dialer would open the link again at once.
                return [Forget(peer), CloseLink(peer, "evicted")]
            case Shuffle(contacts, answer, is_needed):
                if not is_needed:
                    self._dependants.discard(peer)
                elif peer in self.links and len(self._dependants) < DEPENDANTS_MAX:
                    self._dependants.add(peer)
                out: list[Effect] = [] if answer else [self._shuffle_to(peer, self._sample(peer), answer=True)]
                for contact in contacts:
                    out += self._remember(NodeId(contact.node), tuple(contact.addresses))
                return out
            case _:
                assert_never(message)

    def _remember(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        """Add an unknown node to the passive view, and dial it if this node has too few links."""
        if node == self.me or node in self._peers or node in self.links:
            return []
        self._passive.pop(node, None)
        self._passive[node] = addresses
        out: list[Effect] = [Connect(node, addresses)] if len(self.links) < self.target else []
        if len(self._passive) > self._config.passive_factor * max(1, self.target):
            dropped = self._rng.choice(list(self._passive))
            del self._passive[dropped]
            out.append(Forget(dropped))
        return out
