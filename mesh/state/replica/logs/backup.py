"""Handles a data directory that is an older copy, such as a backup or a cloned disk, and so lacks writes of this node.

If the node writes before it meets a peer, its log gets two histories, although it is honest. The mesh has built on the
original one, so that one stays. The writes since the restore are withdrawn, and repeated in a new log
(``repetition.py``). If they were sent already, to a member that lacked the original, the log has forked (``forks.py``).

An own log is unchecked from the start of the node until a peer's history agrees with it. It is disputed while a
reachable peer reports another history that it has not proven yet.

Writes to an unchecked log may belong to a second history.
"""

from collections.abc import Sequence
from contextlib import suppress

from gossamer.crdt import Change
from gossamer.crdt.core.hlc import WEAK_STAMP_MAX
from gossamer.mesh.base.messages import Want
from gossamer.mesh.protocol.effects import Head, Held
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.logs import own_log, rejected_writes
from gossamer.mesh.state.replica.logs.repetition import Tail, repeat
from gossamer.mesh.state.replica.model.actions import Actions, Feed, Pause, Seal, SendToPeer, Start
from gossamer.mesh.state.replica.model.log import Log, follows
from gossamer.mesh.state.replica.model.provenance import CompactedFrames, Provenance
from gossamer.mesh.state.replica.model.replay import changes_of
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.frame import SignedFrame, parse, parse_stub
from gossamer.transport.identity import NodeId, Origin

ASK_AGAIN_NS = SECOND
READER_DISPUTE_NS = 10 * SECOND  # how long the word of a member that may not write holds back this node's frames
OLDER_COPY = "this disk is an older copy, which was written to apart from the others"
HELD_BACK_MULTIPLE = 32  # of ``absent_log_bytes_max``: by default 16 MiB, which is about 300,000 small records


def may_have_diverged(state: SpaceState) -> bool:
    """Whether a member that has not reported yet may have more of an own log than this disk."""
    return state.backup.is_unheard and any(log.unchecked for log in state.logs.values())


def needs_frames(state: SpaceState) -> bool:
    """Whether the logs should not be compacted yet, because own writes may have to be repeated from their frames."""
    if state.bytes >= HELD_BACK_MULTIPLE * state.config.absent_log_bytes_max:
        return False
    logs = map(state.log, (state.own.slot.origin, *state.backup.apart))
    return any(log.unchecked and log.floor.seq <= log.unchecked.shared < log.head.seq for log in logs)


def disputed_cause(state: SpaceState, changes: Sequence[Change]) -> tuple[str, int] | None:
    """Return a dependency of a peer's ``changes`` on a disputed log. It may mean an operation of the other history."""
    for log in map(state.log, state.backup.disputed):
        for change in changes:
            if (seq := change.needs.get(log.actor, 0)) > log.floor.seq:
                return log.actor, seq
    return None


def mark_unchecked(state: SpaceState, log: Log) -> None:
    """Mark an own log that was read from disk as unchecked, if it may have been written after a restore.

    That applies to the current log, and to former logs that ended unchecked. Any other own log is a prefix of the
    mesh's history, such as one that was fetched after the loss of a disk. Checking it could mistake this disk for a
    backup, and withdraw writes that were already sent (``chaos``, seed 4490).
    """
    if log is state.own or state.backup.all_apart or log.slot.origin in state.backup.apart:
        log.unchecked = Provenance(state.disk, log.key, log.head.seq)


def leave_copied_log(state: SpaceState) -> Actions:
    """Begin a new log if the original of this copy may have continued the current one.

    Rights in bounded counters belong to their log. A space that has any keeps it, since the directory may have moved.
    """
    log = state.own
    with suppress(StorageFault):  # a fork is repaired even so
        if log.slot.origin.log in state.backup.copied and not state.doc._has_bounded_counters():
            yield from own_log.mark_checked(state, log)  # this disk has added nothing to it
            yield from own_log.begin(state, state.new_origin())
            state.doc.renew(state.own.actor)


def on_peer_head(state: SpaceState, log: Log, seq: int, head: bytes, peer: NodeId) -> Actions:
    """Compare an unchecked own log with the report that ``peer`` has it up to ``seq``, with the hash ``head``.

    If they differ, the log is disputed, and the peer is asked for its frames. The report alone withdraws nothing,
    because a member may lie. Once a log is checked, a second history is treated as a fork.
    """
    state.backup.is_unheard = False
    if not log.unchecked or log.fork or not _may_withdraw(state, log):
        return
    compacted = _compacted(log)
    if seq <= log.floor.seq:
        if not (compacted and compacted.excludes(Head(seq, head))):
            return
    elif _is_history(state, log, Head(seq, head)):
        # A peer that has less than this disk had at the start cannot show that the rest is the mesh's history.
        if seq >= log.unchecked.brought:
            yield from own_log.mark_checked(state, log)
        return
    origin = log.slot.origin
    if (origin, peer) in state.backup.disbelieved:
        return
    if origin not in state.backup.disputed:
        state.backup.disputed[origin] = set()
        state.base.lock.outdate()  # a compaction that is under way may have the disputed frames
    if peer not in state.backup.disputed[origin]:
        state.backup.disputed[origin].add(peer)
        if state.rights is not None and not state.rights.vouches(peer, state.title):
            yield Start(_disbelieve_later(state, origin, peer))
    if (compacted or seq <= log.head.seq) and (origin, peer) not in state.backup.asked:
        yield from _ask(state, log, peer, min(seq - 1, log.floor.seq))


