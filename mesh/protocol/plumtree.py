"""Broadcasts new frames along a spanning tree: Plumtree (Leitão, Pereira, Rodrigues, SRDS 2007).

An eager peer gets a frame at once. A lazy peer gets only an announcement (ihave). If the frame does not follow,
it requests it and becomes eager (graft). A node that gets a frame twice asks the later sender to make it lazy
(prune). So the eager links converge to a tree of shortest paths.

There are six differences from the paper.

1. Each origin has its own tree (``routes.py``). A frame is identified by its log and sequence number, so an ihave has
one entry for each log, and no set of seen messages is needed.

2. In a full mesh the origin pushes to all its links, which takes one hop and causes no duplicates. Other nodes push
only to peers that have grafted, which bypasses a broken link to the origin.

3. In a larger mesh a new tree begins with only ``first_links`` eager links on each node. Otherwise the first frame of
every origin would arrive over every link.

4. A node gets ihaves only from the few peers that it has chosen (``frame_sources.py``).

5. Relayed frames are batched for ``relay_ms``, except the first one after a pause.

6. The tree is optimized by time instead of hops (section 3.8). A peer becomes the parent if its ihave arrives well
before the frame twice in a row.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import islice
from typing import TypeAlias, assert_never, cast, get_args

from gossamer.mesh.base.messages import ENTRIES_MAX, Graft, IHave, Listen, Prune, Want
from gossamer.mesh.protocol.effects import (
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
from gossamer.mesh.protocol.frame_sources import LISTEN, FrameSources, TellersConfig
from gossamer.mesh.protocol.hyparview import HyParView
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.members import MEMBERS_FEW
from gossamer.mesh.protocol.routes import Routes
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId, Origin, origin_of

Event: TypeAlias = (
    LinkUp | LinkClosed | Received | Held | PushRefused | Served | Repeated | Gap | Implied | Spent | Forked
    | TimerFired | Leave
)  # fmt: skip

RELAY = ("tree", "relay")
IHAVE = ("tree", "ihave")
BURST_LOGS = 10  # this many logs that wait to be announced show a write burst: see ``Announcements``


@dataclass(frozen=True, slots=True, kw_only=True)
class PlumtreeConfig:
    """Settings of the broadcast (Plumtree).

    Frames are pushed along a tree. Other links carry announcements (ihave), so that a node can request a frame that
    it missed (graft).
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
            raise ValueError(f"ihave_ms and graft_floor_ms must be > 0, graft_rtts and first_links >= 1, got {self}")


Message: TypeAlias = Graft | IHave | Listen | Prune | Want


