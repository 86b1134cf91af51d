"""Sends frames to peers: new ones at once, and requested ones and snapshots as fast as the links allow.

A snapshot may be as large as the space. So it is never queued whole: a first window of parts goes out, the rest as the
receiver pulls, who thereby decides how much of its memory half a snapshot may hold. What follows waits behind it, since
the frames above a cut mean nothing without what lies below.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial

from mesh.base.dispatch import Handled
from mesh.base.messages import PARTS_AHEAD, BlocksWant, SnapshotPart, SnapshotPull
from mesh.base.wire import encode
from mesh.messaging.topics.topic import Topics
from mesh.protocol.effects import Event, Held, PushRefused, Served, Slot
from mesh.state.disk.pieces import Whole
from mesh.state.spaces import Spaces
from mesh.transport.base import SECOND, Env, Lane, Link, StorageFault, Timer
from mesh.transport.identity import NodeId

READ_BYTES = 64 << 10  # from the journal at a time, per peer
TURN_BYTES = 256 << 10  # sent to a peer before the loop gets a turn: a few milliseconds
FRAME_EXTRA_BYTES = 1 << 10  # each frame counts as so much more: small ones cost by their number
STILL_NS = 30 * SECOND  # a snapshot that nobody pulls on is let go; asked again, it begins anew


class Serving:
    """One queue a peer; ``feed`` gets ``Served`` when a log it pulled is sent as far as it goes."""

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
        self._send, self._allows = send, spaces.holders.audience.allows
        self._env, self._links, self._spaces, self._topics, self._feed = env, links, spaces, topics, feed
        self._queues: dict[NodeId, _Queue] = {}
        self._transfers, self._verifier = 0, spaces.reception.verifier
        self.handles: Handled = {SnapshotPull: self._on_pull, BlocksWant: self._on_blocks_wanted}
        spaces.comparisons.send_snapshot = self._send_snapshot

    @property
    def waiting(self) -> int:
        """Frames to send and logs to read, for all peers."""
        return sum(len(each.ready) + len(each.wanted) for each in self._queues.values())

    def push(self, held: Held, peers: tuple[NodeId, ...]) -> None:
        """Send a new frame to these. One whose lane is full is reported, and gets it when it asks."""
        room = self._topics if self._topics.holds(held.slot) else self._spaces.logs
        raw = room.frame_at(held.slot, held.first)
        for peer in peers:
            if (link := self._links.get(peer)) is None:
                continue
            if self._verifier.is_handing_on:
                link.gather()
            if raw is None or not link.try_send(Lane.BROADCAST, raw):
                self._feed(PushRefused(peer, held.slot, held.head))

    def serve(self, peer: NodeId, slot: Slot, after: int) -> None:
        """``peer`` pulls ``slot`` from after ``after``. Asked again: from there; at most one entry a log."""
        queue = self._queues.setdefault(peer, _Queue())
        sending = queue.sending
        if sending is not None and sending.is_stalled and slot in queue.snapshots[sending.stream][1]:
            self._let_go(queue)  # the receiver gave its half up, and asks anew
        queue.wanted[slot] = after
        self.go(peer)

    def _send_snapshot(self, peer: NodeId, stream: str, whole: Whole) -> None:
        """Send one that is not the base, unless another is on its way: then ``peer`` asks again."""
        queue = self._queues.setdefault(peer, _Queue())
        if queue.sending is None:
            queue.snapshots.setdefault(stream, (b"", {}))
            self._start(peer, queue, stream, whole)
            self.go(peer)

    def _on_blocks_wanted(self, peer: NodeId, message: BlocksWant) -> None:
        """``peer`` has the snapshot, and lacks these of its blocks."""
        queue = self._queues.get(peer)
        if queue is not None and message.stream in queue.snapshots and self._allows(peer, message.stream):
            queue.blocks[message.stream] = message
            self.go(peer)

    def _on_pull(self, peer: NodeId, message: SnapshotPull) -> None:
        """``peer`` has room for the parts of this transfer up to a number."""
        queue = self._queues.get(peer)
        if queue is not None and queue.sending is not None and queue.sending.number == message.transfer:
            queue.sending.allowed = max(queue.sending.allowed, message.parts)
            self._watch(peer, queue)
            self.go(peer)

    def lost(self, peer: NodeId) -> None:
        """The link ended, or a member without one is offline."""
        if (queue := self._queues.pop(peer, None)) is not None:
            self._let_go(queue)

    def close(self) -> None:
        for peer in list(self._queues):
            self.lost(peer)

    def go(self, peer: NodeId) -> None:
        """Send until the lane is full, the receiver's window is, or nothing is left; ``TURN_BYTES`` at a time."""
        queue = self._queues.get(peer)
        if queue is None or queue.sent >= TURN_BYTES:
            return
        while queue.sent < TURN_BYTES:
            if queue.ready:
                if not self._send(peer, Lane.SYNC, queue.ready[0]):
                    return
                queue.sent += FRAME_EXTRA_BYTES + len(queue.ready.popleft())
            elif (sending := queue.sending) is not None:
                if sending.is_stalled:
                    return
                part = sending.part()
                if part is None:  # the disk damaged it, or is gone: asked again, it begins anew
                    self._let_go(queue)
                    continue
                if not self._send(peer, Lane.SYNC, part):
                    return
                queue.sent += len(part)
                sending.next += 1
                if sending.next == sending.parts:
                    self._let_go(queue)
            elif queue.blocks:
                stream, message = queue.blocks.popitem()
                if (whole := self._spaces.logs.blocks(message)) is not None:
                    self._start(peer, queue, stream, whole)
            elif queue.wanted:
                slot, after = next(iter(queue.wanted.items()))
                del queue.wanted[slot]
                self._read(peer, queue, slot, after)
            else:
                return
        self._env.call_at(self._env.mono(), lambda: self._go_on(peer, queue))

    def _go_on(self, peer: NodeId, queue: _Queue) -> None:
        queue.sent = 0
        self.go(peer)

    def _read(self, peer: NodeId, queue: _Queue, slot: Slot, after: int) -> None:
        if self._topics.holds(slot):
            frames, last = self._topics.serve(slot, after, READ_BYTES)
        elif not self._allows(peer, slot.stream):
            return
        else:
            found = self._spaces.logs.frames_after(slot, after, READ_BYTES)
            if found is None:
                whole = self._spaces.logs.snapshot_for(peer, slot, partial(self._serve_again, peer, slot, after))
                if whole is not None:
                    self._begin(peer, queue, slot, whole)
                    queue.wanted[slot] = self._spaces.logs.floor_of(slot)
                return
            frames, last = found, self._spaces.logs.last_of(found[-1]) if found else after
        if frames:
            queue.ready.extend(frames)
            queue.wanted[slot] = last
        else:
            self._feed(Served(peer, slot, after))

    def _serve_again(self, peer: NodeId, slot: Slot, after: int) -> None:
        if peer in self._queues:
            self.serve(peer, slot, after)

    def _begin(self, peer: NodeId, queue: _Queue, slot: Slot, whole: Whole) -> None:
        """Begin to send the stream's snapshot: one serves all of its logs, unless one of them is asked for again."""
        known, slots = queue.snapshots.get(slot.stream, (b"", {}))
        if known == whole.mark and slot not in slots:
            slots[slot] = None
            whole.close()
            return
        queue.snapshots[slot.stream] = whole.mark, {slot: None}
        self._start(peer, queue, slot.stream, whole)

    def _start(self, peer: NodeId, queue: _Queue, stream: str, whole: Whole) -> None:
        self._transfers += 1
        queue.sending = _Sending(stream, self._transfers, whole)
        self._watch(peer, queue)

    def _watch(self, peer: NodeId, queue: _Queue) -> None:
        """Nobody makes this node hold a snapshot for longer than it takes to send."""
        if queue.timer is not None:
            queue.timer.cancel()
        queue.timer = self._env.call_at(self._env.mono() + STILL_NS, lambda: self._on_still(peer, queue))

    def _on_still(self, peer: NodeId, queue: _Queue) -> None:
        if queue.sending is not None and not queue.sending.is_stalled:
            self._watch(peer, queue)  # it waits for the lane, not for a pull
            return
        self._let_go(queue)
        self.go(peer)

    @staticmethod
    def _let_go(queue: _Queue) -> None:
        if queue.sending is not None:
            queue.sending.whole.close()
            queue.sending = None
        if queue.timer is not None:
            queue.timer.cancel()
            queue.timer = None


