"""Broadcast of new frames: Plumtree (Leitão, Pereira, Rodrigues, SRDS 2007), with a tree for every origin.

An eager peer gets a frame at once, a lazy one is told by *ihave* and pulls (*graft*) what did not come by itself.
Beyond the paper: a message is known by (origin, stream, sequence), so *ihave* is one entry a log however many frames,
and nothing seen has to be remembered. While the mesh is small an origin's own frames are eager to all its links, one
hop and no duplicates, and relays are lazy but for peers that grafted: so a cut direct link is bypassed at once.

The first frame of an origin goes down no tree yet: it would come by every link, a dozen times. So above a full mesh
each node hands it on by a few links only (``first_links``), which are another choice for every origin, and the others
begin as lazy ones.

Nor does every lazy link carry *ihave* (``announcements.py``), but only those that the other end listens to
(``frame_sources.py``).

A relay gathers: the first frame after a quiet moment goes on at once, and what follows within ``relay_ms`` leaves
together, to who did not bring it meanwhile. In a large mesh frames of spaces were gathered as they came in, and go on.

A second copy is answered by *prune*, unless it crossed ours on the link: then both ends stop by themselves. Nor is a
peer pruned whose frame repair fetched first, since repair makes no new parent.

Who brought a frame first stays the parent in that origin's tree, so a fresh tree is one of shortest paths. It is kept
so (the paper's section 3.8, by time instead of hops): a peer whose *ihave* comes clearly before the payload, twice
running, takes the parent's place.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import TypeAlias, assert_never, cast, get_args

from mesh.base.messages import Graft, IHave, Listen, Prune, Want
from mesh.protocol.announcements import IHAVE, Announcements
from mesh.protocol.effects import (
    TRANSIENT,
    CancelTimer,
    Effect,
    Forked,
    Gap,
    Held,
    Implied,
    Leave,
    LinkClosed,
    LinkUp,
    Push,
    PushRefused,
    Received,
    Repeated,
    Send,
    Serve,
    Served,
    SetTimer,
    Slot,
    Spent,
    TimerFired,
    slot_of,
)  # fmt: skip
from mesh.protocol.frame_sources import LISTEN, FrameSources, TellersConfig
from mesh.protocol.hyparview import HyParView
from mesh.protocol.logs import Logs
from mesh.protocol.members import MEMBERS_FEW
from mesh.protocol.routes import Routes
from mesh.transport.base import MILLISECOND
from mesh.transport.identity import NodeId, Origin, origin_of

Event: TypeAlias = (
    LinkUp | LinkClosed | Received | Held | PushRefused | Served | Repeated | Gap | Implied | Spent | Forked
    | TimerFired | Leave
)  # fmt: skip

RELAY = ("tree", "relay")


@dataclass(frozen=True, slots=True, kw_only=True)
class PlumtreeConfig:
    """Settings of the broadcast (Plumtree).

    Frames are pushed along a tree. Other links carry announcements (*ihave*), so that a node can request a frame that
    it missed (*graft*).
    """

    # Milliseconds for which frames are batched before they are relayed. A single frame after a pause is relayed at
    # once.
    relay_ms: int = 1
    # Frames in one such batch. A full batch is relayed at once.
    relay_frames_max: int = 256
    # Milliseconds for which an announcement is delayed, so that it covers a burst of frames. The default is
    # iroh-gossip's.
    ihave_ms: int = 5
    # Milliseconds between the announcements that a node receives, from all peers together, under steady writing.
    ihave_every_ms: int = 50
    # Replaces `ihave_every_ms` while many nodes write to spaces, since their changes refer to each other.
    ihave_crowd_ms: int = 200
    # A peer becomes the parent in the tree if twice in a row it announces a frame this many milliseconds before the
    # frame arrives. The default is an estimate.
    swap_ms: int = 10
    # Links to which the first frame of an unknown log is pushed. With the default, one node in 150 misses it and
    # requests it.
    first_links: int = 5
    # Round-trip times to wait for an announced frame before requesting it. The default is an estimate.
    graft_rtts: int = 3
    # The shortest such wait, in milliseconds. On a LAN, three round trips are shorter than a pause of a busy
    # interpreter.
    graft_floor_ms: int = 20
    # Logs whose broadcast tree is remembered. Beyond that, the oldest returns to the default tree.
    origins_max: int = 4096
    # The choice of the peers that send announcements to this node.
    tellers: TellersConfig = field(default_factory=TellersConfig)

    def __post_init__(self) -> None:
        if self.ihave_ms <= 0 or self.graft_floor_ms <= 0 or min(self.graft_rtts, self.first_links) < 1:
            raise ValueError(f"need ihave_ms, graft_floor_ms > 0 and graft_rtts, first_links >= 1, got {self}")


Message: TypeAlias = Graft | IHave | Listen | Prune | Want


class Plumtree:
    """Who gets which origin's frames at once, and who is only told. State bounded by links, origins and held logs."""

    __slots__ = (
        "_config", "_faster", "_ihaves", "_links", "_logs", "_overlay", "_relayed_at", "_relays", "_rtt_ns",
        "_sources", "_waits", "me", "routes", "tellers",
    )  # fmt: skip

    handles = get_args(Message)

    def __init__(
        self, me: NodeId, config: PlumtreeConfig, logs: Logs, overlay: HyParView, *, rtt_ns: Callable[[NodeId], int]
    ) -> None:
        self.me, self._config, self._logs, self._overlay, self._rtt_ns = me, config, logs, overlay, rtt_ns
        self._links = overlay.links
        self.tellers = FrameSources(me, config.tellers, logs, overlay)
        self.routes = Routes(me, overlay, first_links=config.first_links, origins_max=config.origins_max)
        self._sources: dict[Slot, NodeId] = {}  # who brought the newest frame of a log first
        self._ihaves = Announcements(config, logs, overlay)
        self._waits: dict[Slot, tuple[NodeId, int]] = {}  # graft timers set: who told of it first, and when
        self._faster: dict[Origin, NodeId] = {}  # whose ihave came clearly before the payload last time
        self._relays: list[Push | Send] = []  # gathered: what leaves with the next relay
        self._relayed_at = -config.relay_ms * MILLISECOND  # when one left last

    def explain(self) -> dict[str, object]:
        """Sizes of the tables, as plain values."""
        return {**self.routes.explain(), "waiting": len(self._waits)}

    def handle(self, event: Event, now: int) -> list[Effect]:
        match event:
            case Received():
                return (
                    self._on_message(event.peer, cast(Message, event.message), now) if event.peer in self._links else []
                )
            case TimerFired():
                return self._on_timer(event.key, now)
            case Repeated():
                return self._on_repeated(event.peer, event.slot, event.seq, now)
            case LinkUp(peer):
                self.routes.linked(peer)
                return self.tellers.changed()
            case LinkClosed(peer):
                return self._on_link_closed(peer)
            case PushRefused(peer, slot):
                if peer not in self._links:
                    return []
                self.routes.missed(peer, slot)
                return self._ihaves.note((peer,), slot, now)
            case Served(peer, slot, seq):
                self.routes.caught_up(peer, slot)
                self._logs.given(peer, slot, seq)
                return []
            case Held():
                return self.on_held(event, now)
            case Gap(peer, slot, first):
                return self._on_gap(peer, slot, first, now)
            case Implied(peer, slot, seq):
                is_news = not self._overlay.is_full_mesh and self._logs.claim(peer, slot, seq)
                return self._await(peer, [slot], now) if is_news else []
            case Spent(slot, peers):
                return self._on_spent(slot, peers, now)
            case Forked(origin):
                return self._on_forked(origin)
            case Leave():
                out = [*self._relay(now), *self._ihaves.tell(now, is_owed=True)]
                out += map(CancelTimer, (RELAY, IHAVE, LISTEN, *map(_graft_timer, self._waits)))
                self._waits = {}
                return out
            case _:
                assert_never(event)

    def _on_timer(self, key: Hashable, now: int) -> list[Effect]:
        match key:
            case ("tree", "relay"):
                return self._relay(now)
            case ("tree", "ihave"):
                return self._ihaves.tell(now, is_owed=self.routes.is_behind)
            case ("tree", "listen"):
                return self.tellers.choose()
            case ("tree", "graft", str() as stream, Origin() as origin):
                return self._on_graft_due(Slot(stream, origin), now)
            case _:
                return []

    def _on_link_closed(self, peer: NodeId) -> list[Effect]:
        self.routes.lost(peer)
        self.tellers.lost(peer)
        return self.tellers.changed()

    def _on_forked(self, origin: Origin) -> list[Effect]:
        self.routes.fork(origin)
        out: list[Effect] = [CancelTimer(_graft_timer(slot)) for slot in self._waits if slot.origin == origin]
        self._waits = {slot: each for slot, each in self._waits.items() if slot.origin != origin}
        self._faster.pop(origin, None)
        self._sources = {slot: peer for slot, peer in self._sources.items() if slot.origin != origin}
        self._ihaves.pending = {slot: peers for slot, peers in self._ihaves.pending.items() if slot.origin != origin}
        return out

    def forget(self, slot: Slot) -> None:
        """A log is no longer kept here; nothing of it is remembered. Its graft timer may still ring."""
        self._sources.pop(slot, None)
        self.routes.forget(slot)
        self._ihaves.pending.pop(slot, None)

    # -- pushing -----------------------------------------------------------------------------------------------------

    def on_held(self, held: Held, now: int) -> list[Effect]:
        """A log grew, and ``Logs`` knows: also that its source has it."""
        slot, source, seq, logs = held.slot, held.source, held.head.seq, self._logs
        if slot not in logs.heads or (logs.forked and slot.origin in logs.forked):
            return []
        out: list[Effect] = []
        is_relay = source is not None and not self._overlay.is_full_mesh
        if source is not None and not is_relay:
            self._sources[slot] = source
        if self._waits and slot in self._waits and next(logs.holders(slot), None) is None:
            teller, told = self._waits.pop(slot)
            out.append(CancelTimer(_graft_timer(slot)))
            if source is not None and is_relay:
                out += self._compare(slot, source, teller, now - told)
        if not held.size:  # a snapshot came: nothing to push
            others = [peer for peer in self._links if peer != slot.origin.node]
            return out + self._ihaves.note(logs.without(others, slot, seq), slot, now)
        eager, lazy = self.routes.to(slot)
        if eager and eager != (source,) and (eager := logs.without(eager, slot, seq)):  # else it is a leaf of the tree
            was_gathered = self._overlay.size > MEMBERS_FEW and slot.stream[:1] != TRANSIENT  # as it came in
            out += self._soon(Push(held, eager), now) if is_relay and not was_gathered else [Push(held, eager)]
        if lazy:
            out += self._ihaves.note(lazy if self._ihaves.pending else logs.without(lazy, slot, seq), slot, now)
        return out

    def _soon(self, effect: Push | Send, now: int) -> list[Effect]:
        """Perform it now after a quiet moment, else with what comes within the next."""
        due = self._relayed_at + self._config.relay_ms * MILLISECOND
        is_first = not self._relays
        self._relays.append(effect)
        if (is_first and now >= due) or len(self._relays) >= self._config.relay_frames_max:
            return self._relay(now)
        return [SetTimer(RELAY, due - now)] if is_first else []

    def _relay(self, now: int) -> list[Effect]:
        """What was gathered: each frame to who did not bring it meanwhile."""
        relays, self._relays, self._relayed_at = self._relays, [], now
        out: list[Effect] = []
        for each in relays:
            if isinstance(each, Push):
                slot, seq = each.held.slot, each.held.head.seq
                if slot.origin in self._logs.forked:
                    continue
                if peers := self._logs.without(each.peers, slot, seq):
                    out.append(Push(each.held, peers))
            elif each.peer in self._links:
                out.append(each)
        return out

    def _compare(self, slot: Slot, source: NodeId, teller: NodeId, earlier_ns: int) -> list[Effect]:
        """``teller`` had the frame so much before ``source`` brought it: the second time running it takes its place."""
        origin = slot.origin
        if teller == source or teller not in self._links or earlier_ns < self._config.swap_ms * MILLISECOND:
            self._faster.pop(origin, None)
            return []
        if self._faster.get(origin) != teller:
            if len(self._faster) >= self._config.origins_max:
                del self._faster[next(iter(self._faster))]
            self._faster[origin] = teller
            return []
        del self._faster[origin]
        return [Send(teller, Graft(slot.stream, origin, self._logs.head(slot).seq)), Send(source, Prune(origin))]

    def _on_repeated(self, peer: NodeId, slot: Slot, seq: int, now: int) -> list[Effect]:
        """Two peers push the same: the later one shall stop. In a full mesh the origin itself is never the one."""
        if peer not in self._links:
            return []
        logs = self._logs
        was_lacking = logs.knows(peer, slot) < seq <= logs.head(slot).seq  # as far as was known when it was pushed
        logs.given(peer, slot, seq)
        if not self._overlay.is_full_mesh:
            if logs.is_repaired(slot, seq):
                return []  # the other copy was asked for once: who pushed this one is still needed
            has_crossed = was_lacking and not self._relays and self.routes.is_eager(slot.origin, peer)
            self.routes.set(slot.origin, peer, False)  # it had this from somebody else, too
            return [] if has_crossed else self._soon(Send(peer, Prune(slot.origin)), now)  # our copy says the same
        source = self._sources.get(slot)
        unwanted = peer
        if peer == slot.origin.node:
            if source is None or source == peer or source not in self._links:
                return []
            unwanted = source
        return [Send(unwanted, Prune(slot.origin))]

    # -- pulling -----------------------------------------------------------------------------------------------------

    def _on_message(self, peer: NodeId, message: Message, now: int) -> list[Effect]:
        match message:
            case IHave():
                return self._await(peer, self._logs.claims(peer, message.entries), now)
            case Prune():
                self.routes.set(origin_of(message.origin), peer, False)
                return []
            case Graft(stream, origin, after):
                slot = slot_of(stream, origin)
                self.routes.set(slot.origin, peer, True)
                return self._serve(peer, slot, after)
            case Want(stream, origin, after):
                return self._serve(peer, slot_of(stream, origin), after)
            case Listen(on, of):
                return self._on_listen(peer, on, of, now)
            case _:
                assert_never(message)

    def _serve(self, peer: NodeId, slot: Slot, after: int) -> list[Effect]:
        """``peer`` pulls. Once it is served it is in step again; until then a push would come twice, or too early."""
        if self._logs.head(slot).seq <= after:
            self.routes.caught_up(peer, slot)
            return []
        self.routes.missed(peer, slot)
        return [Serve(peer, slot, after)]

    def _await(self, peer: NodeId, slots: list[Slot], now: int) -> list[Effect]:
        """``peer`` holds more of these: graft what does not come by itself."""
        out: list[Effect] = []
        for slot in slots:
            if slot not in self._waits:
                self._waits[slot] = peer, now
                out.append(SetTimer(_graft_timer(slot), self._patience(peer)))
        return out

    def _patience(self, peer: NodeId) -> int:
        return max(self._config.graft_floor_ms * MILLISECOND, self._config.graft_rtts * self._rtt_ns(peer))

    def _on_graft_due(self, slot: Slot, now: int) -> list[Effect]:
        if slot not in self._waits:
            return []
        del self._waits[slot]
        holder = next(self._logs.holders(slot), None)
        if holder is None or slot in self._logs.asked:
            return []  # it came, or is on its way; repair watches over what was asked
        return self._graft(*holder, slot, now)

    def _graft(self, peer: NodeId, upto: int, slot: Slot, now: int) -> list[Effect]:
        self._logs.ask(peer, slot, upto, now, is_graft=True)
        return [Send(peer, Graft(slot.stream, slot.origin, self._logs.head(slot).seq))]

    def _on_gap(self, peer: NodeId, slot: Slot, first: int, now: int) -> list[Effect]:
        """What is pushed should follow what is held: the frames between were refused or lost with a link."""
        if peer not in self._links or not self._logs.claim(peer, slot, first) or slot in self._logs.asked:
            return []
        return self._graft(peer, first, slot, now)

    def _on_spent(self, slot: Slot, peers: tuple[NodeId, ...], now: int) -> list[Effect]:
        """Ask another neighbour that has it, as far as is known: a newcomer is told of before its elders, sometimes."""
        ask, held = self._logs.asked.get(slot), self._logs.head(slot).seq
        if ask is not None and ask.peer not in peers:
            return []
        self._logs.unask(slot)
        for peer in self._links:
            knows = self._logs.knows(peer, slot)
            if peer not in peers and (knows > held or (knows and peer == slot.origin.node)):
                return self._graft(peer, max(knows, held + 1), slot, now)
        return []

    # -- listening ---------------------------------------------------------------------------------------------------

    def _on_listen(self, peer: NodeId, on: bool, of: bytes, now: int) -> list[Effect]:
        """Repair compares the logs that last; of transient ones it is told here."""
        self.routes.listens(peer, of if on else None)
        if not on:
            return []
        out: list[Effect] = []
        for slot, head in self._logs.heads.items():
            is_asked = slot.stream.startswith(TRANSIENT) and of in (b"", slot.origin.node)
            if is_asked and self._logs.knows(peer, slot) < head.seq:
                out += self._ihaves.note((peer,), slot, now)
        return out


def _graft_timer(slot: Slot) -> tuple[str, str, str, Origin]:
    return "tree", "graft", slot.stream, slot.origin
