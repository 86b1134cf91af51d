"""An authenticated connection to another node, which carries frames by priority. It uses callbacks, and no tasks.

The first frame after a pause is sent at once, without a turn of the loop. Frames that follow within ``QUIET_NS``, or
longer if sending is slow, are coalesced and sent once a turn, for as long as each turn brings more. Frames stay in
their lanes while the raw connection (conduit) has a backlog, so that an urgent frame can still overtake them.

On a slow network, the probes of a sender wait behind its data, in buffers that it cannot see. So an end that receives
much and has nothing to send sends receipts, by which the sender knows that it is alive.
"""

from collections.abc import Callable
from dataclasses import dataclass

from gossamer.transport.base import CLOSED_BY_PEER, MILLISECOND, Conduit, Env, Lane, Timer, ignore
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.errors import PeerFault
from gossamer.transport.handshake import CLIENT_VERSION, ON_DEMAND_VERSION, Proven
from gossamer.transport.lanes import Lanes, LanesConfig

CONDUIT_BYTES_MAX = 64 << 10  # the backlog that control frames cannot overtake: 64 ms on a poor radio link
QUIET_NS = MILLISECOND // 10  # about one turn of a busy loop, and less than a round trip
# The pause grows by this multiple of the time that sending took. Otherwise a slow processor would see a pause before
# each frame of a burst, and never coalesce them.
QUIET_SENDS = 3
RECEIPT_BYTES = 2 << 10  # may arrive without a receipt; between the probes of an idle or quiet link, less arrives
RECEIPT_NS = 200 * MILLISECOND  # the delay of a receipt; a peer is suspected 300 ms after an unanswered probe
PROBES_MAX = 8  # unanswered probes that are remembered; the answer to a later one confirms as much
NOTHING_SENT = (0,) * len(Lane)


@dataclass(slots=True)
class Traffic:
    """Bytes that links have sent and received."""

    sent: int = 0
    received: int = 0