class _Queue:
    """What one peer asked for: logs still to be read, bytes that are next, the snapshot that is being sent, and which
    ones went over this link for which logs (at most one each of the streams there are)."""

    __slots__ = ("blocks", "ready", "sending", "sent", "snapshots", "timer", "wanted")

    def __init__(self) -> None:
        self.wanted: dict[Slot, int] = {}
        self.blocks: dict[str, BlocksWant] = {}  # by stream
        self.ready: deque[bytes] = deque()
        self.sent = 0  # since the last rest; from ``TURN_BYTES`` on it rests until the next turn of the loop
        self.sending: _Sending | None = None
        self.timer: Timer | None = None
        self.snapshots: dict[str, tuple[bytes, dict[Slot, None]]] = {}


class _Sending:
    """A snapshot on its way out."""

    __slots__ = ("_encoded", "allowed", "next", "number", "stream", "whole")

    def __init__(self, stream: str, number: int, whole: Whole) -> None:
        self.stream, self.number, self.whole = stream, number, whole
        self.next, self.allowed = 0, PARTS_AHEAD
        self._encoded = -1, b""  # the last part that was read, and which: the lane may not have taken it

    @property
    def parts(self) -> int:
        return self.whole.parts

    @property
    def is_stalled(self) -> bool:
        """Whether the receiver has to pull first."""
        return self.next >= self.allowed

    def part(self) -> bytes | None:
        """The next one, encoded; ``None`` when it cannot be read."""
        if self._encoded[0] != self.next:
            try:
                data = self.whole.part(self.next)
            except StorageFault:
                data = None
            if data is None:
                return None
            part = SnapshotPart(self.stream, self.number, self.next, self.parts, data, self.whole.blocks_of)
            self._encoded = self.next, encode(part)
        return self._encoded[1]
