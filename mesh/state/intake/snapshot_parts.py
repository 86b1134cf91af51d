"""Reassembles the snapshots that members running release 0.5 send in parts. Such a transfer cannot be resumed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from mesh.base.messages import CHUNK_BYTES_MAX, PARTS_AHEAD, SnapshotPart, SnapshotPull
from mesh.protocol.facts import Dropped
from mesh.protocol.reasons import DropReason
from mesh.state.base.services import Services
from mesh.state.replica.model.snapshot import SNAPSHOT_BYTES_MAX
from mesh.transport.base import SECOND, Timer
from mesh.transport.identity import NodeId
from mesh.transport.spool import Bytes, Spool

STALL_NS = 20 * SECOND  # a transfer without progress for this time is abandoned, to free its memory
RATE_BYTES_S = 64 << 10  # the lowest average rate of a transfer after its first ``STALL_NS``
TOGETHER_BYTES_MAX = 64 << 20  # the announced size of all concurrent transfers; a single one may be larger
PAUSE_NS = 60 * SECOND  # how long a peer may begin no transfer after one was abandoned
PAUSED_MAX = 1024  # peers whose pause is remembered
_PARTS_MAX = -(-SNAPSHOT_BYTES_MAX // CHUNK_BYTES_MAX)


class SnapshotParts:
    """Receives at most one snapshot from each peer at a time. ``on_complete`` gets a function that returns its bytes.

    The first part announces the number of parts, so a transfer that would exceed a limit is refused at its start. The
    peer sends only as many parts as this node has pulled.
    """

    def __init__(
        self,
        services: Services,
        believes: Callable[[NodeId, str], bool],
        on_complete: Callable[[NodeId, str, Callable[[], Bytes]], None],
    ) -> None:
        self._services = services
        self._believes = believes  # whether a peer's snapshot of a stream is trusted
        self._on_complete = on_complete
        self._transfers: dict[NodeId, _Transfer] = {}
        self._timer: Timer | None = None
        self._paused: dict[NodeId, int] = {}  # the end of each pause, in monotonic ns

    def __len__(self) -> int:
        return len(self._transfers)

    @property
    def size(self) -> int:
        """The bytes that the unfinished transfers have received."""
        return sum(transfer.size for transfer in self._transfers.values())

    def lost(self, peer: NodeId) -> None:
        """Abandon the transfer of ``peer``, whose link has ended."""
        self._transfers.pop(peer, None)

    def active_senders(self) -> list[NodeId]:
        """Return the peers that have sent a part since the last call."""
        senders = []
        for peer, transfer in self._transfers.items():
            if transfer.is_moving:
                senders.append(peer)
                transfer.is_moving = False
        return senders

    def _set_timer(self) -> None:
        if self._timer is None and self._transfers:
            self._timer = self._services.env.call_at(self._services.env.mono() + STALL_NS // 2, self._abandon_stalled)

    def _abandon_stalled(self) -> None:
        self._timer = None
        now = self._services.env.mono()
        for peer, transfer in list(self._transfers.items()):
            late_s = (now - transfer.began - STALL_NS) / SECOND
            if now - transfer.progress_ns >= STALL_NS or transfer.size < late_s * RATE_BYTES_S:
                del self._transfers[peer]
                if len(self._paused) >= PAUSED_MAX:
                    del self._paused[next(iter(self._paused))]
                self._paused[peer] = now + PAUSE_NS
                self._services.emit(Dropped(DropReason.SNAPSHOT_TOO_SLOW, 1))
        self._set_timer()

    def close(self) -> None:
        self._transfers.clear()
        if self._timer is not None:
            self._timer.cancel()

    def take(self, peer: NodeId, part: SnapshotPart) -> None:
        """Add the next part from ``peer`` to its transfer."""
        if part.part == 0 and not self._begin(peer, part):
            return
        transfer = self._transfers.get(peer)
        if transfer is None or not transfer.continues(part):
            self._transfers.pop(peer, None)  # the part belongs to an abandoned transfer
            return
        if part.part >= transfer.granted:
            del self._transfers[peer]
            self._services.on_fault(peer, "snapshot parts must be sent as requested")
            return
        transfer.unwritten.append(part.data)
        transfer.size += len(part.data)
        transfer.next += 1
        transfer.progress_ns = self._services.env.mono()
        transfer.is_moving = True
        self._set_timer()
        self._advance(peer, transfer)

    def _advance(self, peer: NodeId, transfer: _Transfer) -> None:
        """Pass on a complete transfer. Otherwise spool its parts and pull more, so that a slow disk sets the pace."""
        if transfer.is_writing:
            return
        if transfer.next == transfer.parts:
            del self._transfers[peer]
            self._on_complete(peer, transfer.stream, partial(transfer.spool.finish, transfer.unwritten))
        elif transfer.granted < transfer.parts and transfer.granted - transfer.next <= PARTS_AHEAD // 2:
            transfer.granted = transfer.next + PARTS_AHEAD
            self._services.send(peer, SnapshotPull(transfer.number, transfer.granted))
            parts = transfer.unwritten
            transfer.unwritten = []
            transfer.is_writing = True
            self._services.env.offload(partial(transfer.spool.write, parts), partial(self._on_written, peer, transfer))

    def _on_written(self, peer: NodeId, transfer: _Transfer, outcome: BaseException | None) -> None:
        if outcome is not None:
            raise outcome  # the transfer then stalls, and the timer abandons it
        transfer.is_writing = False
        if self._transfers.get(peer) is transfer:
            self._advance(peer, transfer)

    def _begin(self, peer: NodeId, part: SnapshotPart) -> bool:
        """Begin a transfer if the limits allow it, and return whether they do."""
        self._transfers.pop(peer, None)
        now = self._services.env.mono()
        if not self._believes(peer, part.stream):
            return False
        if part.parts > _PARTS_MAX:
            self._services.on_fault(peer, f"a snapshot must be at most {SNAPSHOT_BYTES_MAX} bytes")
            return False
        if (part.parts - 1) * CHUNK_BYTES_MAX >= self._services.config.snapshot_bytes_max:
            self._services.emit_dropped(DropReason.SNAPSHOT_TOO_LARGE)
            return False
        if self._paused.get(peer, now) > now:
            return False
        others = sum(transfer.parts for transfer in self._transfers.values()) * CHUNK_BYTES_MAX
        if others and others + part.parts * CHUNK_BYTES_MAX > TOGETHER_BYTES_MAX:
            self._services.emit(Dropped(DropReason.SNAPSHOTS_BUSY, 1))
            return False
        self._paused.pop(peer, None)
        self._transfers[peer] = _Transfer(part, now, self._services.env.spool())
        return True


class _Transfer:
    """The parts of one snapshot that have arrived so far."""

    def __init__(self, part: SnapshotPart, now: int, spool: Spool) -> None:
        self.stream = part.stream
        self.number = part.transfer
        self.parts = part.parts  # how many there will be
        self.spool = spool
        self.unwritten: list[bytes] = []  # at most ``PARTS_AHEAD`` parts that are not in the spool yet
        self.next = 0  # the number of the expected part
        self.size = 0
        self.granted = PARTS_AHEAD  # how many parts the peer may send in all
        self.began = now
        self.progress_ns = now  # when the last part arrived
        self.is_moving = False  # a part has arrived since the last call of ``active_senders``
        self.is_writing = False  # a thread is writing to the spool

    def continues(self, part: SnapshotPart) -> bool:
        is_same = part.stream == self.stream and part.transfer == self.number and part.parts == self.parts
        return is_same and part.part == self.next
