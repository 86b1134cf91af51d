"""Ends the logs of a space where the right of their author ends (``rights.py``).

Unlike a retirement, such an end is not raised by a member that had accepted more: that member takes it back. What
others have built on it stays, as after a fork. Only what was folded cannot be taken back. That needs the report of
every member that counts, or of those on the larger side of a partition (``reports.py``), and the node that made the cut
has no more than the cut.
"""

from __future__ import annotations

from crdt.core.causal import Op
from mesh.protocol.effects import Held
from mesh.state.base import records
from mesh.state.base.rights import UNLIMITED, is_own_entry
from mesh.state.replica import base, own_log, retirement
from mesh.state.replica.actions import (
    Actions,
    FailConfirms,
    FailFlushes,
    Feed,
    Pause,
    Rebuild,
    Retry,
    Review,
    Seal,
    TransactionEnd,
    Write,
)
from mesh.state.replica.log import Log
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND, StorageFault
from mesh.transport.identity import Origin

PATIENCE_NS = 2 * SECOND  # guess: by then a peer has sent the statements that it knew when it sent a frame
ENDED = "the right to write it has ended"


def check_write(state: SpaceState, op: Op) -> None:
    """Raise ``AccessDenied`` unless this node may write ``op``. Only called if it may not write everything."""
    assert state.rights is not None
    if not (state.rights.log_prefixes(state.node, state.title) and is_own_entry(state.title, op, state.node)):
        raise state.rights.denial(state.node, state.title)


def review(state: SpaceState) -> Actions:
    """Let the logs and the document follow the rights as they are now. Call it whenever these or the base changed."""
    if state.rights is None:
        return
    yield TransactionEnd("review")
    yield Seal()
    before, fallen = dict(state.ends), list[Log]()
    is_unreadable = False
    for log in list(state.logs.values()):
        end = _end_of(state, log)
        if log.head.seq > end:
            try:
                yield from retirement.refused(state, log.slot.origin, end + 1, log.head.seq)
                yield from retirement.cut(state, log, end, ENDED)
            except StorageFault:
                is_unreadable = True
                continue
            fallen.append(log)
        if end == UNLIMITED or log is not state.own or log.head.seq or log in fallen:
            yield from _record(state, log, end)
    has_risen = any(state.ends.get(actor, UNLIMITED) > first for actor, first in before.items())
    if fallen or has_risen:
        state.base.is_outdated = True  # a fold that is under way has read the logs as they were
        state.weigh()
    if any(log.slot.origin.node == state.node for log in fallen):
        yield FailConfirms()
    if state.own in fallen:
        yield FailFlushes(state.rights.denial(state.node, state.title))
        yield from own_log.closed(state, ENDED)
    elif fallen or has_risen:
        yield Rebuild(is_forced=has_risen)  # changes were applied without causes that count again
    for log in fallen:
        yield Feed(Held(log.slot, 0, log.head, None, 0))
    yield from _choose_own_log(state)
    yield Retry(state.early.unblock())
    if is_unreadable:
        yield Pause(SECOND)
        yield Review()


def on_statements(state: SpaceState) -> Actions:
    """Rights may have ended, also below the floor of a log. The others then take the snapshot of a writer that has
    folded so far. A reader has to ``start_over``."""
    assert state.rights is not None
    if not state.rights.vouches(state.node, state.title):
        logs = (log for log in state.logs.values() if log.actor not in state.ends)
        state.is_tainted |= any(state.rights.limit(*log.slot) < _end_of(state, log) < UNLIMITED for log in logs)
    yield from review(state)


def start_over(state: SpaceState) -> Actions:
    """A writer has this space: fetch it again. Not if this node has written to it, since it may have the only copy."""
    yield TransactionEnd("start over")
    yield Seal()
    state.is_tainted = False
    if any(log.head.seq and origin.node == state.node for origin, log in state.logs.items()):
        return
    yield from base.clear(state)
    yield Rebuild()
    yield Review()


def _end_of(state: SpaceState, log: Log) -> int:
    assert state.rights is not None
    if not state.rights.is_judged(log.slot.origin.node):
        return UNLIMITED
    return max(state.rights.limit(*log.slot), log.floor.seq)


def _record(state: SpaceState, log: Log, end: int) -> Actions:
    """The next start needs the end before it applies the frames that depend on operations beyond it."""
    if end == UNLIMITED:
        if state.ends.pop(log.actor, 0):
            yield Write([], [(records.ENDS, log.key, log.key + b"\0")])
    elif state.ends.get(log.actor) != end + 1:
        state.ends[log.actor] = end + 1
        state.early.drop(log.slot.origin, since=end + 1)
        yield Write([(records.ENDS, log.key, (end + 1).to_bytes(records.SEQ_BYTES))])


def _choose_own_log(state: SpaceState) -> Actions:
    """Write under a right that this node has now. A new log is the last resort: bounded counters give it no units."""
    assert state.rights is not None
    rights, origin = state.rights, state.own.slot.origin
    if rights.log_prefixes(state.node, state.title) and not rights.is_current(state.name, origin):
        if state.own.head.seq:
            yield from own_log.renew(state, "this node writes under another right now")
        else:
            state.own = state.log(state.new_origin())
            state.doc.renew(state.own.actor)
    state.doc.check_op = None if rights.writes(state.node, state.title) else lambda op: check_write(state, op)


def awaited(state: SpaceState, origin: Origin, seq: int) -> Actions:
    """A frame waits for the operation ``seq`` of a log. If that does not count, let the frame go on without it."""
    assert state.rights is not None
    if (
        seq <= state.rights.limit(state.name, origin)
        or origin in state.awaited
        or not state.rights.is_judged(origin.node)
    ):
        return
    if len(state.logs) + len(state.awaited) < state.config.origins_max:
        state.awaited.add(origin)
        yield Pause(0 if state.rights.trust.is_revoked(origin.node) else PATIENCE_NS)
        state.awaited.remove(origin)
        state.log(origin)
        yield Review()
