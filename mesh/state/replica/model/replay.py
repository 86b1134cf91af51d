"""Decodes the changes in frames, and applies them in causal order."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from operator import le

from gossamer.crdt import Change, CrdtError, Document
from gossamer.crdt.core.blocks import Read
from gossamer.crdt.core.paged import no_blocks
from gossamer.crdt.engine.dropped import detach
from gossamer.crdt.engine.holes import as_compacted
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.spooled_logs import SpooledLogs
from gossamer.transport.frame import SignedFrame, parse_stub
from gossamer.transport.identity import Origin
from gossamer.transport.spool import Spool, Spools

SMALL_BYTES_MAX = 512  # a frame up to this size caches its decoded changes


class Replay:
    """Applies the frames of several logs to a document, in causal order.

    ``forks`` has the first sequence number of each actor that is dropped, because of a fork or a revocation. A
    dependency on a dropped operation counts as met. All nodes drop the same operations, so they still converge.
    """

    def __init__(self, document: Document, forks: Mapping[str, int]) -> None:
        self.document = document
        self.seqs: dict[str, int] = dict(document.clock)
        self.forks = forks
        self.tips: dict[Origin, SignedFrame] = {}  # the last frame that was applied, of each log that has grown

    def run(
        self, logs: Mapping[Origin, Iterable[SignedFrame]], on_applied: Callable[[SignedFrame], None] | None = None
    ) -> Iterator[SignedFrame]:
        """Apply what can be applied. Returns the frames that lack a dependency or break the order of their log."""
        return chain(*self.run_up_to(None, logs, on_applied).values())

    def run_up_to(
        self,
        ends: Mapping[Origin, int] | None,
        logs: Mapping[Origin, Iterable[SignedFrame]],
        on_applied: Callable[[SignedFrame], None] | None,
    ) -> dict[Origin, Iterator[SignedFrame]]:
        """Like ``run``, but apply nothing beyond ``ends``, if they are given. Returns the rest of each log."""
        rests = {origin: iter(frames) for origin, frames in logs.items()}  # read as they are needed
        fronts = {origin: next(rest, None) for origin, rest in rests.items()}
        # What each blocked front waits for. Many logs take many rounds, which must not all decode it again.
        awaited: dict[Origin, tuple[str, int]] = {}
        has_progressed = True
        while has_progressed:
            has_progressed = False
            for origin, frame in fronts.items():
                while frame is not None and (ends is None or frame.last <= ends.get(origin, 0)):
                    if frame.last > self.seqs.get(str(origin), 0):  # else it is in the document already
                        if not self._apply(frame, awaited):
                            break
                        self.tips[origin] = frame
                        has_progressed = True
                        if on_applied is not None:
                            on_applied(frame)
                    frame = next(rests[origin], None)
                fronts[origin] = frame
        return {origin: chain([frame], rests[origin]) for origin, frame in fronts.items() if frame is not None}

    def _apply(self, frame: SignedFrame, awaited: dict[Origin, tuple[str, int]]) -> bool:
        """Apply ``frame`` if that is possible now. If it lacks a dependency, record that in ``awaited``."""
        if frame.origin in awaited:
            other, seq = awaited[frame.origin]
            if self.seqs.get(other, 0) < seq:
                return False
        actor = str(frame.origin)
        if frame.first != self.seqs.get(actor, 0) + 1:
            return False
        try:
            changes = changes_of(frame, actor, self.forks)
        except CrdtError:
            return False  # a newer version or a bug wrote it, which must not keep the node from starting
        cause = missing_cause(changes, self.seqs)
        if cause is not None:
            awaited[frame.origin] = cause
            return False
        self.document.apply(changes, events=False, admitted=True)
        self.seqs[actor] = frame.last
        return True


def changes_of(frame: SignedFrame, actor: str, forks: Mapping[str, int]) -> list[Change]:
    """Return the changes in ``frame``. They may be cached, so the caller must not modify them.

    Raises ``CrdtError`` if the body is malformed, or has another number of operations than the header.
    """
    if forks or (len(frame.raw) > SMALL_BYTES_MAX and not frame.is_shared):
        return _changes_of(frame, actor, forks)
    if frame.read is None:
        frame.read = actor, _changes_of(frame, actor, {})
    known, changes = frame.read
    return changes if known == actor else _changes_of(frame, actor, {})


def _changes_of(frame: SignedFrame, actor: str, forks: Mapping[str, int]) -> list[Change]:
    changes = Change.from_items(actor, frame.first, frame.hlc, frame.body, frame.items)
    if sum([change.count for change in changes]) != frame.count:
        raise CrdtError(f"frame body does not contain the {frame.count} operations that its header declares")
    if forks:
        for change in changes:
            detach(change, forks)
    return changes


def missing_cause(changes: Iterable[Change], seqs: Mapping[str, int]) -> tuple[str, int] | None:
    """Return the actor and sequence number of a dependency of ``changes`` that ``seqs`` lacks.

    It is the last such dependency of the first change that has any. A change lists them roughly in the order in which
    its writer has applied them, so the others are usually met once that one is. A frame that waited for each in turn
    would be decoded as often as it has dependencies, and the first frame of a log depends on all open logs.
    """
    for change in changes:
        needs = change.needs
        try:
            if all(map(le, needs.values(), map(seqs.__getitem__, needs))):
                continue  # the usual case; checked in C, since a change may depend on every member of a large mesh
        except KeyError:
            pass  # an unknown actor, which the loop below handles
        for actor, seq in reversed(needs.items()):
            if seqs.get(actor, 0) < seq and actor != change.actor:
                return actor, seq
    return None


def compact_frames(
    snapshot: Snapshot, logs: SpooledLogs, forks: Mapping[str, int], spool: Spools = Spool, read: Read = no_blocks
) -> Snapshot:
    """Return ``snapshot`` with all frames of ``logs`` whose dependencies are met. ``read`` reads its blocks.

    It has no side effects. Its time grows with the unpaged part, so run it on a thread.
    """
    document = snapshot.document("compaction", read)
    replay = Replay(document, forks)
    replay.run(logs.read())
    grown = {origin: parse_stub(frame.stub()) for origin, frame in replay.tips.items()}  # without their bodies
    holes = as_compacted(snapshot.holes) if grown else snapshot.holes
    compacted = Snapshot(snapshot.stream, {**snapshot.stubs, **grown}, b"", holes=holes)
    return compacted.with_state_of(document, spool).without(snapshot.pruned)
