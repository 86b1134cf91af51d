"""Keeps the snapshots that peers are fetching, and answers their requests for chunks and blocks.

An offer keeps its snapshot and blocks on disk, even if a compaction replaces them. It outlasts the link. A peer that
returns is offered the same snapshot again, or one that is often interrupted might never catch up with the compactions.
"""

from collections.abc import Callable, Iterator
from itertools import accumulate

from gossamer.mesh.base.messages import BLOCK_DATA_BYTES, OPEN_OFFERS_MAX, BlockData, BlockRequest, SnapshotOffer
from gossamer.mesh.base.wire import encode
from gossamer.mesh.state.disk.pieces import PIECE_BYTES, PieceReader
from gossamer.mesh.state.replica.joining.chunks import Chunker
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, Env, StorageFault, Timer
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId

UNUSED_NS = 30 * SECOND  # an offer ends if no request follows it within this time
IDLE_NS = 120 * SECOND  # and after this time without a further request; guess: enough to reconnect or to restart
LIFETIME_NS = 3600 * SECOND  # and after this time in any case; the peer then continues with the newest snapshot
CHECK_EVERY_NS = 5 * SECOND
LISTS_MAX = 8  # remembered lists of chunks, so that a snapshot is not read again for each offer

Chunks = list[tuple[bytes, int]]
Messages = Iterator[bytes | None]  # encoded messages; ``None`` asks for a turn of the event loop


