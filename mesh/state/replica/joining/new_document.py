"""Builds a document from the snapshot and the frames that this node holds.

That takes seconds for a large space, so it runs on a thread. The new document then catches up with the frames that
were applied meanwhile, and replaces the live one. Both ``joining.py`` and ``rebuilding.py`` need this.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice

from gossamer.crdt import Document, Event
from gossamer.mesh.base.state_config import FRAME_OPERATIONS
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import pieces
from gossamer.mesh.state.replica.compaction import base as bases
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    Notify,
    Reindex,
    RunOnThread,
    Seal,
    Start,
    TransactionEnd,
    YieldTurn,
)
from gossamer.mesh.state.replica.model.log import read_frames
from gossamer.mesh.state.replica.model.replay import Replay
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.spooled_logs import SpooledLogs
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.model.stored_blocks import BlockDamaged
from gossamer.transport.base import Records, StorageFault
from gossamer.transport.frame import SignedFrame, parse
from gossamer.transport.identity import Origin

TAIL_OPERATIONS = 1024  # the most that ``catch_up`` applies on the event loop, which takes 10 ms
COMPARE_STEPS = 256  # the steps in one turn when the old and the new document are compared, which take 2 ms


class NewDocument:
    """A document under construction. It copies the positions of the logs, so ``load`` and ``run`` may run on a thread.

    The caller must keep the base from being replaced meanwhile (``BaseLock``).
    """

    def __init__(self, state: SpaceState) -> None:
        self._state = state
        self.forks = dict(state.dropped)
        self._rebuilds = state.rebuild.requests
        self._unsaved = state.base.unsaved
        self._has_floors = state.has_floors
        self._logs = [(log.slot, log.saved.seq, tuple(log.unsaved.values())) for log in state.logs.values()]
        self.is_base_lost = False  # the record of the base is damaged
        self.base: Snapshot
        self.replay: Replay

    def load(self, disk: Records) -> Snapshot | None:
        """Return the base, or ``None`` if it is damaged. Raises ``StorageFault``."""
        raw = self._unsaved
        if raw is None:
            raw = pieces.load(disk, records.BASE, self._state.key, self._state.host.spool)
        if raw is None:
            self.is_base_lost = self._has_floors
            return None if self._has_floors else Snapshot(self._state.name, {}, b"")
        return bases.salvaged(self._state, Snapshot.parse(raw))

    def run(self, disk: Records, base: Snapshot) -> None:
        """Build the document from ``base`` and the frames above it. Raises ``StorageFault``."""
        frames = SpooledLogs(self.frames(disk, base), self._state.host.spool)
        self.base = base.bare
        self.replay = Replay(self._state.load(base), self.forks)
        self.replay.run(frames.read())

    def frames(self, disk: Records, base: Snapshot) -> Iterator[tuple[Origin, bytes]]:
        """Yield the readable frames above ``base``. Raises ``StorageFault``."""
        for slot, saved, unsaved in self._logs:
            after = base.stubs[slot.origin].last if slot.origin in base.stubs else base.pruned.get(str(slot.origin), 0)
            yield from ((slot.origin, raw) for raw in read_frames(disk, slot, after, saved))
            yield from ((slot.origin, frame.raw) for frame in unsaved if frame.last > after)

    def read(self, disk: Records) -> None:
        """Build the document from all that is readable. The rest is fetched from peers later."""
        while True:
            with suppress(BlockDamaged):  # the next attempt does without that block
                return self.run(disk, self.load(disk) or Snapshot(self._state.name, {}, b""))

    def read_on_thread(self) -> None:
        """Call ``read`` with a connection that may be used on this thread."""
        with self._state.disk.reader() as disk:
            self.read(disk)

    @property
    def is_outdated(self) -> bool:
        """Whether the base was replaced, or a log has forked or was truncated, since this was created."""
        state = self._state
        return state.base.lock.is_outdated or self._rebuilds != state.rebuild.requests or self.forks != state.dropped

    @property
    def tips(self) -> dict[Origin, SignedFrame]:
        """The last frame of every log, or its stub."""
        return {**self.base.stubs, **self.replay.tips}


def catch_up(state: SpaceState, new: NewDocument) -> Deciding[bool]:
    """Apply to ``new`` the frames that the live document has received meanwhile. Raises ``StorageFault``.

    Returns ``False`` if ``new`` is outdated. After ``True`` it can replace the live document, until the next wait.
    """
    # The cost of each frame counts only in the first round, or a steady flow of small frames might never let this end.
    overhead = FRAME_OPERATIONS
    while True:
        yield TransactionEnd(new)
        yield Seal()
        if new.is_outdated:
            return False
        tail: dict[Origin, list[SignedFrame]] = {}
        for origin, log in state.logs.items():
            applied = new.replay.seqs.get(log.actor, 0)
            if applied < log.head.seq:
                tail[origin] = [parse(raw) for raw in log.frames_after(state.disk, applied, log.head.seq)]
        if sum(frame.count + overhead for frames in tail.values() for frame in frames) <= TAIL_OPERATIONS:
            new.replay.run(tail)
            return True
        yield RunOnThread(partial(new.replay.run, tail))
        overhead = 0


def replace(state: SpaceState, replay: Replay) -> Document:
    """Replace the content of the live document by that of ``replay``, and return a document with the old content."""
    # The program's handles refer to the document object, so it must stay the same object.
    doc = state.doc
    old = Document.__new__(Document)
    vars(old).update(vars(doc))
    vars(doc).update(vars(replay.document))
    doc.hlc.now = max(doc.hlc.now, old.hlc.now)  # a node's timestamps never fall while it runs
    doc.guard = old.guard
    doc.check_op = old.check_op
    doc.before_write = old.before_write
    doc.pager.read = state.base.blocks.read  # the blocks that came with a snapshot are on disk by now
    doc.pager.cache = state.host.cache
    doc.stale.follow(old.stale, doc, old)
    state.compaction.drop_checkpoint()
    state.on_replayed(replay.seqs)
    if doc.actor != state.own.actor:
        doc.renew(state.own.actor)  # this node began a new log while the document was built
    return old


def notify_watches(state: SpaceState, old: Document) -> Actions:
    """Return actions that pass the differences from ``old`` to the watches. Call it before the document changes."""
    keys = dict.fromkeys(watch.key for watch in state.watches)
    differences = state.doc.differences(old, None if None in keys else [key for key in keys if key is not None])
    state.base.comparisons += 1
    return _notify_in_steps(state, old, chain(*[watch._follow(old) for watch in state.watches], differences))


def _notify_in_steps(state: SpaceState, old: Document, steps: Iterator[Event | None]) -> Actions:
    """Emit the events of ``steps`` over several turns of the event loop, and then free ``old``."""
    yield Reindex()
    with suppress(StorageFault):  # after a damaged block the document is replaced once more
        while True:
            turn = list(islice(steps, COMPARE_STEPS))
            yield Notify([event for event in turn if event is not None])
            if len(turn) < COMPARE_STEPS:
                break
            yield YieldTurn()
    state.base.comparisons -= 1
    yield Start(bases.sweep_blocks(state))
    if state.base.size > state.config.join_inline_bytes:
        yield RunOnThread(old.release)
