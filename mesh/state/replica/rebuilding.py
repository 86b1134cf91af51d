"""Replaces the document of a space after a log has forked or local writes were taken back.

A small space is read again at once. A large one would hold the loop for seconds, so that happens away from it
(``new_document.py``), and the old document is read meanwhile. Frames go on being applied to it, but for those of logs
that it shows further than they are held now: these are set aside. Local writes go on as well if what fell is another
node's, since all nodes treat alike what was built on a fork. They are refused if it is this node's own: they would rest
on operations that no node has.
"""

from __future__ import annotations

from contextlib import suppress

from mesh.base.errors import SpaceReadOnly, SpaceRestoring
from mesh.protocol.effects import Head, Held
from mesh.protocol.facts import StateDamaged
from mesh.state.replica import joining
from mesh.state.replica.actions import (
    Actions,
    Bridge,
    Deciding,
    EndFlushes,
    Feed,
    Offer,
    Pause,
    Retry,
    Seal,
    Start,
    Tell,
    Work,
)
from mesh.state.replica.base import heads_in
from mesh.state.replica.log import BOTTOM
from mesh.state.replica.new_document import NewDocument, catch_up, replace, show
from mesh.state.replica.own_log import broke
from mesh.state.replica.rejected_writes import stuck
from mesh.state.replica.state import SpaceState
from mesh.state.replica.stored_blocks import BlockDamaged
from mesh.transport.base import SECOND, StorageFault

AGAIN_NS = SECOND // 4  # a fold or a join is under way


def follow(state: SpaceState, *, is_forced: bool = False) -> Actions:
    """Logs may have fallen: let the document follow. What waits for its signature gets it before: left out, its
    sequences would be given away twice."""
    yield Seal()
    clock = state.doc.clock
    ahead = {origin: log.head for origin, log in state.logs.items() if clock.get(log.actor, 0) > log.head.seq}
    is_new = ahead != state.ahead or (state.doc.actor != state.own.actor and not state.is_stale)
    state.ahead = ahead
    yield from rebuild(state) if is_new or is_forced else go_on(state)


def rebuild(state: SpaceState) -> Actions:
    """Make the document anew. While the disk cannot be read it stays as it was, and read-only."""
    for origin in state.ahead:
        log = state.log(origin)
        state.seqs[log.actor] = log.head.seq
    state.is_stale = True
    state.rebuilds += 1
    if state.is_large and any(origin.node == state.node for origin in state.ahead):
        state.fault = state.fault or SpaceRestoring(state.title)
    yield from go_on(state)


def go_on(state: SpaceState) -> Actions:
    """Do what is due, unless it is under way."""
    if state.is_rebuilding or not state.is_stale:
        return
    try:
        new = yield from _make(state)
        waited = state.ahead
        yield from _place(state, new)
        yield Retry(waited)
    except StorageFault as fault:  # as long as the disk cannot be read the next write tries again
        state.fault = state.fault or SpaceReadOnly(state.title, str(fault))
        yield EndFlushes()
    yield from joining.go_on(state)


def _make(state: SpaceState) -> Deciding[NewDocument]:
    """The new document, with all that was applied so far. What cannot be read is missing in it, and comes back from
    peers."""
    if not state.is_large:
        new = NewDocument(state)
        new.read(state.disk)
        return new
    state.is_rebuilding = True
    try:
        while True:
            while state.base.is_held:
                yield Pause(AGAIN_NS)
            state.base.hold()
            new = NewDocument(state)
            yield Work(new.read_aside)
            is_whole = False
            with suppress(BlockDamaged):  # the next attempt does without that block
                is_whole = yield from catch_up(state, new)
            state.base.is_held = False
            if is_whole:
                return new
    finally:
        state.is_rebuilding = state.base.is_held = False


def _place(state: SpaceState, new: NewDocument) -> Actions:
    """Let it be the document, with all that can be read and applied."""
    replay = new.replay
    if new.is_base_lost:
        yield Bridge()
    fallen = [log for log in state.logs.values() if replay.seqs.get(log.actor, 0) < log.head.seq]
    beyond = [frame for log in fallen for frame in log.frames_beyond(state.disk, replay.seqs.get(log.actor, 0))]
    if fallen and (damaged := len(state.disk.damaged())):
        yield Tell(StateDamaged(damaged))
    tips = new.tips
    state.pruned = new.base.pruned  # none, if the base was lost
    floors = heads_in(state, new.base)
    for log in fallen:  # a record broke since it was applied: repair brings it again, once told
        tip = tips.get(log.slot.origin)
        log.fall(floors.get(log.slot.origin, BOTTOM) if tip is None else Head(tip.last, tip.digest))
        yield Feed(Held(log.slot, 0, log.head, None, 0))
    for origin, tip in tips.items():  # should that record rot, ``bridge`` asks for what proves it
        state.log(origin).tip = tip.stub()
    state.is_stale, state.ahead = False, {}
    yield Start(show(state, replace(state, replay)))
    if state.journal.fault is None:
        state.fault = None
    yield EndFlushes()
    if state.own in fallen:
        yield from broke(state, "a record of it is damaged on this disk")
    for frame in beyond:
        yield Offer(frame, None)
    yield from stuck(state, beyond)
