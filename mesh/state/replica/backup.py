"""Handles a data directory that was restored from a backup, and so lacks later writes of this node.

The others went on from another history of this node's log, and it is theirs that stays. What was written here apart
from them is withdrawn, kept for the application (``rejected_writes.py``), and writing goes on in a new log.
"""

from __future__ import annotations

from mesh.base.messages import Want
from mesh.protocol.effects import Head, Held
from mesh.state.base import records
from mesh.state.replica import base, own_log, rejected_writes
from mesh.state.replica.actions import Actions, Feed, Pause, Rebuild, Send, Start
from mesh.state.replica.log import Log, follows
from mesh.state.replica.provenance import Folded, Provenance
from mesh.state.replica.replay import changes_of
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND
from mesh.transport.frame import SignedFrame, parse, parse_stub
from mesh.transport.identity import NodeId

ASK_AGAIN_NS = SECOND
DOUBT_NS = 10 * SECOND  # a peer that holds another history of our log is asked for it, and serves it in far less
OLDER_COPY = "this disk is an older copy, which was written to apart from the others"
MAY_BE_HELD = "; the others have folded this log, and may hold some of these writes: check the values first"


def may_be_apart(state: SpaceState) -> bool:
    """Whether others may know a log of ours better than this disk: it had met some, and none has spoken yet."""
    return state.is_unheard and any(log.unchecked for log in state.logs.values())


def brings(state: SpaceState, log: Log) -> None:
    """The disk brought this log of ours, up to its head. If it may have been written to apart from the others, it has
    to agree with a peer's first: the one that is written to now, and those that were left before any did.

    Any other is a part of the others' history, such as what they brought after a disk was lost, and that can be less
    than they have. (Found by ``chaos``, seed 4490: they had folded the rest, it was taken for an older copy, and with
    it went what had been written since, and sent.)
    """
    if log is state.own or state.all_apart or log.slot.origin in state.apart:
        log.unchecked = Provenance(state.disk, log.key, log.head.seq)


def doubt(state: SpaceState, log: Log, seq: int, head: bytes, peer: NodeId) -> Actions:
    """``peer`` holds one of our own logs up to ``seq``, with this chain head. When that is not our history of it, this
    disk is a backup that was written to where nobody could be reached: nothing of that log leaves this node until the
    peer has shown its frames, or ``DOUBT_NS`` is over (a member can say anything).

    Only until a peer's history agreed with what this disk brought: from then on, a second one is equivocation.
    """
    state.is_unheard = False
    if not log.unchecked or log.fork or not is_ours_alone(state, log):
        return
    folded = _folded(log)
    if seq <= log.floor.seq:
        if not (folded and folded.excludes(Head(seq, head))):
            return
    elif _is_history(state, log, Head(seq, head)):
        if seq >= log.unchecked.brought:
            yield from own_log.settle(state, log)
        return
    if log.slot.origin not in state.doubted:
        state.doubted[log.slot.origin] = set()
        state.base.is_outdated = True  # a fold that is under way may have the frames in doubt
        yield Start(_believe(state, log))
    if (folded or seq <= log.saved.seq) and peer not in state.doubted[log.slot.origin]:
        state.doubted[log.slot.origin].add(peer)
        yield from _ask(state, log, peer, min(seq - 1, log.floor.seq))


def _ask(state: SpaceState, log: Log, peer: NodeId, after: int) -> Actions:
    """Until it is settled: the peer may have to fold its space first, and then serves nothing for a moment."""
    while log.slot.origin in state.doubted:
        yield Send(peer, Want(state.name, log.slot.origin, after))
        yield Pause(ASK_AGAIN_NS)


def _is_history(state: SpaceState, log: Log, head: Head) -> bool:
    """Whether this disk has written so far in this way itself. Beyond a damaged record too: a damaged disk is no older
    one. (Found by ``last-copies-rot``, seed 13; by ``chaos-folding``, seed 50414, where it was the last record.)
    """
    disk, slot = state.disk, log.slot
    if head.seq == log.saved.seq:
        return head.hash == log.saved.hash
    raw = disk.get(records.FRAMES, records.frame_key(slot, head.seq))
    if raw is not None:
        return parse(raw).digest == head.hash
    after = records.after_prefix(records.log_key(slot))
    _, raw = next(iter(disk.scan(records.FRAMES, records.frame_key(slot, head.seq + 1), after)), (b"", None))
    if raw is None:  # as far as can be read: what is damaged behind it says by its key how far it went
        least = records.frame_key(slot, head.seq)
        return any(table == records.FRAMES and least <= key < after for table, key in disk.damaged())
    first, previous = parse(raw).first, parse(raw).previous
    return previous == head.hash if first == head.seq + 1 else first > head.seq  # all around it is damaged


def _believe(state: SpaceState, log: Log) -> Actions:
    """Nobody showed another history of it for that long."""
    yield Pause(DOUBT_NS)
    if log.slot.origin in state.doubted:
        yield from own_log.settle(state, log)
        yield Feed(Held(log.slot, 0, log.head, None, 0))  # who asked meanwhile is told that there is some


