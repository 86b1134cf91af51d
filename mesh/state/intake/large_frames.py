"""Receives the frames that are too large for one message. Such a frame holds one large transaction.

It is signed, stored and applied as a unit, like any other. So no log, snapshot or reader can have a part of it, and
only its transfer is divided:

    1. Wherever a node would send the frame, it sends a ``FrameOffer`` with its stub, and no more of that log.
    2. The receiver requests ranges of it, a few at a time, so that other traffic passes in between.
    3. The whole frame takes the usual way to its replica. The receiver then asks for the frames that follow it.

Nothing is retried here. Anti-entropy asks again once the source is silent, and the next offer of any peer resumes the
transfer. ``mesh/core/frame_parts.py`` answers the requests.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import BLOCK_DATA_BYTES, FRAME_RANGE_BYTES, FrameOffer, FramePart, FrameRequest, Want
from gossamer.mesh.protocol.effects import TRANSIENT, Gap, Repeated, slot_of
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.intake.verifier import Pending, Verifier
from gossamer.mesh.state.replica.replica import Comparison, Replica
from gossamer.transport.base import LARGE_FRAME_BYTES_MAX, SECOND, StorageFault, Timer
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import KIND_CHANGES, SignedFrame, parse, parse_stub
from gossamer.transport.identity import NodeId

BUFFERED_BYTES_MAX = 2 * LARGE_FRAME_BYTES_MAX  # the frames of all transfers, each counted at its full size
PEER_BYTES_MAX = BUFFERED_BYTES_MAX * 3 // 4  # so that one slow peer cannot hold up the frames of all others
WINDOW_BYTES = 4 * FRAME_RANGE_BYTES  # requested and not received: 20 MB/s at a round trip of 50 ms
SILENT_NS = 3 * SECOND  # after this time without a part, a transfer gives way to any offer
KEPT_NS = 120 * SECOND  # and after this time its parts are dropped; guess: enough to reconnect


class _Transfer:
    """One large frame. ``parts`` are its first ``received`` bytes, until they are joined into ``frame``."""

    def __init__(self, stub: SignedFrame, size: int, source: NodeId) -> None:
        self.stub = stub
        self.size = size
        self.source = source
        self.has_one_source = True  # so a wrong byte is its fault
        self.parts: list[bytes] = []
        self.received = 0
        self.requested = 0
        self.heard_at = 0  # when its source last sent something of it, in monotonic ns
        # It stays if the replica cannot take it yet, as when a dependency is missing. The next offer then costs no
        # second transfer. The reorder buffer may be too small for it.
        self.frame: SignedFrame | None = None


class LargeFrames:
    """The transfers to this node. Any offer may be declined, because anti-entropy asks again."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        verifier: Verifier,
        is_elsewhere: Callable[[str], bool],
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._verifier = verifier
        self._is_elsewhere = is_elsewhere  # whether a stream was dropped, or is held only by some members
        self._transfers: dict[bytes, _Transfer] = {}  # by the digest of the frame
        self._timer: Timer | None = None
        self._is_closed = False
        self.handles: Handled = {FrameOffer: self._on_offer, FramePart: self._on_part}

    @property
    def buffered_bytes(self) -> int:
        return sum(transfer.size for transfer in self._transfers.values())

    def active_senders(self) -> list[NodeId]:
        """Return the peers whose parts are arriving."""
        return [transfer.source for transfer in self._transfers.values() if self._is_active(transfer)]

    def close(self) -> None:
        self._is_closed = True
        self._transfers.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _is_active(self, transfer: _Transfer) -> bool:
        return transfer.frame is None and self._services.env.mono() - transfer.heard_at < SILENT_NS

    # -- offers --------------------------------------------------------------------------------------------------------

    def _on_offer(self, peer: NodeId, offer: FrameOffer) -> None:
        services = self._services
        stub = self._checked_stub(offer)
        if stub is None:
            services.on_fault(peer, "an offered frame must belong to a space, and be signed by its origin")
            return
        is_unwanted = stub.stream not in self._replicas and self._is_elsewhere(stub.stream)
        if self._is_closed or is_unwanted or stub in self._verifier:
            return
        try:
            is_held = self._is_held(stub)
        except StorageFault:
            services.emit_dropped(DropReason.DISK_UNREADABLE)
            return
        slot = slot_of(stub.stream, stub.origin)
        if is_held:
            services.feed(Repeated(peer, slot, stub.last))
            self._ask_for_rest(peer, stub)
            return
        if not self._is_early(stub):
            self._begin(peer, stub, offer.size)
        # The peer takes the frame for delivered. So this node has to know that it lacks it, in case the transfer fails.
        services.feed(Gap(peer, slot, stub.last))

    def _checked_stub(self, offer: FrameOffer) -> SignedFrame | None:
        try:
            stub = parse_stub(offer.stub)
        except FrameInvalid:
            return None
        is_of_space = stub.kind == KIND_CHANGES and stub.stream[0] != TRANSIENT and not stub.former
        return stub if is_of_space and stub.is_authentic(self._services.mesh, self._services.env.suite) else None

    def _is_held(self, stub: SignedFrame) -> bool:
        """Whether the frame would be a duplicate. Raises ``StorageFault``."""
        replica = self._replicas.get(stub.stream)
        if replica is None:
            return False
        log = replica.logs.get(stub.origin)
        if log is not None and log.head.hash == stub.digest:
            return True  # the usual case needs no read of the disk
        comparison = replica.compare(stub)
        if comparison is Comparison.CONFLICT:  # a stub differs even from its own frame
            held = replica.logs[stub.origin].frame_over(self._services.storage, stub.first)
            return held is not None and held.digest == stub.digest
        return comparison is Comparison.SAME

    def _is_early(self, stub: SignedFrame) -> bool:
        """Whether earlier frames of its log are missing. It would then only take up memory."""
        replica = self._replicas.get(stub.stream)
        if replica is None:
            return stub.first > 1
        log = replica.logs.get(stub.origin)
        if log is None:
            return stub.first > replica.state.pruned_end(stub.origin) + 1
        is_beyond_fork = 0 < log.fork <= stub.last
        return not is_beyond_fork and stub.first > log.head.seq + 1

    def _begin(self, peer: NodeId, stub: SignedFrame, size: int) -> None:
        """Begin or resume a transfer, unless it is running or there is no memory for it."""
        earlier = self._transfers.get(stub.digest)
        if earlier is not None and self._is_active(earlier):
            return
        if earlier is not None and earlier.frame is not None:
            earlier.heard_at = self._services.env.mono()
            self._pass_on(peer, earlier.frame)
            return
        in_use = [transfer for transfer in self._transfers.values() if self._is_in_use(transfer)]
        used_bytes = sum(transfer.size for transfer in in_use)
        peer_bytes = sum(transfer.size for transfer in in_use if transfer.source == peer)
        if used_bytes + size > BUFFERED_BYTES_MAX or peer_bytes + size > PEER_BYTES_MAX:
            return
        # The size is not signed, so peers may differ in it.
        transfer = earlier if earlier is not None and earlier.size == size else _Transfer(stub, size, peer)
        transfer.has_one_source &= transfer.source == peer
        transfer.source = peer
        transfer.requested = transfer.received
        transfer.heard_at = self._services.env.mono()
        self._transfers[stub.digest] = transfer
        self._evict()
        self._set_timer()
        self._request(transfer)

    def _request(self, transfer: _Transfer) -> None:
        window_end = transfer.received + WINDOW_BYTES
        while transfer.requested < transfer.size and transfer.requested + FRAME_RANGE_BYTES <= window_end:
            request = FrameRequest(transfer.stub.stub(), transfer.requested)
            transfer.requested += FRAME_RANGE_BYTES
            self._services.network.post(transfer.source, request)

    def _ask_for_rest(self, peer: NodeId, stub: SignedFrame) -> None:
        self._services.network.post(peer, Want(stub.stream, stub.origin, stub.last))

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _on_part(self, peer: NodeId, part: FramePart) -> None:
        transfer = self._transfers.get(part.digest)
        if transfer is None or transfer.frame is not None or transfer.source != peer:
            return
        # Also for a duplicate. On a slow link, requesting the window again would only queue more duplicates behind it.
        transfer.heard_at = self._services.env.mono()
        if part.offset != transfer.received or len(part.data) != min(BLOCK_DATA_BYTES, transfer.size - part.offset):
            return
        transfer.parts.append(part.data)
        transfer.received += len(part.data)
        if transfer.received < transfer.size:
            self._request(transfer)
            return
        transfer.frame = joined(transfer.stub, transfer.parts)
        transfer.parts = []
        if transfer.frame is not None:
            self._pass_on(peer, transfer.frame)
            return
        del self._transfers[part.digest]
        if transfer.has_one_source:
            self._services.on_fault(peer, "the parts of a frame must match its stub")

    def _pass_on(self, peer: NodeId, frame: SignedFrame) -> None:
        self._verifier.put(Pending(frame, peer, partial(self._on_processed, peer, frame)), now=False)

    def _on_processed(self, peer: NodeId, frame: SignedFrame) -> None:
        with suppress(StorageFault):  # the next offer checks it again
            if self._is_held(frame):
                self._transfers.pop(frame.digest, None)
                self._ask_for_rest(peer, frame)

    # -- memory --------------------------------------------------------------------------------------------------------

    def _is_in_use(self, transfer: _Transfer) -> bool:
        return self._is_active(transfer) or transfer.stub in self._verifier

    def _evict(self) -> None:
        """Drop unused transfers, the oldest first, until the others fit."""
        unused = [transfer for transfer in self._transfers.values() if not self._is_in_use(transfer)]
        for transfer in sorted(unused, key=lambda transfer: transfer.heard_at):
            if self.buffered_bytes > BUFFERED_BYTES_MAX:
                del self._transfers[transfer.stub.digest]

    def _set_timer(self) -> None:
        if self._timer is None and self._transfers:
            oldest = min(transfer.heard_at for transfer in self._transfers.values())
            due = max(oldest + KEPT_NS, self._services.env.mono() + SILENT_NS)
            self._timer = self._services.env.call_at(due, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now = self._services.env.mono()
        for digest, transfer in [*self._transfers.items()]:
            if now - transfer.heard_at >= KEPT_NS and not self._is_in_use(transfer):
                del self._transfers[digest]
        self._set_timer()


def joined(stub: SignedFrame, parts: list[bytes]) -> SignedFrame | None:
    """Return the frame of ``stub``, or ``None`` if ``parts`` make up anything else."""
    try:
        frame = parse(b"".join(parts))
    except FrameInvalid:
        return None
    return frame if frame.stub() == stub.stub() else None
