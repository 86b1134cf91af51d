"""Combines the four protocols into the one state machine that the runtime drives.

An event usually passes through them in the order in which they depend on each other: membership (``swim``), the choice
of links (``overlay``), broadcast (``tree``) and anti-entropy (``repair``). The last two share ``logs``.
"""

from collections.abc import Callable, KeysView
from dataclasses import dataclass, field
from random import Random
from typing import assert_never

from gossamer.mesh.base.dispatch import join
from gossamer.mesh.base.messages import Digest
from gossamer.mesh.protocol.antientropy import AntiEntropy, AntiEntropyConfig
from gossamer.mesh.protocol.effects import (
    Announce,
    Arriving,
    DialRefused,
    Effect,
    Ended,
    Event,
    Expel,
    Forked,
    Gap,
    Heard,
    Held,
    Implied,
    Leave,
    LinkClosed,
    LinkUp,
    LoopLate,
    Pruned,
    PushRefused,
    Reached,
    Received,
    Repeated,
    SeedFound,
    Served,
    Slot,
    Spent,
    Started,
    TimerFired,
    Unreachable,
    Wanted,
)  # fmt: skip
from gossamer.mesh.protocol.hyparview import HyParView, HyParViewConfig
from gossamer.mesh.protocol.local_state import NO_SPACES, LocalState
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.members import MemberChanged, MemberDeparted, MemberForgotten, MemberView
from gossamer.mesh.protocol.plumtree import Plumtree, PlumtreeConfig
from gossamer.mesh.protocol.record import Keeping
from gossamer.mesh.protocol.swim import Event as SwimEvent
from gossamer.mesh.protocol.swim import Swim, SwimConfig
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.discovery.lan_multicast_core import RESPONDERS
from gossamer.transport.identity import Identity, Mesh, NodeId

# A new node dials members itself, so their dials of it are needed only if a firewall blocks its own.
DIAL_DELAY_NS = 125 * MILLISECOND  # the new node is then still searching
BUSY_DIAL_GAP_NS = 2 * SECOND  # the average time between such dials by all busy members together


@dataclass(frozen=True, slots=True, kw_only=True)
class StackConfig:
    """Settings of the protocols for membership and gossip."""

    # Membership and failure detection.
    swim: SwimConfig = field(default_factory=SwimConfig)
    # The overlay: which members this node has links to.
    hyparview: HyParViewConfig = field(default_factory=HyParViewConfig)
    # The broadcast of new changes and messages.
    plumtree: PlumtreeConfig = field(default_factory=PlumtreeConfig)
    # The repair of changes that the broadcast missed.
    antientropy: AntiEntropyConfig = field(default_factory=AntiEntropyConfig)