def is_ours_alone(state: SpaceState, log: Log) -> bool:
    """Whether the history held here may be one that nobody else has seen. Once: if there is a third, one was."""
    return log.slot.origin.node == state.node and log.slot.origin not in state.lost


def _folded(log: Log) -> Folded | None:
    return log.unchecked.folded if log.unchecked else None


def is_base_doubted(state: SpaceState) -> bool:
    """Whether the base may have writes of another history. A peer that joined it could not take them out again."""
    # A neighbour lists its logs before it asks for any. The holder of a partial space may ask first.
    suspects = state.logs if state.awaits_answer else state.doubted
    return any(_folded(state.logs[origin]) for origin in suspects)


def contradicts_base(state: SpaceState, log: Log, frame: SignedFrame) -> bool:
    """Whether ``frame``, if genuine, proves that this node has folded another history of its log than the mesh has."""
    folded = _folded(log)
    if folded is None or log.slot.origin not in state.doubted:
        return False
    if frame.last <= log.floor.seq:
        return folded.excludes(Head(frame.last, frame.digest))
    return frame.first <= log.floor.seq + 1 and not follows(frame, log.floor)


def _may_precede(state: SpaceState, log: Log, seq: int, stub: SignedFrame) -> bool:
    """Whether ``log`` up to ``seq`` can be a part of the history that ends with ``stub``. A later frame was written
    after the restore, and was sent to a member that did not know the other history."""
    frame = parse_stub(log.stub) if log.stub and seq == log.floor.seq else log.frame_over(state.disk, seq)
    return frame is not None and frame.last < stub.last and frame.hlc <= stub.hlc


def give_way(state: SpaceState, snapshot: Snapshot) -> Actions:
    """``snapshot`` is about to be joined. Where it holds a log of our own that is in doubt, the frames that would show
    where the histories part were folded away: all that may have been written after the restore is withdrawn."""
    for origin in list(state.doubted):
        log = state.logs[origin]
        stub = snapshot.stubs.get(origin)
        if stub is not None and log.unchecked:
            yield from _give_way_to(state, log, log.unchecked, stub)


def _give_way_to(state: SpaceState, log: Log, provenance: Provenance, stub: SignedFrame) -> Actions:
    if contradicts_base(state, log, stub):
        yield from start_over(state, log)
        return
    if stub.last <= log.floor.seq or _is_history(state, log, Head(stub.last, stub.digest)):
        return
    shared = provenance.shared if _may_precede(state, log, provenance.shared, stub) else 0
    kept = max(shared, log.floor.seq)
    if shared < kept and provenance.folded:
        yield from start_over(state, log)
    elif kept < log.saved.seq:
        # The writes of an earlier run may be in the backup, and the original may have sent them afterwards.
        yield from withdraw(state, log, kept + 1, MAY_BE_HELD if kept < provenance.brought else "")
    else:
        yield from own_log.settle(state, log)


def start_over(state: SpaceState, log: Log) -> Actions:
    """The writes to withdraw from ``log`` are in the base. Return the whole document, and fetch the space again."""
    yield from rejected_writes.keep_document(state, log, OLDER_COPY)
    for held in list(state.logs.values()):
        yield from own_log.settle(state, held)
    yield from base.clear(state)
    yield from own_log.closed(state, OLDER_COPY)


def withdraw(state: SpaceState, log: Log, seq: int, words: str = "") -> Actions:
    """Others hold another history of our own log from ``seq`` on, and it is theirs that stays: ours was written to a
    restored backup. It is kept aside for the application, and writing goes on in a new log."""
    reason = OLDER_COPY + words
    cut = min(log.saved, log.head_before(state.disk, seq))
    frames = [parse(raw) for raw in log.frames_after(state.disk, cut.seq, log.saved.seq)]
    if log is state.own:
        yield from own_log.take_back(state, "peers hold another history of this log", reason, to=cut)
    else:
        log.fall(cut)
        yield from _withdraw_what_rests_on(state, log, reason)
    yield from rejected_writes.keep(state, log.slot, frames, reason)
    yield from own_log.settle(state, log)  # last: a crash before that leaves all of it in doubt
    state.early.drop(log.slot.origin, since=seq)
    yield Rebuild()
    yield Feed(Held(log.slot, 0, log.head, None, 0))


def _withdraw_what_rests_on(state: SpaceState, log: Log, reason: str) -> Actions:
    """The present log was begun in doubt: what it says may need what has just been taken back, and has not left."""
    mine = state.own
    if not mine.head.seq:
        return
    frames = [parse(raw) for raw in mine.frames_after(state.disk, mine.floor.seq, mine.saved.seq)]
    needs = [change.needs.get(log.actor, 0) for each in frames for change in changes_of(each, mine.actor, state.forks)]
    if max(needs, default=log.head.seq + 1) > log.head.seq:
        yield from own_log.take_back(state, "it rests on a history that was taken back", reason, to=mine.floor)
        yield from rejected_writes.keep(state, mine.slot, frames, reason)
        yield from own_log.settle(state, mine)
        yield Feed(Held(mine.slot, 0, mine.head, None, 0))
