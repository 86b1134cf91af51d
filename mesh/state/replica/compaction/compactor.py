"""Log compaction: replaces old frames by a snapshot (the base), so that the logs do not grow forever.

Normally a frame is compacted only when it is stable, which means that the members have it on disk. A member that
lacks a compacted frame needs the whole snapshot, and a compacted frame cannot be undone if its log turns out to have
forked.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from gossamer.crdt.engine.holes import as_compacted
from gossamer.crdt.engine.paging import maps_in
from gossamer.crdt.engine.rewrite_cost import rewrite_cost
from gossamer.mesh.protocol.effects import Head, Slot
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import pieces
from gossamer.mesh.state.replica.compaction import base, checkpoints
from gossamer.mesh.state.replica.model.actions import Actions, LogSaved, Reindex, Start, TransactionEnd, YieldTurn
from gossamer.mesh.state.replica.model.log import Log, read_frames
from gossamer.mesh.state.replica.model.replay import compact_frames
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.spooled_logs import SpooledLogs
from gossamer.mesh.state.replica.model.state import PendingCompaction, SpaceState
from gossamer.transport.base import Put, Records, StorageFault
from gossamer.transport.frame import parse
from gossamer.transport.identity import Origin

READ_BYTES = 4 << 20  # one compaction reads this many bytes of frames, or twice the size of the base if that is more
REWRITTEN_MULTIPLE = 2  # a compaction may rewrite this many bytes of blocks for each byte that it frees
DEFERRED_MULTIPLE = 8  # multiple of ``fold_bytes`` and ``fold_frames``: by default about 150,000 small records
MEASURE_EVERY_BYTES = 64 << 10  # the volume is measured whenever the logs have changed by this much
FEW_MEMBERS = 16  # with more members, the cost of asking them before a compaction is considered too
ASKED_SHARE = 32  # a compaction must then save this multiple of the bytes in those requests and answers
ENTRY_BYTES = 100  # the size of the entry for one log in such a request
FRAME_WEIGHT = 128  # what a frame costs in an index besides its bytes


class LogSpan(NamedTuple):
    """The frames of one log that end above ``floor``, up to ``last``."""

    slot: Slot
    floor: int
    last: int


def is_worth(state: SpaceState, members: int, frames: int, size: int) -> bool:
    """Whether a compaction frees enough for what it writes, if it replaces ``frames`` frames of ``size`` bytes in all.

    It frees these frames and the deleted entries. It writes the whole snapshot, and each block with a changed entry.
    """
    config = state.config
    cost = state.compaction.cost
    log_weight = size + FRAME_WEIGHT * frames
    freed = log_weight + cost.freed
    bytes_min = config.fold_bytes
    if cost.total:  # a new member replays the log, so that of a small table should not outgrow its blocks
        bytes_min = min(bytes_min, max(bytes_min // DEFERRED_MULTIPLE, cost.total))
    if freed < bytes_min and frames < config.fold_frames:
        return False
    # Changed entries stay in memory, and are replayed after a crash. So their number is bounded at any price.
    is_long = log_weight >= DEFERRED_MULTIPLE * config.fold_bytes or frames >= DEFERRED_MULTIPLE * config.fold_frames
    rewritten = 0 if is_long else cost.written
    # This keeps the cost of all compactions in proportion to what the program writes.
    if freed < state.base.size + rewritten // REWRITTEN_MULTIPLE:
        return False
    if members > FEW_MEMBERS:
        # Before a compaction each member is asked how far its disk has these logs, and answers: members^2 messages.
        asked = 2 * members * min(frames, len(state.logs)) * ENTRY_BYTES
        return freed >= ASKED_SHARE * asked
    return True


def is_urgent(state: SpaceState) -> bool:
    """Whether the logs must be compacted at once, because longer ones might no longer fit beside their result."""
    compaction = state.compaction
    if abs(state.bytes - compaction.measured_at) >= MEASURE_EVERY_BYTES:
        limits = state.host.write_limits()
        log_bytes_max = max(limits.spare // 4, limits.in_one_commit // 3)
        compaction.on_measured(log_bytes_max, state.bytes)
    return state.bytes >= compaction.log_bytes_max and state.bytes >= state.base.size


def lacks_estimate(state: SpaceState) -> bool:
    """Whether the blocks of the base have changes that ``estimate`` has not seen."""
    return bool(state.base.blocks.maps) and state.compaction.estimated_frames != state.frames


def estimate(state: SpaceState) -> None:
    """Update the figures by which ``is_worth`` decides. That takes too long to do it after each commit."""
    cost = rewrite_cost(state.doc, state.base.blocks.maps)
    state.compaction.on_estimated(cost, state.frames)


def is_overdue(state: SpaceState) -> bool:
    """Whether a compaction would free too much, or the logs are too many, to wait for members that are absent."""
    freed = state.bytes + state.compaction.cost.freed
    return freed >= state.config.absent_log_bytes_max or has_many_visitors(state) or is_urgent(state)


def has_many_visitors(state: SpaceState) -> bool:
    """Whether the logs of visitors have to be pruned soon, which takes a compaction."""
    return len(state.visitor_logs) >= state.config.origins_max // 4


def compact_stable(state: SpaceState, cut: Mapping[Origin, Head], members: int) -> Actions:
    """Compact the logs up to the stable ``cut``, if that gains at least half of what ``is_worth`` demands."""
    spans = spans_of(state, cut)
    frames = 0.0
    size = 0.0
    for origin, span in spans.items():
        log = state.logs[origin]
        fraction = (span.last - span.floor) / (log.head.seq - span.floor)
        frames += fraction * log.frames
        size += fraction * log.bytes
    if is_urgent(state) or is_worth(state, members, int(2 * frames), int(2 * size)):
        yield from compact(state, spans)


def compact_stable_checkpoint(state: SpaceState, cut: Mapping[Origin, Head]) -> Actions:
    """Take a checkpoint unless one waits, and compact it if it lies within ``cut``, which the members have on disk."""
    pending = state.compaction.checkpoint or (yield from checkpoints.take(state))
    if pending is None:
        return
    stable = spans_of(state, cut)
    if all(origin in stable and span.last <= stable[origin].last for origin, span in _spans_to(state, pending).items()):
        yield from compact_checkpoint(state, pending)


def _spans_to(state: SpaceState, pending: PendingCompaction) -> dict[Origin, LogSpan]:
    logs = ((state.log(origin), stub) for origin, stub in pending.cut.stubs.items())
    return {stub.origin: LogSpan(log.slot, log.floor.seq, stub.last) for log, stub in logs if stub.last > log.floor.seq}


def compact_checkpoint(state: SpaceState, pending: PendingCompaction) -> Actions:
    """Make the checkpoint the base, and switch the live document to its blocks."""
    spans = _spans_to(state, pending)
    unchecked: dict[Origin, list[Head]] = {origin: [] for origin in spans if state.logs[origin].unchecked}
    work: Callable[[], Snapshot | None]
    if pending.checkpoint.unpaged is None:
        work = partial(replay, state, spans, sys.maxsize, dict(state.dropped), unchecked)
    else:
        holes = as_compacted(state.base.holes) if spans else state.base.holes
        work = partial(_encode, state, pending._replace(cut=replace(pending.cut, holes=holes)), spans, unchecked)
    with contextlib.suppress(StorageFault):  # compaction can wait; nothing is lost by it
        new = yield from base.make(state, work)
        if new is None:
            return
        yield TransactionEnd("compaction")
        # While the thread worked, the document may have been replaced, or a log truncated.
        is_current = state.is_checkpoint_current(pending)
        state.compaction.drop_checkpoint()
        if not (is_current and new.snapshot.clock == pending.cut.clock and _is_history(state, new.snapshot)):
            state.compaction.allow_shrink_retry()  # a full volume needs another attempt, even without a new write
            yield from base.drop(state, new)
            return
        pending.checkpoint.rebase(state.doc, new.snapshot.maps)
        yield from _place(state, new, unchecked)
        yield Reindex()
        yield Start(_release(state, pending))
        yield LogSaved(state.own.slot)  # what was written meanwhile may be worth the next compaction


def _is_history(state: SpaceState, snapshot: Snapshot) -> bool:
    try:
        return not _has_fork(state, snapshot) and checkpoints.is_history(state, snapshot)
    except StorageFault:
        return False


def _release(state: SpaceState, pending: PendingCompaction) -> Actions:
    """Free the compacted entries in steps, so as not to block the event loop. They stay if a reader may need them."""
    if not state.base.blocks.has_pins:
        for _ in pending.checkpoint.release(state.doc):
            yield YieldTurn()


def _encode(
    state: SpaceState,
    pending: PendingCompaction,
    spans: Mapping[Origin, LogSpan],
    unchecked: Mapping[Origin, list[Head]],
) -> Snapshot:
    """Encode the checkpoint as a base. Fills the lists in ``unchecked`` with the frames of those logs."""
    if unchecked:
        with state.disk.reader() as disk:
            for origin, heads in unchecked.items():
                frames = map(parse, read_frames(disk, *spans[origin]))
                heads += [Head(frame.last, frame.digest) for frame in frames]
    return pending.cut.at(pending.checkpoint, state.base.blocks.read, state.host.spool)


def spans_of(state: SpaceState, cut: Mapping[Origin, Head]) -> dict[Origin, LogSpan]:
    """Return the frames to compact up to ``cut``. A log is skipped if the members report another history of it."""
    return {
        origin: LogSpan(log.slot, log.floor.seq, head.seq)
        for origin, head in cut.items()
        if (log := state.logs[origin]).floor.seq < head.seq <= log.saved.seq and _agrees(state, log, head)
    }


def _agrees(state: SpaceState, log: Log, head: Head) -> bool:
    if head.seq == log.saved.seq:
        return head.hash == log.saved.hash
    frame = log.frame_over(state.disk, head.seq)
    return frame is not None and frame.last == head.seq and frame.digest == head.hash


def compact(state: SpaceState, spans: Mapping[Origin, LogSpan], bytes_max: int = 0) -> Actions:
    """Compact ``spans`` into the base, or about ``bytes_max`` of them if that is given, and raise the floors.

    A thread loads the base, applies the frames, and signs the result. The live document is not involved.
    """
    if not spans:
        return
    # Some log's first frame depends only on the base, so any share makes progress. The next compaction takes the rest.
    share = (bytes_max or max(READ_BYTES, 2 * state.base.size)) // len(spans)
    forks = dict(state.dropped)
    unchecked: dict[Origin, list[Head]] = {origin: [] for origin in spans if state.logs[origin].unchecked}
    with contextlib.suppress(StorageFault):  # compaction can wait; nothing is lost by it
        work = partial(replay, state, spans, share, forks, unchecked)
        new = yield from base.make(state, work, staying=maps_in(state.doc))
        if new is None:
            return
        if _has_fork(state, new.snapshot):
            yield from base.drop(state, new)
        else:
            yield from _place(state, new, unchecked)
            yield LogSaved(state.own.slot)  # the rest may be worth the next compaction, even if no write follows


def _has_fork(state: SpaceState, snapshot: Snapshot) -> bool:
    """Whether a log has turned out to fork below its end in ``snapshot``."""
    stubs = snapshot.stubs
    return any(log.fork and origin in stubs and stubs[origin].last >= log.fork for origin, log in state.logs.items())


def _place(state: SpaceState, new: base.NewBase, unchecked: Mapping[Origin, list[Head]]) -> Actions:
    """Put ``new`` into effect, in one commit with the record of its ``unchecked`` frames (``provenance.py``)."""
    floors = base.heads_in(state, new.snapshot)
    puts: list[Put] = []
    before = []
    for origin, frames in unchecked.items():
        log = state.logs[origin]
        if log.unchecked and origin in floors:
            before.append((log, log.floor, log.unchecked.compacted))
            puts += log.unchecked.on_compaction(log.floor, floors[origin], frames)
    yield from base.place(state, new, puts)
    for log, floor, compacted in before:
        if log.unchecked and log.floor == floor:  # the commit failed, so these frames can still be sent
            log.unchecked.compacted = compacted


def replay(
    state: SpaceState,
    spans: Mapping[Origin, LogSpan],
    share: int,
    forks: Mapping[str, int],
    unchecked: Mapping[Origin, list[Head]],
) -> Snapshot | None:
    """Return the base with about ``share`` bytes of each span applied, or ``None`` if the base is damaged.

    Fills the lists in ``unchecked`` with the frames of those logs.
    """

    def read(disk: Records) -> Iterator[tuple[Origin, bytes]]:
        for origin, span in spans.items():
            for raw in _first_bytes(read_frames(disk, *span), share):
                if origin in unchecked:
                    frame = parse(raw)
                    unchecked[origin].append(Head(frame.last, frame.digest))
                yield origin, raw

    with state.disk.reader() as disk:
        raw = pieces.load(disk, records.BASE, state.key, state.host.spool)
        if raw is None and state.base.signature:
            return None
        frames = SpooledLogs(read(disk), state.host.spool)
    old = Snapshot(state.name, {}, b"") if raw is None else Snapshot.parse(raw)
    if old.maps:  # another process could not read its blocks
        return compact_frames(old, frames, forks, state.host.spool, state.base.blocks.read)
    compacted: Snapshot = state.host.compute(
        len(old.state) + frames.size, compact_frames, old, frames, forks, state.host.spool
    )
    return compacted


def _first_bytes(frames: Iterator[bytes], bytes_max: int) -> Iterator[bytes]:
    """Yield frames until they reach ``bytes_max``, and at least one."""
    for raw in frames:
        yield raw
        bytes_max -= len(raw)
        if bytes_max <= 0:
            break