def _ask(state: SpaceState, log: Log, peer: NodeId, after: int) -> Actions:
    """Ask for the peer's frames until the dispute ends. It may have to compact first, and sends nothing meanwhile."""
    origin = log.slot.origin
    state.backup.asked.add((origin, peer))
    while peer in state.backup.disputed.get(origin, ()):
        yield SendToPeer(peer, Want(state.name, origin, after))
        yield Pause(ASK_AGAIN_NS)
    state.backup.asked.remove((origin, peer))


def _is_history(state: SpaceState, log: Log, head: Head) -> bool:
    """Whether ``head`` lies on this disk's history of ``log``.

    A position within damaged records does. Otherwise a damaged disk would be mistaken for a backup
    (``last-copies-rot``, seed 13; ``chaos-folding``, seed 50414).
    """
    disk = state.disk
    slot = log.slot
    if head.seq == log.saved.seq:
        return head.hash == log.saved.hash
    raw = disk.get(records.FRAMES, records.frame_key(slot, head.seq))
    if raw is not None:
        return parse(raw).digest == head.hash
    after = records.after_prefix(records.log_key(slot))
    _, raw = next(iter(disk.scan(records.FRAMES, records.frame_key(slot, head.seq + 1), after)), (b"", None))
    if raw is None:  # no later frame is readable, but the key of a damaged one shows how far the log went
        least = records.frame_key(slot, head.seq)
        return any(table == records.FRAMES and least <= key < after for table, key in disk.damaged())
    following = parse(raw)
    if following.first == head.seq + 1:
        return following.previous == head.hash
    return following.first > head.seq  # ``head`` lies in a damaged gap, and not inside this frame


def _disbelieve_later(state: SpaceState, origin: Origin, reader: NodeId) -> Actions:
    """Keep a reader that lies from blocking this node's writes. If it proves its claim later, the log forks."""
    yield Pause(READER_DISPUTE_NS)
    if reader in state.backup.disputed.get(origin, ()):
        state.backup.disbelieved.add((origin, reader))
        yield from _drop_claim(state, origin, reader)


def on_unreachable(state: SpaceState, peer: NodeId) -> Actions:
    """Stop waiting for the proofs of ``peer``. The logs stay unchecked, so it disputes them again when it returns."""
    state.backup.disbelieved = {(origin, reader) for origin, reader in state.backup.disbelieved if reader != peer}
    for origin in list(state.backup.disputed):
        yield from _drop_claim(state, origin, peer)


def _drop_claim(state: SpaceState, origin: Origin, peer: NodeId) -> Actions:
    state.backup.disputed[origin].discard(peer)
    if not state.backup.disputed[origin]:
        yield from own_log.end_dispute(state, origin)
        log = state.logs[origin]
        yield Feed(Held(log.slot, 0, log.head, None, 0))  # announces the frames that were withheld


def is_unsent(state: SpaceState, log: Log, seq: int) -> bool:
    """Whether ``log`` may be withdrawn from ``seq`` on, because no other member has that part."""
    return log.unchecked is not None and log.unchecked.is_unsent(seq) and _may_withdraw(state, log)


def _may_withdraw(state: SpaceState, log: Log) -> bool:
    """Whether this is an own log that may be withdrawn.

    A log that already has rejected writes is not withdrawn again. A further history of it is treated as a fork.
    """
    return log.slot.origin.node == state.node and log.slot.origin not in state.rejected.own_logs


def _compacted(log: Log) -> CompactedFrames | None:
    return log.unchecked.compacted if log.unchecked else None


def is_base_disputed(state: SpaceState) -> bool:
    """Whether the base may have writes of another history. A peer that joined it could not take them out again."""
    # A neighbour lists its logs before it asks for any. The holder of a partial space may ask first.
    suspects = state.logs if state.backup.awaits_answer else state.backup.disputed
    return any(_compacted(state.logs[origin]) for origin in suspects)


