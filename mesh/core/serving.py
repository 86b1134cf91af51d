"""Sends frames to peers: new ones at once, and requested ones and snapshots as fast as the links allow.

A snapshot may be as large as the space, so it is only offered, and the peer requests its chunks and blocks by digest
(``snapshot_offers.py``). Requested frames of that space wait until the peer is done, since they cannot be applied
without the snapshot, and would be sent again after each interruption. A large frame is only offered too
(``frame_parts.py``).
"""

from collections import deque
from collections.abc import Callable, Mapping

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import OPEN_OFFERS_MAX, BlockRequest, FrameRequest, SnapshotDone
from gossamer.mesh.base.wire import frame_or_offer
from gossamer.mesh.core.frame_parts import FrameParts
from gossamer.mesh.core.snapshot_offers import Messages, SnapshotOffers
from gossamer.mesh.messaging.topics.topic import Topics
from gossamer.mesh.protocol.effects import Event, Held, PushRefused, Served, Slot
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.spaces import Spaces
from gossamer.transport.base import Env, Lane, Link
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import is_large, parse_stub
from gossamer.transport.identity import NodeId

READ_BYTES = 64 << 10  # from the journal at a time, per peer
TURN_BYTES = 256 << 10  # sent to a peer before the loop gets a turn: a few milliseconds
FRAME_EXTRA_BYTES = 1 << 10  # added to the size of each frame, since small ones cost time by their number
ANSWERS_MAX = 4 * OPEN_OFFERS_MAX  # responses that wait for one peer; its further requests are ignored, and time out


