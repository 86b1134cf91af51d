"""One end of a TCP connection, as a kernel keeps it: buffers, half-close, resets and probes. It follows Linux.

Loss, delay and retransmission are those of ``sim.machine.stream``.
"""

import errno
import os
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.machine.network import Path
from gossamer.sim.machine.stream import RESET, TIMED_OUT, WINDOW_BYTES, SimConduit
from gossamer.sim.sockets.segments import Placeholder, Segmenter
from gossamer.transport.base import SECOND

GIVE_UP_NS: Final = 924 * SECOND  # Linux with tcp_retries2 = 15
MERGE_NS: Final = 300_000  # how late a reader may wake up, so that it reads several packets at once
FIN: Final = b""  # an empty packet stands for the FIN of a half-close


class Probing(NamedTuple):
    """When a silent connection is probed, and after how many unanswered probes it ends."""

    idle_s: int
    interval_s: int
    misses_max: int


WINDOW_PROBING: Final = Probing(5, 60, 15)  # while a full window blocks the sender, even without keepalive
ERROR_TEXTS: Final = {  # those of Linux; ``os.strerror`` knows no error of a socket on Windows
    errno.EADDRINUSE: "Address already in use",
    errno.EADDRNOTAVAIL: "Cannot assign requested address",
    errno.ECONNREFUSED: "Connection refused",
    errno.ECONNRESET: "Connection reset by peer",
    errno.EHOSTUNREACH: "No route to host",
    errno.EMSGSIZE: "Message too long",
    errno.ENETUNREACH: "Network is unreachable",
    errno.ENOTCONN: "Transport endpoint is not connected",
    errno.ETIMEDOUT: "Connection timed out",
}


def os_error(number: int) -> OSError:
    """The subclass of ``OSError`` that a system call raises for ``number``."""
    return OSError(number, ERROR_TEXTS.get(number) or os.strerror(number))


