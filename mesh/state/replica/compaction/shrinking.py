"""Reclaims the disk space of deleted data when the volume is full.

A delete is one more frame, and frees nothing until the space is compacted. But an ordinary compaction needs free space,
and waits for frames that can no longer be stored. So the live document is compacted instead. Unless that writes more
than it frees, it replaces the old base and all frames in one commit, including those that still wait in the journal
(``base.py``). If the stored frames have too much new data for one commit, they are first compacted in parts.
"""

from contextlib import suppress

from gossamer.mesh.state.replica.compaction import base, checkpoints, compactor
from gossamer.mesh.state.replica.model.actions import Actions, Deciding, Pause, Rebuild, Seal, Start, TransactionEnd
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction or a rebuild is running
BYTES_MIN = 64 << 10  # a smaller space is not worth it


def shrink(state: SpaceState) -> Actions:
    """Compact the live document, unless it is unchanged since the last attempt. Call it whenever the volume is full."""
    yield Start(base.expand_deltas(state))
    is_small = not state.is_paged and state.base.size + state.bytes < BYTES_MIN
    # A run that waits for free space may need a successor.
    is_running = state.admission.shrink_runs and not state.base.needs_free_space
    if is_small or is_running or state.backup.disputed or state.compaction.shrunk_at == _position(state):
        return
    run = object()
    has_succeeded = False
    # Other writes than deletes would be lost, and each loss would outdate the compaction.
    state.admission.begin_shrinking(run)
    try:
        # Deletes may arrive meanwhile, so the whole is tried again after each part.
        while not (has_succeeded := (yield from _compact_whole(state))) and (yield from _compact_part(state)):
            state.compaction.allow_shrink_retry()
    finally:
        state.admission.end_shrinking(run, has_succeeded=has_succeeded)


def _settle(state: SpaceState) -> Actions:
    """Wait until the live document can be compacted."""
    while True:
        yield TransactionEnd("shrink")
        yield Seal()
        # A write is undone if its commit fails, which is impossible once it is compacted.
        may_lose_writes = bool(state.own.unsaved) and not state.admission.keeps_writes
        if not (may_lose_writes or state.rebuild.is_stale or state.base.lock.is_held or state.base.comparisons):
            return
        yield Pause(AGAIN_NS)


def _compact_whole(state: SpaceState) -> Deciding[bool]:
    """Make the live document the base, and return whether that has succeeded."""
    yield from _settle(state)
    if state.compaction.shrunk_at == _position(state):
        return False
    state.compaction.on_shrink_attempt(_position(state))
    signature = state.base.signature
    pending = yield from checkpoints.take(state, with_unpaged=True)
    if pending:
        yield from compactor.compact_checkpoint(state, pending)
    return state.base.signature != signature


def _compact_part(state: SpaceState) -> Deciding[bool]:
    """Move the oldest frames into the base, and return whether that has succeeded.

    It frees nothing, but leaves less for the next attempt to write.
    """
    yield from _settle(state)
    yield from base.expand_deltas(state)
    commit_bytes = state.host.write_limits().in_one_commit
    part_bytes = (commit_bytes - state.base.size) // 2
    is_useful = part_bytes > commit_bytes // 8 and state.bytes > commit_bytes // 3
    if not is_useful or not state.base.is_free or state.base.holes:
        return False
    signature = state.base.signature
    with suppress(StorageFault):
        spans = compactor.spans_of(state, {origin: log.saved for origin, log in state.logs.items()})
        yield from compactor.compact(state, spans, part_bytes)
    if state.base.signature == signature:
        return False
    yield from _settle(state)  # a rebuild would outdate the compaction of a successor
    if state.base.blocks.deltas:  # they cannot be expanded while the document reads their sources
        yield Rebuild(is_forced=True)
    return True


def _position(state: SpaceState) -> int:
    return sum(log.head.seq for log in state.logs.values())