class Serving:
    """Keeps one queue for each peer. ``feed`` receives ``Served`` when all of a requested log has been sent."""

    def __init__(
        self,
        env: Env,
        *,
        links: Mapping[NodeId, Link],
        spaces: Spaces,
        topics: Topics,
        feed: Callable[[Event], None],
        send: Callable[[NodeId, Lane, bytes], bool],
    ) -> None:
        self._env = env
        self._links = links
        self._spaces = spaces
        self._topics = topics
        self._feed = feed
        self._send = send  # also reaches a member without a link
        self._allows = spaces.holders.audience.allows  # whether a peer may have a stream
        self._verifier = spaces.reception.verifier
        self._queues: dict[NodeId, _PeerQueue] = {}
        self._offers = SnapshotOffers(env, on_expired=self.go)
        self._parts = FrameParts(env, spaces.logs)
        self.handles: Handled = {
            BlockRequest: self._on_request,
            SnapshotDone: self._on_done,
            FrameRequest: self._on_frame_request,
        }

    @property
    def waiting(self) -> int:
        """Frames to send and logs to read, for all peers."""
        return sum(len(queue.ready) + len(queue.wanted) for queue in self._queues.values())

    def push(self, held: Held, peers: tuple[NodeId, ...]) -> None:
        """Send a new frame to ``peers``. A peer whose lane is full is reported, and has to request the frame later."""
        source = self._topics if self._topics.holds(held.slot) else self._spaces.logs
        raw = source.frame_at(held.slot, held.first)
        if raw is not None:
            raw = frame_or_offer(raw)
        for peer in peers:
            if (link := self._links.get(peer)) is None:
                continue
            if self._verifier.is_handing_on:
                link.gather()  # more frames are about to be relayed, so the link sends them together
            if raw is None or not link.try_send(Lane.BROADCAST, raw):
                self._feed(PushRefused(peer, held.slot, held.head))

    def serve(self, peer: NodeId, slot: Slot, after: int) -> None:
        """Send ``peer`` the frames of ``slot`` that follow ``after``. This replaces an earlier request for that log."""
        queue = self._queues.setdefault(peer, _PeerQueue())
        if slot in queue.deferred.get(slot.stream, ()):
            del queue.deferred[slot.stream]  # the peer's fetch has ended, so it asks again for all these logs
        queue.wanted[slot] = after
        self.go(peer)

    def send_snapshot(self, peer: NodeId, stream: str, whole: PieceReader) -> None:
        """Send a snapshot that answers no ``Want``. If the peer has too many, it is dropped until a retry."""
        queue = self._queues.setdefault(peer, _PeerQueue())
        if self._offers.has_capacity(peer) and len(queue.answers) < ANSWERS_MAX:
            _, offer = self._offers.open(peer, stream, self._spaces.logs.replica_of(stream), whole)
            queue.answers.append(offer)
            self.go(peer)
        else:
            whole.close()

    def _on_request(self, peer: NodeId, request: BlockRequest) -> None:
        if not self._allows(peer, request.stream):
            self._offers.end(peer, request.stream)  # the answer is then the same as for a space that does not exist
        queue = self._queues.setdefault(peer, _PeerQueue())
        if len(queue.answers) < ANSWERS_MAX:
            queue.answers.append(self._offers.answer(peer, request))
            self.go(peer)

    def _on_frame_request(self, peer: NodeId, request: FrameRequest) -> None:
        try:
            stub = parse_stub(request.stub)
        except FrameInvalid:
            return  # as for any other frame that this node lacks
        if not self._allows(peer, stub.stream):
            return
        queue = self._queues.setdefault(peer, _PeerQueue())
        if len(queue.answers) < ANSWERS_MAX:
            queue.answers.append(self._parts.answer(stub, request.offset))
            self.go(peer)

    def _on_done(self, peer: NodeId, message: SnapshotDone) -> None:
        """End an offer, and send the frames that follow its snapshot."""
        self._offers.end(peer, message.stream)
        queue = self._queues.get(peer)
        if queue is None:
            return
        deferred = queue.deferred.pop(message.stream, {})
        if message.wants_frames:
            for slot, after in deferred.items():
                queue.wanted.setdefault(slot, max(after, self._spaces.logs.floor_of(slot)))
        self.go(peer)

    def lost(self, peer: NodeId) -> None:
        """Drop the queue of ``peer``, whose link has ended or which is offline."""
        self._queues.pop(peer, None)

    def close(self) -> None:
        self._queues.clear()
        self._offers.close()
        self._parts.close()

    def go(self, peer: NodeId) -> None:
        """Send until the lane is full, or nothing is left. Each turn sends ``TURN_BYTES``."""
        queue = self._queues.get(peer)
        if queue is None or queue.sent >= TURN_BYTES:
            return
        while queue.sent < TURN_BYTES:
            if queue.ready:
                if not self._send(peer, Lane.SYNC, queue.ready[0]):
                    return
                queue.sent += FRAME_EXTRA_BYTES + len(queue.ready.popleft())
            elif queue.answers:
                answer = next(queue.answers[0], b"")
                if answer is None:
                    queue.sent = TURN_BYTES
                elif answer:
                    queue.ready.append(answer)
                else:
                    queue.answers.popleft()
            elif (slot := self._next_wanted(peer, queue)) is not None:
                self._read(peer, queue, slot, queue.wanted.pop(slot))
            else:
                return
        self._env.call_at(self._env.mono(), lambda: self._next_turn(peer, queue))

    def _next_wanted(self, peer: NodeId, queue: _PeerQueue) -> Slot | None:
        """Return the next log to read. One that needs a further offer waits while ``peer`` has too many."""
        if self._offers.has_capacity(peer):
            return next(iter(queue.wanted), None)
        for slot, after in queue.wanted.items():
            if self._offers.is_open(peer, slot.stream) or after >= self._spaces.logs.floor_of(slot):
                return slot
        return None

    def _next_turn(self, peer: NodeId, queue: _PeerQueue) -> None:
        queue.sent = 0
        self.go(peer)

    def _read(self, peer: NodeId, queue: _PeerQueue, slot: Slot, after: int) -> None:
        """Queue the next frames of a log, or start a snapshot if those frames are no longer stored."""
        if self._topics.holds(slot):
            frames, last = self._topics.serve(slot, after, READ_BYTES)
        elif not self._allows(peer, slot.stream):
            return
        elif slot.stream in queue.deferred:
            if slot in self._spaces.logs or self._spaces.logs.floor_of(slot):  # a peer could invent any number of logs
                queue.deferred[slot.stream][slot] = after
                _, answered = queue.snapshots[slot.stream]
                answered[slot] = None
            return
        else:
            found = self._spaces.logs.frames_after(slot, after, READ_BYTES)
            if found is None:
                self._replace_frames(peer, queue, slot)
                return
            frames = found
            last = self._spaces.logs.last_of(found[-1]) if found else after
        if any(map(is_large, frames)):
            # The peer could not apply what follows yet, so it asks for that once it has the frame.
            queue.ready.extend(map(frame_or_offer, frames))
            self._feed(Served(peer, slot, last))
        elif frames:
            queue.ready.extend(frames)
            queue.wanted[slot] = last
        else:
            self._feed(Served(peer, slot, after))

    def _replace_frames(self, peer: NodeId, queue: _PeerQueue, slot: Slot) -> None:
        """Send a snapshot in place of the compacted frames of a log, and then its other frames."""
        logs = self._spaces.logs
        whole = logs.snapshot(slot.stream)
        replaced = logs.floor_of(slot)
        self._begin(peer, queue, slot, whole)
        queue.deferred.get(slot.stream, queue.wanted)[slot] = replaced

    def _begin(self, peer: NodeId, queue: _PeerQueue, slot: Slot, whole: PieceReader) -> None:
        """Send the stream's snapshot in answer to a request for ``slot``, unless the peer was just sent it.

        A snapshot covers all logs of its stream, so requests for the other logs do not send it again. A second request
        for the same log does, since it shows that the peer still lacks the snapshot.
        """
        known, slots = queue.snapshots.get(slot.stream, (b"", {}))
        if known == whole.mark and slot not in slots:
            slots[slot] = None
            whole.close()
            return
        mark, offer = self._offers.open(peer, slot.stream, self._spaces.logs.replica_of(slot.stream), whole)
        queue.answers.append(offer)
        queue.deferred[slot.stream] = {}
        queue.snapshots[slot.stream] = mark, {slot: None}


class _PeerQueue:
    """What one peer has requested. The order is ``ready``, ``answers``, ``wanted``."""

    __slots__ = ("answers", "deferred", "ready", "sent", "snapshots", "wanted")

    def __init__(self) -> None:
        self.wanted: dict[Slot, int] = {}  # logs to read, each with the position after which to continue
        self.deferred: dict[str, dict[Slot, int]] = {}  # the same by stream, while the peer fetches its snapshot
        self.answers: deque[Messages] = deque()  # offers, and the answers to requests for blocks and parts
        self.ready: deque[bytes] = deque()  # frames that have been read
        self.sent = 0  # bytes since the last pause; at ``TURN_BYTES`` it pauses until the next turn of the loop
        # By stream: the id of the last snapshot for this peer, and the logs whose requests it has answered.
        self.snapshots: dict[str, tuple[bytes, dict[Slot, None]]] = {}