class Plumtree:
    """The broadcast protocol of one node. Its state is bounded by the numbers of links, origins and held logs."""

    __slots__ = (
        "_config", "_faster", "_ihaves", "_links", "_logs", "_overlay", "_relayed_at", "_relays", "_rtt_ns",
        "_sources", "_waits", "announcers", "me", "routes",
    )  # fmt: skip

    handles = get_args(Message)

    def __init__(
        self, me: NodeId, config: PlumtreeConfig, logs: Logs, overlay: HyParView, *, rtt_ns: Callable[[NodeId], int]
    ) -> None:
        self.me = me
        self._config = config
        self._logs = logs
        self._overlay = overlay
        self._rtt_ns = rtt_ns
        self._links = overlay.links
        self.announcers = FrameSources(me, config.tellers, logs, overlay)
        self.routes = Routes(me, overlay, first_links=config.first_links, origins_max=config.origins_max)
        self._sources: dict[Slot, NodeId] = {}  # in a full mesh: the peer that delivered each log's newest frame
        self._ihaves = Announcements(config, logs, overlay)
        # For each log with a graft timer: its first announcer, and the time of that ihave.
        self._waits: dict[Slot, tuple[NodeId, int]] = {}
        self._faster: dict[Origin, NodeId] = {}  # the peer whose ihave came well before the origin's last frame
        self._relays: list[Push | Send] = []  # the batch that waits to be relayed
        self._relayed_at = -config.relay_ms * MILLISECOND  # when the last batch was sent

    def explain(self) -> dict[str, object]:
        """Sizes of the tables, as plain values."""
        return {**self.routes.explain(), "waiting": len(self._waits)}

    def handle(self, event: Event, now: int) -> list[Effect]:
        match event:
            case Received():
                if event.peer not in self._links:
                    return []
                return self._on_message(event.peer, cast(Message, event.message), now)
            case TimerFired():
                return self._on_timer(event.key, now)
            case Repeated():
                return self._on_repeated(event.peer, event.slot, event.seq, now)
            case LinkUp(peer):
                self.routes.linked(peer)
                return self.announcers.changed()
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
                return self._expect(peer, [slot], now) if is_news else []
            case Spent(slot, peers):
                return self._on_spent(slot, peers, now)
            case Forked(origin):
                return self._on_forked(origin)
            case Leave():
                # This node may be the only one with these frames, so nothing stays in a batch.
                out = [*self._relay(now), *self._ihaves.flush(now, is_urgent=True)]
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
                # A peer that is behind gets no pushes, so it depends on these ihaves.
                return self._ihaves.flush(now, is_urgent=self.routes.is_behind)
            case ("tree", "listen"):
                return self.announcers.choose()
            case ("tree", "graft", str() as stream, Origin() as origin):
                return self._on_graft_due(Slot(stream, origin), now)
            case _:
                return []

    def _on_link_closed(self, peer: NodeId) -> list[Effect]:
        self.routes.lost(peer)
        self.announcers.lost(peer)
        return self.announcers.changed()

    def _on_forked(self, origin: Origin) -> list[Effect]:
        self.routes.fork(origin)
        out: list[Effect] = [CancelTimer(_graft_timer(slot)) for slot in self._waits if slot.origin == origin]
        self._waits = {slot: wait for slot, wait in self._waits.items() if slot.origin != origin}
        self._faster.pop(origin, None)
        self._sources = {slot: peer for slot, peer in self._sources.items() if slot.origin != origin}
        self._ihaves.pending = {slot: peers for slot, peers in self._ihaves.pending.items() if slot.origin != origin}
        return out

    def forget(self, slot: Slot) -> None:
        """Forget a log that this node no longer keeps. Its graft timer may still fire, which does no harm."""
        self._sources.pop(slot, None)
        self.routes.forget(slot)
        self._ihaves.pending.pop(slot, None)

    # -- pushing -----------------------------------------------------------------------------------------------------

    def on_held(self, held: Held, now: int) -> list[Effect]:
        """Push a new frame to the eager peers, and announce it to the lazy ones. ``Logs`` must know it already."""
        slot = held.slot
        source = held.source
        seq = held.head.seq
        logs = self._logs
        if slot not in logs.heads or (logs.forked and slot.origin in logs.forked):
            return []
        out: list[Effect] = []
        is_relay = source is not None and not self._overlay.is_full_mesh
        if source is not None and not is_relay:
            self._sources[slot] = source
        if self._waits and slot in self._waits and next(logs.holders(slot), None) is None:
            # All that was announced has arrived, so no graft is needed.
            announcer, announced_at = self._waits.pop(slot)
            out.append(CancelTimer(_graft_timer(slot)))
            if source is not None and is_relay:
                out += self._optimize(slot, source, announcer, now - announced_at)
        if not held.size:  # a snapshot, which is only announced
            others = [peer for peer in self._links if peer != slot.origin.node]
            return out + self._ihaves.note(logs.without(others, slot, seq), slot, now)
        eager, lazy = self.routes.to(slot)
        if eager and eager != (source,):  # otherwise this node is a leaf of the tree
            eager = logs.without(eager, slot, seq)
            if eager:
                # In a large mesh the frames of spaces were batched on arrival, and should not wait a second time.
                was_batched = self._overlay.size > MEMBERS_FEW and slot.stream[:1] != TRANSIENT
                if is_relay and not was_batched:
                    out += self._batch(Push(held, eager), now)
                else:
                    out.append(Push(held, eager))
        if lazy:
            if not self._ihaves.pending:
                # ``flush`` leaves out the peers that have the frame. Doing it now can only save setting the timer.
                lazy = logs.without(lazy, slot, seq)
            out += self._ihaves.note(lazy, slot, now)
        return out

    def _batch(self, effect: Push | Send, now: int) -> list[Effect]:
        """Add ``effect`` to the batch. The batch is sent at once after a pause, or if it is full."""
        due = self._relayed_at + self._config.relay_ms * MILLISECOND
        is_first = not self._relays
        self._relays.append(effect)
        if (is_first and now >= due) or len(self._relays) >= self._config.relay_frames_max:
            return self._relay(now)
        return [SetTimer(RELAY, due - now)] if is_first else []

    def _relay(self, now: int) -> list[Effect]:
        """Send the batch, except to peers that have received a frame elsewhere or lost their link meanwhile."""
        relays = self._relays
        self._relays = []
        self._relayed_at = now
        out: list[Effect] = []
        for effect in relays:
            if isinstance(effect, Push):
                slot = effect.held.slot
                seq = effect.held.head.seq
                if slot.origin in self._logs.forked:
                    continue
                if peers := self._logs.without(effect.peers, slot, seq):
                    out.append(Push(effect.held, peers))
            elif effect.peer in self._links:
                out.append(effect)
        return out

    def _optimize(self, slot: Slot, source: NodeId, announcer: NodeId, earlier_ns: int) -> list[Effect]:
        """Make ``announcer`` the parent in place of ``source``, if it was clearly earlier twice in a row."""
        origin = slot.origin
        if announcer == source or announcer not in self._links or earlier_ns < self._config.swap_ms * MILLISECOND:
            self._faster.pop(origin, None)
            return []
        if self._faster.get(origin) != announcer:
            # Once may be chance, such as a pause of the parent.
            if len(self._faster) >= self._config.origins_max:
                del self._faster[next(iter(self._faster))]
            self._faster[origin] = announcer
            return []
        del self._faster[origin]
        return [Send(announcer, Graft(slot.stream, origin, self._logs.head(slot).seq)), Send(source, Prune(origin))]

    def _on_repeated(self, peer: NodeId, slot: Slot, seq: int, now: int) -> list[Effect]:
        """Handle a duplicate frame: prune one of the two peers that pushed it."""
        if peer not in self._links:
            return []
        logs = self._logs
        # Whether the peer seemed to lack the frame. If it is also eager and no batch is waiting, this node has already
        # pushed the frame to it, and the two copies have crossed on the link.
        was_lacking = logs.knows(peer, slot) < seq <= logs.head(slot).seq
        logs.given(peer, slot, seq)
        if not self._overlay.is_full_mesh:
            if logs.is_repaired(slot, seq):
                # The first copy came from anti-entropy, whose requests make no peer eager. So this peer may be the only
                # one that pushes the log to this node, and must not be pruned.
                return []
            has_crossed = was_lacking and not self._relays and self.routes.is_eager(slot.origin, peer)
            self.routes.set(slot.origin, peer, False)  # the peer has another parent, too
            if has_crossed:
                # This node has pushed the same frame to the peer, which takes that duplicate as a prune.
                return []
            return self._batch(Send(peer, Prune(slot.origin)), now)
        source = self._sources.get(slot)
        unwanted = peer
        if peer == slot.origin.node:
            # The direct link is the shortest path, so the peer that relayed the first copy is pruned instead.
            if source is None or source == peer or source not in self._links:
                return []
            unwanted = source
        return [Send(unwanted, Prune(slot.origin))]

    # -- pulling -----------------------------------------------------------------------------------------------------

    def _on_message(self, peer: NodeId, message: Message, now: int) -> list[Effect]:
        match message:
            case IHave():
                return self._expect(peer, self._logs.claims(peer, message.entries), now)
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
        """Send ``peer`` the frames after ``after``, which it has requested."""
        # A forked log has frames beyond its head, which its writer needs in order to repeat them.
        if self._logs.head(slot).seq <= after and slot.origin not in self._logs.forked:
            self.routes.caught_up(peer, slot)
            return []
        # Pushes pause until ``Served``. They take another lane, so they would arrive twice or leave a gap.
        self.routes.missed(peer, slot)
        return [Serve(peer, slot, after)]

    def _expect(self, peer: NodeId, slots: list[Slot], now: int) -> list[Effect]:
        """Start a graft timer for each log that ``peer`` has announced. The frames may still arrive over the tree."""
        out: list[Effect] = []
        for slot in slots:
            if slot not in self._waits:
                self._waits[slot] = peer, now
                out.append(SetTimer(_graft_timer(slot), self._graft_delay_ns(peer)))
        return out

    def _graft_delay_ns(self, peer: NodeId) -> int:
        return max(self._config.graft_floor_ms * MILLISECOND, self._config.graft_rtts * self._rtt_ns(peer))

    def _on_graft_due(self, slot: Slot, now: int) -> list[Effect]:
        if slot not in self._waits:
            return []
        del self._waits[slot]
        holder = next(self._logs.holders(slot), None)
        if holder is None or slot in self._logs.asked:
            return []  # it has arrived or is requested already, and repair retries a request that fails
        return self._graft(*holder, slot, now)

    def _graft(self, peer: NodeId, upto: int, slot: Slot, now: int) -> list[Effect]:
        self._logs.ask(peer, slot, upto, now, is_graft=True)
        return [Send(peer, Graft(slot.stream, slot.origin, self._logs.head(slot).seq))]

    def _on_gap(self, peer: NodeId, slot: Slot, first: int, now: int) -> list[Effect]:
        """Graft without waiting: links keep their order, so the frames before ``first`` were refused or lost."""
        if peer not in self._links or not self._logs.claim(peer, slot, first) or slot in self._logs.asked:
            return []
        return self._graft(peer, first, slot, now)

    def _on_spent(self, slot: Slot, peers: tuple[NodeId, ...], now: int) -> list[Effect]:
        """Request the frames that ``peers`` lack from another neighbour that is known to hold the log."""
        ask = self._logs.asked.get(slot)
        held = self._logs.head(slot).seq
        if ask is not None and ask.peer not in peers:
            return []
        self._logs.unask(slot)
        for peer in self._links:
            peer_seq = self._logs.knows(peer, slot)
            if peer not in peers and (peer_seq > held or (peer_seq and peer == slot.origin.node)):
                return self._graft(peer, max(peer_seq, held + 1), slot, now)
        return []

    # -- listening ---------------------------------------------------------------------------------------------------

    def _on_listen(self, peer: NodeId, on: bool, of: bytes, now: int) -> list[Effect]:
        """Start or stop sending ihaves to ``peer``."""
        self.routes.listens(peer, of if on else None)
        if not on:
            return []
        # The peer learns of missed frames by comparing digests. Those omit the logs of topics, so announce them now.
        out: list[Effect] = []
        for slot, head in self._logs.heads.items():
            is_asked = slot.stream.startswith(TRANSIENT) and of in (b"", slot.origin.node)
            if is_asked and self._logs.knows(peer, slot) < head.seq:
                out += self._ihaves.note((peer,), slot, now)
        return out