class Offer:
    """The snapshot ``whole`` of ``replica``, as one peer may fetch it."""

    def __init__(self, replica: Replica | None, whole: PieceReader, now: int) -> None:
        self.replica = replica
        self.whole = whole
        self.chunks: Chunks = []
        self.places: dict[bytes, tuple[int, int]] = {}  # the start and size of each chunk
        self.is_used = False  # the peer has requested something
        self.is_closed = False
        self.idle_at = now + UNUSED_NS
        self.ends_at = now + LIFETIME_NS
        self._piece = (-1, b"")  # the last one that was read, with its number; it has several chunks

    @property
    def is_open(self) -> bool:
        return not self.is_closed and not (self.replica is not None and self.replica.writer.is_closed)

    def piece(self, number: int) -> bytes:
        """Return a piece of the snapshot. Raises ``StorageFault``."""
        if self._piece[0] != number:
            raw = self.whole.part(number) if self.is_open else None
            if raw is None:
                raise StorageFault("the snapshot was damaged or removed")
            self._piece = (number, raw)
        return self._piece[1]

    def read(self, digest: bytes) -> bytes:
        """Return a chunk of the snapshot, or a block of its space. Raises ``StorageFault``."""
        if digest in self.places:
            start, size = self.places[digest]
            numbers = range(start // PIECE_BYTES, (start + size - 1) // PIECE_BYTES + 1)
            skipped = start % PIECE_BYTES
            return b"".join(map(self.piece, numbers))[skipped : skipped + size]
        if self.replica is None or not self.is_open:
            raise StorageFault("the snapshot offer has expired")
        return self.replica.state.base.blocks.read(digest)


class SnapshotOffers:
    """At most one offer for each peer and stream. ``on_expired`` is called with the peer of an offer that expires."""

    def __init__(self, env: Env, on_expired: Callable[[NodeId], None]) -> None:
        self._env = env
        self._on_expired = on_expired
        self._offers: dict[NodeId, dict[str, Offer]] = {}
        self._lists: BoundedDict[bytes, Chunks] = BoundedDict(LISTS_MAX)  # by the mark of the snapshot
        self._timer: Timer | None = None

    def has_capacity(self, peer: NodeId) -> bool:
        return len(self._offers.get(peer, ())) < OPEN_OFFERS_MAX

    def is_open(self, peer: NodeId, stream: str) -> bool:
        return stream in self._offers.get(peer, ())

    def open(self, peer: NodeId, stream: str, replica: Replica | None, whole: PieceReader) -> tuple[bytes, Messages]:
        """Offer ``whole``, or else the snapshot that ``peer`` has begun to fetch. Return its mark, and the message."""
        offer = self._offers.get(peer, {}).get(stream)
        if offer is not None and offer.is_open and (offer.is_used or offer.whole.mark == whole.mark):
            whole.close()
        else:
            self.end(peer, stream)
            offer = Offer(replica, whole, self._env.mono())
            self._offers.setdefault(peer, {})[stream] = offer
            self._set_timer()
        return offer.whole.mark, self._announce(peer, stream, offer)

    def _announce(self, peer: NodeId, stream: str, offer: Offer) -> Messages:
        try:
            if offer.whole.parts == 1 and len(raw := offer.piece(0)) <= BLOCK_DATA_BYTES:
                yield encode(SnapshotOffer(stream, raw, []))
                return
            if not offer.chunks:
                yield from self._list_chunks(offer)
        except StorageFault:  # the next request gets a new offer
            self._withdraw(peer, stream, offer)
            return
        yield encode(SnapshotOffer(stream, b"", offer.chunks))

    def _list_chunks(self, offer: Offer) -> Iterator[None]:
        chunks = self._lists.pop(offer.whole.mark, None)
        if chunks is None:
            chunker = Chunker(offer.whole.parts)
            for number in range(offer.whole.parts):
                chunker.add(offer.piece(number))
                offer.idle_at = self._env.mono() + UNUSED_NS
                yield None
            chunks = chunker.finish()
        self._lists[offer.whole.mark] = chunks
        starts = accumulate((size for _, size in chunks), initial=0)
        offer.places = {digest: (start, size) for (digest, size), start in zip(chunks, starts, strict=False)}
        offer.chunks = chunks

    def answer(self, peer: NodeId, request: BlockRequest) -> Messages:
        """Yield the answer to ``request``. Each block is read only when it is due."""
        offer = self._offers.get(peer, {}).get(request.stream)
        if offer is None:
            yield encode(BlockData(request.stream, request.number, 0, b""))
            return
        offer.is_used = True
        offer.idle_at = self._env.mono() + IDLE_NS
        unsent = bytearray()
        offset = 0
        for left, digest in zip(reversed(range(len(request.digests))), request.digests, strict=True):
            try:
                unsent += offer.read(digest)
            except StorageFault:
                self._withdraw(peer, request.stream, offer)  # so that the next one does without that block
                yield encode(BlockData(request.stream, request.number, offset, b""))
                return
            while len(unsent) >= BLOCK_DATA_BYTES or (unsent and not left):
                data = bytes(unsent[:BLOCK_DATA_BYTES])
                del unsent[:BLOCK_DATA_BYTES]
                yield encode(BlockData(request.stream, request.number, offset, data))
                offset += len(data)

    def _withdraw(self, peer: NodeId, stream: str, offer: Offer) -> None:
        if not offer.is_closed:  # otherwise another offer may have taken its place
            self.end(peer, stream)

    def end(self, peer: NodeId, stream: str) -> None:
        """Release what was kept for ``peer``."""
        offers = self._offers.get(peer, {})
        offer = offers.pop(stream, None)
        if offer is not None:
            if not offers:
                del self._offers[peer]
            offer.is_closed = True
            offer.whole.close()

    def close(self) -> None:
        for peer, offers in list(self._offers.items()):
            for stream in list(offers):
                self.end(peer, stream)
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self) -> None:
        if self._timer is None and self._offers:
            self._timer = self._env.call_at(self._env.mono() + CHECK_EVERY_NS, self._end_expired)

    def _end_expired(self) -> None:
        self._timer = None
        now = self._env.mono()
        expired = [
            (peer, stream)
            for peer, offers in self._offers.items()
            for stream, offer in offers.items()
            if now >= min(offer.idle_at, offer.ends_at)
        ]
        for peer, stream in expired:
            self.end(peer, stream)
        for peer, _ in expired:
            self._on_expired(peer)
        self._set_timer()
