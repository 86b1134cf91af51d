"""Builds a document from the snapshot and the frames that this node holds.

That takes seconds for a large space. So it happens on a thread, and what was applied to the live document meanwhile is
put on top before the new one takes its place.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice

from crdt import Document, Event
from mesh.base.state_config import FRAME_OPERATIONS
from mesh.state.base import records
from mesh.state.disk import pieces
from mesh.state.replica import base as bases
from mesh.state.replica.actions import Actions, Deciding, GiveWay, Notify, Reindex, Seal, Start, TransactionEnd, Work
from mesh.state.replica.log import read_frames
from mesh.state.replica.replay import Replay
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.spooled_logs import SpooledLogs
from mesh.state.replica.state import SpaceState
from mesh.state.replica.stored_blocks import BlockDamaged
from mesh.transport.base import Records, StorageFault
from mesh.transport.frame import SignedFrame, parse
from mesh.transport.identity import Origin

TAIL_OPERATIONS = 1024  # applied meanwhile: so many are added on the loop, which takes 10 ms, more away from it
SHOWN_KEYS = 256  # steps of comparing in one turn of the loop, when a document was replaced: 2 ms


class NewDocument:
    """``load`` and ``run`` may be called away from the loop: they go by what the logs held when this was made.

    No other base may be put in place meanwhile (``Base.hold``).
    """

    def __init__(self, state: SpaceState) -> None:
        self._state = state
        self._forks, self._number = dict(state.dropped), state.rebuilds
        self._unsaved, self._has_floors = state.base.unsaved, state.has_floors
        self._logs = [(log.slot, log.saved.seq, tuple(log.unsaved.values())) for log in state.logs.values()]
        self.is_base_lost = False
        self.base: Snapshot
        self.replay: Replay

    def load(self, there: Records) -> Snapshot | None:
        """What lies below the floors. ``None``: it rotted. Raises ``StorageFault``."""
        raw = self._unsaved
        if raw is None:
            raw = pieces.load(there, records.BASE, self._state.key, self._state.spool)
        if raw is None:
            self.is_base_lost = self._has_floors
            return None if self._has_floors else Snapshot(self._state.name, {}, b"")
        stored = Snapshot.parse(raw)
        usable = bases.salvaged(self._state, stored)
        self.is_base_lost = usable is not stored
        return usable

    def run(self, there: Records, base: Snapshot) -> None:
        """Put the frames that were held on top of ``base``. Raises ``StorageFault``."""
        frames = SpooledLogs(self._frames(there, base), self._state.spool)
        self.base, self.replay = base.bare, Replay(self._state.load(base), self._forks)
        self.replay.run(frames.read())

    def _frames(self, there: Records, base: Snapshot) -> Iterator[tuple[Origin, bytes]]:
        for slot, saved, unsaved in self._logs:
            after = base.stubs[slot.origin].last if slot.origin in base.stubs else base.pruned.get(str(slot.origin), 0)
            yield from ((slot.origin, raw) for raw in read_frames(there, slot, after, saved))
            yield from ((slot.origin, frame.raw) for frame in unsaved if frame.last > after)

    def read(self, there: Records) -> None:
        """Make it of what this node holds. What cannot be read is missing in it, and comes back from peers."""
        while True:
            with suppress(BlockDamaged):  # the next attempt does without that block
                return self.run(there, self.load(there) or Snapshot(self._state.name, {}, b""))

    def read_aside(self) -> None:
        """The same, away from the loop."""
        with self._state.disk.reader() as there:
            self.read(there)

    @property
    def is_outdated(self) -> bool:
        """Whether some of what it shows does not count any more: a log forked, or was taken back."""
        state = self._state
        return state.base.is_outdated or self._number != state.rebuilds or self._forks != state.dropped

    @property
    def tips(self) -> dict[Origin, SignedFrame]:
        """The last frame of every log, or its stub."""
        return {**self.base.stubs, **self.replay.tips}


def catch_up(state: SpaceState, new: NewDocument) -> Deciding[bool]:
    """Put on top of it what was applied to the live document since: away from the loop if that is much. False: it is
    outdated. True: it can take the place of the live one, now. Raises ``StorageFault``."""
    overhead = FRAME_OPERATIONS  # of each frame; only at first, or a stream of small ones might never let it finish
    while True:
        yield TransactionEnd(new)
        yield Seal()
        if new.is_outdated:
            return False
        tail: dict[Origin, list[SignedFrame]] = {}
        for origin, log in state.logs.items():
            there = new.replay.seqs.get(log.actor, 0)
            if there < log.head.seq:
                tail[origin] = [parse(raw) for raw in log.frames_after(state.disk, there, log.head.seq)]
        if sum(frame.count + overhead for frames in tail.values() for frame in frames) <= TAIL_OPERATIONS:
            new.replay.run(tail)
            return True
        yield Work(partial(new.replay.run, tail))
        overhead = 0


def replace(state: SpaceState, replay: Replay) -> Document:
    """Let the live document be what ``replay`` made. In place: handles know their document, and hold nothing else of
    it. What it was comes back."""
    doc, old = state.doc, Document.__new__(Document)
    vars(old).update(vars(doc))
    vars(doc).update(vars(replay.document))
    doc.guard, doc.check_op = old.guard, old.check_op
    doc.before_write = old.before_write
    doc.pager.read = state.base.blocks.read  # the blocks that came with a snapshot are on disk by now
    doc.pager.cache = state.cache
    doc.stale.follow(old.stale, doc, old)
    state.checkpoint = None
    state.seqs = replay.seqs
    if doc.actor != state.own.actor:
        doc.renew(state.own.actor)  # the log was left while the document was made
    return old


def show(state: SpaceState, old: Document) -> Actions:
    """Return the actions that tell watchers what differs from ``old``. Call it before the document changes again."""
    keys = dict.fromkeys(watch.key for watch in state.watches)
    differences = state.doc.differences(old, None if None in keys else [key for key in keys if key is not None])
    state.base.comparisons += 1
    return _show(state, old, chain(*[watch._follow(old) for watch in state.watches], differences))


def _show(state: SpaceState, old: Document, steps: Iterator[Event | None]) -> Actions:
    """Many keys take several turns of the loop. Then let go of ``old``."""
    yield Reindex()
    with suppress(StorageFault):  # after a damaged block the document is replaced once more
        while True:
            turn = list(islice(steps, SHOWN_KEYS))
            yield Notify([each for each in turn if each is not None])
            if len(turn) < SHOWN_KEYS:
                break
            yield GiveWay()
    state.base.comparisons -= 1
    yield Start(bases.sweep_blocks(state))
    if state.base.size > state.config.join_inline_bytes:
        yield Work(old.release)
