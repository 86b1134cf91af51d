"""Converts the storage blocks of large maps between format versions, without changing their entries."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from gossamer.crdt.core.blocks import Block, Format, Read, Write, converted
from gossamer.crdt.engine.paging import MapPath, Maps, pageable_maps
from gossamer.crdt.engine.writer import DocumentWriter

type Replacements = Mapping[bytes, Block]  # by the digests of the blocks that they replace


def in_batches(blocks: Iterable[Block], batch_bytes: int) -> Iterator[list[Block]]:
    """Group ``blocks``. Each group ends with the block at which it reaches ``batch_bytes``."""
    batch: list[Block] = []
    size = 0
    for block in blocks:
        batch.append(block)
        size += block.size
        if size >= batch_bytes:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def convert(blocks: Iterable[Block], format: Format, read: Read, write: Write) -> Replacements:
    """Write each of ``blocks`` in ``format``. Raises what ``read`` raises."""
    replacements = {}
    for block in blocks:
        raw = read(block.digest)
        new, raw = (block, raw) if block.format == format else converted(raw, format)
        write(new.digest, raw)
        replacements[block.digest] = new
    return replacements


def replaced_in(maps: Maps, replacements: Replacements) -> dict[MapPath, Sequence[Block]]:
    return {path: _replaced(blocks, replacements) for path, blocks in maps.items()}


def _replaced(blocks: Sequence[Block], replacements: Replacements) -> Sequence[Block]:
    new = [replacements.get(block.digest, block) for block in blocks]
    return blocks if new == blocks else new  # readers recognise an unchanged list by its identity


def switch(doc: DocumentWriter, replacements: Replacements) -> None:
    """Let ``doc`` read from ``replacements``. What was written above its blocks stays in memory."""
    for _, store in pageable_maps(doc._root):
        if store.paged is not None:
            store.paged.blocks = _replaced(store.paged.blocks, replacements)
