"""Merges a peer's snapshot into this node's copy of a space (the CRDT join).

A small snapshot is joined into the document at once. A large one would block the event loop for seconds, so a thread
builds a new document instead: it joins the two bases, and applies this node's frames. The new document then catches up
with what was applied meanwhile, and replaces the live one.

Only one large snapshot is joined at a time. Of those that arrive meanwhile only the last is kept, and anti-entropy
fetches the others again.
"""

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from gossamer.crdt import LogClosed
from gossamer.crdt.core.blocks import Read
from gossamer.crdt.core.paged import no_blocks
from gossamer.crdt.engine.events import Event
from gossamer.crdt.engine.snapshot import read as read_snapshot
from gossamer.mesh.protocol.effects import Head, Held
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.joining.new_document import NewDocument, catch_up, notify_watches, replace
from gossamer.mesh.state.replica.logs import backup, forks, own_log, retirement
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    EmitDropped,
    Feed,
    ForceCompaction,
    LogSaved,
    Notify,
    Pause,
    Retry,
    ReviewRights,
    Start,
    TransactionEnd,
)
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.replay import compact_frames
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.spooled_logs import SpooledLogs
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.repair import salvage
from gossamer.transport.base import SECOND, Records, StorageFault
from gossamer.transport.frame import span_of
from gossamer.transport.identity import NodeId, Origin
from gossamer.transport.spool import Spools

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction is running, or the base is not on disk yet
FULL_PAUSE_NS = 60 * SECOND  # after a snapshot has not fitted the volume; each attempt costs traffic, and blocks writes
type Grown = Mapping[Origin, Head]  # the logs in which a snapshot is ahead of this node, with their heads there


class LiveClock(NamedTuple):
    """A copy of the live document's clock and of the ends of its closed logs, for use on a thread."""

    clock: dict[str, int]
    ends: dict[str, int]