class EstablishedLink:
    """Implements ``transport.base.Link`` over a raw connection. Only an ``Opening`` creates one."""

    __slots__ = (
        "_closing",
        "_conduit",
        "_env",
        "_flush_timer",
        "_is_blocked",
        "_is_open",
        "_lanes",
        "_on_end",
        "_probes",
        "_quiet_at",
        "_receipt_timer",
        "_unanswered",
        "boot",
        "confirmed",
        "credential",
        "dialed",
        "end_cause",
        "fault",
        "is_client",
        "is_on_demand",
        "on_close",
        "on_frame",
        "on_part",
        "on_receipt_due",
        "on_writable",
        "peer",
        "probed",
        "remote",
        "rtt_ns",
        "traffic",
    )  # fmt: skip

    def __init__(
        self, env: Env, conduit: Conduit, proven: Proven, *, dialed: bool, rtt_ns: int, lanes: LanesConfig,
        on_end: Callable[[EstablishedLink, str], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._conduit = conduit
        self._on_end = on_end  # called after ``on_close``
        packs = conduit.is_far if lanes.compress is None else lanes.compress
        self._lanes = Lanes(proven.peer, lanes, packs=packs)
        self.peer = proven.peer
        self.boot = proven.boot
        self.dialed = dialed  # this node has opened the connection
        self.credential = proven.credential
        self.is_client = proven.version == CLIENT_VERSION  # one of its ends is no member
        self.is_on_demand = proven.version == ON_DEMAND_VERSION  # outside the overlay; its owner may change that
        self.remote = conduit.remote
        self.rtt_ns = rtt_ns
        self.on_frame: Callable[[Lane, bytes], None] = ignore
        self.on_part: Callable[[], None] = ignore
        self.on_receipt_due: Callable[[], object] = ignore  # the owner should send the peer a sign of life
        self.on_writable: Callable[[Lane], None] = ignore
        self.on_close: Callable[[str], None] = ignore
        self.fault: PeerFault | None = None  # the rule the peer broke, when the cause is "banned"
        self.traffic = Traffic()  # the dialer replaces it by that of all its links
        self.end_cause = ""  # set when it has closed; if the peer has closed it in order, this is the peer's cause
        self.probed: tuple[int, ...] = NOTHING_SENT  # ``sent`` at the last probe
        self.confirmed: tuple[int, ...] = NOTHING_SENT  # ``sent`` at the last answered probe, so all of it has arrived
        # ``sent`` at each unanswered probe, by its number.
        self._probes: BoundedDict[int, tuple[int, ...]] = BoundedDict(PROBES_MAX)
        self._is_open = True
        self._is_blocked = False  # waits for the conduit to drain
        self._closing: str | None = None  # the cause, once ``close`` was called
        self._flush_timer: Timer | None = None
        self._quiet_at = 0  # from this time on, a frame is sent at once again
        self._unanswered = 0  # bytes that have arrived since this end last sent something
        self._receipt_timer: Timer | None = None
        conduit.is_linked = True
        conduit.on_message = self._on_message
        conduit.on_part = self._on_part
        conduit.on_drained = self._on_drained
        conduit.on_close = self._on_closed
        self._flush_soon()

    def try_send(self, lane: Lane, frame: bytes, urgent: bool = False) -> bool:
        """Send or queue a frame. Return False if its lane is full.

        CONTROL never refuses a frame. A peer that lets this lane fill up has failed, so the link is closed instead.
        """
        if not self._is_open:
            return True
        is_quiet = False
        if self._flush_timer is None and not self._is_blocked:
            now = self._env.mono()
            is_quiet = now >= self._quiet_at
            if is_quiet and self._conduit.backlog < CONDUIT_BYTES_MAX:
                message = self._lanes.alone(lane, frame)
                if message is not None:  # nearly every frame of a quiet link
                    self._conduit.send(message)
                    self.traffic.sent += len(message)
                    self._unanswered = 0
                    self._quiet_at = now + QUIET_NS + QUIET_SENDS * (self._env.mono() - now)
                    return True
        if not self._lanes.offer(lane, frame, urgent):
            if lane is not Lane.CONTROL:
                return False
            self._is_blocked = True  # what is queued will not go either
            self.close("timeout")
            return True
        if self._flush_timer is None and not self._is_blocked:
            if is_quiet:
                self._pour()
            self._flush_soon()
        return True

    def widen_control(self, size: int) -> None:
        """Let the control lane hold ``size`` bytes beyond its configured limit, for what has to be sent at once."""
        self._lanes.control_extra = max(self._lanes.control_extra, size)

    def gather(self) -> None:
        """Hold the frames of this turn back, so that they are sent together."""
        if self._flush_timer is None and self._is_open and not self._is_blocked:
            self._flush_timer = self._env.call_at(self._env.mono(), self._flush_gathered)

    def has_capacity(self, lane: Lane, size: int, urgent: bool = False) -> bool:
        """Whether ``try_send`` would accept ``size`` bytes now. If not, ``on_writable`` follows."""
        return not self._is_open or self._lanes.has_capacity(lane, size, urgent)

    def unsent(self, lane: Lane) -> tuple[bytes, ...]:
        """Return the frames that wait in ``lane``. On a closed link, these were never sent."""
        return self._lanes.waiting(lane)

    def withdraw(self, lane: Lane, frame: bytes) -> bool:
        """Remove a queued frame. Return False if it was sent already, or the link is closed."""
        if not self._is_open or not self._lanes.withdraw(lane, frame):
            return False
        for free in self._lanes.writable():
            self.on_writable(free)
        return True

    def queued(self, lane: Lane) -> int:
        """Return the bytes that wait in ``lane``. This does not show whether another frame fits."""
        return self._lanes.queued(lane)

    @property
    def sent(self) -> tuple[int, ...]:
        """The bytes of all frames that have left each lane. They may still be in the buffers of the network."""
        return self._lanes.sent

    def note_probe(self, number: int) -> None:
        """Record that the owner is about to send a probe, which arrives behind all that was sent so far."""
        self.probed = self.sent
        self._probes[number] = self.probed

    def note_answer(self, number: int) -> None:
        """Record that the peer has answered that probe."""
        self.confirmed = self._probes.pop(number, self.confirmed)

    def awaits_answer(self, number: int) -> bool:
        """Whether the link is open, and that probe is unanswered."""
        return self._is_open and number in self._probes

    @property
    def unread(self) -> int:
        """Bytes that came in and are not consumed, in the lane that has most."""
        return self._lanes.unread

    def consumed(self, lane: Lane, size: int) -> None:
        """Report that received bytes were processed, so that the peer gets credit for more."""
        if self._lanes.consumed(lane, size) and self._is_open and self._flush_timer is None and not self._is_blocked:
            self._flush_soon()

    def close(self, cause: str) -> None:
        """Close the link. ``on_close`` follows in a later turn."""
        if self._closing is None and self._is_open:
            self._closing = cause
            self._env.call_at(self._env.mono(), lambda: self.end(cause))

    def end(self, cause: str) -> None:
        """Close the link, and call ``on_close`` before returning. The dialer needs that order to replace a link."""
        if not self._is_open:
            return
        self._flush()
        self._finish(cause)

    def __repr__(self) -> str:
        return f"Link({'to' if self.dialed else 'from'} {self.peer.short} at {self.remote})"

    # -- inside ------------------------------------------------------------------------------------------------------

    def _flush_soon(self) -> None:
        self._flush_timer = self._env.call_at(self._env.mono(), self._flush)

    def _flush_gathered(self) -> None:
        self._flush(is_complete=True)

    def _flush(self, is_complete: bool = False) -> None:
        """Send the frames of the last turn. Coalescing ends if there were none, or if their group ``is_complete``."""
        self._flush_timer = None
        if not self._is_open:
            return
        if self._pour() and not (is_complete or self._is_blocked):
            self._flush_soon()
        if self._closing is None:
            for lane in self._lanes.writable():
                self.on_writable(lane)

    def _pour(self) -> bool:
        """Send until the conduit is full, and return whether anything was sent. This runs no callbacks."""
        conduit = self._conduit
        lanes = self._lanes
        has_sent = False
        while True:
            if conduit.backlog >= CONDUIT_BYTES_MAX:
                self._is_blocked = True  # until on_drained
                break
            message = lanes.take()
            if message is None:
                break
            conduit.send(message)
            self.traffic.sent += len(message)
            self._unanswered = 0
            has_sent = True
        return has_sent

    def _on_drained(self) -> None:
        self._is_blocked = False
        if self._flush_timer is None:
            self._flush()

    def _on_message(self, message: bytes) -> None:
        if not self._is_open:
            return
        size = len(message)
        self.traffic.received += size
        self._unanswered += size
        if self._unanswered >= RECEIPT_BYTES and self._receipt_timer is None:
            self._send_receipt_later()
        try:
            frames = self._lanes.receive(message)
        except PeerFault as fault:
            self.fault = fault
            self._finish("banned")
            return
        on_frame = self.on_frame
        for lane, frame in frames:
            on_frame(lane, frame)
            if not self._is_open:
                return
        if self._flush_timer is None and not self._is_blocked and self._lanes.is_ready:
            self._flush_soon()  # credit came in

    def _on_part(self) -> None:
        self._unanswered = RECEIPT_BYTES  # its size is unknown, and the rest may take long
        if self._receipt_timer is None:
            self._send_receipt_later()
        self.on_part()

    def _send_receipt_later(self) -> None:
        """Wait first, as TCP does with an acknowledgement. An answer in the meantime makes the receipt unnecessary."""
        self._receipt_timer = self._env.call_at(self._env.mono() + RECEIPT_NS, self._send_receipt)

    def _send_receipt(self) -> None:
        self._receipt_timer = None
        # Behind a backlog, receipts would only pile up.
        if self._unanswered >= RECEIPT_BYTES and not self._is_blocked:
            self.on_receipt_due()

    def _on_closed(self, reason: str) -> None:
        if reason.startswith(CLOSED_BY_PEER):
            self.end_cause = reason.removeprefix(CLOSED_BY_PEER)
        self._finish(self._closing or ("timeout" if reason == "timeout" else "closed"))

    def _finish(self, cause: str) -> None:
        if not self._is_open:
            return
        self._is_open = False
        self.end_cause = self.end_cause or cause
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        if self._receipt_timer is not None:
            self._receipt_timer.cancel()
        detach(self._conduit)
        self._conduit.close(cause)
        self.on_close(cause)
        self._on_end(self, cause)


def detach(conduit: Conduit) -> None:
    """Remove the callbacks of the conduit's owner."""
    conduit.on_message = conduit.on_part = conduit.on_close = conduit.on_drained = ignore
