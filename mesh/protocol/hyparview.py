"""Chooses the members to link to: HyParView (Leitão, Pereira, Rodrigues, DSN 2007).

Active view: links held. Passive view: members to fall back on. While the mesh is small the active view's target is
everybody; above that it is max(6, ceil(ln N) + 2), at most 12, and links are dropped only above 16, so that a mesh
that grows past the border does not churn.

Beyond the paper: the members outside our own component are retried for ever (``_duty``), since HyParView's views can
split for good (iroh-gossip #86, #152); and every lost neighbour has a cause. Differs from the paper: no random walks
(JOIN, FORWARDJOIN), because membership news is flooded anyway; candidates are drawn from the member table, and
shuffles add contacts whose record has not arrived yet.

The paper assumes that every member can dial every other. Behind NAT only a hub can be dialled, so a member that is
evicted and finds no replacement returns, and says that it needs the link. The hub keeps such a dependant beside its
active view, until the dependant has enough other links.

A large site has enough links within itself, so their number does not show that it is cut off. Therefore an eviction
names a witness: a member whose link stays. An evicted member that cannot dial the witness returns, too. A site
can also lose its link to the hub with the member that held it, so the neighbours of that member make the same check.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import filterfalse
from random import Random
from typing import TypeAlias, assert_never, cast, get_args

from msgspec import Struct

from mesh.base.messages import Contact, Disconnect, Shuffle
from mesh.protocol.effects import (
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
from mesh.protocol.facts import LinkLost, LinkOpened
from mesh.protocol.members import ALIVE, DOWN, LEFT, MemberChanged, MemberForgotten, State
from mesh.protocol.ring import RingCheck
from mesh.transport.base import MILLISECOND, SECOND
from mesh.transport.identity import NodeId

Event: TypeAlias = (
    Started | LinkUp | LinkClosed | Wanted | Received | TimerFired | Leave | MemberChanged | MemberForgotten
    | Reached | SeedFound
)  # fmt: skip

DUTY = ("overlay", "duty")
SHUFFLE = ("overlay", "shuffle")
ABSENT_DIALS_MAX = 4  # at once: a dial to a silent host takes one of the dialer's 16 places for seconds
DEPENDANTS_MAX = 400  # further ones are evicted like any neighbour: a process usually has 1,024 file descriptors
REPLACE_NS = 2 * SECOND  # an evicted node that has other links looks this long for a replacement, and then returns
RETURN_NS = 10 * SECOND  # a link that opens this soon after its eviction is a return
WITNESS_PAUSE_NS_MAX = 15 * SECOND  # between dials of a witness, which fail for as long as the NAT is there
FIRST_DUTY_S = (0.05, 0.3)  # after the mesh outgrew full links: soon, since each later link disturbs all trees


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
    # Seconds after which a node in a larger mesh stops connecting to a member that is up but unreachable, and chooses
    # another. The default is an estimate.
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
            raise ValueError(f"need 1 <= active_min <= active_max <= links_max, got {self}")
        if not 0 < self.retry_s[0] <= self.retry_s[1] or not 0 < self.retry_late_s[0] <= self.retry_late_s[1]:
            raise ValueError(f"need 0 < shortest <= longest retry, got {self}")


class _Peer(Struct, gc=False):
    """A member, as the overlay sees it."""

    state: State
    addresses: tuple[str, ...]
    alone_since: int
    retry_at: int
    is_retried: bool = False  # since it went down


class _Witness(Struct, gc=False):
    """A member that this node has to reach, to show that it is not in a site of its own."""

    member: NodeId
    dial_at: int
    pause_ns: int = REPLACE_NS


Message: TypeAlias = Disconnect | Shuffle


class HyParView:
    """The active view and the wishes for it. State: one ``_Peer`` a member, the links, a bounded passive view."""

    __slots__ = (
        "_absent", "_config", "_dependants", "_evicted_by", "_goodbyes", "_has_outgrown", "_hub", "_passive",
        "_peers", "_rng", "_seeds", "_short_since", "_started", "_wished", "_witnesses", "is_full_mesh", "links", "me",
        "ring", "size",
    )  # fmt: skip

    handles = get_args(Message)

    def __init__(self, me: NodeId, config: HyParViewConfig, rng: Random) -> None:
        self.me, self._config, self._rng = me, config, rng
        self._peers: dict[NodeId, _Peer] = {}
        self._passive: dict[NodeId, tuple[str, ...]] = {}  # heard of in shuffles, not yet members here
        self._goodbyes: dict[NodeId, str] = {}  # why a peer said it would close
        self.links: dict[NodeId, None] = {}
        self._evicted_by: dict[NodeId, int] = {}  # when each evicted this node, for ``RETURN_NS``
        self._witnesses: dict[NodeId, _Witness] = {}  # by the member that evicted this node
        self._seeds: dict[NodeId, None] = {}  # the members at the addresses that this node was given
        self._dependants: set[NodeId] = set()  # of ``links``: they have returned to this node
        self._hub: NodeId | None = None  # of ``links``: this node has returned to it
        self._short_since: int | None = None  # since when it has too few links
        self._absent: dict[NodeId, None] = {}  # of ``_peers``
        self.size = 1  # members that are present, this node among them
        self.is_full_mesh = config.full_members_max >= 1  # whether everybody is meant to be linked to everybody
        self._wished: dict[NodeId, None] = {}  # the dialer was told to hold a link
        self.ring = RingCheck(me)
        self._started = False
        self._has_outgrown = False  # the full mesh, when members changed last

    # -- questions ---------------------------------------------------------------------------------------------------

    @property
    def is_short(self) -> bool:
        """Whether everybody is meant to be linked, and somebody who is present is not."""
        return self.is_full_mesh and any(
            each.state.is_present and node not in self.links for node, each in self._peers.items()
        )

    @property
    def target(self) -> int:
        """How many links this node wants."""
        if self.is_full_mesh:
            return self.size - 1
        return min(self._config.active_max, max(self._config.active_min, math.ceil(math.log(self.size)) + 2))

    @property
    def _missing(self) -> int:
        """How many more links this node wants. It goes on looking for a replacement of its hub."""
        return self.target - len(self.links) + (self._hub is not None)

    def may_dial(self, member: NodeId) -> bool:
        """Whether one more link, to ``member``, is worth it: this node has all it needs, and nobody is let go of for
        it, here or, most likely, there."""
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
        """Whether links to ``member`` are this view's to choose: above a full mesh those of everybody present are."""
        each = self._peers.get(member)
        return each is not None and each.state.is_present and not self.is_full_mesh

    def cause(self, peer: NodeId, cause: str) -> str:
        """Why a link really ended: what ``peer`` said before it closed weighs more than that it closed."""
        return self._goodbyes.get(peer, cause) if cause == "closed" else cause

    def explain(self) -> dict[str, object]:
        return {
            "active": [str(peer) for peer in self.links],
            "target": self.target,
            "wished": [str(node) for node in sorted(self._wished)],
            "passive": len(self._passive),
        }

    # -- the machine -------------------------------------------------------------------------------------------------

    def handle(self, event: Event, now: int) -> list[Effect]:
        match event:
            case MemberChanged():
                return self._on_member(event.member, event.state, event.addresses, now)
            case TimerFired() if event.key == DUTY:
                return self._duty(now)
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
                for table in (self._peers, self._wished, self._absent, self._seeds):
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
        return [SetTimer(DUTY, self._between(self._config.retry_s)), SetTimer(SHUFFLE, self._around_shuffle())]

    def _between(self, range_s: tuple[float, float]) -> int:
        return int(self._rng.uniform(*range_s) * SECOND)

    def _around_shuffle(self) -> int:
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
        if each := self._peers.get(peer):
            each.alone_since = now
            if cause in ("closed", "timeout"):
                self._wished[peer] = None  # failure detection dials it again
                self.ring.on_link_lost(now)
            each.retry_at = now + self._between(self._config.retry_s)
        out: list[Effect] = [Emit(LinkLost(peer, cause))]
        if goodbye == "evicted":
            out += self._on_evicted(peer, now)
        elif cause not in ("evicted", "replaced") and not self.is_full_mesh:
            out += self._on_neighbour_lost(peer, now)
        return out + self._fill(now)

    def _on_neighbour_lost(self, peer: NodeId, now: int) -> list[Effect]:
        """It may have held the only link out of this site. So act as if a seed had evicted this node."""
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
        """Return at once if that was the only link, or if this node has already looked for others in vain. Not twice
        in a row: a hub that is full evicts others for each one that returns."""
        is_repeated = peer in self._evicted_by
        self._evicted_by[peer] = now
        out = self._check_witnesses(now)
        has_searched = self._hub is None and self._short_since is not None and now - self._short_since >= REPLACE_NS
        if (has_searched or not self.links) and not is_repeated and self._lacks(peer):
            out += self._dial(peer)
        return out

    def _on_member(self, member: NodeId, state: State, addresses: tuple[str, ...], now: int) -> list[Effect]:
        each = self._peers.get(member)
        if each is None:
            each = self._peers[member] = _Peer(state, addresses, now, now)
        if state.is_present:
            self._absent.pop(member, None)
        else:
            self._absent[member] = None
        self._count()
        if state is DOWN and each.state.is_present:
            each.alone_since, each.is_retried = now, False
            self.ring.on_down(self.size, now)
        news = each.addresses != addresses or state.is_present > each.state.is_present
        each.state, each.addresses = state, addresses
        self._passive.pop(member, None)
        if state is LEFT:
            self._wished.pop(member, None)
            return [Forget(member), CancelTimer(("overlay", "dial", member))]
        if news:
            self._wished.pop(member, None)  # it moved, or somebody reaches it again: dial afresh
        return []

    def _count(self) -> None:
        self.size = 1 + len(self._peers) - len(self._absent)
        self.is_full_mesh = self.size <= self._config.full_members_max

    def settle(self, now: int) -> list[Effect]:
        """Members changed. In a large mesh a node that has a link seeks more in its next turn of duty: meanwhile others
        dial it, and all who start together would dial too many. So it also takes back the wishes of a full mesh."""
        had_outgrown, self._has_outgrown = self._has_outgrown, not self.is_full_mesh
        if self.is_full_mesh or not self.links:
            return self._fill(now)
        if had_outgrown:
            return []
        vain = self._pending()
        for node in vain:
            del self._wished[node]
        return [*map(Forget, vain), SetTimer(DUTY, self._between(FIRST_DUTY_S))]

    def _lacks(self, member: NodeId) -> bool:
        each = self._peers.get(member)
        return self._started and each is not None and each.state is not LEFT and member not in self.links

    def _fill(self, now: int) -> list[Effect]:
        """Wish for as many links as the target says."""
        if not self._started or (not self.is_full_mesh and self._missing <= 0):
            return []
        room = self.size if self.is_full_mesh else self._missing - len(self._pending())
        if room <= 0:
            return []
        out: list[Effect] = []
        for node in self._draw(room, besides=self._wished):
            self._wished[node] = None
            self._peers[node].retry_at = now + self._between(self._config.retry_s)
            if self.me < node:
                out += self._dial(node)
            else:
                out.append(SetTimer(("overlay", "dial", node), self._config.larger_key_waits_ms * MILLISECOND))
        return out

    def _draw(self, count: int, besides: Iterable[NodeId] = ()) -> list[NodeId]:
        """At most ``count`` members that are present and not linked, at random."""
        left_out = {*self._absent, *self.links, *besides}
        if len(self._peers) > 8 * (enough := count + len(left_out)):  # then it is cheaper not to look at each
            return [*filterfalse(left_out.__contains__, self._rng.sample([*self._peers], enough))][:count]
        others = [*filterfalse(left_out.__contains__, self._peers)]
        return others if len(others) < count else self._rng.sample(others, count)

    def _on_dial_due(self, member: NodeId) -> list[Effect]:
        """The smaller key had its time to dial. Meanwhile the mesh may have grown, and the active view be full."""
        if not self._lacks(member) or member not in self._wished:
            return []
        if not self.is_full_mesh and self._missing <= 0:
            self._wished.pop(member, None)
            return []
        return self._dial(member)

    def _pending(self) -> list[NodeId]:
        """Who is present, and a link to it wished for and not there yet."""
        return [node for node in self._wished if node not in self.links and self._peers[node].state.is_present]

    def _dial(self, member: NodeId) -> list[Effect]:
        self._wished[member] = None
        return [Connect(member, self._peers[member].addresses)]

    def _evict(self, newcomer: NodeId) -> list[Effect]:
        """Above the hard limit, let go of links at random, down to the active view's size; never of the newest, which
        somebody wanted (the paper drops before it adds), and which may be lost before its goodbye is read."""
        active = len(self.links) - len(self._dependants)
        if self.is_full_mesh or active <= self._config.links_max:
            return []
        others = [peer for peer in self.links if peer != newcomer and peer not in self._dependants]
        evicted = self._rng.sample(others, active - self._config.active_max)
        staying = [peer for peer in self.links if peer not in evicted and self._is_present(peer)]
        out: list[Effect] = []
        for peer in evicted:
            witness = self._rng.choice(staying) if staying else newcomer
            self._wished.pop(peer, None)
            out += [Send(peer, Disconnect("evicted", witness)), Forget(peer), CloseLink(peer, "evicted")]
        return out

    def _review_evictions(self, now: int) -> list[Effect]:
        """Return to the members whose link found no replacement. With enough others, tell the hub so."""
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
            if is_due and self._lacks(peer) and peer not in self._wished:
                out += self._dial(peer)
        return out

    def _check_witnesses(self, now: int) -> list[Effect]:
        """Dial the witnesses that are due, outside the overlay: a link within it would cause the next eviction."""
        out: list[Effect] = []
        for peer, witness in [*self._witnesses.items()]:
            is_present = self._is_present(witness.member)
            # A witness that has left proves nothing, and the next eviction names another. Before the return, it may
            # be only its record that is missing.
            is_obsolete = not is_present if peer in self.links else peer not in self._evicted_by
            if is_obsolete or witness.member in self.links:
                out += self._drop_witness(peer)
            elif is_present and now >= witness.dial_at:
                witness.dial_at = now + witness.pause_ns
                witness.pause_ns = min(2 * witness.pause_ns, WITNESS_PAUSE_NS_MAX)
                out.append(Reach(witness.member, self._peers[witness.member].addresses))
        return out

    def _on_reached(self, member: NodeId) -> list[Effect]:
        out: list[Effect] = []
        for peer, witness in [*self._witnesses.items()]:
            if witness.member != member:
                continue
            if peer in self.links and self._lacks(member):
                out += self._dial(member)  # the site was closed until now, so its other links all end within it
            out += self._drop_witness(peer)
        return out

    def _drop_witness(self, peer: NodeId) -> list[Effect]:
        del self._witnesses[peer]
        return [self._shuffle_to(peer, [], answer=True)] if peer in self.links else []

    def _duty(self, now: int) -> list[Effect]:
        """Who is outside our component, or wished for in vain, is dialled again, for ever: splits must heal."""
        first_ns = int(self._config.retry_first_s * SECOND)
        give_up_ns = int(self._config.give_up_s * SECOND)
        out: list[Effect] = [SetTimer(DUTY, self._between((self._config.retry_s[0] / 2, self._config.retry_s[0])))]
        down = [node for node in self._absent if self._lacks(node)]
        unlinked = {*self._wished, *down} - self.links.keys() - self.ring.dialled.keys()
        if down and self.size + len(down) > self._config.full_members_max:
            unlinked.difference_update(down)
            out += self._ration(down, unlinked, now)
        due = [node for node in sorted(unlinked) if self._lacks(node) and now >= self._peers[node].retry_at]
        if len(due) > self._config.retry_members_max:
            due = self._rng.sample(due, self._config.retry_members_max)
        for node in due:
            each = self._peers[node]
            early = now - each.alone_since < first_ns
            each.retry_at = now + self._between(self._config.retry_s if early else self._config.retry_late_s)
            if each.state.is_present and not self.is_full_mesh and now - each.alone_since > give_up_ns:
                self._wished.pop(node, None)  # not to be reached from here: let somebody else fill its place
                out.append(Forget(node))
            else:
                out += self._dial(node)
        newest = next(reversed(self.links), self.me)  # too many may have come while the mesh seemed small
        return out + self._check_ring(now) + self._evict(newest) + self._review_evictions(now) + self._fill(now)

    def _ration(self, down: list[NodeId], chosen: set[NodeId], now: int) -> list[Effect]:
        """End the last turn's dials of members that are down, and add a few others to ``chosen``.

        Each is tried once, the latest first. After that the members share the work, as in Serf: the whole mesh dials
        one that is down a few times a turn, whatever its size.
        """
        over = [node for node in down if node in self._wished]
        for node in over:
            del self._wished[node]
        due = [node for node in reversed(down) if now >= self._peers[node].retry_at]
        some = [node for node in due if not self._peers[node].is_retried][: ABSENT_DIALS_MAX // 2]
        share = int(ABSENT_DIALS_MAX * len(down) / self.size + self._rng.random())
        some += due[: share > 1]
        some += self._rng.sample(due, min(len(due), share, ABSENT_DIALS_MAX - len(some)))
        for node in some:
            self._peers[node].is_retried = True
        chosen.update(some)
        return [*map(Forget, over)]

    def _check_ring(self, now: int) -> list[Effect]:
        alive = (node for node, each in self._peers.items() if each.state is ALIVE and not self.is_full_mesh)
        failed, fresh = self.ring.turn(alive, self.links, now)
        for node in failed:
            self._wished.pop(node, None)
        return [*map(Forget, failed), *(each for node in fresh for each in self._dial(node))]

    # -- shuffles ----------------------------------------------------------------------------------------------------

    def _contact(self, node: NodeId) -> Contact:
        return Contact(node, list(self._peers[node].addresses))

    def _sample(self, besides: NodeId) -> list[Contact]:
        active = [node for node in self.links if node != besides and node in self._peers]
        chosen = self._rng.sample(active, min(len(active), self._config.shuffle_active))
        chosen += self._draw(self._config.shuffle_passive)
        return [self._contact(node) for node in chosen]

    def _shuffle(self) -> list[Effect]:
        out: list[Effect] = [SetTimer(SHUFFLE, self._around_shuffle())]
        if self.is_full_mesh or not self.links:
            return out  # everybody is in the active view: nothing to exchange
        peer = self._rng.choice(list(self.links))
        return [*out, self._shuffle_to(peer, self._sample(peer), answer=False)]

    def _shuffle_to(self, peer: NodeId, contacts: list[Contact], *, answer: bool) -> Send:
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
                self._wished.pop(peer, None)
                return [Forget(peer), CloseLink(peer, "evicted")]  # a link that just ends is dialled again, for ever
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
        """A contact we have no record of: keep it, and meet it if the active view has room."""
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