def contradicts_base(state: SpaceState, log: Log, frame: SignedFrame) -> bool:
    """Whether ``frame``, if genuine, proves that this node has compacted another history of its log than the mesh."""
    compacted = _compacted(log)
    if compacted is None or log.slot.origin not in state.backup.disputed:
        return False
    if frame.last <= log.floor.seq:
        return compacted.excludes(Head(frame.last, frame.digest))
    return frame.first <= log.floor.seq + 1 and not follows(frame, log.floor)


def _may_precede(state: SpaceState, log: Log, seq: int, stub: SignedFrame) -> bool:
    """Whether ``log`` up to ``seq`` can be a prefix of the history that ends with ``stub``.

    A frame newer than ``stub`` was written after the restore, and sent to a member that lacked the other history.
    """
    frame = parse_stub(log.stub) if log.stub and seq == log.floor.seq else log.frame_over(state.disk, seq)
    return frame is not None and frame.last < stub.last and frame.hlc <= stub.hlc


def before_join(state: SpaceState, snapshot: Snapshot) -> Actions:
    """Resolve the disputed logs that ``snapshot`` contains, before it is joined.

    The peer has compacted the frames that would show where the histories diverge. So everything that may have been
    written after the restore is withdrawn.
    """
    if state.backup.disputed:
        yield Seal()
    for origin in list(state.backup.disputed):
        log = state.logs[origin]
        stub = snapshot.stubs.get(origin)
        if stub is not None and log.unchecked:
            yield from _resolve_dispute(state, log, log.unchecked, stub)


def _resolve_dispute(state: SpaceState, log: Log, provenance: Provenance, stub: SignedFrame) -> Actions:
    if contradicts_base(state, log, stub):
        yield from start_over(state, log)
        return
    if stub.last <= log.floor.seq or _is_history(state, log, Head(stub.last, stub.digest)):
        return
    shared = provenance.shared if _may_precede(state, log, provenance.shared, stub) else 0
    kept = max(shared, log.floor.seq)
    if shared < kept and provenance.compacted:
        yield from start_over(state, log)
    elif kept < log.head.seq:
        yield from withdraw(state, log, kept + 1, _last_doubtful(state, log, kept, provenance.brought, stub))
    else:
        yield from own_log.mark_checked(state, log)


def _last_doubtful(state: SpaceState, log: Log, kept: int, brought: int, stub: SignedFrame) -> int:
    """Return how far the frames after ``kept`` may be a part of the history that ends with ``stub``.

    The writes of an earlier run may be in the backup, and the original may have sent them afterwards. They are then
    older than its last frame, since the timestamps of a log rise, except those of weak writes.
    """
    last = kept
    for frame in map(parse, log.frames_after(state.disk, kept, min(brought, stub.last - 1))):
        if WEAK_STAMP_MAX < stub.hlc < max(change.hlc for change in changes_of(frame, log.actor, {})):
            break
        last = frame.last
    return last


def start_over(state: SpaceState, log: Log) -> Actions:
    """Withdraw compacted writes: return the whole document to the program, and fetch the space again."""
    yield from rejected_writes.keep_document(state, log, OLDER_COPY)
    for held in list(state.logs.values()):
        yield from own_log.mark_checked(state, held)
    yield from base.clear(state)
    yield from own_log.on_closed(state, OLDER_COPY)


def withdraw(state: SpaceState, log: Log, seq: int, doubtful: int = 0) -> Actions:
    """Withdraw an own log from ``seq`` on, and repeat those writes after ``doubtful`` in a new log."""
    yield Seal()
    tail = Tail.after(state, log, min(log.saved, log.head_before(state.disk, seq)), doubtful)
    tails = [tail, *_dependent_tails(state, tail)]
    yield from repeat(state, tails, OLDER_COPY)
    for withdrawn in tails:
        state.rejected.own_logs.add(withdrawn.log.slot.origin)
        yield from own_log.mark_checked(state, withdrawn.log)  # last, so that it is checked again after a crash


def _was_written_here(state: SpaceState, log: Log) -> bool:
    return log is state.own or log.unchecked is not None or log.slot.origin in state.backup.ended


def _dependent_tails(state: SpaceState, tail: Tail) -> list[Tail]:
    """Return the later own logs that depend on ``tail``, in their order. The dispute kept them from being sent."""
    logs = [log for log in state.logs.values() if log is not tail.log and _was_written_here(state, log)]
    others = [Tail.after(state, log, log.floor) for log in logs if log.head.seq > log.floor.seq]
    found = [tail]
    while later := [other for other in others if _depends_on(other, found)]:
        # The first change of a log depends on all earlier ones.
        first = min(later, key=lambda other: sum(_depends_on(other, [each]) for each in others))
        others.remove(first)
        found.append(first)
    return found[1:]


def _depends_on(tail: Tail, others: Sequence[Tail]) -> bool:
    changes = (change for frame in tail.frames for change in changes_of(frame, tail.log.actor, {}))
    return any(change.needs.get(other.log.actor, 0) > other.kept.seq for change in changes for other in others)
