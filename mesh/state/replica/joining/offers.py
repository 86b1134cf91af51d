"""Pins a snapshot's blocks while a peer downloads them, and serves the bitmap requests of release 0.5."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from functools import partial
from itertools import accumulate

from crdt.core.blocks import Block, Read
from crdt.engine.paging import Maps, blocks_in
from mesh.state.disk import pieces
from mesh.state.disk.pieces import PieceReader
from mesh.state.replica.compaction import base
from mesh.state.replica.model.actions import Actions, Pause
from mesh.state.replica.model.state import OfferedBase, SpaceState
from mesh.transport.base import SECOND

OFFERED_NS = 30 * SECOND  # how long a member of 0.5 may ask for blocks after their snapshot was sent


def begin(state: SpaceState, offer: OfferedBase) -> None:
    """Keep the blocks of ``offer`` until ``end``, because its snapshot is being sent."""
    state.base.offers.append(offer)
    state.base.blocks.pin(offer.maps)


def end(state: SpaceState, offer: OfferedBase) -> Actions:
    """Release the blocks of ``offer``, after the peer has had time to ask for them."""
    yield Pause(OFFERED_NS)
    state.base.offers = [other for other in state.base.offers if other is not offer]
    yield from base.unpin_blocks(state, offer.maps)


def select(maps: Maps, wanted: bytes) -> list[Block]:
    """Return the blocks whose bit is set in ``wanted``. Blocks are numbered in the order of the maps' paths."""
    blocks = blocks_in(dict(sorted(maps.items())))
    return [block for at, block in enumerate(blocks) if at >> 3 < len(wanted) and wanted[at >> 3] >> (at & 7) & 1]


def blocks(
    state: SpaceState, signature: bytes, wanted: bytes, perform: Callable[[Actions], None]
) -> PieceReader | None:
    """Return the ``wanted`` blocks of the offer with ``signature``, concatenated.

    Returns ``None`` if the offer has expired, or if ``wanted`` selects no block.
    """
    offer = next((offer for offer in state.base.offers if offer.signature == signature), None)
    if offer is None:
        return None
    maps = offer.maps
    selected = select(maps, wanted)
    if not selected:
        return None
    starts = [0, *accumulate(block.size for block in selected)]
    state.base.blocks.pin(maps)
    read = partial(_piece, selected, starts, offer.read)
    parts = (starts[-1] + pieces.PIECE_BYTES - 1) // pieces.PIECE_BYTES
    return PieceReader(parts.to_bytes(4), read, lambda: perform(base.unpin_blocks(state, maps)), blocks_of=signature)


def _piece(blocks: list[Block], starts: list[int], read: Read, number: int) -> bytes:
    """Return one piece of the concatenated ``blocks``, whose offsets are ``starts``."""
    start = number * pieces.PIECE_BYTES
    first = bisect_right(starts, start) - 1
    after = bisect_right(starts, start + pieces.PIECE_BYTES - 1)
    raw = b"".join([read(block.digest) for block in blocks[first:after]])
    return raw[start - starts[first] :][: pieces.PIECE_BYTES]