def join(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Join a verified snapshot from ``peer``. If the disk cannot be read it is dropped, and fetched again later."""
    yield TransactionEnd(("snapshot", peer))
    if state.incoming.sender is not None or state.rebuild.is_stale:
        state.incoming.waiting = snapshot, peer
        return
    try:
        grown = yield from _find_grown(state, snapshot, peer)
        if grown is None:
            return
        if state.rebuild.is_stale:  # the snapshot has caused own writes to be withdrawn
            state.incoming.waiting = snapshot, peer
        elif _is_large(state, snapshot):
            yield from _join_large(state, snapshot, peer)
        else:
            yield from _join_at_once(state, snapshot, peer, grown)
    except StorageFault:
        yield EmitDropped(DropReason.DISK_UNREADABLE)


def _is_large(state: SpaceState, snapshot: Snapshot) -> bool:
    has_blocks = state.is_paged or bool(snapshot.maps or snapshot.holes)
    return has_blocks or len(snapshot.state) + state.base.size > state.config.join_inline_bytes


def join_waiting(state: SpaceState) -> Actions:
    """Join the snapshot that had to wait, if there is one."""
    waiting = state.incoming.waiting
    state.incoming.waiting = None
    if waiting is not None:
        yield Pause(0)
        yield from join(state, *waiting)


def _find_grown(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Deciding[Grown | None]:
    """Return the logs in which ``snapshot`` is ahead, or ``None`` if it adds nothing or must not be joined."""
    yield from backup.before_join(state, snapshot)
    logs = state.logs
    grown = {
        origin: head
        for origin, head in base.heads_in(state, snapshot).items()
        if head.seq > (logs[origin].head.seq if origin in logs else state.pruned_end(origin))
    }
    stubs = snapshot.without(state.pruned).stubs
    staying = {origin for origin, log in logs.items() if log.actor not in snapshot.pruned}
    if not (grown or salvage.is_filled_by(state, snapshot)) or len(staying | stubs.keys()) > state.config.origins_max:
        return None
    for origin, stub in stubs.items():
        log = state.log(origin)
        if log.floor.seq < stub.last <= log.head.seq:
            held = log.frame_over(state.disk, stub.last)
            if held is None:  # the frame is damaged; compact it, and join the snapshot when it is sent again
                yield ForceCompaction()
                return None
            if held.digest != stub.digest:  # the snapshot has another history, which a join would mix with this one
                yield from forks.on_conflict(state, log, stub, peer)
                return None
    return grown


def _join_at_once(state: SpaceState, snapshot: Snapshot, peer: NodeId, grown: Grown) -> Actions:
    for origin, head in grown.items():
        yield Start(own_log.on_peer_head(state, origin, head.seq))
    old = base.read(state)  # before the document changes
    if old is None:
        yield ForceCompaction()  # repairs the base; the snapshot is fetched again
        return
    watched = bool(state.watches)
    try:
        events = state.doc.join(snapshot.state, events=watched)
    except LogClosed as beyond:
        if (yield from _refuses(state, peer, beyond)):
            return
        events = state.doc.join(snapshot.state, events=watched, admitted=True)  # a writer with an open log accepted it
    yield from _advance_logs(state, grown, peer, events, base.replace(state, old.joined(snapshot), is_joined=True))


def _refuses(state: SpaceState, peer: NodeId, beyond: LogClosed) -> Deciding[bool]:
    """Decide whether to refuse a snapshot that goes beyond the end of closed logs, and report it if so."""
    if not retirement.is_snapshot_beyond(state, peer, beyond):
        return False
    for actor, (first, last) in beyond.refused.items():
        yield from retirement.report_refused(state, Origin.parse(actor), first, last)
    return True


def _advance_logs(state: SpaceState, grown: Grown, peer: NodeId, events: list[Event], rebase: Actions) -> Actions:
    """Advance the logs after the document has joined a snapshot. ``rebase`` writes the new base."""
    heads = {state.logs[origin]: head for origin, head in grown.items()}
    for log, head in heads.items():
        log.head = head
        log.unsaved.clear()
        state.on_joined(log.actor, head.seq)
        state.early.drop(log.slot.origin, up_to=head.seq)
        if log.fork and head.seq >= log.fork:
            # All members had agreed on what the peer has compacted, so that part stays.
            log.fork = head.seq + 1
            state.forks.starts[log.actor] = log.fork
    yield Start(_save(heads, rebase))
    for actor, end in state.pruned.items():
        state.on_joined(actor, end)
    for log, head in heads.items():
        yield Feed(Held(log.slot, 0, head, peer, 0))
        yield from forks.on_grown(state, log)
    yield Notify(events)
    yield Retry([*grown, *state.early.unblock()])
    yield from retirement.check_own_log(state)
    if state.rights is not None:
        yield ReviewRights()


def _save(heads: Mapping[Log, Head], rebase: Actions) -> Actions:
    yield from rebase
    for log, head in heads.items():
        if log.saved < head <= log.head:  # a damaged block of the base may have truncated the log meanwhile
            log.saved = head
        yield LogSaved(log.slot)


# -- large snapshots ---------------------------------------------------------------------------------------------------


def _join_large(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Join a large snapshot, and then the one that has waited for it."""
    state.incoming.sender = peer
    try:
        yield from _build_and_replace(state, snapshot, peer)
    except StorageFault:
        yield EmitDropped(DropReason.DISK_UNREADABLE)
    finally:
        state.incoming.sender = None
    yield Start(base.sweep_blocks(state))
    yield from join_waiting(state)


def _build_and_replace(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Build a document from this node's state and ``snapshot``, and replace the live document by it."""
    is_admitted = False
    while True:
        while not (state.may_replace_base or _may_free_the_volume(state)):
            yield Pause(AGAIN_NS)
        must_free_space = not state.may_replace_base
        new = NewDocument(state)
        live = None if is_admitted else LiveClock(dict(state.doc.clock), state.doc.retired)
        shared = _shared_with(state, snapshot) if snapshot.holes else {}
        try:
            made = yield from base.make(state, partial(_join_bases, state, snapshot, new, live, shared))
            break
        except LogClosed as beyond:
            if (yield from _refuses(state, peer, beyond)):
                return
            is_admitted = True  # a writer with an open log accepted it
    if must_free_space and not (made and made.needs_free_space):  # its commit would wait behind those that do not fit
        if made is not None:
            yield from base.drop(state, made)
        yield from _wait_for_free_space(state)
        return
    if made is None:
        return
    grown: Grown | None = None
    try:
        if (yield from catch_up(state, new)):
            grown = yield from _find_grown(state, snapshot, peer)
    except Exception:
        yield from base.drop(state, made)
        raise
    if grown is None or new.is_outdated:  # the logs have changed meanwhile; what is still missing is fetched again
        yield from base.drop(state, made)
    elif any(new.replay.seqs.get(log.actor, 0) < log.head.seq for log in state.logs.values()):
        yield from base.drop(state, made)
        yield ForceCompaction()  # a frame was damaged after it was applied, so only the live document has its changes
    else:
        for origin, head in grown.items():
            yield Start(own_log.on_peer_head(state, origin, head.seq))
        showing = notify_watches(state, replace(state, new.replay))
        for origin, tip in new.replay.tips.items():
            state.log(origin).tip = tip.stub()
        yield from salvage.set_holes(state, made.snapshot)
        yield from _advance_logs(state, grown, peer, [], base.place(state, made, is_joined=True))
        yield Start(showing)


def _may_free_the_volume(state: SpaceState) -> bool:
    """Whether a join may begin although commits wait for a full volume. Only its deletes may ever make them fit."""
    return state.host.journal.is_full and not state.base.lock.is_held


def _wait_for_free_space(state: SpaceState) -> Actions:
    """Delay the next fetch, which would bring the same snapshot. The wait ends, since a later one may have deletes."""
    for _ in range(FULL_PAUSE_NS // AGAIN_NS):
        if state.may_replace_base:
            return
        yield Pause(AGAIN_NS)


def _shared_with(state: SpaceState, snapshot: Snapshot) -> dict[Origin, int]:
    """Return how far ``snapshot`` has the frames above this node's floors."""
    heads = base.heads_in(state, snapshot)
    logs = ((origin, log) for origin, log in state.logs.items() if origin in heads)
    return {origin: seq for origin, log in logs if (seq := min(log.head.seq, heads[origin].seq)) > log.floor.seq}


def _compacted_up_to(
    state: SpaceState, disk: Records, old: Snapshot, new: NewDocument, cut: Mapping[Origin, int]
) -> Snapshot | None:
    """Return ``old`` with this node's frames up to ``cut``, or ``None`` if one of them is damaged."""
    frames = ((origin, raw) for origin, raw in new.frames(disk, old) if span_of(raw)[1] <= cut.get(origin, 0))
    spool = state.host.spool
    compacted = compact_frames(old, SpooledLogs(frames, spool), new.forks, spool, state.base.blocks.read)
    clock = compacted.clock
    return compacted if all(clock.get(str(origin), 0) >= seq for origin, seq in cut.items()) else None


def _join_bases(
    state: SpaceState, snapshot: Snapshot, new: NewDocument, live: LiveClock | None, shared: Mapping[Origin, int]
) -> Snapshot | None:
    """Return the base joined with ``snapshot``, and build ``new`` from it. Returns ``None`` if a record is damaged.

    The join replaces the frames that ``snapshot`` has too, although its holes lack them. So the frames up to ``shared``
    are compacted first.

    If ``live`` is given, raises ``LogClosed`` for a snapshot that has more of a closed log than the live document.
    """
    with state.disk.reader() as disk:
        old = new.load(disk)
        if old is not None and shared:
            old = _compacted_up_to(state, disk, old, new, shared)
        if old is None:
            return None
        is_work = old.state or (live is not None and live.ends)  # a new member uses the snapshot unchanged
        if old.maps or snapshot.maps:  # another process could not read the blocks
            joined = _join(old, snapshot, live, state.host.spool, state.base.blocks.read)
        else:
            size = len(old.state) + len(snapshot.state) if is_work else 0
            joined = state.host.compute(size, _join, old, snapshot, live, state.host.spool, no_blocks)
        if not isinstance(joined, Snapshot):
            raise LogClosed({} if live is None else live.ends, joined)
        new.run(disk, joined)
    return joined


def _join(
    old: Snapshot, other: Snapshot, live: LiveClock | None, spool: Spools, read: Read
) -> Snapshot | dict[str, tuple[int, int]]:
    """Return the joined snapshot, or else the ranges that ``other`` has beyond the end of closed logs."""
    if live is not None and live.ends and (beyond := read_snapshot(other.state).beyond(*live)):
        return beyond
    return old.joined(other, spool, read)
