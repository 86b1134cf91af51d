"""Multiplexes one link into prioritized queues (lanes), each with credit-based flow control.

    message   entries, one after another, to the end of the conduit message
    frame     lane byte (0-3), length as varint, the frame
    credit    0x10 | lane, absolute total as varint: "in all, you may send this many bytes on that lane"
    packed    0x20 | lane, a compressed frame to the end of the message, in which it is alone

Varints are LEB128, at most 9 bytes, in their shortest form. Credit covers frame bytes and only rises; a sender starts
with none, and each side opens with one entry for every lane but CONTROL, which needs no credit. Nothing is dropped: a
full lane refuses a frame. A message above 64 KiB holds only one frame, so that no message takes long to handle.
Credit and limits count a packed frame by its unpacked size.
"""

from collections import deque
from dataclasses import dataclass
from functools import lru_cache

from gossamer.transport.base import FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, Lane
from gossamer.transport.errors import Misuse, PeerFault
from gossamer.transport.identity import NodeId
from gossamer.transport.packing import PACKED_FROM, pack, unpack

COALESCED_BYTES_MAX = 64 << 10  # size of a message with several frames: a constant of the protocol
_CREDIT = 0x10
_PACKED = 0x20
_UNLIMITED = 1 << 62  # the credit of CONTROL
# No frame has this size, so this threshold turns compression off.
_NEVER_PACKED = FRAME_BYTES_MAX + 1
# The bytes of memory that a queued frame costs beside its own. Counting them limits the number of tiny frames too.
_QUEUED_EXTRA = 64
_VARINT_BYTES_MAX = 9


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesConfig:
    """Limits of one link, which has a queue (a lane) for each kind of traffic. Its two ends may differ in them."""

    # Unread bytes that this node accepts in each lane. The default is four frames of the largest size, or 40 ms at 100
    # MB/s.
    window_bytes: int = 4 << 20
    # Bytes that may wait to be sent in each lane. A full lane accepts no further frames. The default is 40 ms at 100
    # MB/s.
    outbound_bytes_max: int = 4 << 20
    # The same limit for the control lane. The default is thousands of frames: a peer that reads none of them has
    # failed.
    control_bytes_max: int = 1 << 20
    # Small frames are combined into WebSocket messages of up to this many bytes. Above 64 KiB, aiohttp gets slower.
    message_bytes: int = 32 << 10
    # Bytes that lanes of higher priority may send before a waiting lane sends one frame. The default is an estimate.
    passed_over_bytes_max: int = 128 << 10
    # Whether to compress frames of 1 KiB and more. None: only on links that leave the local network.
    compress: bool | None = None

    def __post_init__(self) -> None:
        if min(self.window_bytes, self.outbound_bytes_max) < FRAME_BYTES_MAX:
            raise ValueError(f"a lane must fit a maximum-size frame of {FRAME_BYTES_MAX} bytes, got {self}")
        if not 0 < self.message_bytes <= COALESCED_BYTES_MAX - 1024 or self.passed_over_bytes_max <= 0:
            raise ValueError(
                f"message_bytes must be 1 to {COALESCED_BYTES_MAX - 1024} and passed_over_bytes_max > 0, got {self}"
            )


DEFAULT = LanesConfig()


class _Flow:
    """Queue and credit of one lane, in both directions."""

    __slots__ = ("allowed", "credit", "granted", "held", "lane", "passed", "queue", "queued", "receivable", "urgent")

    def __init__(self, lane: Lane) -> None:
        self.lane = lane
        self.queue: deque[bytes] = deque()
        self.urgent = 0  # the number of urgent frames, which are at the front of the queue
        self.queued = 0  # bytes in the queue, including ``_QUEUED_EXTRA``
        self.allowed = 0 if lane else _UNLIMITED  # frame bytes that the peer lets us send, in all
        self.credit = self.allowed  # of those, how many are left
        self.passed = 0  # bytes that higher lanes have sent while this one was ready
        self.granted = 0  # frame bytes that we let the peer send, in all
        self.receivable = 0  # granted bytes that have not arrived
        self.held = 0  # bytes that have arrived and are not consumed

    @property
    def may_send(self) -> bool:
        return bool(self.queue) and len(self.queue[0]) <= self.credit


