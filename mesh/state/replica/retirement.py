"""Handles closed logs: refuses their frames, and deletes what is no longer needed.

Closing is an act of ``crdt.engine.retirement``: an operation in a writer's log. A node closes by itself only logs that
no node writes any more: its own former ones (a lost disk, a restored backup), and those of a node without a disk that
has signed that it left. Those of any other member that does not come back are closed by ``gossamer retire``. If it
comes back all the same it finds its log closed: it goes on in a new one, on what the others have. What it had written
beyond the end is handed back to its application (``lost``), and those who refused it say so too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Sequence

from crdt import LogClosed
from crdt.engine.retirement import Mark
from mesh.base.errors import AccessDenied, BacklogFull, Closed, SpaceReadOnly
from mesh.protocol.effects import Held
from mesh.protocol.facts import WritesRefused
from mesh.state.base import records
from mesh.state.replica import own_log, rejected_writes
from mesh.state.replica.actions import Actions, Feed, GiveWay, Rebuild, Seal, Tell, TransactionEnd, Write
from mesh.state.replica.log import Log
from mesh.state.replica.state import SpaceState
from mesh.transport.base import StorageFault
from mesh.transport.frame import SignedFrame, parse
from mesh.transport.identity import NodeId, Origin

CLOSED_AT_ONCE = 256  # logs in one change, which names each in 70 bytes


def is_beyond(state: SpaceState, log: Log, frame: SignedFrame) -> bool:
    """Whether ``frame`` lies beyond the end of its closed log, and no frame that waits here rests on it."""
    end = state.doc.end_of(log.actor)
    if end is None or frame.last <= end or frame.last <= state.early.needed(log.actor):
        return False
    # The last frames of a node that has ended may be late, and cannot be handed back to it.
    return not state.has_ended(log.slot.origin)


def refused(state: SpaceState, origin: Origin, first: int, last: int) -> Actions:
    """Operations of a closed log were refused: say so, once for each."""
    if last > state.refused.get(origin, 0):
        state.refused[origin] = last
        yield Tell(WritesRefused(state.title, origin, first, last))


def is_closed(state: SpaceState, node: NodeId) -> bool:
    """Whether all logs of ``node`` known here are closed."""
    logs = [log.actor for log in state.logs.values() if log.slot.origin.node == node and log.head.seq]
    return bool(logs) and all(state.doc.end_of(actor) is not None for actor in logs)


def actor_of(state: SpaceState, name: str) -> str:
    """Who is meant by ``name`` here: an actor, or a node by the one log it has open. Raises ``ValueError``."""
    end_of, logs = state.doc.end_of, state.logs.values()
    found = [log.actor for log in logs if str(log.slot.origin.node) == str(name) and end_of(log.actor) is None]
    if len(found) == 1:
        return found[0]
    try:
        return str(Origin.parse(str(name)))
    except ValueError:
        why = f"has {len(found)} open logs" if found else "is no node that has written"
        raise ValueError(f"{name} {why} in {state.title!r}: give its `space.actor`, read there") from None


def is_snapshot_beyond(state: SpaceState, peer: NodeId, beyond: LogClosed) -> bool:
    """Whether one that holds more of closed logs is refused: all of ``peer`` are closed, and no frame that waits here
    rests on what lies beyond."""
    return is_closed(state, peer) and not any(map(state.early.needed, beyond.refused))


def retire(state: SpaceState, node: NodeId) -> None:
    """Close all logs of ``node`` here: a write like any other. Raises what a write raises."""
    logs = [log for log in state.logs.values() if log.slot.origin.node == node and log.head.seq]
    open_ones = [log.actor for log in logs if log is not state.own and state.doc.end_of(log.actor) is None]
    if open_ones:
        state.doc.retire(*open_ones)


def close(state: SpaceState, logs: Sequence[Log]) -> None:
    """Close these logs where they end, unless the space takes no writes at present."""
    with contextlib.suppress(AccessDenied, BacklogFull, Closed, LogClosed, SpaceReadOnly):
        for at in range(0, len(logs), CLOSED_AT_ONCE):
            state.doc.retire(*(log.actor for log in logs[at : at + CLOSED_AT_ONCE]))


def tend(state: SpaceState, *, lead: bool, counted: Collection[NodeId], is_awaited: Callable[[str], bool]) -> Actions:
    """Write what is due: close one's own former logs, answer who asks, ask and forget if this node leads. In a large
    space that takes many turns of the loop."""

    def is_enough(answered: Collection[str]) -> bool:
        known = {Origin.parse(actor).node for actor in answered}
        return all(node in known or is_closed(state, node) for node in counted)

    state.is_tended = True
    try:
        if state.restore is None or state.restore.has_former_writes:
            retire(state, state.node)
        if ended := [actor for actor, first in state.ends.items() if state.seqs.get(actor, 0) == first - 1 > 0]:
            state.doc.retire(*ended)  # else garbage collection would wait for their answers
        for _ in state.doc.collect_garbage_in_steps(lead=lead, is_enough=is_enough, is_awaited=is_awaited):
            yield GiveWay()
            yield TransactionEnd("tend")
            if state.is_stale:
                break
    except (AccessDenied, BacklogFull, Closed, LogClosed, SpaceReadOnly, StorageFault):
        pass  # it takes no writes at present, or a block cannot be read: next time
    finally:
        state.is_tended = False


def tend_as_reader(state: SpaceState) -> Actions:
    """A node without the right to write cannot raise the end of a log of which it has accepted more. It takes that
    back, unless its own entries may rest on it: then a change that does makes the writers raise the end."""
    logs = [state.log(Origin.parse(actor)) for actor in state.doc.overtaken]
    if logs and state.own.head.seq:
        with contextlib.suppress(AccessDenied, BacklogFull, Closed, SpaceReadOnly):
            state.doc.write(Mark("", False))
    elif logs:
        with contextlib.suppress(StorageFault):  # the next round tries again
            for log in logs:
                end = state.doc.retired[log.actor]
                yield from refused(state, log.slot.origin, end + 1, log.head.seq)
                yield from cut(state, log, end, f"this log was retired at {end}")
                yield Feed(Held(log.slot, 0, log.head, None, 0))
        yield Rebuild()


def look(state: SpaceState) -> Actions:
    """A closing may have arrived: go on in a new log if it is this node's."""
    yield TransactionEnd("look")
    end = state.doc.end_of(state.own.actor)
    if end is None:
        return
    yield Seal()  # so that all of it is in frames
    taken: list[Log] = []
    # A member that has not heard of another grant closes the log at a withdrawal. These writes count all the same.
    is_early = state.rights is not None and state.rights.outlasts(*state.own.slot, end)
    for log in [] if is_early else list(state.logs.values()):
        last = state.doc.end_of(log.actor)
        if last is not None and log.head.seq > last:
            taken.append(log)
            yield from cut(state, log, last, f"this log was retired at {last}")
    yield from own_log.closed(state, f"it was retired at {end}")
    for log in taken:
        yield Feed(Held(log.slot, 0, log.head, None, 0))  # if others have it all the same, they bring it
    if beyond := state.doc.overtaken:  # kept, or folded here before the closing came
        with contextlib.suppress(AccessDenied, BacklogFull, Closed, SpaceReadOnly):  # then ``tend`` does
            state.doc.retire(*beyond)


def cut(state: SpaceState, log: Log, end: int, reason: str) -> Actions:
    """Take back what lies beyond the end of a log. What this node wrote is handed back, with ``reason``."""
    head = log.head_before(state.disk, end + 1)
    if log.slot.origin.node == state.node:
        frames = [parse(raw) for raw in log.frames_after(state.disk, head.seq, log.head.seq)]
        yield from rejected_writes.keep(state, log.slot, frames, reason)
    else:
        yield Write([], [records.cut_from(log.slot, head.seq + 1)])
    log.fall(head)
    state.early.drop(log.slot.origin, since=head.seq + 1)
