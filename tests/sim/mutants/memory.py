"""Breakages of order and memory: what a node has seen, has on disk, has compacted away."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from gossamer.crdt.document import Document
from gossamer.mesh.protocol import effects as do
from gossamer.mesh.protocol.generations import Generations
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.members.reports import Reports
from gossamer.mesh.state.replica import replica
from gossamer.mesh.state.replica.logs import own_log
from gossamer.mesh.state.replica.model import replay
from gossamer.mesh.state.replica.model import snapshot as snapshot_module
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.replica import Comparison, Replica
from gossamer.mesh.state.replica.writing.writer import LogWriter
from tests.sim.mutants.mutant import mutant


@mutant("replay-storm", 2)
def missing_dedup() -> Iterator[None]:
    """A frame that comes again is applied again."""
    take = Replica._take

    def again(self: Any, frame: Any, peer: Any) -> None:
        log = self.logs.get(frame.origin)
        if peer is not None and log is not None and frame.last <= log.head.seq:
            for change in replay.changes_of(frame, log.actor, self.state.forks.starts):
                index = self.doc.actors.find(change.actor)
                self.doc._admit(change, index, None)
                self.doc._clock[index] -= change.count
            return
        take(self, frame, peer)

    with patch.object(Replica, "_take", again), patch.object(Replica, "compare", lambda self, frame: Comparison.ABSENT):
        yield


@mutant("chaos", 10)
def causal_check_off() -> Iterator[None]:
    """A change is applied before what it rests on."""
    off = lambda *args: None  # noqa: E731
    with patch.object(replica, "missing_cause", off), patch.object(Document, "_missing", off):
        yield


@mutant("torn-journal", 5)
def acknowledge_before_persist() -> Iterator[None]:
    """``flush`` returns while the commit is under way."""

    async def flush(self: Any) -> None:
        self.seal()

    with patch.object(LogWriter, "flush", flush):
        yield


@mutant("chaos-folding", 20, by="restarted without")  # one seed in four or five
def gossip_before_journal() -> Iterator[None]:
    """A node's own frames leave it before they are on its disk."""
    seal = LogWriter.seal

    def at_once(self: Any) -> None:
        before = self.own.head
        seal(self)
        log = self.own
        if log.head != before:
            frame = next(reversed(log.unsaved.values()))
            self._services.feed(do.Held(log.slot, frame.first, log.head, None, len(frame.raw)))

    with (
        patch.object(LogWriter, "seal", at_once),
        patch.object(Replica, "servable", lambda self, log: log.head.seq),
        patch.object(own_log, "on_peer_head", lambda state, origin, seq: (each for each in ())),
    ):
        yield


@mutant("crash", 10)
def sequence_used_again() -> Iterator[None]:
    """After a crash a node goes on one frame behind the end of its log, and does not listen to who knows better."""
    read = SpaceState.read_frames

    def short(self: Any) -> Any:
        chained, unapplied, passed = read(self)
        for origin, frames in chained.items():
            if origin.node == self.node:
                own = [*frames]
                chained[origin] = own[:-1] or own
        return chained, unapplied, passed

    with (
        patch.object(SpaceState, "read_frames", short),
        patch.object(own_log, "on_peer_head", lambda state, origin, seq: (each for each in ())),
    ):
        yield


@mutant("full-disk", 3)
def lost_writes_stay_shown() -> Iterator[None]:
    """What the disk refused is not taken back."""
    with patch.object(LogWriter, "_on_own_lost", lambda self, fault: None):
        yield


@mutant("long-offline-writer", 2)
def compact_below_an_unstable_cut() -> Iterator[None]:
    """A node compacts what it has on disk itself, whatever the others have."""

    def stable(self: Any, replica: Any) -> Any:
        logs = replica.logs.values()
        return {log.slot.origin: log.saved for log in logs if log.saved.seq > log.floor.seq}

    with patch.object(Reports, "stable", stable):
        yield


@mutant("chaos-folding", 10)
def who_counts_is_forgotten() -> Iterator[None]:
    """A node that starts again counts nobody it has not heard of yet (the bug that ``check_floors`` found)."""
    with patch.object(Quorum, "load", lambda self: None):
        yield


@mutant("late-joiner", 3)
def snapshot_adopted() -> Iterator[None]:
    """A snapshot takes the place of the document instead of being joined with it."""

    def adopt(self: Any, snapshot: bytes, **options: Any) -> list[Any]:
        fresh = Document(self.actor, keep_history=False)
        join(fresh, snapshot, events=False)
        for name in ("_root", "_clock", "actors", "_news"):
            if hasattr(fresh, name):
                setattr(self, name, getattr(fresh, name))
        self.index, self._digest = fresh.index, None
        return []

    join = Document.join
    with patch.object(Document, "join", adopt), patch.object(snapshot_module, "load", _loads(join)):
        yield


def _loads(join: Any) -> Any:
    def load(state: bytes, actor: str, clock_ms: Any = None, on_change: Any = None) -> Document:
        made = Document(actor, clock_ms, on_change, keep_history=False)
        if state:
            join(made, state, events=False)
        return made

    return load


@mutant("tickets", 5, by="belong to no node", first=2)
def name_not_kept() -> Iterator[None]:
    """A log's name is on disk with its first frame only (the bug that ``tickets`` found)."""
    with patch.object(LogWriter, "keep_name", lambda self: None):
        yield


@mutant("chaos-folding", 10, by="no longer shows|restarted without")
def snapshot_forgets() -> Iterator[None]:
    """A snapshot takes the place of the document: what only this node showed is gone. Reads are not monotonic."""
    yield from snapshot_adopted()


@mutant("dropped", 3)
def dropped_spaces_are_taken_in_again() -> Iterator[None]:
    """What members that were away bring of a space that was dropped is held like any other."""
    with patch.object(Generations, "is_over", lambda self, stream: False):
        yield


@mutant("dropped", 3)
def dropped_spaces_keep_their_stream() -> Iterator[None]:
    """Who opens a space again goes on where others have not heard yet that it was dropped."""
    with patch.object(Generations, "stream_of", lambda self, name: name):
        yield
