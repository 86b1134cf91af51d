"""Writes the end of an own log again in a new log, if the old one cannot take it and the writes are still allowed.

That is the case after a data directory was copied (``backup.py``), and for a write to a private space under the wrong
right (``revocation.py``). ``crdt.engine.rebase`` converts the changes. Those that it cannot convert become rejected
writes.

One commit removes the old frames and stores the new ones, which are sent only after it. So every write counts once,
wherever the node crashes.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gossamer.crdt import Change, Document
from gossamer.crdt.engine.rebase import Rebase
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.protocol.effects import Head, Held
from gossamer.mesh.protocol.facts import LogRenewed
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.logs import own_log, rejected_writes
from gossamer.mesh.state.replica.model.actions import Actions, EmitFact, Feed, Rebuild, SaveOwnFrames
from gossamer.mesh.state.replica.model.log import BOTTOM, Log
from gossamer.mesh.state.replica.model.replay import Replay, changes_of
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.frame import ITEMS_MAX, SignedFrame, parse, seal
from gossamer.transport.identity import Origin

FRAME_BYTES_GOOD = 64 << 10  # as for other local writes: a larger frame would delay other traffic
MAY_BE_HELD = "the others have compacted this log, and may hold some of these writes: check the values first"
NOT_REPEATABLE = "these transactions cannot be made again, as when they spend from a bounded counter"
_NEVER_REPEATED = {space for manifest in MANIFESTS for space in manifest.unrepeatable_spaces}


class Tail(NamedTuple):
    """The frames of an own log after ``kept``."""

    log: Log
    kept: Head
    frames: list[SignedFrame]
    doubtful: int = 0  # the mesh may have the operations up to here, so they are rejected instead of repeated

    @classmethod
    def after(cls, state: SpaceState, log: Log, kept: Head, doubtful: int = 0) -> Tail:
        """Read the tail. Raises ``StorageFault``."""
        return cls(log, kept, [parse(raw) for raw in log.frames_after(state.disk, kept.seq, log.head.seq)], doubtful)


def is_repeatable(state: SpaceState) -> bool:
    """Whether the writes of this space may be repeated. An extension can rule that out for its own."""
    return state.title.rpartition("/")[2] not in _NEVER_REPEATED


def repeat(state: SpaceState, tails: Sequence[Tail], reason: str) -> Actions:
    """Move ``tails``, which are in causal order, to a new log, in which this node then continues.

    No transaction may be open, and no write unsigned. Raises ``StorageFault`` before it changes anything.
    """
    origin = state.new_origin()
    rebase = Rebase(_document_without(state, tails), str(origin), {tail.log.actor: tail.kept.seq for tail in tails})
    changes: list[Change] = []
    rejected: dict[tuple[Origin, str], list[SignedFrame]] = {}  # by log and cause
    for tail in tails:
        for frame in tail.frames:
            is_doubtful = frame.last <= tail.doubtful
            for change in changes_of(frame, tail.log.actor, {}):
                if is_doubtful or not is_repeatable(state):
                    rebase.skip(change)
                elif (repeated := rebase.repeat(change)) is not None:
                    changes += repeated
                    continue
                # A frame has many transactions, and only this one is rejected. Its own frame is never sent.
                alone = sign(state, frame.origin, [change], frame.previous)
                rejected.setdefault((frame.origin, MAY_BE_HELD if is_doubtful else NOT_REPEATABLE), []).append(alone)
    frames = list(sign_all(state, origin, changes, BOTTOM.hash))

    former = state.own
    for tail in tails:
        state.truncate(tail.log, tail.kept)
        state.early.drop(tail.log.slot.origin, since=tail.kept.seq + 1)
    state.base.lock.outdate()  # a compaction that is under way may have the old frames
    yield from own_log.save_unsaved(state)
    yield from own_log.begin(state, origin)
    for frame in frames:
        state.grow(state.own, frame)
    puts = [put for lost in rejected.values() for put in rejected_writes.enter(state, lost)]
    yield SaveOwnFrames(state.own, puts, [records.range_from(tail.log.slot, tail.kept.seq + 1) for tail in tails])
    yield EmitFact(LogRenewed(former.slot.origin, origin, reason))
    for (_, cause), lost in rejected.items():
        yield from rejected_writes.report(state, lost, f"{reason}; {cause}")
    yield Rebuild(is_forced=True)
    for tail in tails:
        yield Feed(Held(tail.log.slot, 0, tail.log.head, None, 0))


def _document_without(state: SpaceState, tails: Sequence[Tail]) -> Document:
    """Build the document without ``tails`` and all that depends on them."""
    ends = {origin: log.head.seq for origin, log in state.logs.items()}
    ends |= {tail.log.slot.origin: tail.kept.seq for tail in tails}
    stored = base.read(state) or Snapshot(state.name, {}, b"")
    replay = Replay(base.salvaged(state, stored).document("rebase", state.base.blocks.read), state.dropped)
    logs = state.logs.items()
    replay.run({origin: map(parse, log.frames_after(state.disk, log.floor.seq, ends[origin])) for origin, log in logs})
    return replay.document


def sign_all(state: SpaceState, origin: Origin, changes: Sequence[Change], previous: bytes) -> Iterator[SignedFrame]:
    """Sign ``changes`` as the frames of the log ``origin`` that follow the one with the hash ``previous``."""
    start = 0
    while start < len(changes):
        end = start + 1
        size = changes[start].size
        while end < len(changes) and end - start < ITEMS_MAX and size + changes[end].size <= FRAME_BYTES_GOOD:
            size += changes[end].size
            end += 1
        frame = sign(state, origin, changes[start:end], previous)
        yield frame
        previous = frame.digest
        start = end


def sign(state: SpaceState, origin: Origin, changes: Sequence[Change], previous: bytes) -> SignedFrame:
    return seal(
        state.host.identity,
        state.host.mesh,
        stream=state.name,
        log=origin.log,
        first=changes[0].seq,
        count=sum(change.count for change in changes),
        hlc=changes[0].hlc,
        previous=previous,
        items=[change.item() for change in changes],
    )
