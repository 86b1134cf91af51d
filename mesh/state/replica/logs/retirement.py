"""Closes the logs of writers that will not return, and runs the clean-up of a space.

A log is closed by an operation in another writer's log (``crdt.engine.retirement``). A node closes a log by itself only
if no node can write to it any more: its own former logs, those of visitors that have ended, and those whose right to
write has ended. The logs of any other member are closed by ``gossamer retire``.

If that member returns after all, it continues in a new log. Its writes beyond the end of the old log are returned to
its program (``rejected_writes.py``), and the members that refuse them report that too.
"""

import contextlib
from collections.abc import Container, Sequence

from gossamer.crdt import LogClosed
from gossamer.crdt.engine.retirement import Barrier
from gossamer.mesh.base.errors import AccessDenied, BacklogFull, Closed, SpaceReadOnly
from gossamer.mesh.protocol.effects import Held
from gossamer.mesh.protocol.facts import WritesRefused
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.logs import branches, own_log, rejected_writes
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    EmitFact,
    Feed,
    Rebuild,
    Seal,
    TransactionEnd,
    Write,
    YieldTurn,
)
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import StorageFault
from gossamer.transport.frame import SignedFrame, parse
from gossamer.transport.identity import NodeId, Origin

CLOSED_AT_ONCE = 256  # logs in one change, which names each in 70 bytes


def is_beyond(state: SpaceState, log: Log, frame: SignedFrame) -> bool:
    """Whether ``frame`` lies beyond the end of its closed log, and no early frame depends on it."""
    end = state.doc.end_of(log.actor)
    if end is None or frame.last <= end or frame.last <= state.early.needed(log.actor):
        return False
    if log.slot.origin in state.forks.repeating:
        return False
    # The last frames of a node that has ended may be late, and cannot be handed back to it.
    return not state.host.has_ended(log.slot.origin)


def report_refused(state: SpaceState, origin: Origin, first: int, last: int) -> Actions:
    """Report that operations of a closed log were refused, unless they were reported before."""
    if last > state.rejected.reported.get(origin, 0):
        state.rejected.reported[origin] = last
        yield EmitFact(WritesRefused(state.title, origin, first, last))


def is_closed(state: SpaceState, node: NodeId) -> bool:
    """Whether all logs of ``node`` known here are closed."""
    logs = [log.actor for log in state.logs.values() if log.slot.origin.node == node and log.head.seq]
    return bool(logs) and all(state.doc.end_of(actor) is not None for actor in logs)


def actor_of(state: SpaceState, name: str) -> str:
    """Resolve ``name``, which is an actor or a node with exactly one open log. Raises ``ValueError``."""
    end_of = state.doc.end_of
    logs = state.logs.values()
    found = [log.actor for log in logs if str(log.slot.origin.node) == str(name) and end_of(log.actor) is None]
    if len(found) == 1:
        return found[0]
    try:
        return str(Origin.parse(str(name)))
    except ValueError:
        why = f"has {len(found)} open logs" if found else "is not a known writer"
        raise ValueError(f"{name} {why} in {state.title!r}: pass the `space.actor` of that node") from None


def is_snapshot_beyond(state: SpaceState, peer: NodeId, beyond: LogClosed) -> bool:
    """Whether to refuse a snapshot that goes beyond closed logs: its sender is retired, and no early frame needs it."""
    return is_closed(state, peer) and not any(map(state.early.needed, beyond.refused))


def retire(state: SpaceState, node: NodeId, spared: Container[bytes] = ()) -> None:
    """Close the logs of ``node``, except the ``spared`` ids. This is a write, and raises what a write raises."""
    logs = [log for origin, log in state.logs.items() if origin.node == node and origin.log not in spared]
    logs = [log for log in logs if log.head.seq]
    open_ones = [log.actor for log in logs if log is not state.own and state.doc.end_of(log.actor) is None]
    if open_ones:
        state.doc.retire(*open_ones)


def close(state: SpaceState, logs: Sequence[Log]) -> None:
    """Close these logs at their heads, unless the space is read-only at present."""
    with contextlib.suppress(AccessDenied, BacklogFull, Closed, LogClosed, SpaceReadOnly):
        for at in range(0, len(logs), CLOSED_AT_ONCE):
            state.doc.retire(*(log.actor for log in logs[at : at + CLOSED_AT_ONCE]))


