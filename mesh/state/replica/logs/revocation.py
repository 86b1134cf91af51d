"""Enforces revocations: truncates each log where its author's write permission ends (``rights.py``).

Unlike the end of a retired log, this end is not raised by a member that had accepted more. That member truncates its
copy. Writes of others that depend on the removed operations stay, as they do after a fork.

Compacted operations cannot be removed. But a compaction needs the report of every counted member, or of the larger side
of a partition (``reports.py``), and the node that signed the revocation has nothing beyond that end.
"""

from gossamer.crdt.core.causal import Op
from gossamer.mesh.protocol.effects import Held
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.rights import UNLIMITED, is_own_entry
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.logs import own_log, retirement
from gossamer.mesh.state.replica.logs.repetition import Tail, repeat
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    FailConfirms,
    FailFlushes,
    Feed,
    Pause,
    Rebuild,
    Retry,
    ReviewRights,
    Seal,
    TransactionEnd,
    Write,
)
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.trust.policy import namespace_of_space
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.identity import Origin

STATEMENTS_WAIT_NS = 2 * SECOND  # guess: by then a peer has sent the statements that it knew when it sent a frame
ENDED = "the right to write it has ended"
NOW_PRIVATE = "the namespace is private, so this node writes under its grant"


def check_write(state: SpaceState, op: Op) -> None:
    """Raise ``AccessDenied`` unless this node may write ``op``. Only called if it may not write everything."""
    assert state.rights is not None
    if not (state.rights.log_prefixes(state.node, state.title) and is_own_entry(state.title, op, state.node)):
        raise state.rights.denial(state.node, state.title)


def review(state: SpaceState) -> Actions:
    """Apply the present rights to the logs and the document. Call it whenever the rights or the base have changed."""
    if state.rights is None:
        return
    yield TransactionEnd("review")
    yield Seal()
    try:
        yield from _repeat_private_writes(state)
    except StorageFault:
        yield Pause(SECOND)
        yield ReviewRights()
        return
    before = dict(state.revoked.ends)
    truncated: list[Log] = []
    is_unreadable = False
    for log in list(state.logs.values()):
        end = _end_of(state, log)
        if log.head.seq > end:
            try:
                yield from retirement.report_refused(state, log.slot.origin, end + 1, log.head.seq)
                yield from retirement.truncate(state, log, end, ENDED)
            except StorageFault:
                is_unreadable = True
                continue
            truncated.append(log)
        if end == UNLIMITED or log is not state.own or log.head.seq or log in truncated:
            yield from _record(state, log, end)

    has_risen = any(state.revoked.ends.get(actor, UNLIMITED) > first for actor, first in before.items())
    if truncated or has_risen:
        state.base.lock.outdate()  # a compaction that is under way has read the logs as they were
        state.recount_size()
    if any(log.slot.origin.node == state.node for log in truncated):
        yield FailConfirms()
    if state.own in truncated:
        yield FailFlushes(state.rights.denial(state.node, state.title))
        yield from own_log.on_closed(state, ENDED)
    elif truncated or has_risen:
        yield Rebuild(is_forced=has_risen)  # changes were applied without dependencies that now count again
    for log in truncated:
        yield Feed(Held(log.slot, 0, log.head, None, 0))
    yield from _choose_own_log(state)
    yield Retry(state.early.unblock())
    if is_unreadable:
        yield Pause(SECOND)
        yield ReviewRights()


def _repeat_private_writes(state: SpaceState) -> Actions:
    """Repeat under its grant what this node wrote under its role, before it learned that the namespace is private.

    A node that has ever lost a grant repeats nothing, since a right that is granted again revives no write.
    """
    rights = state.rights
    assert rights is not None
    if namespace_of_space(state.title) not in rights.trust.private:
        return
    log = state.own
    end = _end_of(state, log)
    if log.head.seq <= end or rights.grants_of(log.slot.origin) or not rights.writes(state.node, state.title):
        return
    if not any(right.cutoffs for right in rights.trust.grants_so_far(state.node)):
        yield from repeat(state, [Tail.after(state, log, log.head_before(state.disk, end + 1))], NOW_PRIVATE)
        yield from own_log.mark_checked(state, log)


def on_statements(state: SpaceState) -> Actions:
    """Review the space after new statements, which may end a right below the floor of a log.

    If a writer has compacted that far, the other members join its snapshot. They accept no snapshot from a reader, so a
    reader has to ``start_over``.
    """
    assert state.rights is not None
    if not state.rights.vouches(state.node, state.title):
        logs = (log for log in state.logs.values() if log.actor not in state.revoked.ends)
        state.revoked.is_tainted |= any(state.rights.limit(*log.slot) < _end_of(state, log) < UNLIMITED for log in logs)
    yield from review(state)


def start_over(state: SpaceState) -> Actions:
    """Discard the space to fetch it from a writer, unless this node may have the only copy of its own writes."""
    yield TransactionEnd("start over")
    yield Seal()
    state.revoked.is_tainted = False
    if any(log.head.seq and origin.node == state.node for origin, log in state.logs.items()):
        return
    yield from base.clear(state)
    yield Rebuild()
    yield ReviewRights()


def _end_of(state: SpaceState, log: Log) -> int:
    """Return the last sequence number of ``log`` that stays. Compacted operations stay even without a right."""
    assert state.rights is not None
    if not state.rights.knows_rights(log.slot.origin.node):
        return UNLIMITED
    return max(state.rights.limit(*log.slot), log.floor.seq)


def _record(state: SpaceState, log: Log, end: int) -> Actions:
    """Store the end of ``log``. The next start needs it to apply the frames that depend on operations beyond it."""
    if end == UNLIMITED:
        if state.revoked.ends.pop(log.actor, 0):
            yield Write([], [(records.ENDS, log.key, log.key + b"\0")])
    elif state.revoked.ends.get(log.actor) != end + 1:
        state.revoked.ends[log.actor] = end + 1
        state.early.drop(log.slot.origin, since=end + 1)
        yield Write([(records.ENDS, log.key, (end + 1).to_bytes(records.SEQ_BYTES))])


def _choose_own_log(state: SpaceState) -> Actions:
    """Begin a new log if the current one is not covered by a right that this node has now.

    The log is kept whenever possible, since the node's shares in bounded counters belong to it.
    """
    assert state.rights is not None
    rights = state.rights
    origin = state.own.slot.origin
    if rights.log_prefixes(state.node, state.title) and not rights.is_current(state.name, origin):
        if state.own.head.seq:
            yield from own_log.renew(state, "this node writes under another right now")
        else:
            state.own = state.log(state.new_origin())
            state.doc.renew(state.own.actor)
    state.doc.check_op = None if rights.writes(state.node, state.title) else lambda op: check_write(state, op)


def on_missing_cause(state: SpaceState, origin: Origin, seq: int) -> Actions:
    """Unblock the frames that wait for the operation ``seq`` of a log, if its writer had no right to write it."""
    assert state.rights is not None
    if (
        seq <= state.rights.limit(state.name, origin)
        or origin in state.revoked.awaited
        or not state.rights.knows_rights(origin.node)
    ):
        return
    if len(state.logs) + len(state.revoked.awaited) < state.config.origins_max:
        state.revoked.awaited.add(origin)
        yield Pause(0 if state.rights.trust.is_revoked(origin.node) else STATEMENTS_WAIT_NS)
        state.revoked.awaited.remove(origin)
        state.log(origin)
        yield ReviewRights()
