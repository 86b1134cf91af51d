"""Lets compaction work on an almost full volume, where the new snapshot's blocks do not fit beside the old ones.

Such a block is first stored as a delta against the old blocks that it replaces (``crdt.core.block_deltas``). Later
commits expand a few deltas each: they store the blocks, and delete the old ones that no other delta needs. The base
reads the same after each of these commits, so a crash may come between any two.

Those deltas are expanded first that free the most for what they write. So the free space grows with each commit.

Source  the greedy cleaner of a log-structured file system, Rosenblum and Ousterhout 1992, section 3.4.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from gossamer.crdt.core.block_deltas import Delta, delta_of
from gossamer.crdt.core.blocks import Block, Read, index_at
from gossamer.crdt.engine.paging import Maps
from gossamer.mesh.state.disk.write_limits import WriteLimits
from gossamer.mesh.state.replica.model.stored_blocks import StoredBlocks

EXPANDED_BYTES_MAX = 4 << 20  # in one commit, unless it needs more to fit


class Commit(NamedTuple):
    """A planned commit: the deltas that it expands, and the bytes that it writes and deletes in all."""

    expanded: Sequence[bytes] = ()
    written: int = 0
    freed: int = 0


def deltas_for(
    stored: StoredBlocks, maps: Maps, lacking: Iterable[bytes], read: Read, bytes_max: int
) -> dict[bytes, Delta] | None:
    """Return the deltas of the ``lacking`` blocks of ``maps``, for those that have one. It reads the stored blocks.

    The result is ``None`` if these deltas and the other lacking blocks together exceed ``bytes_max``.
    """
    wanted = set(lacking)
    deltas = {}
    for path, blocks in maps.items():
        for block in blocks:
            if block.digest not in wanted:
                continue
            delta = delta_of(read(block.digest), _candidates(stored, stored.maps.get(path, ()), block), stored.read)
            if delta is not None:
                deltas[block.digest] = delta
            bytes_max -= block.size if delta is None else delta.size
            if bytes_max < 0:
                return None
    return deltas


def _candidates(stored: StoredBlocks, old_blocks: Sequence[Block], block: Block) -> Iterable[bytes]:
    """Return the blocks on disk that may have entries of ``block``. None is a delta, so a read takes one step."""
    overlapping = old_blocks[index_at(old_blocks, block.first) : index_at(old_blocks, block.last) + 1]
    digests = dict.fromkeys(digest for old in overlapping for digest in stored.sizes_behind([old]))
    return [digest for digest in digests if digest not in stored.unsaved and not stored.is_damaged(digest)]


def best_commit(
    blocks: Iterable[Block], deltas: Mapping[bytes, Delta], pinned: Container[bytes], least: Commit, limits: WriteLimits
) -> Commit | None:
    """Return ``least`` with the expansions of ``blocks`` that gain the most, or ``None`` if no such commit fits.

    ``deltas`` are all that will be stored. The ``pinned`` sources stay in any case. If ``least`` is empty, the result
    expands at least one delta.
    """
    ordered = [
        block for run in sorted(_runs(blocks, deltas), key=lambda run: _share_kept(run, deltas)) for block in run
    ]
    users = Counter(source.digest for delta in deltas.values() for source in delta.sources)
    _, written, freed = least
    fitting = [(0, written, freed)] if written and limits.admits(written, freed) else []
    for count, block in enumerate(ordered, 1):
        delta = deltas[block.digest]
        written += block.size
        freed += delta.size
        if written > limits.in_one_commit or (fitting and written - least.written > EXPANDED_BYTES_MAX):
            break
        for source in delta.sources:
            users[source.digest] -= 1
            if not users[source.digest] and source.digest not in pinned:
                freed += source.size
        if limits.admits(written, freed):
            fitting.append((count, written, freed))
    if not fitting:
        return None
    count, written, freed = max(fitting, key=lambda commit: _merit(*commit[1:]))
    return Commit([block.digest for block in ordered[:count]], written, freed)


def _merit(written: int, freed: int) -> int:
    """Return the bytes gained, with a bonus for size: many deltas gain nothing, and should not get a commit each."""
    return freed - written + written // 64


def _runs(blocks: Iterable[Block], deltas: Mapping[bytes, Delta]) -> Iterator[list[Block]]:
    """Group neighbours that share a source. Within a run, each expansion makes it cheaper to free the next source."""
    run: list[Block] = []
    previous: set[bytes] = set()
    for block in blocks:
        sources = {source.digest for source in deltas[block.digest].sources}
        if run and previous.isdisjoint(sources):
            yield run
            run = []
        run.append(block)
        previous = sources
    if run:
        yield run


def _share_kept(run: Sequence[Block], deltas: Mapping[bytes, Delta]) -> float:
    """Return the size of ``run`` after its expansion, as a fraction of its size before."""
    own = [deltas[block.digest] for block in run]
    sources = {source.digest: source.size for delta in own for source in delta.sources}
    return sum([block.size for block in run]) / (sum(sources.values()) + sum([delta.size for delta in own]))
