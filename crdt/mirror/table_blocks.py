"""Describes the records of a table by their blocks, so that a saved copy of them can find what has changed since."""

from gossamer.crdt.core.blocks import unshared
from gossamer.crdt.core.marks import DEFAULT_MARKS
from gossamer.crdt.core.paged import blocks_of, keys_in_memory
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index_backlog import Positions, joined_ranges
from gossamer.crdt.mirror.index_notes import Blocks
from gossamer.crdt.tables.reading import maps_of
from gossamer.crdt.types.map import MapStore


def table_blocks(doc: DocumentWriter, key: str) -> Blocks:
    return [() if store is None else blocks_of(store.children) for store in maps_of(doc, key)]


def ids_in_memory(doc: DocumentWriter, key: str) -> list[str]:
    """The ids of the records that do not follow from the blocks alone."""
    stores = (*maps_of(doc, key), doc.find((DEFAULT_MARKS, key), MapStore))
    return [id for store in stores if store is not None for id in keys_in_memory(store.children)]


def differing_ranges(former: Blocks, present: Blocks) -> list[Positions]:
    """Return the positions of the blocks that only one of them has, in their order."""
    ranges = []
    for before, now in zip(former, present, strict=True):
        if before is not now:
            ranges += [(block.first, block.last + b"\0") for block in (*unshared(before, now), *unshared(now, before))]
    return joined_ranges(ranges)
