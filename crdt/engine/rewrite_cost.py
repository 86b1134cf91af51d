"""Estimates how many bytes a compaction of a document's large maps would write and free, without reading a block.

One edit rewrites its whole block, and one delete may free a large record. So the size of the changes says little about
either figure.
"""

from itertools import chain, islice
from typing import NamedTuple

from gossamer.crdt.core.blocks import Block, index_at, position_of
from gossamer.crdt.core.paged import Paged
from gossamer.crdt.core.slots import Slot, stores_in
from gossamer.crdt.engine.differences import ELEMENT_BYTES, weight_of
from gossamer.crdt.engine.paging import Maps, blocks_in, pageable_maps
from gossamer.crdt.engine.writer import DocumentWriter

SAMPLE_KEYS = 256  # changed keys of one map that are examined, in about a millisecond
WEIGHT_MAX = 1024  # an entry with more elements is taken to be as large as before


class RewriteCost(NamedTuple):
    """The bytes of stored entries that would be written again, that were deleted or have shrunk, and of all."""

    written: int = 0
    freed: int = 0
    total: int = 0


def rewrite_cost(doc: DocumentWriter, stored: Maps) -> RewriteCost:
    """Return the cost of replacing the blocks ``stored`` by those of ``doc``."""
    stores = dict(pageable_maps(doc._root))
    written = 0
    freed = 0
    for path, blocks in stored.items():
        paged = stores[path].paged if path in stores else None
        if paged is None or not paged.blocks:  # the map was deleted whole, and may have been created again
            freed += sum([block.size for block in blocks])
        else:
            cost = _cost_of_changes(paged)
            written += cost.written
            freed += cost.freed
    return RewriteCost(written, freed, sum([block.size for block in blocks_in(stored)]))


def _cost_of_changes(paged: Paged) -> RewriteCost:
    changed_count = len(paged.written) + len(paged.frozen)
    if not changed_count:
        return RewriteCost()
    stride = 1 + changed_count // SAMPLE_KEYS
    touched: set[Block] = set()
    freed = 0
    for key in islice(chain(paged.written, paged.frozen), 0, None, stride):
        position = position_of(key)
        block = paged.blocks[index_at(paged.blocks, position)]
        touched.add(block)
        if block.first <= position <= block.last:
            freed += stride * _shrinkage(paged.written.get(key, paged.frozen.get(key)), block.size // block.count)
    # At worst, each key that was skipped lies in another block.
    total = sum([block.size for block in paged.blocks])
    touched_bytes = min(total, stride * sum([block.size for block in touched]))
    freed = min(freed, touched_bytes)
    return RewriteCost(touched_bytes - freed, freed)


def _shrinkage(slot: Slot | bytes | None, average_bytes: int) -> int:
    """Return how much smaller ``slot`` is than the average entry of its block, if it is less than half as large."""
    if isinstance(slot, bytes):
        return 0  # a new record, or a mark
    limit = min(average_bytes // 2 // ELEMENT_BYTES, WEIGHT_MAX)
    weight = sum(weight_of(store, limit) for store in stores_in(slot))
    return average_bytes - weight * ELEMENT_BYTES if weight <= limit else 0
