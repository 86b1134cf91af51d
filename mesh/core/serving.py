"""Sends frames to peers: new ones at once, and requested ones and snapshots as fast as the links allow.

A snapshot may be as large as the space, so it is only offered, and the peer requests its chunks and blocks by digest
(``snapshot_offers.py``). Requested frames of that space wait until the peer is done, since they cannot be applied
without the snapshot, and would be sent again after each interruption.

A member of 0.5 gets the snapshot in parts instead: a first window, and the rest as it pulls them. The blocks that it
lacks follow in a second transfer. A ``PieceReader`` is the content of one transfer, which is read part by part. Such a
member also gets a snapshot in place of frames that it cannot read (``replica/joining/format_5.py``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial

from mesh.base.dispatch import Handled
from mesh.base.messages import (
    OPEN_OFFERS_MAX,
    PARTS_AHEAD,
    BlockRequest,
    BlocksWant,
    SnapshotDone,
    SnapshotPart,
    SnapshotPull,
)
from mesh.base.wire import encode
from mesh.core.snapshot_offers import Messages, SnapshotOffers
from mesh.messaging.topics.topic import Topics
from mesh.protocol.effects import Event, Held, PushRefused, Served, Slot
from mesh.protocol.members import MemberTable
from mesh.state.disk.pieces import PieceReader
from mesh.state.spaces import Spaces
from mesh.transport.base import SECOND, Env, Lane, Link, StorageFault, Timer
from mesh.transport.identity import NodeId

READ_BYTES = 64 << 10  # from the journal at a time, per peer
TURN_BYTES = 256 << 10  # sent to a peer before the loop gets a turn: a few milliseconds
FRAME_EXTRA_BYTES = 1 << 10  # added to the size of each frame, since small ones cost time by their number
PULL_TIMEOUT_NS = 30 * SECOND  # a transfer without a pull ends after this time; the next request starts it again
ANSWERS_MAX = 4 * OPEN_OFFERS_MAX  # responses that wait for one peer; its further requests are ignored, and time out
OFFERS_SINCE = 5  # the first version of the protocol with ``SnapshotOffer``


class Serving:
    """Keeps one queue for each peer. ``feed`` receives ``Served`` when all of a requested log has been sent."""

    def __init__(
        self,
        env: Env,
        *,
        links: Mapping[NodeId, Link],
        members: MemberTable,
        spaces: Spaces,
        topics: Topics,
        feed: Callable[[Event], None],
        send: Callable[[NodeId, Lane, bytes], bool],
    ) -> None:
        self._env = env
        self._links = links
        self._members = members
        self._spaces = spaces
        self._topics = topics
        self._feed = feed
        self._send = send  # also reaches a member without a link
        self._allows = spaces.holders.audience.allows  # whether a peer may have a stream
        self._verifier = spaces.reception.verifier
        self._queues: dict[NodeId, _PeerQueue] = {}
        self._transfers = 0  # the number of the latest one
        self._offers = SnapshotOffers(env, on_expired=self.go)
        self.handles: Handled = {
            BlockRequest: self._on_request,
            SnapshotDone: self._on_done,
            SnapshotPull: self._on_pull,
            BlocksWant: self._on_blocks_wanted,
        }

    @property
    def waiting(self) -> int:
        """Frames to send and logs to read, for all peers."""
        return sum(len(queue.ready) + len(queue.wanted) for queue in self._queues.values())

    def push(self, held: Held, peers: tuple[NodeId, ...]) -> None:
        """Send a new frame to ``peers``. A peer whose lane is full is reported, and has to request the frame later."""
        source = self._topics if self._topics.holds(held.slot) else self._spaces.logs
        raw = source.frame_at(held.slot, held.first)
        is_packed = held.first <= self._spaces.logs.last_packed(held.slot)
        for peer in peers:
            if (link := self._links.get(peer)) is None:
                continue
            if self._verifier.is_handing_on:
                link.gather()  # more frames are about to be relayed, so the link sends them together
            is_unreadable = is_packed and not self._members.is_up_to_date(peer)
            if raw is None or is_unreadable or not link.try_send(Lane.BROADCAST, raw):
                self._feed(PushRefused(peer, held.slot, held.head))

    def serve(self, peer: NodeId, slot: Slot, after: int) -> None:
        """Send ``peer`` the frames of ``slot`` that follow ``after``. This replaces an earlier request for that log."""
        queue = self._queues.setdefault(peer, _PeerQueue())
        sending = queue.sending
        if sending is not None and sending.is_stalled:
            _, served_slots = queue.snapshots[sending.stream]
            if slot in served_slots:
                self._end_transfer(queue)  # the receiver has discarded its parts, and asks again
        if slot in queue.deferred.get(slot.stream, ()):
            del queue.deferred[slot.stream]  # the peer's fetch has ended, so it asks again for all these logs
        queue.wanted[slot] = after
        self.go(peer)

    def send_snapshot(self, peer: NodeId, stream: str, whole: PieceReader) -> None:
        """Send a snapshot that answers no ``Want``. During another transfer it is dropped, and the peer retries."""
        queue = self._queues.setdefault(peer, _PeerQueue())
        if self._takes_offers(peer) and self._offers.has_capacity(peer) and len(queue.answers) < ANSWERS_MAX:
            _, offer = self._offers.open(peer, stream, self._spaces.logs.replica_of(stream), whole)
            queue.answers.append(offer)
            self.go(peer)
        elif not self._takes_offers(peer) and queue.sending is None:
            queue.snapshots.setdefault(stream, (b"", {}))
            self._start(peer, queue, stream, whole)
            self.go(peer)
        else:
            whole.close()

    def _takes_offers(self, peer: NodeId) -> bool:
        member = self._members.get(peer)
        return member is not None and member.record.version >= OFFERS_SINCE

    def _on_request(self, peer: NodeId, request: BlockRequest) -> None:
        if not self._allows(peer, request.stream):
            self._offers.end(peer, request.stream)  # the answer is then the same as for a space that does not exist
        queue = self._queues.setdefault(peer, _PeerQueue())
        if len(queue.answers) < ANSWERS_MAX:
            queue.answers.append(self._offers.answer(peer, request))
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

    def _on_blocks_wanted(self, peer: NodeId, message: BlocksWant) -> None:
        """Queue the blocks that ``peer`` lacks of a snapshot that it has received."""
        queue = self._queues.get(peer)
        if queue is not None and message.stream in queue.snapshots and self._allows(peer, message.stream):
            queue.blocks[message.stream] = message
            self.go(peer)

    def _on_pull(self, peer: NodeId, message: SnapshotPull) -> None:
        """Widen the window of a transfer."""
        queue = self._queues.get(peer)
        if queue is not None and queue.sending is not None and queue.sending.number == message.transfer:
            queue.sending.allowed = max(queue.sending.allowed, message.parts)
            self._restart_timeout(peer, queue)
            self.go(peer)

    def lost(self, peer: NodeId) -> None:
        """Drop the queue of ``peer``, whose link has ended or which is offline."""
        if (queue := self._queues.pop(peer, None)) is not None:
            self._end_transfer(queue)

    def close(self) -> None:
        for peer in list(self._queues):
            self.lost(peer)
        self._offers.close()

    def go(self, peer: NodeId) -> None:
        """Send until the lane or the receiver's window is full, or nothing is left. Each turn sends ``TURN_BYTES``."""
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
            elif (sending := queue.sending) is not None:
                if sending.is_stalled:
                    return
                part = sending.part()
                if part is None:  # reading from disk failed; the next request starts the transfer again
                    self._end_transfer(queue)
                    continue
                if not self._send(peer, Lane.SYNC, part):
                    return
                queue.sent += len(part)
                sending.next += 1
                if sending.next == sending.parts:
                    self._end_transfer(queue)
            elif queue.blocks:
                stream, message = queue.blocks.popitem()
                if (whole := self._spaces.logs.blocks(message)) is not None:
                    self._start(peer, queue, stream, whole)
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
            is_unreadable = after < self._spaces.logs.last_packed(slot) and not self._members.is_up_to_date(peer)
            found = None if is_unreadable else self._spaces.logs.frames_after(slot, after, READ_BYTES)
            if found is None:
                self._replace_frames(peer, queue, slot, after)
                return
            frames = found
            last = self._spaces.logs.last_of(found[-1]) if found else after
        if frames:
            queue.ready.extend(frames)
            queue.wanted[slot] = last
        else:
            self._feed(Served(peer, slot, after))

    def _replace_frames(self, peer: NodeId, queue: _PeerQueue, slot: Slot, after: int) -> None:
        """Send a snapshot in place of the frames that follow ``after``, and then the rest of the log."""
        logs = self._spaces.logs
        whole: PieceReader | None
        if self._members.is_up_to_date(peer):
            whole = logs.snapshot(slot.stream)
            replaced = logs.floor_of(slot)
        else:
            serve_again = partial(self._serve_again, peer, queue, slot, after)
            whole = logs.snapshot_of_format_5(slot.stream, {str(slot.origin): after + 1}, (peer, slot), serve_again)
            replaced = max(logs.floor_of(slot), logs.last_packed(slot))
        if whole is not None:
            self._begin(peer, queue, slot, whole)
            queue.deferred.get(slot.stream, queue.wanted)[slot] = replaced

    def _serve_again(self, peer: NodeId, queue: _PeerQueue, slot: Slot, after: int) -> None:
        if self._queues.get(peer) is queue:  # otherwise the link has ended
            queue.wanted.setdefault(slot, after)
            self.go(peer)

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
        if self._takes_offers(peer):
            mark, offer = self._offers.open(peer, slot.stream, self._spaces.logs.replica_of(slot.stream), whole)
            queue.answers.append(offer)
            queue.deferred[slot.stream] = {}
        else:
            mark = whole.mark
            self._start(peer, queue, slot.stream, whole)
        queue.snapshots[slot.stream] = mark, {slot: None}

    def _start(self, peer: NodeId, queue: _PeerQueue, stream: str, whole: PieceReader) -> None:
        self._transfers += 1
        queue.sending = _OutgoingSnapshot(stream, self._transfers, whole)
        self._restart_timeout(peer, queue)

    def _restart_timeout(self, peer: NodeId, queue: _PeerQueue) -> None:
        """Restart the timeout of a transfer, so that a peer that stops pulling cannot keep a snapshot open."""
        if queue.timer is not None:
            queue.timer.cancel()
        queue.timer = self._env.call_at(self._env.mono() + PULL_TIMEOUT_NS, lambda: self._on_timeout(peer, queue))

    def _on_timeout(self, peer: NodeId, queue: _PeerQueue) -> None:
        if queue.sending is not None and not queue.sending.is_stalled:
            self._restart_timeout(peer, queue)  # it waits for the lane, not for a pull
            return
        self._end_transfer(queue)
        self.go(peer)

    @staticmethod
    def _end_transfer(queue: _PeerQueue) -> None:
        if queue.sending is not None:
            queue.sending.whole.close()
            queue.sending = None
        if queue.timer is not None:
            queue.timer.cancel()
            queue.timer = None


