"""Joins a snapshot of a peer with the state of this node.

A small snapshot is joined into the document at once. A large one would hold the loop for seconds. So a new document is
made beside the live one, away from the loop: both bases joined, with the frames held here on top. What was applied
meanwhile is added, and the new one takes the place of the old.

One large snapshot at a time is joined. Of those that come meanwhile the last one waits, and repair asks for the others
again.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple, TypeAlias

from crdt import LogClosed
from crdt.core.blocks import Read
from crdt.core.paged import no_blocks
from crdt.engine.events import Event
from crdt.engine.snapshot import read as read_snapshot
from mesh.protocol.effects import Head, Held
from mesh.protocol.reasons import DropReason
from mesh.state.replica import backup, base, forks, own_log, retirement
from mesh.state.replica.actions import (
    Actions,
    Bridge,
    Deciding,
    Durable,
    Feed,
    Notify,
    Pause,
    Retry,
    Review,
    Start,
    TellDropped,
    TransactionEnd,
)
from mesh.state.replica.log import Log
from mesh.state.replica.new_document import NewDocument, catch_up, replace, show
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND, StorageFault
from mesh.transport.identity import NodeId, Origin
from mesh.transport.spool import Spools

AGAIN_NS = SECOND // 4  # a fold is under way, or the base on its way to disk
Grown: TypeAlias = Mapping[Origin, Head]  # logs that a snapshot holds further than this node, and how far


class Live(NamedTuple):
    """The clock of the live document, and where it has logs closed."""

    clock: dict[str, int]
    ends: dict[str, int]


def join(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Join what ``peer`` folded (checked already). What cannot be read here is joined when repair brings it again."""
    yield TransactionEnd(("snapshot", peer))
    if state.joining is not None or state.is_stale:
        state.next_snapshot = snapshot, peer
        return
    try:
        grown = yield from _grown(state, snapshot, peer)
        if grown and state.is_stale:  # by what was found there
            state.next_snapshot = snapshot, peer
        elif grown and _is_large(state, snapshot):
            yield from _join_aside(state, snapshot, peer)
        elif grown:
            yield from _join_at_once(state, snapshot, peer, grown)
    except StorageFault:
        yield TellDropped(DropReason.DISK_UNREADABLE)


def _is_large(state: SpaceState, snapshot: Snapshot) -> bool:
    has_blocks = state.is_paged or bool(snapshot.maps)
    return has_blocks or len(snapshot.state) + state.base.size > state.config.join_inline_bytes


def go_on(state: SpaceState) -> Actions:
    """Take up the snapshot that waits."""
    waiting, state.next_snapshot = state.next_snapshot, None
    if waiting is not None:
        yield Pause(0)
        yield from join(state, *waiting)


