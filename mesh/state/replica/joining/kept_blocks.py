"""Frees the blocks downloaded for a peer's snapshot (``StoredBlocks.keep``), once it is merged or abandoned."""

from collections.abc import Mapping
from contextlib import suppress

from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.model.actions import Actions, Pause, Save, TransactionEnd, Write
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # how often it checks whether a join or a compaction has ended


def release(state: SpaceState, if_reached: Mapping[str, int] | None = None) -> Actions:
    """Delete the kept blocks that no base names, unless another attempt to join begins first.

    ``if_reached`` is the clock of a snapshot that is being joined. If that join is dropped, the blocks stay for the
    next attempt, except on a full volume.
    """
    blocks = state.base.blocks
    attempt = blocks.attempts
    yield TransactionEnd("kept blocks")
    with suppress(StorageFault):
        yield Save([])  # commits are ordered, so no arriving block is written after this
    while blocks.attempts == attempt and _may_need_blocks(state):
        yield Pause(AGAIN_NS)
    if blocks.attempts != attempt:
        return
    is_dropped = if_reached is not None and not state.doc.clock.dominates(if_reached)
    if is_dropped and not state.host.journal.is_full:
        return
    blocks.kept.clear()
    state.compaction.allow_shrink_retry()  # with these blocks, a compaction may now free enough on a full volume
    yield from base.sweep_blocks(state)
    if not blocks.kept:
        yield Write([], [blocks.kept_range()])  # last, so that a crash leaves no block that is not listed


def _may_need_blocks(state: SpaceState) -> bool:
    incoming = state.incoming
    return bool(incoming.sender or incoming.waiting or state.base.comparisons) or not state.base.is_free
