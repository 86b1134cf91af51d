"""Builds snapshots for members running release 0.5, which can read neither packed bulk inserts nor format 6 blocks.

Nodes write no packed change while they know such a member. But it may join later, or have been behind a partition.
Frames are signed and chained, so they cannot be converted. Instead, each log is withheld from that member up to its
last packed frame, and a request for that part is answered with a snapshot: the base with the stored frames applied,
and all blocks in format 5. The member joins it like any other, and so keeps its own writes.

This snapshot is only sent, and never becomes the base. So the request of a reader cannot force a compaction, after
which the writes of a forked log or a revoked member could no longer be undone here.

Cost   a thread converts all blocks into a spool, which is kept while members ask for it. The next snapshot of that time
       converts only the blocks that have changed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from functools import partial

from crdt.core.blocks import Block, Read, Write
from crdt.engine import conversion
from crdt.engine.paging import blocks_in
from mesh.state.replica.compaction import base, compactor
from mesh.state.replica.model.actions import Actions, Deciding, ForceCompaction, LogSaved, Pause, RunOnThread, Start
from mesh.state.replica.model.bundle import BundleWriter
from mesh.state.replica.model.snapshot import Snapshot
from mesh.state.replica.model.state import ConvertedSnapshot, SpaceState
from mesh.state.replica.model.stored_blocks import BlockDamaged
from mesh.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction or a rebuild is running
KEPT_NS = 60 * SECOND  # a snapshot is dropped if no member has asked for it during this time
STEP_BYTES = 256 << 10  # size of blocks in one job of the thread, which compactions and joins need too


def is_needed(state: SpaceState) -> bool:
    """Whether a member running release 0.5 needs a converted snapshot instead of the stored one."""
    return bool(state.base.blocks.bytes_by_format()[6]) or _has_packed_frames(state)


def _has_packed_frames(state: SpaceState) -> bool:
    return any(log.last_packed > log.floor.seq for log in state.logs.values())


def find(state: SpaceState, needed: Mapping[str, int]) -> ConvertedSnapshot | None:
    """Return the last snapshot that was made, if it may be sent and has the logs up to the ``needed`` positions."""
    made = state.base.converted
    if made is None or state.backup.disputed:
        return None
    made.is_used = True
    # A rebuild follows whenever writes are withdrawn, and the snapshot may contain them.
    is_valid = made.rebuilds == state.rebuilds and made.base_holes == state.base.holes
    return made if is_valid and _reaches(made.snapshot.clock, needed) else None


def _reaches(clock: Mapping[str, int], needed: Mapping[str, int]) -> bool:
    return all(clock.get(actor, 0) >= seq for actor, seq in needed.items())


def make(state: SpaceState, needed: Mapping[str, int], waiter: Hashable, on_ready: Callable[[], None]) -> Actions:
    """Make a snapshot, unless that is under way, and then call ``on_ready``. If it fails, the member asks again."""
    stored = {**state.pruned, **{log.actor: max(log.floor.seq, log.saved.seq) for log in state.logs.values()}}
    if state.backup.disputed or not _reaches(stored, needed):
        return
    awaiting = state.base.awaiting_converted
    is_under_way = bool(awaiting)
    awaiting[waiter] = on_ready
    if is_under_way:
        return
    made = None
    try:
        made = yield from _make(state)
    except BlockDamaged:
        yield Start(base.repair(state))
    except StorageFault:
        pass  # ``DiskStatus`` reports it
    finally:
        state.base.awaiting_converted = {}
    if made is None:
        return
    is_first = state.base.converted is None
    state.base.converted = made
    if is_first:
        yield Start(_expire(state))
    for callback in awaiting.values():
        callback()


def _make(state: SpaceState) -> Deciding[ConvertedSnapshot | None]:
    while not state.base.is_free or state.is_stale:
        yield Pause(AGAIN_NS)
    rebuilds = state.rebuilds
    holes = state.base.holes
    source = yield from _apply_frames(state)
    if source is None:
        return None
    state.base.blocks.pin(source.maps)
    yield LogSaved(state.own.slot)  # a compaction may have waited for the base
    written = BundleWriter(state.host.spool())
    convert = partial(_convert, state.base.converted, source.reading(state.base.blocks.read), written.write)
    by_source: dict[bytes, Block] = {}
    try:
        for batch in conversion.in_batches(blocks_in(source.maps), STEP_BYTES):
            by_source.update((yield RunOnThread(partial(convert, batch))))
    except Exception:
        yield Start(base.unpin_blocks(state, source.maps))
        raise
    yield Start(base.unpin_blocks(state, source.maps))

    def seal() -> ConvertedSnapshot:
        snapshot = replace(source, maps=conversion.replaced_in(source.maps, by_source), blocks=written.finish())
        raw = snapshot.seal(state.host.identity, state.host.mesh, state.host.spool)
        return ConvertedSnapshot(replace(snapshot, state=b""), raw, by_source, rebuilds, holes)

    made: ConvertedSnapshot = yield RunOnThread(seal)
    return made


def _apply_frames(state: SpaceState) -> Deciding[Snapshot | None]:
    """Return the base, with the frames on disk applied if any is packed. Raises ``StorageFault``."""
    logs = state.logs.items() if _has_packed_frames(state) else ()
    spans = compactor.spans_of(state, {origin: log.saved for origin, log in logs})
    state.base.hold()
    try:
        work = partial(compactor.replay, state, spans, sys.maxsize, dict(state.dropped), {})
        snapshot: Snapshot | None = yield RunOnThread(work)
    finally:
        state.base.is_held = False
    if state.base.is_outdated:
        return None
    if snapshot is None or not _reaches(snapshot.clock, {str(origin): span.last for origin, span in spans.items()}):
        if snapshot is None or state.disk.damaged():
            yield ForceCompaction()  # only the live document has what the damaged record contained
        return None
    return snapshot


def _convert(
    earlier: ConvertedSnapshot | None, read: Read, write: Write, blocks: list[Block]
) -> conversion.Replacements:
    """Write ``blocks`` in format 5. Those that ``earlier`` has are only copied."""
    copied = {}
    for block in blocks:
        if earlier is not None and (known := earlier.by_source.get(block.digest)) is not None:
            write(known.digest, earlier.snapshot.blocks[known.digest])
            copied[block.digest] = known
    others = [block for block in blocks if block.digest not in copied]
    return {**copied, **conversion.convert(others, 5, read, write)}


def _expire(state: SpaceState) -> Actions:
    """Drop the snapshot, or the one that has replaced it, once it is unused."""
    while state.base.converted is not None and (state.base.converted.is_used or state.base.awaiting_converted):
        state.base.converted.is_used = False
        yield Pause(KEPT_NS)
    state.base.converted = None