def _grown(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Deciding[Grown]:
    """The logs that it holds further than this node. None: it is not joined."""
    yield from backup.give_way(state, snapshot)
    logs = state.logs
    grown = {
        origin: head
        for origin, head in base.heads_in(state, snapshot).items()
        if head.seq > (logs[origin].head.seq if origin in logs else state.pruned_end(origin))
    }
    stubs = snapshot.without(state.pruned).stubs
    staying = {origin for origin, log in logs.items() if log.actor not in snapshot.pruned}
    if not grown or len(staying | stubs.keys()) > state.config.origins_max:
        return {}
    for origin, stub in stubs.items():
        log = state.log(origin)
        if log.floor.seq < stub.last <= log.head.seq:
            held = log.frame_over(state.disk, stub.last)
            if held is None:  # damaged here: once that is bridged nothing is left to compare, and it is sent again
                yield Bridge()
                return {}
            if held.digest != stub.digest:  # the logs in it do not end where the held ones pass by
                yield from forks.differs(state, log, stub, peer)
                return {}
    return grown


def _join_at_once(state: SpaceState, snapshot: Snapshot, peer: NodeId, grown: Grown) -> Actions:
    for origin, head in grown.items():
        yield Start(own_log.seen(state, origin, head.seq))
    old = base.read(state)  # before the document changes
    if old is None:
        yield Bridge()  # after that it is sent again
        return
    watched = bool(state.watches)
    try:
        events = state.doc.join(snapshot.state, events=watched)
    except LogClosed as beyond:
        if (yield from _refuses(state, peer, beyond)):
            return
        events = state.doc.join(snapshot.state, events=watched, admitted=True)  # whose log is open vouches for it
    yield from _joined(state, grown, peer, events, base.replace(state, old.joined(snapshot), is_joined=True))


def _refuses(state: SpaceState, peer: NodeId, beyond: LogClosed) -> Deciding[bool]:
    """Whether it is not joined, since all logs of ``peer`` are closed."""
    if not retirement.is_snapshot_beyond(state, peer, beyond):
        return False
    for actor, (first, last) in beyond.refused.items():
        yield from retirement.refused(state, Origin.parse(actor), first, last)
    return True


def _joined(state: SpaceState, grown: Grown, peer: NodeId, events: list[Event], rebase: Actions) -> Actions:
    """The document has it. Let the logs follow; ``rebase`` puts it on disk."""
    heads = {state.logs[origin]: head for origin, head in grown.items()}
    for log, head in heads.items():
        log.head = head
        log.unsaved.clear()
        state.seqs[log.actor] = max(head.seq, state.seqs.get(log.actor, 0))
        state.early.drop(log.slot.origin, up_to=head.seq)
        if log.fork and head.seq >= log.fork:
            log.fork = state.forks[log.actor] = head.seq + 1  # what everyone had folded stays
    yield Start(_save(heads, rebase))
    for actor, end in state.pruned.items():
        state.seqs[actor] = max(end, state.seqs.get(actor, 0))
    for log, head in heads.items():
        yield Feed(Held(log.slot, 0, head, peer, 0))
        yield from forks.grown(state, log)
    yield Notify(events)
    yield Retry([*grown, *state.early.unblock()])
    yield from retirement.look(state)
    if state.rights is not None:
        yield Review()


def _save(heads: Mapping[Log, Head], rebase: Actions) -> Actions:
    yield from rebase
    for log, head in heads.items():
        if log.saved < head <= log.head:  # it falls if a block of the base turns out to be damaged
            log.saved = head
        yield Durable(log.slot)


# -- away from the loop ------------------------------------------------------------------------------------------------


def _join_aside(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Join a large one, then take up the one that waits."""
    state.joining = peer
    try:
        yield from _join_beside(state, snapshot, peer)
    except StorageFault:
        yield TellDropped(DropReason.DISK_UNREADABLE)
    finally:
        state.joining = None
    yield Start(base.sweep_blocks(state))
    yield from go_on(state)


def _join_beside(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Make a document that has both, and let it take the place of the live one."""
    is_admitted = False
    while True:
        while not state.may_replace_base:
            yield Pause(AGAIN_NS)
        new = NewDocument(state)
        live = None if is_admitted else Live(dict(state.doc.clock), state.doc.retired)
        try:
            made = yield from base.make(state, partial(_both, state, snapshot, new, live))
            break
        except LogClosed as beyond:
            if (yield from _refuses(state, peer, beyond)):
                return
            is_admitted = True  # whose log is open vouches for it
    if made is None:
        return
    try:
        grown = (yield from _grown(state, snapshot, peer)) if (yield from catch_up(state, new)) else {}
    except Exception:
        yield from base.drop(state, made)
        raise
    if not grown or new.is_outdated:  # a log forked or was withdrawn meanwhile; what still lacks is brought by repair
        yield from base.drop(state, made)
    elif any(new.replay.seqs.get(log.actor, 0) < log.head.seq for log in state.logs.values()):
        yield from base.drop(state, made)
        yield Bridge()  # a record broke since it was applied: the live document has what it said
    else:
        for origin, head in grown.items():
            yield Start(own_log.seen(state, origin, head.seq))
        showing = show(state, replace(state, new.replay))
        for origin, tip in new.replay.tips.items():
            state.log(origin).tip = tip.stub()
        yield from _joined(state, grown, peer, [], base.place(state, made, is_joined=True))
        yield Start(showing)


def _both(state: SpaceState, snapshot: Snapshot, new: NewDocument, live: Live | None) -> Snapshot | None:
    """The base joined with ``snapshot``, and ``new`` as the document above it. ``None``: the base is damaged. Raises
    ``LogClosed`` if ``snapshot`` holds more of closed logs than the ``live`` document; without that it is taken in."""
    with state.disk.reader() as there:
        old = new.load(there)
        if old is None or new.is_base_lost:
            return None
        is_work = old.state or (live is not None and live.ends)  # a new member takes it as it is
        if old.maps or snapshot.maps:  # another process could not read the blocks
            joined = _join(old, snapshot, live, state.spool, state.base.blocks.read)
        else:
            size = len(old.state) + len(snapshot.state) if is_work else 0
            joined = state.compute(size, _join, old, snapshot, live, state.spool, no_blocks)
        if not isinstance(joined, Snapshot):
            raise LogClosed({} if live is None else live.ends, joined)
        new.run(there, joined)
    return joined


def _join(
    old: Snapshot, other: Snapshot, live: Live | None, spool: Spools, read: Read
) -> Snapshot | dict[str, tuple[int, int]]:
    """Both in one, or what ``other`` has beyond the end of closed logs."""
    if live is not None and live.ends and (beyond := read_snapshot(other.state).beyond(*live)):
        return beyond
    return old.joined(other, spool, read)
