"""Frees a full volume of what was deleted from a space.

A delete is one more frame, and frees nothing until the space is folded. But a usual fold needs free space, and waits
for frames that this disk can no longer take. So the document is folded as it stands. If that is much smaller, it
replaces the old base and all frames in one commit, also those that still wait in the journal (``base.py``).
"""

from __future__ import annotations

from mesh.state.replica import checkpoints, folding
from mesh.state.replica.actions import Actions, Pause, Seal, TransactionEnd
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND

AGAIN_NS = SECOND // 4  # a fold is under way, or the document is being read again
BYTES_MIN = 64 << 10  # a smaller space is not worth it


def shrink(state: SpaceState) -> Actions:
    """To be called as often as the volume is found full. It does nothing unless the space has changed."""
    is_small = not state.is_paged and state.base.size + state.bytes < BYTES_MIN
    if is_small or state.awaits_shrink or state.doubted or state.shrunk_at == _position(state):
        return
    state.awaits_shrink = True
    while True:
        yield TransactionEnd("shrink")
        yield Seal()
        # A write that the disk may still refuse must not be folded, since it could not be taken back.
        may_lose_writes = bool(state.own.unsaved) and not state.keeps_writes
        if not (may_lose_writes or state.is_stale or state.base.is_held):
            break
        yield Pause(AGAIN_NS)
    state.awaits_shrink = False
    if state.shrunk_at == _position(state):
        return
    state.shrunk_at = _position(state)
    if pending := (yield from checkpoints.take(state, with_trunk=True)):
        yield from folding.fold_checkpoint(state, pending)


def _position(state: SpaceState) -> int:
    return sum(log.head.seq for log in state.logs.values())
