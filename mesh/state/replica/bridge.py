"""Replaces frames that this node can no longer send, though its document contains them.

A record rotted on this disk: with it goes all that follows in its log for whoever lacks it. Or the mesh has another
secret than when they were signed: they prove nothing any more. So the space is folded as it stands, to the heads of
its logs, beyond what everybody has on disk: who is behind gets the snapshot, which members take on the sender's word
anyway, and joins it. The price is that a fork below that cut can be judged no more.

A large space whose frames can be read is folded from the disk, away from the loop. Where a record rotted the document
is all there is, and writing out its trunk holds the loop: about a second for every 150,000 keys.

What this node itself wrote last is made durable before: nothing of it leaves a node that could still forget it.
"""

from __future__ import annotations

from mesh.protocol.facts import StateDamaged
from mesh.state.replica import base, checkpoints, folding
from mesh.state.replica.actions import Actions, Deciding, Pause, Save, Seal, Tell, TransactionEnd
from mesh.state.replica.backup import may_be_apart
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # a transaction or a fold is under way, or the disk refuses
HEAR_NS = SECOND  # guess: so long after a start it is linked to who is there


def needed(state: SpaceState) -> Actions:
    """A record that should be there is not. To be called as often as that is met."""
    state.is_readable = False
    if not state.is_bridging:
        state.is_bridging = True
        yield Tell(StateDamaged(max(1, len(state.disk.damaged()))))
        yield Pause(0)
        yield from _bridge(state)


def vouch(state: SpaceState) -> Actions:
    """A frame is asked for that was signed under a former id of the mesh. At once, if nothing is under way. But if this
    disk may be an older copy, a member that knows better has a moment to say so, before a newcomer is misled."""
    if not state.is_bridging:
        state.is_bridging = state.is_readable = True
        if may_be_apart(state):
            yield Pause(HEAR_NS)
        yield from _bridge(state)


def _bridge(state: SpaceState) -> Actions:
    """As soon as nothing else is under way. Who meets the hole after that asks again."""
    while True:
        yield TransactionEnd("bridge")
        if state.may_replace_base and not state.is_stale and not state.doubted:
            if checkpoints.are_used(state):
                yield from _fold_checkpoint(state)
                return
            if state.is_readable and state.is_large:  # who asks again has the next part of a long log folded
                state.is_bridging = False
                saved = {origin: log.saved for origin, log in state.logs.items()}
                yield from folding.fold(state, folding.spans_of(state, saved))
                return
            yield Seal()
            stubs = checkpoints.last_stubs(state)
            if stubs is None:
                state.is_bridging = False
                return
            snapshot = Snapshot(state.name, stubs, state.doc.snapshot()).without(state.pruned)
            if (yield from _is_saved(state, snapshot)):
                state.is_bridging = False
                yield from base.replace(state, snapshot)
                return
        yield Pause(AGAIN_NS)


def _fold_checkpoint(state: SpaceState) -> Actions:
    pending = yield from checkpoints.take(state, with_trunk=not state.is_readable)
    if pending is not None and (yield from _is_saved(state, pending.cut)):
        yield from folding.fold_checkpoint(state, pending)
    state.is_bridging = False


def _is_saved(state: SpaceState, snapshot: Snapshot) -> Deciding[bool]:
    """Whether all of this node's own in ``snapshot`` is on disk, and the logs still lead there. Waits for the disk."""
    try:
        if state.own.saved.seq < state.own.head.seq:
            yield Save([])  # behind the last own frame; what is written meanwhile goes on top
        return state.base.is_free and checkpoints.is_history(state, snapshot)
    except StorageFault:
        return False
