"""Simulated TCP connections, with all their failures.

A connection has two ends (``SimConduit``), and each end sends through a ``Flow``. One message is one packet. A dropped
packet is retransmitted with exponential back-off, and later packets wait behind it. After 15 s without progress the
sender's end closes with "timed out". The other end learns of that only when it sends, and receives a reset. Under a
bandwidth limit, the receiver notices the parts of a packet that takes long.

So, as on a real network, a partition causes no error at first, its end is noticed at the next retransmission, and a
connection can stay half open. The kernel closes the connections of a killed process, but a power cut notifies no peer.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final
from zlib import adler32

import msgspec

from gossamer.sim.base.faults import Fault
from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.base.trace import mark
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.network import DROPPED, HELD, Path
from gossamer.transport.base import CLOSED_BY_PEER, MESSAGE_BYTES_MAX, MILLISECOND, SECOND

END_BYTES: Final = 40  # of a packet that only ends a stream
WINDOW_BYTES: Final = 256 << 10  # the kernel's send buffer; data beyond it is the sender's backlog
SEGMENT_BYTES: Final = 1460  # the least that arrives at once
PART_NS_MIN: Final = 50 * MILLISECOND  # between the parts of a packet; more of them would only slow the simulator
RETRANSMIT_NS: Final = 200 * MILLISECOND  # Linux' smallest retransmission timeout; doubles each time
RETRANSMIT_NS_MAX: Final = 120 * SECOND
GIVE_UP_NS: Final = 15 * SECOND  # a connection that makes no progress for this time is closed
RESET: Final = "reset by peer"
TIMED_OUT: Final = "timed out"


class Packet(msgspec.Struct, eq=False, gc=False):
    """One message of a stream, or its end (``raw`` is None)."""

    raw: bytes | None
    size: int
    checksum: int = 0  # of its stream up to here
    reason: str = ""  # why the stream ends
    arrival: Occurrence | None = None  # while it is on the wire


class Flow:
    """One direction of a connection: its queue, its packets in flight, and its retransmissions."""

    __slots__ = (
        "_attempts", "_busy_until", "_checksum", "_last_arrival", "_loop", "_network", "_stalled", "_stalled_since",
        "_tie", "_unacked", "_unacked_since", "far", "flying", "give_up_ns", "halted", "is_of_app", "label", "near",
        "path", "queue", "stall", "unarrived", "unread",
    )  # fmt: skip

    def __init__(self, path: Path, near: SimConduit, label: str) -> None:
        self.path = path
        self._network = path.network
        self._loop = path.network.loop
        self.near = near  # the sending end
        self.far: SimConduit  # the receiving end, which is set once both exist
        self.label = label  # the connection's name in the trace
        self.give_up_ns = GIVE_UP_NS
        self.is_of_app = False  # then the trace has lengths only, since an app's bytes contain masks and keys
        self._checksum = adler32(f"{path.name} {label}".encode())
        self._tie = path.source.tie()  # one for all its packets: no two of them arrive at the same time
        self.queue: deque[Packet] = deque()  # waiting to be sent or retransmitted
        self.flying: deque[Packet] = deque()  # on the wire, in the order of arrival
        self.unarrived = 0  # bytes that were passed to ``send`` and are not acknowledged yet
        self.unread = 0  # bytes that a socket has sent and its peer has not read; a node reads at once
        self.halted = False  # whether it has stopped sending for good
        self.stall: Fault | None = None  # a fault that holds back only this flow
        self._stalled = False  # whether it waits for a retransmission, or for the end of a clog
        self._stalled_since: int | None = None  # the time of the first loss since a packet last arrived
        self._attempts = 0  # the losses since then
        self._last_arrival = 0  # the time at which the newest packet arrives
        self._busy_until = 0  # under a bandwidth limit, when all packets so far will have left
        self._unacked = 0  # bytes that have arrived, but whose acknowledgement cannot return
        self._unacked_since: int | None = None  # when the first of those bytes arrived

    def send(self, message: bytes) -> None:
        """Add a message to the counters and the trace, and send or queue it."""
        network = self._network
        path = self.path
        now = self._loop.now
        size = len(message)
        frames = network.frames
        trace = network.trace
        frames["sent"] += 1
        frames["bytes"] += size
        path.frames += 1
        path.bytes += size
        self._checksum = checksum = adler32(size.to_bytes(4) if self.is_of_app else message, self._checksum)
        trace.packets += now * checksum
        if trace.is_kept:
            text = self._keep("send", message)
            if network.overhear is not None:
                network.overhear(text, message)
        self.unarrived += size
        if self.unarrived > WINDOW_BYTES:
            self.near.backlog = self.unarrived - WINDOW_BYTES
        if network.rules or self._stalled or self._attempts or self.halted or self.stall or not path.receiver.powered:
            self.put(Packet(message, size, checksum))
        else:  # no fault applies and nothing is queued, which is the usual case
            self._transmit(Packet(message, size, checksum), now + path.source.pick(path.delays))

    def _keep(self, verb: str, message: bytes) -> str:
        """Store the message's line in the trace. Returns its name there."""
        text = f"{self.label} {len(message)} {'bytes' if self.is_of_app else mark(message)}"
        self._network.trace.keep(self._loop.now, self.path.name, f"{verb} {text}")
        return text

    def put(self, packet: Packet) -> None:
        self.queue.append(packet)
        self.pump()

    def pump(self) -> None:
        """Send the queued packets in order, until one is dropped or held."""
        network = self._network
        path = self.path
        loop = self._loop
        now = loop.now
        while self.queue and not self._stalled and not self.halted:
            if self.stall is not None:
                self.stall.fire()
                return
            packet = self.queue[0]
            delay = path.judge(packet.size, network.frames)
            if delay == HELD:
                self._stalled = True
                network.holding[self] = None
                return
            if delay == DROPPED:
                self._on_loss()
                return
            limit = path.limit
            if limit is not None and limit.is_full(self._busy_until - now):
                limit.fire()
                network.frames["lost"] += 1
                self._on_loss()
                return
            self.queue.popleft()
            if self._attempts:
                network.frames["delayed"] += 1
            arrives = now + delay
            if limit is not None:
                leaves = max(now, self._busy_until)
                self._busy_until = leaves + packet.size * SECOND // limit.bytes_per_s
                arrives = self._busy_until + delay
                limit.fire()
                if not self.is_of_app:
                    part_ns = max(PART_NS_MIN, SEGMENT_BYTES * SECOND // limit.bytes_per_s)
                    self._expect_part(packet, leaves + delay + part_ns, part_ns, arrives)
            self._transmit(packet, arrives)

    def _expect_part(self, packet: Packet, at: int, part_ns: int, arrives: int) -> None:
        if at < arrives:
            self._loop.at(at, partial(self._on_part, packet, part_ns, arrives), self.path.source)

    def _on_part(self, packet: Packet, part_ns: int, arrives: int) -> None:
        """Let the receiver notice a part of ``packet``, unless the path is down or an earlier packet is late."""
        if packet not in self.flying:
            return  # it was recalled
        if self.flying[0] is packet and not self.path.severed():
            self.far.process.call(self.far.receive_part)
        self._expect_part(packet, self._loop.now + part_ns, part_ns, arrives)

    def _transmit(self, packet: Packet, arrives: int) -> None:
        # TCP delivers in order, so a packet with a shorter delay must not overtake an earlier one.
        if arrives <= self._last_arrival:
            arrives = self._last_arrival + 1
        self._last_arrival = arrives
        self.flying.append(packet)
        packet.arrival = arrival = Occurrence(self._arrive, None, None)
        self._loop.calendar.add(arrives, self._tie, arrival)

    def _on_loss(self) -> None:
        """Schedule the retransmission of a lost packet, or the timeout if that comes first."""
        loop = self._loop
        self._stalled = True
        if self._stalled_since is None:
            self._stalled_since = loop.now
        if self._attempts == 0:  # TCP often detects the first loss before its timeout, from later packets
            wait = 2 * MILLISECOND + (self.path.source.tie() * RETRANSMIT_NS >> 64)
        else:
            wait = min(RETRANSMIT_NS << self._attempts, RETRANSMIT_NS_MAX)
        self._attempts += 1
        if loop.now + wait - self._stalled_since > self.give_up_ns:
            loop.at(self._stalled_since + self.give_up_ns, self._give_up, self.path.source)
        else:
            loop.at(loop.now + wait, self.wake, self.path.source)

    def wake(self) -> None:
        """Resume sending, after a retransmission timeout or a clog."""
        self._stalled = False
        self.pump()

    def hold_back(self, stall: Fault) -> None:
        """Let nothing more arrive until that fault is removed. What has queued up then arrives in a burst."""

        def release() -> None:
            self.stall = None
            self.pump()

        self.stall = stall
        stall.undo_with(release)
        self.queue.extendleft(reversed(self.recall()))
        self.pump()

    def recall(self) -> list[Packet]:
        """Cancel the arrival of all packets in flight, and return them."""
        packets = [*self.flying]
        self.flying.clear()
        for packet in packets:
            assert packet.arrival is not None
            packet.arrival.cancel()
        return packets

    def _give_up(self) -> None:
        if not self.halted:
            self.halt()
            self.near.lose(TIMED_OUT)

    def halt(self) -> None:
        """Stop sending for good. Packets in flight still arrive."""
        self.halted = True
        self.queue.clear()
        self.path.network.holding.pop(self, None)

    def _arrive(self) -> None:
        """Handle the arrival of the oldest packet in flight. If the path is down by now, all in flight are lost."""
        is_cut = self.path.severed() if self._network.rules else not self.path.receiver.powered
        if is_cut:
            packets = self.recall()
            self._network.frames["cut"] += len(packets)
            if not self.halted:
                self.queue.extendleft(reversed(packets))
                if not self._stalled:
                    self._on_loss()
            return
        self._attempts = 0
        self._stalled_since = None
        packet = self.flying.popleft()
        if packet.raw is None:
            self.far.lose(packet.reason)
            self.halt()
            return
        if self.far.gone:
            # A closed end may still have data to retransmit, which a reset would overtake.
            if self.far.flow.halted or not self.far.flow.queue:
                self._send_reset()
            return
        process = self.far.process
        self._loop.happen(process, process.context, self._deliver, (packet,))

    def _deliver(self, packet: Packet) -> None:
        """Pass a packet to the receiving program, and acknowledge it."""
        far = self.far
        if not far.gone:
            assert packet.raw is not None
            network = self._network
            trace = network.trace
            network.frames["delivered"] += 1
            trace.packets += self._loop.now * packet.checksum
            if trace.is_kept:
                self._keep("recv", packet.raw)
            is_return_cut = far.flow.path.severed() if network.rules else not self.path.sender.powered
            if is_return_cut:
                self._unacked += packet.size
                self._await_acknowledgement()
            elif self.unarrived <= WINDOW_BYTES:
                self.unarrived -= packet.size  # the sender has no backlog to update
            else:
                self._acknowledge(packet.size)
            far.on_message(packet.raw)

    def _acknowledge(self, size: int) -> None:
        self.unarrived -= size
        if self.near.backlog:
            self.near.backlog = max(0, self.unarrived - WINDOW_BYTES)
            if not self.near.backlog:
                self.near.process.soon(self.near.drained)

    def _await_acknowledgement(self) -> None:
        """Check each second whether acknowledgements can return again, as after a one-way partition, or time out."""
        loop = self._loop
        if self._unacked_since is None:
            self._unacked_since = loop.now
            loop.at(loop.now + SECOND, self._check_acknowledgement, self.path.source)

    def _check_acknowledgement(self) -> None:
        loop = self._loop
        if self.halted or self._unacked_since is None:
            return
        if not self.far.flow.path.severed():
            size = self._unacked
            self._unacked = 0
            self._unacked_since = None
            self._acknowledge(size)
        elif loop.now - self._unacked_since >= self.give_up_ns:
            self._give_up()
        else:
            loop.at(loop.now + SECOND, self._check_acknowledgement, self.path.source)

    def _send_reset(self) -> None:
        """Answer data for a closed end with a reset. It may be lost, and it arrives after that end's earlier data."""
        flow = self.far.flow
        delay = flow.path.judge(END_BYTES, self._network.frames)
        if delay >= 0:
            arrives = max(self._loop.now + delay, flow._last_arrival + 1)
            self._loop.at(arrives, self._on_reset, flow.path.source)

    def _on_reset(self) -> None:
        if not self.far.flow.path.severed():
            self.halt()
            self.near.lose(RESET)


def _ignore(*_: object) -> None:
    """The default for the callbacks of a conduit, until its user sets them."""


class SimConduit:
    """One end of a simulated stream: ``transport.base.Conduit``."""

    __slots__ = (
        "backlog",
        "binding",
        "flow",
        "gone",
        "is_linked",
        "on_close",
        "on_drained",
        "on_message",
        "on_part",
        "process",
        "remote",
    )
    is_far = False  # far links compress frames, and compressed sizes would make traces differ between computers

    def __init__(self, process: Process, remote: str, binding: bytes, path: Path, label: str) -> None:
        self.is_linked = False
        self.process = process
        self.remote = remote
        self.binding = binding  # the channel binding, which is equal at both ends
        self.on_message: Callable[[bytes], None] = _ignore
        self.on_part: Callable[[], None] = _ignore
        self.on_drained: Callable[[], None] = _ignore
        self.on_close: Callable[[str], None] = _ignore
        self.gone = False  # closed, lost, or its process ended
        self.backlog = 0  # bytes beyond what the kernel takes
        self.flow = Flow(path, self, label)
        process.conduits[self] = None

    def send(self, message: bytes) -> None:
        if self.gone or not self.process.alive:
            return
        if len(message) > MESSAGE_BYTES_MAX:
            raise ValueError(f"a message must be at most {MESSAGE_BYTES_MAX} bytes, got {len(message)}")
        self.flow.send(message if type(message) is bytes else bytes(message))

    def close(self, reason: str = "closed") -> None:
        if self.gone or not self.process.alive:
            return
        self._mark_closed()
        self.flow.put(Packet(None, END_BYTES, reason=CLOSED_BY_PEER + reason))
        self.process.soon(partial(self._closed, reason))

    def abandon(self, power: bool) -> None:
        """Close the end of a dead process. The kernel sends a reset, unless ``power`` was cut."""
        self.gone = True
        self.backlog = 0
        if power:
            self.flow.halt()
        else:
            self.flow.put(Packet(None, END_BYTES, reason=RESET))

    @property
    def is_established(self) -> bool:
        """Whether both ends have been handed to their users, which then set ``on_close``."""
        return self.on_close is not _ignore and self.flow.far.on_close is not _ignore

    def reset(self) -> None:
        """Break the connection, as a firewall does: both ends receive a reset, and what is under way is lost."""
        for end in (self, self.flow.far):
            end.flow.halt()
            end.flow.recall()
            if not end.gone:
                end._mark_closed()
                end.process.soon(partial(end._closed, RESET))

    def receive_part(self) -> None:
        if not self.gone:
            self.on_part()

    def drained(self) -> None:
        if not self.gone:
            self.on_drained()

    def lose(self, reason: str) -> None:
        """Close this end because of a timeout, a reset, or the peer's close."""
        if not self.gone:
            self._mark_closed()
            self.flow.halt()
            self.process.call(self._closed, reason)

    def _mark_closed(self) -> None:
        self.gone = True
        self.backlog = 0
        self.process.conduits.pop(self, None)

    def _closed(self, reason: str) -> None:
        self.on_close(reason)