def clean_up(state: SpaceState) -> Actions:
    """Close this node's former logs, and collect garbage, over many turns of the event loop."""
    yield from branches.clean_up(state)
    state.admission.begin_collecting()
    try:
        if state.host.restore is None or state.host.restore.has_former_writes:
            # The original of a copy may return with more. But a transfer of rights needs the one open log of a node.
            copied = state.backup.copied
            retire(state, state.node, () if copied and state.doc._has_bounded_counters() else copied)
        # These writers have lost their right, and this node has all that they wrote before.
        ended = [
            actor for actor, first in state.revoked.ends.items() if first > 1 and state.seqs.get(actor, 0) == first - 1
        ]
        if ended:
            state.doc.retire(*ended)
        for _ in state.doc.collect_garbage_in_steps():
            yield YieldTurn()
            yield TransactionEnd("clean_up")
            if state.rebuild.is_stale:
                break
    except AccessDenied, BacklogFull, Closed, LogClosed, SpaceReadOnly, StorageFault:
        pass  # the space is read-only, or a block cannot be read; the next round tries again
    finally:
        state.admission.end_collecting()


def clean_up_as_reader(state: SpaceState) -> Actions:
    """Handle closed logs of which this node has accepted too much. Unlike a writer, it cannot raise their ends.

    It truncates them, unless its own entries may depend on the excess. In that case it writes a change that does depend
    on it, which makes the writers raise the ends.
    """
    yield from branches.clean_up(state)
    logs = [state.log(Origin.parse(actor)) for actor in state.doc.overtaken]
    if logs and state.own.head.seq:
        with contextlib.suppress(AccessDenied, BacklogFull, Closed, SpaceReadOnly):
            state.doc.write(Barrier("", False))
    elif logs:
        with contextlib.suppress(StorageFault):  # the next round tries again
            for log in logs:
                end = state.doc.retired[log.actor]
                yield from report_refused(state, log.slot.origin, end + 1, log.head.seq)
                yield from truncate(state, log, end, f"this log was retired at {end}")
                yield Feed(Held(log.slot, 0, log.head, None, 0))
        yield Rebuild()


def check_own_log(state: SpaceState) -> Actions:
    """Continue in a new log if a member has closed the current log of this node."""
    yield TransactionEnd("look")
    end = state.doc.end_of(state.own.actor)
    if end is None:
        return
    yield Seal()  # only frames can be kept as rejected writes
    truncated: list[Log] = []
    # A member closes a log at the withdrawal of its grant, and may not know yet that another grant covers it. The
    # later writes still count in that case, so nothing is truncated.
    is_early = state.rights is not None and state.rights.outlasts(*state.own.slot, end)
    for log in [] if is_early else list(state.logs.values()):
        last = state.doc.end_of(log.actor)
        if last is not None and log.head.seq > last:
            truncated.append(log)
            yield from truncate(state, log, last, f"this log was retired at {last}")
    yield from own_log.on_closed(state, f"it was retired at {end}")
    for log in truncated:
        yield Feed(Held(log.slot, 0, log.head, None, 0))  # peers that have accepted the rest send it again
    if beyond := state.doc.overtaken:  # operations beyond an end remain, so raise that end for the other members
        with contextlib.suppress(AccessDenied, BacklogFull, Closed, SpaceReadOnly):  # garbage collection tries again
            state.doc.retire(*beyond)


def truncate(state: SpaceState, log: Log, end: int, reason: str) -> Actions:
    """Truncate ``log`` after ``end``. Own frames are kept as rejected writes, with ``reason``."""
    head = log.head_before(state.disk, end + 1)
    if log.slot.origin.node == state.node:
        frames = [parse(raw) for raw in log.frames_after(state.disk, head.seq, log.head.seq)]
        yield from rejected_writes.keep(state, log.slot, frames, reason)
    else:
        yield Write([], [records.range_from(log.slot, head.seq + 1)])
    state.truncate(log, head)
    state.early.drop(log.slot.origin, since=head.seq + 1)