class Lanes:
    """Queues and credit of one link (the credit scheme of QUIC, RFC 9000 section 4.1: absolute and idempotent).

    In each lane, the peer receives exactly the frames that ``offer`` has accepted, in order, with urgent ones first.
    The priorities are CONTROL, DIRECT, BROADCAST and SYNC. So that no lane starves, one that is ready sends a frame
    after higher lanes have sent ``passed_over_bytes_max``. Each frame costs O(1).
    """

    __slots__ = (
        "_alone_from",
        "_config",
        "_due",
        "_flows",
        "_left_min",
        "_peer",
        "_refused",
        "_waiting",
        "control_extra",
    )

    def __init__(self, peer: NodeId, config: LanesConfig, *, packs: bool = False) -> None:
        """With ``packs``, frames are compressed if that makes them smaller."""
        self._peer = peer
        self._config = config
        # A frame of at least this size gets a message of its own, so that it can be compressed.
        self._alone_from = PACKED_FROM if packs else _NEVER_PACKED
        self._flows = tuple(map(_Flow, Lane))
        self.control_extra = 0  # bytes that the control lane may hold beyond its limit
        self._waiting = 0  # frames in all queues
        self._refused: dict[Lane, None] = {}  # lanes that have refused a frame, until ``writable`` returns them
        self._due: tuple[_Flow, ...] = ()  # lanes whose new credit goes with the next message
        self._left_min = _left_min(config.window_bytes)
        for flow in self._flows[Lane.DIRECT :]:
            self._grant(flow)

    @property
    def is_ready(self) -> bool:
        """Whether ``take`` would give a message."""
        return bool(self._due) or (self._waiting > 0 and any(flow.may_send for flow in self._flows))

    def offer(self, lane: Lane, frame: bytes, urgent: bool = False) -> bool:
        """Queue ``frame``. An urgent one overtakes the others, and may exceed the lane's limit.

        Returns False if the lane is full. ``writable`` then returns that lane once, when it has space again.
        """
        flow = self._flows[lane]
        size = len(frame)
        if not 0 < size <= FRAME_BYTES_MAX:
            raise Misuse(f"a frame must have 1 to {FRAME_BYTES_MAX} bytes, got {size}")
        if flow.queued and not self.has_capacity(lane, size, urgent):
            return False
        if urgent:
            flow.queue.insert(flow.urgent, frame)
            flow.urgent += 1
        else:
            flow.queue.append(frame)
        self._waiting += 1
        flow.queued += size + _QUEUED_EXTRA
        return True

    def alone(self, lane: Lane, frame: bytes) -> bytes | None:
        """Do ``offer`` and ``take`` in one step if nothing is queued. None means that ``frame`` has to be offered."""
        flow = self._flows[lane]
        size = len(frame)
        if self._waiting or self._due or not 0 < size <= FRAME_BYTES_MAX or size > flow.credit:
            return None
        flow.credit -= size
        return _frame_header(lane, size) + frame if size < self._alone_from else self._only(lane, frame)

    def has_capacity(self, lane: Lane, size: int, urgent: bool = False) -> bool:
        """Whether ``offer`` would accept ``size`` bytes now. If not, ``writable`` returns the lane later."""
        bound = self._config.outbound_bytes_max if lane else self._config.control_bytes_max + self.control_extra
        if urgent:
            bound += FRAME_BYTES_MAX
        # An empty lane takes any frame, or ``_QUEUED_EXTRA`` could keep out one of the largest size for ever.
        if (queued := self._flows[lane].queued) and queued + size + _QUEUED_EXTRA > bound:
            self._refused[lane] = None
            return False
        return True

    def withdraw(self, lane: Lane, frame: bytes) -> bool:
        """Remove a queued frame, in time linear in the queue. Return False if it was sent already."""
        flow = self._flows[lane]
        try:
            at = flow.queue.index(frame)
        except ValueError:
            return False
        del flow.queue[at]
        flow.urgent -= at < flow.urgent
        self._waiting -= 1
        flow.queued -= len(frame) + _QUEUED_EXTRA
        return True

    def writable(self) -> list[Lane]:
        """Return the lanes that have refused a frame and have since drained to half their limit, each only once."""
        if not self._refused:
            return []
        control = self._config.control_bytes_max
        other = self._config.outbound_bytes_max
        free = [lane for lane in self._refused if self.queued(lane) * 2 <= (other if lane else control)]
        for lane in free:
            del self._refused[lane]
        return sorted(free)

    def waiting(self, lane: Lane) -> tuple[bytes, ...]:
        """The frames that wait in ``lane``, in order."""
        return tuple(self._flows[lane].queue)

    def queued(self, lane: Lane) -> int:
        """Bytes waiting in ``lane``."""
        return self._flows[lane].queued

    @property
    def sent(self) -> tuple[int, ...]:
        """The bytes of all frames that have left each lane."""
        return tuple([flow.allowed - flow.credit for flow in self._flows])

    @property
    def unread(self) -> int:
        """Bytes that came in and are not consumed, in the lane that has most."""
        return max(flow.held for flow in self._flows)

    def take(self) -> bytes | None:
        """The next conduit message: credit due, then frames up to ``message_bytes``; a bigger frame goes alone."""
        if not self._due and self._waiting < 2:
            return self._take_only() if self._waiting else None
        parts: list[bytes] = []
        size = 0
        for due in self._due:
            parts.append(bytes((_CREDIT | due.lane,)) + _varint(due.granted))
            size += len(parts[-1])
        self._due = ()
        for only in self._flows:
            if len(only.queue) == self._waiting > 0:
                size = self._take_run(only, parts, size)
        while self._waiting and (flow := self._next()) is not None:
            frame = flow.queue[0]
            length = len(frame)
            if size and (size + length > self._config.message_bytes or length >= self._alone_from):
                break
            flow.queue.popleft()
            if flow.urgent:
                flow.urgent -= 1
            self._waiting -= 1
            flow.queued -= length + _QUEUED_EXTRA
            flow.credit -= length
            flow.passed = 0
            for lower in self._flows[flow.lane + 1 :]:
                lower.passed = lower.passed + length if lower.may_send else 0
            if length >= self._alone_from:
                return self._only(flow.lane, frame)
            parts.append(_frame_header(flow.lane, length))
            parts.append(frame)
            size += length + len(parts[-2])
        return b"".join(parts) or None

    def _take_run(self, flow: _Flow, parts: list[bytes], size: int) -> int:
        """Move frames from the only lane that has any to the ``parts`` of a message, and return its new size."""
        lane = flow.lane
        queue = flow.queue
        credit = flow.credit
        size_max = self._config.message_bytes
        alone_from = self._alone_from
        while queue and (length := len(queue[0])) < alone_from and size + length <= size_max and length <= credit:
            header = _frame_header(lane, length)
            parts += header, queue.popleft()
            size += length + len(header)
            credit -= length
        if taken := self._waiting - len(queue):
            flow.queued -= flow.credit - credit + taken * _QUEUED_EXTRA
            self._waiting = len(queue)
            flow.credit = credit
            flow.passed = 0
            flow.urgent = max(0, flow.urgent - taken)
        return size

    def _take_only(self) -> bytes | None:
        """Take the only queued frame, if it has credit. This is the usual case on a quiet link."""
        for flow in self._flows:
            if flow.queued and (size := len(flow.queue[0])) <= flow.credit:
                flow.credit -= size
                self._waiting = flow.queued = flow.urgent = flow.passed = 0
                return self._only(flow.lane, flow.queue.popleft())
        return None

    def _only(self, lane: int, frame: bytes) -> bytes:
        """Return a message of one frame. Frames are compressed separately, so a size reveals nothing about others."""
        if len(frame) >= self._alone_from and lane != Lane.CONTROL and (packed := pack(frame)) is not None:
            return bytes((_PACKED | lane,)) + packed
        return _frame_header(lane, len(frame)) + frame

    def receive(self, message: bytes) -> list[tuple[Lane, bytes]]:
        """Apply the credit in a conduit message, and return its frames.

        Raises ``PeerFault`` if it breaks a rule. The link must then be closed, since a part may have been applied.
        """
        frames: list[tuple[Lane, bytes]] = []
        at = 0
        end = len(message)
        if not 0 < end <= MESSAGE_BYTES_MAX:
            raise PeerFault(self._peer, f"a link message must have 1 to {MESSAGE_BYTES_MAX} bytes")
        if _PACKED < message[0] < _PACKED + 4:
            return [self._unpacked(self._flows[message[0] - _PACKED], message)]
        while at < end:
            kind = message[at]
            if at + 2 >= end:
                number, at = self._read_varint(message, at + 1)
            elif (number := message[at + 1]) < 0x80:  # the two usual lengths, without a call
                at += 2
            elif 0 < (high := message[at + 2]) < 0x80:
                number += (high - 1) * 0x80  # the 1 cancels the continuation bit of the first byte
                at += 3
            else:
                number, at = self._read_varint(message, at + 1)
            if kind < 4:
                flow = self._flows[kind]
                begin = at
                at += number
                if not 0 < number <= FRAME_BYTES_MAX or at > end:
                    raise PeerFault(self._peer, "a frame must lie inside its message and have 1 B to 1 MiB")
                if frames and end > COALESCED_BYTES_MAX:
                    raise PeerFault(self._peer, f"a message above {COALESCED_BYTES_MAX} bytes must hold one frame")
                if kind:  # CONTROL needs no credit
                    if number > flow.receivable:
                        raise PeerFault(self._peer, f"data sent without credit ({flow.lane.name})")
                    flow.receivable -= number
                    flow.held += number
                frames.append((flow.lane, message[begin:at]))
            elif _CREDIT < kind < _CREDIT + 4:
                flow = self._flows[kind - _CREDIT]
                if number <= flow.allowed:
                    raise PeerFault(self._peer, f"flow-control credit must only increase ({flow.lane.name} lane)")
                flow.credit += number - flow.allowed
                flow.allowed = number
            else:
                raise PeerFault(self._peer, f"unknown entry kind {kind} in a link message")
        return frames

    def _unpacked(self, flow: _Flow, message: bytes) -> tuple[Lane, bytes]:
        frame = unpack(memoryview(message)[1:], min(FRAME_BYTES_MAX, flow.receivable))
        if frame is None:
            raise PeerFault(self._peer, f"a compressed frame is malformed or exceeds its credit ({flow.lane.name})")
        flow.receivable -= len(frame)
        flow.held += len(frame)
        return flow.lane, frame

    def consumed(self, lane: Lane, size: int) -> bool:
        """Release ``size`` received bytes. Return True if new credit is due, so that ``take`` should be called."""
        if not lane:
            return False  # CONTROL
        flow = self._flows[lane]
        if not 0 <= size <= flow.held:
            raise Misuse(f"{lane.name}: more bytes consumed than received")
        flow.held -= size
        if flow.receivable + flow.held <= self._left_min:
            self._grant(flow)
            return True
        return False

    # -- inside ------------------------------------------------------------------------------------------------------

    def _grant(self, flow: _Flow) -> None:
        more = self._config.window_bytes - flow.receivable - flow.held
        flow.granted += more
        flow.receivable += more
        if flow not in self._due:
            self._due += (flow,)

    def _next(self) -> _Flow | None:
        """Return the lane that sends next: one that was passed over for too long, or else the highest that is ready."""
        first: _Flow | None = None
        for flow in self._flows:
            if flow.queued and flow.may_send:
                if flow.passed >= self._config.passed_over_bytes_max:
                    return flow
                first = first or flow
        return first

    def _read_varint(self, message: bytes, at: int) -> tuple[int, int]:
        number = 0
        for index, byte in enumerate(message[at : at + _VARINT_BYTES_MAX]):
            number |= (byte & 0x7F) << (7 * index)
            if byte < 0x80:
                if index and not byte:
                    break
                return number, at + index + 1
        raise PeerFault(self._peer, "a varint must be complete, minimal, and at most 9 bytes")


@lru_cache(16)  # so links share the number, which each reads for every frame
def _left_min(window: int) -> int:
    """Return the level at which credit is renewed: after a quarter of the window is consumed, or earlier if a frame of
    the largest size would otherwise wait forever."""
    return window - max(1, min(window // 4, window - FRAME_BYTES_MAX))


@lru_cache(4096)
def _frame_header(lane: int, size: int) -> bytes:
    return bytes((lane,)) + _varint(size)


def _varint(number: int) -> bytes:
    if number < 0x80:
        return bytes((number,))
    if number < 0x4000:
        return bytes((number & 0x7F | 0x80, number >> 7))
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)
