"""Rebuilds the document of a space after a log was truncated, because a CRDT cannot undo an operation.

A small space is rebuilt at once. A large one is rebuilt on a thread (``new_document.py``), and the program reads the
stale document meanwhile. Received frames are still applied to it, except those of the truncated logs, which wait.

Local writes continue if another node's log was truncated, since all nodes treat writes that depend on a fork alike.
They are refused if an own log was truncated, because they would depend on operations that no node has.
"""

from collections.abc import Mapping
from contextlib import suppress

from gossamer.mesh.base.errors import SpaceReadOnly, SpaceRestoring
from gossamer.mesh.protocol.effects import Head, Held
from gossamer.mesh.protocol.facts import StateDamaged
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.joining import joining
from gossamer.mesh.state.replica.joining.new_document import NewDocument, catch_up, notify_watches, replace
from gossamer.mesh.state.replica.logs.own_log import on_damaged
from gossamer.mesh.state.replica.logs.rejected_writes import report_stuck
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    EmitFact,
    EndFlushes,
    Feed,
    ForceCompaction,
    OfferFrame,
    Pause,
    Retry,
    RunOnThread,
    Seal,
    Start,
)
from gossamer.mesh.state.replica.model.log import BOTTOM
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.model.stored_blocks import BlockDamaged
from gossamer.mesh.state.replica.repair import salvage
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.identity import Origin

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction or a join is running


def follow(state: SpaceState, *, is_forced: bool = False) -> Actions:
    """Rebuild the document if it is ahead of the logs, or if ``is_forced``."""
    # The new document is built from frames. It would lack unsigned writes, and use their sequence numbers again.
    yield Seal()
    clock = state.doc.clock
    ahead = {origin: log.head for origin, log in state.logs.items() if clock.get(log.actor, 0) > log.head.seq}
    is_new = ahead != state.rebuild.ahead or (state.doc.actor != state.own.actor and not state.rebuild.is_stale)
    if is_new or is_forced:
        yield from rebuild(state, ahead)
    else:
        yield from rebuild_if_stale(state)


def rebuild(state: SpaceState, ahead: Mapping[Origin, Head] | None = None) -> Actions:
    """Mark the document as stale, and rebuild it. While the disk cannot be read it stays unchanged and read-only.

    ``ahead`` has the heads of the truncated logs, which are by default those that are known already.
    """
    state.request_rebuild(state.rebuild.ahead if ahead is None else ahead)
    if state.is_large and any(origin.node == state.node for origin in state.rebuild.ahead):
        state.admission.refuse(SpaceRestoring(state.title))
    yield from rebuild_if_stale(state)


def rebuild_if_stale(state: SpaceState) -> Actions:
    """Rebuild a stale document, unless a rebuild is running."""
    if not state.rebuild.is_due:
        return
    try:
        new = yield from _make(state)
        waited = state.rebuild.ahead
        yield from _place(state, new)
        yield Retry(waited)
    except StorageFault as fault:  # the next local write tries again
        state.admission.refuse(SpaceReadOnly(state.title, str(fault)))
        yield EndFlushes()
    yield from joining.join_waiting(state)


def _make(state: SpaceState) -> Deciding[NewDocument]:
    """Return a new document with all readable frames. The others are fetched from peers later."""
    if not state.is_large:
        new = NewDocument(state)
        new.read(state.disk)
        return new
    state.rebuild.begin_run()
    try:
        while True:
            while state.base.lock.is_held:
                yield Pause(AGAIN_NS)
            state.base.lock.acquire()
            new = NewDocument(state)
            yield RunOnThread(new.read_on_thread)
            is_whole = False
            with suppress(BlockDamaged):  # the next attempt does without that block
                is_whole = yield from catch_up(state, new)
            state.base.lock.release()
            if is_whole:
                return new
    finally:
        state.rebuild.end_run()
        state.base.lock.release()


def _place(state: SpaceState, new: NewDocument) -> Actions:
    """Replace the live document by ``new``, and truncate the logs that could not be replayed up to their heads."""
    replay = new.replay
    if new.is_base_lost:
        salvage.on_base_lost(state)
        yield ForceCompaction()
    truncated = [log for log in state.logs.values() if replay.seqs.get(log.actor, 0) < log.head.seq]
    beyond = [frame for log in truncated for frame in log.frames_beyond(state.disk, replay.seqs.get(log.actor, 0))]
    if truncated and (damaged := len(state.disk.damaged())):
        yield EmitFact(StateDamaged(damaged))
    tips = new.tips
    state.pruned = new.base.pruned  # none, if the base was lost
    floors = base.heads_in(state, new.base)
    for log in truncated:  # once the lower head is announced, anti-entropy fetches the damaged frames again
        tip = tips.get(log.slot.origin)
        state.truncate(log, floors.get(log.slot.origin, BOTTOM) if tip is None else Head(tip.last, tip.digest))
        yield Feed(Held(log.slot, 0, log.head, None, 0))
    for origin, tip in tips.items():  # a forced compaction needs the stub if that record is damaged
        state.log(origin).tip = tip.stub()
    state.rebuild.complete()
    yield Start(notify_watches(state, replace(state, replay)))
    if state.host.journal.fault is None:
        state.admission.clear_fault()
    yield EndFlushes()
    if state.own in truncated:
        yield from on_damaged(state, "a record of it is damaged on this disk")
    yield from salvage.set_holes(state, new.base)
    yield Start(base.store_salvaged(state))
    for frame in beyond:
        yield OfferFrame(frame, None)
    yield from report_stuck(state, beyond)
