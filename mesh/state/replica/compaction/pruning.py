"""Pruning: forgets the closed logs of visitors (nodes without a disk). Their names and writes stay in the document.

A visitor's log is finished when it is closed exactly where it ends. It is closed by an operation in another log,
which depends on all of it. So members that agree on the other logs agree on this one, and need not compare it. Once
both are compacted, it is pruned: it has no stub in the base, no ``Log`` and no entry in a vector. A member that lacks
it also lacks the operation that closes it. It asks for that operation, and receives the snapshot, which contains both.

Each member prunes independently. If a later frame of a pruned log arrives, ``SpaceState.log`` continues the log.
"""

from collections.abc import Mapping
from itertools import islice

from gossamer.mesh.protocol.effects import Head, Pruned
from gossamer.mesh.state.replica.model.actions import Actions, Feed
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.identity import Origin

BASE_BYTES_PER_LOG = 32 << 10  # guess: pruning one log justifies rewriting this much of a base


def is_worth(state: SpaceState, cut: Mapping[Origin, Head] | None = None) -> bool:
    """Whether enough logs are finished to compact for their sake. With ``cut``, only those count that end within it."""
    needed = max(state.compaction.prune_logs_min, state.base.size // BASE_BYTES_PER_LOG)
    needed = min(needed, max(1, state.config.origins_max // 4))
    if len(state.visitor_logs) < needed:
        return False
    finished = (log for log in state.visitor_logs.values() if state.is_finished(log.actor))
    if cut is not None:
        finished = (log for log in finished if cut.get(log.slot.origin, log.floor).seq == log.head.seq)
    return len(list(islice(finished, needed))) == needed


def forget(state: SpaceState) -> Actions:
    """Remove from memory the pruned logs that the base contains completely."""
    if not state.pruned:
        return
    for origin, log in list(state.visitor_logs.items()):
        end = state.pruned.get(log.actor)
        if end is not None and log.head.seq <= end and log is not state.own and origin not in state.early.frames:
            log.unsaved.clear()
            del state.logs[origin]
            del state.visitor_logs[origin]
    yield Feed(Pruned(state.name))
