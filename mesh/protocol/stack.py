"""Combines the four protocols: membership, links, broadcast, repair.

Order within one event: membership first (it decides who counts), then the overlay (who is linked), then broadcast,
then repair. Changes of membership reach the overlay as ``MemberChanged``, inside.
"""

from __future__ import annotations

from collections.abc import KeysView
from dataclasses import dataclass, field
from random import Random
from typing import assert_never

from mesh.base.dispatch import join
from mesh.base.messages import Digest
from mesh.protocol.antientropy import AntiEntropy, AntiEntropyConfig
from mesh.protocol.effects import (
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
from mesh.protocol.hyparview import HyParView, HyParViewConfig
from mesh.protocol.logs import Logs
from mesh.protocol.members import MemberChanged, MemberForgotten, MemberView
from mesh.protocol.plumtree import Plumtree, PlumtreeConfig
from mesh.protocol.record import Keeping
from mesh.protocol.swim import Event as SwimEvent
from mesh.protocol.swim import Swim, SwimConfig
from mesh.transport.identity import Identity, Mesh, NodeId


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
    """The protocol of one node. ``handle`` is total: stale and foreign events do nothing.

    ``durable``: this node has a disk, and says so in its record. ``incarnation``: where to go on; a node that does
    not remember starts at 1 and learns from its peers whether that is too low.
    """

    __slots__ = (  # and a dict, where injected faults take the place of methods
        "__dict__", "_left", "handles", "logs", "me", "members_version", "overlay", "repair", "swim", "tree",
    )  # fmt: skip

    def __init__(
        self, identity: Identity, mesh: Mesh, config: StackConfig, rng: Random, *, name: str, incarnation: int = 1,
        durable: bool = False, is_guest: bool = False, boot: bytes = b"", machine: str = "", keeping: Keeping = "yes",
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
        )
        self.overlay = HyParView(self.me, config.hyparview, rng)
        self.logs = Logs(config.antientropy.claims_max, self.me)
        self.tree = Plumtree(self.me, config.plumtree, self.logs, self.overlay, rtt_ns=self.swim.rtt_ns)
        self._left = False
        self.members_version = 0  # counts changes of the member table, also those that are no news to observers
        self.repair = AntiEntropy(config.antientropy, self.logs, rng, rtt_ns=self.swim.rtt_ns)
        self.handles = join(
            dict.fromkeys(Swim.handles, self._swim), dict.fromkeys(HyParView.handles, self._for_overlay),
            dict.fromkeys(Plumtree.handles, self._for_tree), dict.fromkeys(AntiEntropy.handles, self._for_repair),
        )  # fmt: skip

    # -- questions ---------------------------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        """This node's own; worth keeping on disk."""
        return self.swim.incarnation

    @property
    def links(self) -> KeysView[NodeId]:
        """Peers linked now."""
        return self.overlay.links.keys()

    def members(self) -> list[MemberView]:
        """Every member, itself included, by name and key."""
        return self.swim.views()

    def resolve(self, name: str) -> list[NodeId]:
        """Members called ``name``, or shown so (``NodeId.short``): those present if any, else those down or left. Of
        one name all are told."""
        return self.called(name) or self.swim.table.named(name)

    def called(self, name: str) -> list[NodeId]:
        """Members called ``name``, or shown so, that are present."""
        return [*filter(self.is_present, self.swim.table.named(name))]

    def forget(self, slot: Slot) -> None:
        """The log ``slot`` is no longer kept by this node."""
        self.logs.forget(slot)
        self.tree.forget(slot)

    def withhold(self, stream: str) -> None:
        """``stream`` is no longer for all members: forget its logs."""
        for slot in [slot for slot in (*self.logs.heads, *self.logs.lacking) if slot.stream == stream]:
            self.forget(slot)
        self.logs.first_fetches.forget(stream.__eq__)

    def is_present(self, node: NodeId) -> bool:
        """Whether ``node`` is a member that is alive or suspect."""
        return self.swim.table.is_present(node)

    def explain(self) -> dict[str, object]:
        """Why things are as they are: plain values for ``gossamer doctor`` and ``node.explain()``."""
        return {
            "membership": self.swim.explain(),
            "overlay": self.overlay.explain(),
            "broadcast": self.tree.explain(),
            "repair": self.repair.explain(),
        }

    # -- the machine -------------------------------------------------------------------------------------------------

    def handle(self, event: Event, now: int) -> list[Effect]:
        if self._left:  # it said goodbye: nothing it learns now is its to tell
            return self.overlay.handle(event, now) if isinstance(event, LinkClosed) else []
        if type(event) is Held:
            slot, source = event.slot, event.source
            if self.logs.asked and (ask := self.logs.asked.get(slot)) and ask.peer == source:
                self.repair.handle(Arriving(ask.peer), now)  # what else a peer sends is no answer
            self.logs.held(slot, event.head, source)
            out = self.tree.on_held(event, now)
            if self.repair.queue:
                out += self.repair.handle(event, now)
            if source is None:
                out += self.repair.watch()  # it may have fallen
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
                    return []  # of a link that ended meanwhile
                return [*self.tree.handle(event, now), *self.repair.watch()]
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
                return [*self.tree.handle(event, now), *self.repair.watch()]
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
                self._left = True
                out = [*self.tree.handle(event, now), *self.repair.handle(event, now)]
                return [*out, *self.overlay.handle(event, now), *self._swim(event, now)]
            case _:
                assert_never(event)

    def _on_timer(self, event: TimerFired, now: int) -> list[Effect]:
        key = event.key
        match key[0] if isinstance(key, tuple) and key else None:
            case "tree":
                return [*self.tree.handle(event, now), *self.repair.watch()]
            case "repair":
                return self.repair.handle(event, now)
            case "overlay":
                self.overlay.ring.health = self.swim.health
                out = self.overlay.handle(event, now)
                for member in self.overlay.ring.take_unreachable():
                    out += self._swim(Unreachable(member), now)
                return out
            case _:
                return self._swim(event, now)

    def _for_overlay(self, event: Received, now: int) -> list[Effect]:
        return [*self._swim(Heard(event.peer), now), *self.overlay.handle(event, now)]

    def _for_tree(self, event: Received, now: int) -> list[Effect]:
        return [*self._swim(Heard(event.peer), now), *self.tree.handle(event, now), *self.repair.watch()]

    def _for_repair(self, event: Received, now: int) -> list[Effect]:
        out, message = self._swim(Heard(event.peer), now), event.message
        if not isinstance(message, Digest) or message.hash == self.logs.digest():
            self.tree.routes.compared(event.peer)
        return [*out, *self.repair.handle(event, now)]

    def _swim(self, event: SwimEvent, now: int) -> list[Effect]:
        """Membership, and what the overlay makes of its changes."""
        out: list[Effect] = []
        version = self.members_version
        for effect in self.swim.handle(event, now):
            if effect.__class__ is MemberChanged or effect.__class__ is MemberForgotten:
                self.members_version += 1
                out += self.overlay.handle(effect, now)
            else:
                out.append(effect)  # type: ignore[arg-type]
        if self.members_version != version:  # only now: of a long list of members not the first dozen are dialled
            out += [*self.overlay.settle(now), *self.tree.tellers.changed()]
        return out