class _PeerQueue:
    """What one peer has requested. The order is ``ready``, ``answers``, ``sending``, ``blocks``, ``wanted``."""

    __slots__ = ("answers", "blocks", "deferred", "ready", "sending", "sent", "snapshots", "timer", "wanted")

    def __init__(self) -> None:
        self.wanted: dict[Slot, int] = {}  # logs to read, each with the position after which to continue
        self.deferred: dict[str, dict[Slot, int]] = {}  # the same by stream, while the peer fetches its snapshot
        self.answers: deque[Messages] = deque()  # offers, and the answers to requests for blocks
        self.blocks: dict[str, BlocksWant] = {}  # by stream
        self.ready: deque[bytes] = deque()  # frames that have been read
        self.sent = 0  # bytes since the last pause; at ``TURN_BYTES`` it pauses until the next turn of the loop
        self.sending: _OutgoingSnapshot | None = None
        self.timer: Timer | None = None  # the timeout of that transfer
        # By stream: the id of the last snapshot for this peer, and the logs whose requests it has answered.
        self.snapshots: dict[str, tuple[bytes, dict[Slot, None]]] = {}


class _OutgoingSnapshot:
    """A snapshot that is being sent."""

    __slots__ = ("_encoded", "_encoded_index", "allowed", "next", "number", "stream", "whole")

    def __init__(self, stream: str, number: int, whole: PieceReader) -> None:
        self.stream = stream
        self.number = number
        self.whole = whole
        self.next = 0  # the index of the next part
        self.allowed = PARTS_AHEAD  # the receiver accepts the parts below this index
        self._encoded = b""  # the part that was read last, kept in case the lane was full
        self._encoded_index = -1

    @property
    def parts(self) -> int:
        return self.whole.parts

    @property
    def is_stalled(self) -> bool:
        """Whether the receiver has to pull first."""
        return self.next >= self.allowed

    def part(self) -> bytes | None:
        """Return the next part as a message, or None if it cannot be read."""
        if self._encoded_index != self.next:
            try:
                data = self.whole.part(self.next)
            except StorageFault:
                data = None
            if data is None:
                return None
            part = SnapshotPart(self.stream, self.number, self.next, self.parts, data, self.whole.blocks_of)
            self._encoded = encode(part)
            self._encoded_index = self.next
        return self._encoded
