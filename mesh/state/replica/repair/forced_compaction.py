"""Forces a log compaction when this node can no longer send some frames, though its document contains their changes.

A frame cannot be sent if its record is damaged, or if it was signed under a former secret of the mesh. A peer that
lacks it could not apply the rest of that log either. So the space is compacted up to the heads of its logs, without
waiting for the other members. A peer that is behind then receives the snapshot. The price is that a fork below those
heads can no longer be undone. ``gossamer compact`` forces one too, to erase the frames of deleted values.

A large space with readable frames is compacted from disk, on a thread. After damage only the live document has the
data, and encoding its unpaged part blocks the event loop for about a second per 150,000 keys.

The node's own latest writes are committed first, since the snapshot must not spread writes that a crash could lose.
"""

from gossamer.mesh.protocol.facts import StateDamaged
from gossamer.mesh.state.replica.compaction import base, checkpoints, compactor
from gossamer.mesh.state.replica.logs.backup import may_have_diverged
from gossamer.mesh.state.replica.model.actions import Actions, Deciding, EmitFact, Pause, Save, Seal, TransactionEnd
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction or rebuild is running, or writing to disk fails
PEER_WAIT_NS = SECOND  # guess: a node that has started is linked to its peers within this time


def on_damage(state: SpaceState) -> Actions:
    """Force a compaction because a record is damaged or missing. Repeated calls start only one."""
    if state.compaction.force(is_readable=False):
        yield EmitFact(StateDamaged(max(1, len(state.disk.damaged()))))
        yield Pause(0)
        yield from _compact_when_free(state)


def on_former_secret(state: SpaceState) -> Actions:
    """Force a compaction because a peer asks for a frame that was signed under a former secret."""
    yield from _force_readable(state, from_disk=False)


def on_erasure(state: SpaceState) -> Actions:
    """Force a compaction to erase deleted values. A long log needs several."""
    # Only a compaction from disk records what later reveals a restored backup (``provenance.py``).
    yield from _force_readable(state, from_disk=True)


def _force_readable(state: SpaceState, *, from_disk: bool) -> Actions:
    if state.compaction.force(is_readable=True):
        if may_have_diverged(state):
            # This disk may be a backup. Let a member reveal that before a new node receives the wrong history.
            yield Pause(PEER_WAIT_NS)
        yield from _compact_when_free(state, from_disk=from_disk)


def _compact_when_free(state: SpaceState, *, from_disk: bool = False) -> Actions:
    """Compact as soon as no other job needs the base. If a gap remains, the next request for it tries again."""
    while True:
        yield TransactionEnd("forced_compaction")
        if state.may_replace_base and not state.rebuild.is_stale and not state.backup.disputed:
            if checkpoints.are_used(state):
                yield from _compact_checkpoint(state)
                return
            if state.compaction.is_readable and (from_disk or state.is_large):
                # A long log is compacted in parts, one for each request.
                state.compaction.end_forced()
                saved = {origin: log.saved for origin, log in state.logs.items()}
                yield from compactor.compact(state, compactor.spans_of(state, saved))
                return
            yield Seal()
            stubs = checkpoints.last_stubs(state)
            if stubs is None:
                state.compaction.end_forced()
                return
            snapshot = Snapshot(state.name, stubs, state.doc.snapshot()).without(state.pruned)
            if (yield from _is_saved(state, snapshot)):
                state.compaction.end_forced()
                yield from base.replace(state, snapshot)
                return
        yield Pause(AGAIN_NS)


def _compact_checkpoint(state: SpaceState) -> Actions:
    pending = yield from checkpoints.take(state, with_unpaged=not state.compaction.is_readable)
    if pending is not None and (yield from _is_saved(state, pending.cut)):
        yield from compactor.compact_checkpoint(state, pending)
    state.compaction.end_forced()


def _is_saved(state: SpaceState, snapshot: Snapshot) -> Deciding[bool]:
    """Wait until the own writes in ``snapshot`` are on disk, and return whether it may still become the base."""
    try:
        if state.own.saved.seq < state.own.head.seq:
            yield Save([])  # commits are ordered, so this waits for the last own frame
        return state.base.is_free and checkpoints.is_history(state, snapshot)
    except StorageFault:
        return False
