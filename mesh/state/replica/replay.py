"""Decodes the changes in frames, and applies them in causal order."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from operator import le

from crdt import Change, CrdtError, Document
from crdt.core.blocks import Read
from crdt.core.paged import no_blocks
from crdt.engine.dropped import detach
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.spooled_logs import SpooledLogs
from mesh.transport.frame import SignedFrame, parse_stub
from mesh.transport.identity import Origin
from mesh.transport.spool import Spool, Spools

SMALL_BYTES_MAX = 512  # of frames that keep what was read from them, as long as they are kept themselves


class Replay:
    """Puts the frames of several logs on top of a document, in an order their causes allow.

    ``forks``: actor -> sequence from which on it equivocated, or had no right to write. What others built on dropped
    operations is kept, with that dependency taken as met: every node drops the same ones, so all read the rest alike.
    """

    def __init__(self, document: Document, forks: Mapping[str, int]) -> None:
        self.document = document
        self.seqs: dict[str, int] = dict(document.clock)
        self.forks = forks
        self.tips: dict[Origin, SignedFrame] = {}  # the last frame that was applied, of each log that has grown

    def run(
        self, logs: Mapping[Origin, Iterable[SignedFrame]], on_applied: Callable[[SignedFrame], None] | None = None
    ) -> Iterator[SignedFrame]:
        """Apply what can be applied. Returns the frames that lack a cause or break the order of their log."""
        rests = {origin: iter(frames) for origin, frames in logs.items()}  # read as they are needed
        fronts = {origin: next(rest, None) for origin, rest in rests.items()}
        moved = True
        while moved:
            moved = False
            for origin, frame in fronts.items():
                while frame is not None:
                    if frame.last > self.seqs.get(str(origin), 0):  # else it is in the document already
                        if not self._apply(frame):
                            break
                        self.tips[origin], moved = frame, True
                        if on_applied is not None:
                            on_applied(frame)
                    frame = next(rests[origin], None)
                fronts[origin] = frame
        return chain(*(chain([frame], rests[origin]) for origin, frame in fronts.items() if frame is not None))

    def _apply(self, frame: SignedFrame) -> bool:
        actor = str(frame.origin)
        if frame.first != self.seqs.get(actor, 0) + 1:
            return False
        try:
            changes = changes_of(frame, actor, self.forks)
        except CrdtError:
            return False  # of a newer version, or written by a bug: it must not keep a node from starting
        if missing_cause(changes, self.seqs) is not None:
            return False
        self.document.apply(changes, events=False, admitted=True)
        self.seqs[actor] = frame.last
        return True


def changes_of(frame: SignedFrame, actor: str, forks: Mapping[str, int]) -> list[Change]:
    """The changes in ``frame``'s body, to be read only. Raises ``CrdtError`` when they are none, or not what the header
    counts."""
    if forks or (len(frame.raw) > SMALL_BYTES_MAX and not frame.is_shared):
        return _changes_of(frame, actor, forks)
    if frame.read is None:
        frame.read = actor, _changes_of(frame, actor, {})
    known, changes = frame.read
    return changes if known == actor else _changes_of(frame, actor, {})


def _changes_of(frame: SignedFrame, actor: str, forks: Mapping[str, int]) -> list[Change]:
    changes = Change.from_items(actor, frame.first, frame.hlc, frame.body, frame.items)
    if sum([change.count for change in changes]) != frame.count:
        raise CrdtError(f"a frame of {frame.count} operations holds others")
    if forks:
        for change in changes:
            detach(change, forks)
    return changes


def missing_cause(changes: Iterable[Change], seqs: Mapping[str, int]) -> tuple[str, int] | None:
    """The first operation (actor, sequence) these changes rest on and that is not in ``seqs``."""
    for change in changes:
        needs = change.needs
        try:
            if all(map(le, needs.values(), map(seqs.__getitem__, needs))):
                continue  # nearly always; in C, since in a large mesh a change may rest on one of each member
        except KeyError:
            pass  # of somebody unknown
        for actor, seq in needs.items():
            if seqs.get(actor, 0) < seq and actor != change.actor:
                return actor, seq
    return None


def fold(
    snapshot: Snapshot, logs: SpooledLogs, forks: Mapping[str, int], spool: Spools = Spool, read: Read = no_blocks
) -> Snapshot:
    """``snapshot`` with the frames of ``logs`` folded in: all whose causes are there too. ``read`` has its blocks.

    Pure; as slow as its trunk is large: run it off the loop.
    """
    document = snapshot.document("fold", read)
    replay = Replay(document, forks)
    replay.run(logs.read())
    grown = {origin: parse_stub(frame.stub()) for origin, frame in replay.tips.items()}  # without their bodies
    folded = Snapshot(snapshot.stream, {**snapshot.stubs, **grown}, b"")
    return folded.with_state_of(document, spool).without(snapshot.pruned)