class Stack:
    """The protocols of one node. ``handle`` accepts any event at any time, and ignores those that are stale.

    ``durable`` is whether this node has a disk. ``incarnation`` is that of its first member record. A node that has not
    stored it starts at 1, and raises it if a peer has a later record. ``is_connecting`` returns whether a dial of a
    member is under way, with no sign that it is unreachable.
    """

    __slots__ = (  # with a dict, so that the simulator can replace methods to inject faults
        "__dict__", "_has_left", "handles", "logs", "me", "members_version", "overlay", "repair", "swim", "tree",
    )  # fmt: skip

    def __init__(
        self, identity: Identity, mesh: Mesh, config: StackConfig, rng: Random, *, name: str, incarnation: int = 1,
        durable: bool = False, is_guest: bool = False, boot: bytes = b"", machine: str = "", keeping: Keeping = "yes",
        allows_exec: bool = False, local: LocalState = NO_SPACES,
        is_connecting: Callable[[NodeId], bool] = lambda member: False,
    ) -> None:  # fmt: skip
        self.me = identity.id
        self.swim = Swim(
            identity,
            mesh,
            config.swim,
            rng,
            name=name,
            incarnation=incarnation,
            durable=durable,
            is_guest=is_guest,
            boot=boot,
            machine=machine,
            keeping=keeping,
            allows_exec=allows_exec,
            is_connecting=is_connecting,
        )
        self.overlay = HyParView(self.me, config.hyparview, rng, is_connecting)
        self.logs = Logs(config.antientropy.claims_max, self.me, local)
        self.tree = Plumtree(self.me, config.plumtree, self.logs, self.overlay, rtt_ns=self.swim.rtt_ns)
        self._has_left = False
        self.members_version = 0  # counts changes of the member table, also those that are no news to observers
        self.repair = AntiEntropy(config.antientropy, self.logs, rng, rtt_ns=self.swim.rtt_ns)
        # The handler of each class of link message.
        self.handles = join(
            dict.fromkeys(Swim.handles, self._swim), dict.fromkeys(HyParView.handles, self._for_overlay),
            dict.fromkeys(Plumtree.handles, self._for_tree), dict.fromkeys(AntiEntropy.handles, self._for_repair),
        )  # fmt: skip

    # -- queries -----------------------------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        """This node's incarnation. The runtime stores it for the next start."""
        return self.swim.incarnation

    @property
    def links(self) -> KeysView[NodeId]:
        """The peers that have a link in the overlay."""
        return self.overlay.links.keys()

    def members(self) -> list[MemberView]:
        """Return all members including this node, sorted by name and key."""
        return self.swim.views()

    def resolve(self, name: str) -> list[NodeId]:
        """Return the members with this name or short id: the present ones, or else those that are down or left."""
        return self.called(name) or self.swim.table.named(name)

    def called(self, name: str) -> list[NodeId]:
        """Return the present members with this name or short id."""
        return [*filter(self.is_present, self.swim.table.named(name))]

    def forget(self, slot: Slot) -> None:
        """Forget a log that this node no longer keeps."""
        self.logs.forget(slot)
        self.tree.forget(slot)

    def withhold(self, stream: str) -> None:
        """Forget the logs of ``stream``, which is no longer replicated to all members."""
        for slot in [slot for slot in (*self.logs.heads, *self.logs.lacking) if slot.stream == stream]:
            self.forget(slot)
        self.logs.first_fetches.forget(stream.__eq__)

    def is_present(self, node: NodeId) -> bool:
        """Whether ``node`` is a member that is alive or suspect."""
        return self.swim.table.is_present(node)

    def dial_delay_ns(self, source: str, now: int) -> tuple[int, int] | None:
        """Return the shortest and longest delay of a dial of a node that ``source`` has discovered, if it has one."""
        overlay = self.overlay
        if overlay.is_full_mesh or not overlay.links:
            return None
        if not self.swim.is_busy(now) or now >= overlay.growing_until:  # without joins, it is the app that is busy
            return DIAL_DELAY_NS, DIAL_DELAY_NS  # no jitter, or the first dial would be the node's only link
        # All members hear an announcement by mDNS, but only a sample handles a multicast query.
        hearers = overlay.size if source == "mdns" else min(overlay.size, RESPONDERS)
        return 0, hearers * BUSY_DIAL_GAP_NS

    def explain(self) -> dict[str, object]:
        """Return the state of each protocol as plain values, for ``gossamer doctor`` and ``node.explain()``."""
        return {
            "membership": self.swim.explain(),
            "overlay": self.overlay.explain(),
            "broadcast": self.tree.explain(),
            "repair": self.repair.explain(),
        }

    # -- the machine -------------------------------------------------------------------------------------------------

    def handle(self, event: Event, now: int) -> list[Effect]:
        if self._has_left:
            # The members count this node as left, so it must neither relay nor refute anything.
            return self.overlay.handle(event, now) if isinstance(event, LinkClosed) else []
        if type(event) is Held:
            slot = event.slot
            source = event.source
            ask = self.logs.asked.get(slot) if self.logs.asked else None
            if ask and ask.peer == source:
                # Only requested frames count as progress. Otherwise a peer could withhold a log by sending others.
                self.repair.handle(Arriving(ask.peer), now)
            self.logs.held(slot, event.head, source)
            out = self.tree.on_held(event, now)
            if self.repair.queue:
                out += self.repair.handle(event, now)
            if source is None:
                # A damaged disk may have shortened the log, and then the rest has to be fetched again.
                out += self.repair.schedule_sweep()
            return out
        if type(event) is Received:
            handler = self.handles.get(event.message.__class__)
            return handler(event, now) if handler is not None and event.peer in self.overlay.links else []
        if type(event) is TimerFired:
            return self._on_timer(event, now)
        match event:
            case Heard():
                return self._swim(event, now)
            case Repeated() | PushRefused() | Served() | Gap() | Implied():
                if event.peer not in self.overlay.links:
                    return []  # the link has closed meanwhile
                return [*self.tree.handle(event, now), *self.repair.schedule_sweep()]
            case Started():
                return [*self._swim(event, now), *self.overlay.handle(event, now), *self.repair.handle(event, now)]
            case LinkUp(peer):
                self.logs.met(peer)
                out = [*self._swim(event, now), *self.overlay.handle(event, now)]
                return [*out, *self.tree.handle(event, now), *self.repair.handle(event, now)]
            case LinkClosed(peer, cause):
                event = LinkClosed(peer, self.overlay.cause(peer, cause))
                self.logs.lost(peer)
                out = [*self.overlay.handle(event, now), *self._swim(event, now)]
                return [*out, *self.tree.handle(event, now), *self.repair.handle(event, now)]
            case LoopLate():
                return [*self._swim(event, now), *self.repair.handle(event, now)]
            case Unreachable(member):
                return [] if member in self.overlay.links else self._swim(event, now)
            case Wanted() | Reached() | SeedFound():
                return self.overlay.handle(event, now)
            case Announce():
                self.members_version += 1
                return self._swim(event, now)
            case DialRefused() | Expel():
                return self._swim(event, now)
            case Arriving():
                return self.repair.handle(event, now)
            case Spent():
                return [*self.tree.handle(event, now), *self.repair.schedule_sweep()]
            case Forked(origin):
                self.logs.fork(origin)
                return [*self.tree.handle(event, now), *self.repair.handle(event, now)]
            case Ended(name, generation):
                for slot in self.logs.end(name, generation):
                    self.tree.forget(slot)
                return []
            case Pruned(stream):
                for slot in self.logs.pruned(stream):
                    self.forget(slot)
                return []
            case Leave():
                self._has_left = True
                out = [*self.tree.handle(event, now), *self.repair.handle(event, now)]
                return [*out, *self.overlay.handle(event, now), *self._swim(event, now)]
            case _:
                assert_never(event)

    def _on_timer(self, event: TimerFired, now: int) -> list[Effect]:
        key = event.key
        protocol = key[0] if isinstance(key, tuple) and key else None
        match protocol:
            case "tree":
                return [*self.tree.handle(event, now), *self.repair.schedule_sweep()]
            case "repair":
                return self.repair.handle(event, now)
            case "overlay":
                self.overlay.ring.health = self.swim.health
                self.overlay.is_busy = self.swim.is_busy(now)
                out = self.overlay.handle(event, now)
                for member in self.overlay.ring.take_unreachable():
                    out += self._swim(Unreachable(member), now)
                return out
            case _:
                return self._swim(event, now)

    def _for_overlay(self, event: Received, now: int) -> list[Effect]:
        return [*self._swim(Heard(event.peer), now), *self.overlay.handle(event, now)]

    def _for_tree(self, event: Received, now: int) -> list[Effect]:
        return [*self._swim(Heard(event.peer), now), *self.tree.handle(event, now), *self.repair.schedule_sweep()]

    def _for_repair(self, event: Received, now: int) -> list[Effect]:
        out = self._swim(Heard(event.peer), now)
        message = event.message
        # A vector or an equal digest shows what the peer holds. A different digest does not.
        if not isinstance(message, Digest) or message.hash == self.logs.digest():
            self.tree.routes.compared(event.peer)
        return [*out, *self.repair.handle(event, now)]

    def _swim(self, event: SwimEvent, now: int) -> list[Effect]:
        """Pass ``event`` to membership, and the resulting changes of members to the overlay."""
        out: list[Effect] = []
        version = self.members_version
        # The announcers of a large mesh do not depend on new members, and each choice costs several messages.
        affects_announcers = self.overlay.is_full_mesh
        for effect in self.swim.handle(event, now):
            if effect.__class__ is MemberChanged or effect.__class__ is MemberForgotten:
                self.members_version += 1
                affects_announcers |= isinstance(effect, MemberChanged) and effect.was is not None
                out += self.overlay.handle(effect, now)
            elif effect.__class__ is MemberDeparted:
                self.members_version += 1  # the spaces may still count it
            else:
                out.append(effect)  # type: ignore[arg-type]
        if self.members_version != version:
            # Links are chosen after the whole batch. Otherwise the first members of a long list would be dialled.
            out += self.overlay.settle(now)
            if affects_announcers:
                out += self.tree.announcers.changed()
        return out