class Announcements:
    """Collects the logs that have grown, and decides when lazy peers get an ihave for them.

    When many nodes write at once (a write burst), a change that depends on a missing one reveals the gap sooner than an
    ihave would (``Implied``). So a burst is announced less often. While it continues in a single space, each ihave also
    names only a few of its logs.

    Invariant: the timer is set while ``pending`` is not empty.
    """

    __slots__ = ("_config", "_grown", "_is_burst", "_logs", "_overlay", "_sent_at", "pending")

    def __init__(self, config: PlumtreeConfig, logs: Logs, overlay: HyParView) -> None:
        self._config = config
        self._logs = logs
        self._overlay = overlay
        self.pending: dict[Slot, tuple[NodeId, ...]] = {}  # the peers to notify of each log, oldest log first
        self._sent_at = 0  # when the last ihaves were sent
        self._is_burst = False  # whether those were for a write burst
        self._grown = 0  # how often a log has grown since then

    def note(self, peers: tuple[NodeId, ...], slot: Slot, now: int) -> list[Effect]:
        """Schedule an ihave for ``slot`` to ``peers``."""
        if not peers:
            return []
        self._grown += 1
        noted = self.pending.get(slot)
        if noted is not None:
            if noted != peers:
                self.pending[slot] = (*dict.fromkeys(noted + peers),)
            return []
        self.pending[slot] = peers
        logs = len(self.pending)
        if logs > 2 or (logs == 2 and self._overlay.size <= MEMBERS_FEW):
            return []
        # The first log sets the timer. In a large mesh the second one postpones it: each hop batches the frames of a
        # burst, and an ihave that overtook them would cause them to be sent twice.
        after_ms = self._config.ihave_ms if logs == 1 else self._config.ihave_every_ms
        return [SetTimer(IHAVE, max(after_ms * MILLISECOND, self._sent_at + self._every_ns - now))]

    @property
    def _every_ns(self) -> int:
        """The least time between two ihaves."""
        every_ms = self._config.ihave_crowd_ms if self._is_burst else self._config.ihave_every_ms
        return every_ms * MILLISECOND * (1 if self._overlay.is_full_mesh else self._config.tellers.apart)

    def flush(self, now: int, *, is_urgent: bool) -> list[Effect]:
        """Send the ihaves that are due. With ``is_urgent``, no log is postponed."""
        has_paused = now - self._sent_at > self._every_ns + self._config.ihave_every_ms * MILLISECOND
        burst_continues = self._is_burst and self._grown >= BURST_LOGS and not has_paused
        streams = {stream for stream, _ in self.pending}
        is_many = self._overlay.size > MEMBERS_FEW and len(self.pending) >= BURST_LOGS
        self._is_burst = is_many and not any(stream.startswith(TRANSIENT) for stream in streams)
        self._sent_at = now
        self._grown = 0
        if burst_continues and self._is_burst and len(streams) == 1 and not is_urgent:
            due = {slot: self.pending.pop(slot) for slot in [*islice(self.pending, BURST_LOGS)]}
        else:
            due = self.pending
            self.pending = {}
        out: list[Effect] = [
            Send(peer, IHave(entries[at : at + ENTRIES_MAX]))
            for peer, entries in self._logs.news(due).items()
            for at in range(0, len(entries), ENTRIES_MAX)
        ]
        return [*out, SetTimer(IHAVE, self._every_ns)] if self.pending else out


def _graft_timer(slot: Slot) -> tuple[str, str, str, Origin]:
    return "tree", "graft", slot.stream, slot.origin