class Connection:
    """The kernel's state of one end. ``on_change`` is called when it may have become readable or writable."""

    def __init__(self, conduit: SimConduit) -> None:
        self.conduit = conduit
        self.on_change: Callable[[], None] = lambda: None  # set by its socket, which exists only once it is accepted
        self.error = 0  # the pending ``errno``; the next call raises it, once
        self.is_broken = False  # whether a reset or a timeout has ended the connection
        self._kernel = conduit.process
        self._flow = flow = conduit.flow
        self._far = flow.far
        # Programs keep connections in sets, whose order differs between runs. So each has its own random numbers.
        shared = flow.path
        flow.path = Path(shared.network, shared.sender, shared.receiver, f"tcp/{flow.label}")
        self._source = flow.path.source
        self.segmenter = Segmenter(self._source)
        self._inbox: deque[tuple[bytes, int]] = deque()  # data, and its size on the network
        self._is_at_eof = False
        self._has_sent_fin = False
        self.has_received_fin_first = False  # the other end then goes through TIME_WAIT, and not this one
        self._keepalive: Probing | None = None
        self._probe_timer: Occurrence | None = None
        flow.give_up_ns = GIVE_UP_NS
        flow.is_of_app = True
        conduit.on_message = self._on_packet
        conduit.on_close = self._on_close
        conduit.on_drained = self._on_window

    def is_readable(self) -> bool:
        return bool(self._inbox) or self._is_at_eof

    def is_writable(self) -> bool:
        return self.conduit.gone or self._has_sent_fin or self._has_window()

    def _has_window(self) -> bool:
        return self._flow.unread < WINDOW_BYTES and not self.conduit.backlog

    def send(self, data: bytes) -> int:
        """Take as much as the window allows, and return how much that was."""
        if self.is_broken or self._has_sent_fin:
            raise os_error(self.take_error() or errno.EPIPE)
        if self.conduit.gone:
            self._break(errno.EPIPE)  # the peer has closed, and answers this write with a reset
            return len(data)
        sent = 0
        while sent < len(data) and self._has_window():
            packet, sent = self.segmenter.next_packet(data, sent)
            self._flow.unread += len(packet)
            self._flow.send(packet)
        if sent < len(data):
            self._start_probing(WINDOW_PROBING)
            if not sent:
                raise os_error(errno.EAGAIN)
        return sent

    def receive(self, limit: int, *, peek: bool) -> bytes:
        """Return at most ``limit`` bytes, and none at the end of the stream."""
        inbox = self._inbox
        if not inbox:
            if not self._is_at_eof:
                raise os_error(errno.EAGAIN)
            if self.error and self.error != errno.EPIPE:
                raise os_error(self.take_error())
            return b""
        if peek:
            return b"".join(data for data, _ in inbox)[:limit]
        pieces: list[bytes] = []
        flow = self._far.flow
        was_full = flow.unread >= WINDOW_BYTES
        while inbox and limit:
            data, size = inbox.popleft()
            if len(data) > limit:
                if pieces and self.segmenter.is_encrypted:
                    # Leave the whole TLS record for the next read. The lengths of earlier records differ between runs,
                    # so a split at ``limit`` would fall at a different byte each time.
                    inbox.appendleft((data, size))
                else:
                    inbox.appendleft((data[limit:], size))
                    pieces.append(data[:limit])
                break
            pieces.append(data)
            limit -= len(data)
            flow.unread -= size
        # This is TCP's window update, which lets the blocked sender continue.
        if was_full and flow.unread < WINDOW_BYTES:
            delay = self._source.pick(self._flow.path.delays)
            self._far.process.at(self._kernel.loop.now + delay, self._far.drained)
        return b"".join(pieces)

    def take_error(self) -> int:
        error = self.error
        self.error = 0
        return error

    def shutdown(self, *, reading: bool, writing: bool) -> None:
        if self.is_broken or (self._has_sent_fin and self._is_at_eof):
            raise os_error(errno.ENOTCONN)
        self._is_at_eof |= reading
        if writing and not self._has_sent_fin:
            self._has_sent_fin = True
            self.conduit.send(FIN)
        self._kernel.soon(self.on_change)

    @property
    def has_ended(self) -> bool:
        """Whether the kernel has forgotten it, although its socket is still open."""
        return self.is_broken or (self.has_received_fin_first and self._has_sent_fin)

    def would_enter_time_wait(self) -> bool:
        """Whether an orderly ``close`` now would keep its port in use."""
        return not (self.is_broken or self.has_received_fin_first or self._inbox)

    def close(self, *, reset: bool) -> None:
        """What was sent still arrives. Unread data turns the close into a reset (RFC 2525, section 2.17)."""
        self._start_probing(None)
        self.conduit.close(RESET if reset or self._inbox else "closed")
        self._inbox.clear()

    def _on_packet(self, packet: bytes) -> None:
        if packet == FIN:
            self.has_received_fin_first = not self._has_sent_fin
            self._is_at_eof = True
        else:
            self._inbox.append((packet.record if type(packet) is Placeholder else packet, len(packet)))
        # In half of the cases wait for further packets, so that the program also sees several writes in one read.
        if self._far.flow.flying and self._source.tie() >> 63:
            self._kernel.loop.at(self._kernel.loop.now + MERGE_NS, lambda: self.on_change(), self._source)
        else:
            self.on_change()

    def _on_window(self) -> None:
        if self._has_window():
            self._start_probing(self._keepalive)
            self.on_change()

    def _on_close(self, reason: str) -> None:
        self._start_probing(None)
        self.has_received_fin_first |= not self._has_sent_fin
        if reason == TIMED_OUT:
            self._break(errno.ETIMEDOUT)
        elif reason.endswith(RESET):
            self._break(errno.EPIPE if self._is_at_eof else errno.ECONNRESET)
        elif self._flow.unread:
            self._break(errno.EPIPE)  # data crossed the peer's close
        self._is_at_eof = True
        self.on_change()

    def _break(self, error: int) -> None:
        self.is_broken = True
        self.error = error

    # -- probes: only they find a crashed peer while nothing is sent -------------------------------------------------

    def keep_alive(self, probing: Probing | None) -> None:
        if probing != self._keepalive:
            self._keepalive = probing
            self._start_probing(probing)

    def _start_probing(self, probing: Probing | None) -> None:
        if self._probe_timer is not None:
            self._probe_timer.cancel()
        if probing is not None and not self.conduit.gone:
            self._probe_after(probing.idle_s, probing, misses=0)

    def _probe_after(self, seconds: int, probing: Probing, misses: int) -> None:
        when = self._kernel.loop.now + seconds * SECOND
        self._probe_timer = self._kernel.loop.at(when, lambda: self._probe(probing, misses), self._source)

    def _probe(self, probing: Probing, misses: int) -> None:
        """Decide the outcome of one probe from the state of the paths and of the peer. No packet is sent."""
        back = self._far.flow
        if misses >= probing.misses_max:
            self.conduit.lose(TIMED_OUT)
        elif self._flow.path.severed() or back.path.severed():
            self._probe_after(probing.interval_s, probing, misses + 1)
        elif back.halted:
            self.conduit.lose(RESET)
        else:
            self._probe_after(probing.idle_s, probing, misses=0)
