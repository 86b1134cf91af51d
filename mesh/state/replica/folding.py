"""Folding: frames that the members have on disk leave the logs for the base. Which logs, how far, and when."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from mesh.protocol.effects import Head, Slot
from mesh.state.base import records
from mesh.state.disk import pieces
from mesh.state.replica import base, checkpoints
from mesh.state.replica.actions import Actions, Durable, GiveWay, Reindex, Start, TransactionEnd
from mesh.state.replica.log import Log, read_frames
from mesh.state.replica.replay import fold as fold_frames
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.spooled_logs import SpooledLogs
from mesh.state.replica.state import PendingFold, SpaceState
from mesh.transport.base import Put, Records, StorageFault
from mesh.transport.frame import parse
from mesh.transport.identity import Origin

FOLD_READ_BYTES = 4 << 20  # of frames in one attempt, unless the base is larger still
FEW_MEMBERS = 16  # of more, the questions before a fold are weighed, too:
ASKED_SHARE = 32  # what is folded is that many times as large
ENTRY_BYTES = 100  # of one log in such a question
FRAME_WEIGHT = 128  # what a frame costs in an index besides its bytes


class Span(NamedTuple):
    """The frames of one log that end above ``floor``, up to ``last``."""

    slot: Slot
    floor: int
    last: int


def is_worth(state: SpaceState, members: int, frames: int, size: int) -> bool:
    """Whether folding so much is worth its price, which grows with the base: it is loaded and written anew."""
    config, weight = state.config, size + FRAME_WEIGHT * frames
    if weight < state.base.size or (weight < config.fold_bytes and frames < config.fold_frames):
        return False
    if members > FEW_MEMBERS:
        # Before a fold each member is asked how far its disk has these logs, and answers: members^2 messages.
        asked = 2 * members * min(frames, len(state.logs)) * ENTRY_BYTES
        return weight >= ASKED_SHARE * asked
    return True


def is_overdue(state: SpaceState) -> bool:
    """Whether the logs are too long or too many to be kept for members that are absent."""
    config = state.config
    return state.bytes >= config.absent_log_bytes_max or len(state.visitor_logs) >= config.origins_max // 4


def fold_stable(state: SpaceState, cut: Mapping[Origin, Head], members: int) -> Actions:
    """Fold the logs up to ``cut``, which every awaited member has on disk, if that is at least half of what would
    be worth it."""
    spans = spans_of(state, cut)
    frames = size = 0.0
    for origin, (_, floor, last) in spans.items():
        log = state.logs[origin]
        part = (last - floor) / (log.head.seq - floor)
        frames, size = frames + part * log.frames, size + part * log.bytes
    if is_worth(state, members, int(2 * frames), int(2 * size)):
        yield from fold(state, spans)


def fold_stable_checkpoint(state: SpaceState, cut: Mapping[Origin, Head]) -> Actions:
    """Take a checkpoint unless one waits, and fold it if it lies within ``cut``, which the members have on disk."""
    pending = state.checkpoint or (yield from checkpoints.take(state))
    if pending is None:
        return
    stable = spans_of(state, cut)
    if all(origin in stable and span.last <= stable[origin].last for origin, span in _spans_to(state, pending).items()):
        yield from fold_checkpoint(state, pending)


def _spans_to(state: SpaceState, pending: PendingFold) -> dict[Origin, Span]:
    logs = ((state.log(origin), stub) for origin, stub in pending.cut.stubs.items())
    return {stub.origin: Span(log.slot, log.floor.seq, stub.last) for log, stub in logs if stub.last > log.floor.seq}


def fold_checkpoint(state: SpaceState, pending: PendingFold) -> Actions:
    """Let the checkpoint become the base, and let the document read from its blocks."""
    spans = _spans_to(state, pending)
    unchecked: dict[Origin, list[Head]] = {origin: [] for origin in spans if state.logs[origin].unchecked}
    work: Callable[[], Snapshot | None]
    if pending.checkpoint.trunk is None:
        work = partial(_fold, state, spans, sys.maxsize, dict(state.dropped), unchecked)
    else:
        work = partial(_encode, state, pending, spans, unchecked)
    with contextlib.suppress(StorageFault):  # folding can wait; nothing is lost by it
        new = yield from base.make(state, work)
        if new is None:
            return
        yield TransactionEnd("fold")
        is_current = state.checkpoint is pending and not state.is_stale and not state.base.is_outdated
        state.checkpoint = None
        if not (is_current and new.snapshot.clock == pending.cut.clock and _is_history(state, new.snapshot)):
            yield from base.drop(state, new)
            return
        pending.checkpoint.rebase(state.doc, new.snapshot.maps)
        yield from _place(state, new, unchecked)
        yield Reindex()
        yield Start(_release(state, pending))
        yield Durable(state.own.slot)  # what was written meanwhile may be worth the next fold


def _is_history(state: SpaceState, snapshot: Snapshot) -> bool:
    try:
        return not _has_fork(state, snapshot) and checkpoints.is_history(state, snapshot)
    except StorageFault:
        return False


def _release(state: SpaceState, pending: PendingFold) -> Actions:
    """To free many objects at once would hold the loop. A copy of the document that is being read still needs them."""
    if not state.base.blocks.has_loans:
        for _ in pending.checkpoint.release(state.doc):
            yield GiveWay()


def _encode(
    state: SpaceState, pending: PendingFold, spans: Mapping[Origin, Span], unchecked: Mapping[Origin, list[Head]]
) -> Snapshot:
    """The checkpoint as a base. Fills the lists in ``unchecked`` with the frames of those logs."""
    if unchecked:
        with state.disk.reader() as there:
            for origin, heads in unchecked.items():
                frames = map(parse, read_frames(there, *spans[origin]))
                heads += [Head(frame.last, frame.digest) for frame in frames]
    return pending.cut.at(pending.checkpoint, state.base.blocks.read, state.spool)


def spans_of(state: SpaceState, cut: Mapping[Origin, Head]) -> dict[Origin, Span]:
    """What can be folded up to ``cut``: only where the history that others have there is the one held here."""
    return {
        origin: Span(log.slot, log.floor.seq, head.seq)
        for origin, head in cut.items()
        if (log := state.logs[origin]).floor.seq < head.seq <= log.saved.seq and _agrees(state, log, head)
    }


def _agrees(state: SpaceState, log: Log, head: Head) -> bool:
    if head.seq == log.saved.seq:
        return head.hash == log.saved.hash
    frame = log.frame_over(state.disk, head.seq)
    return frame is not None and frame.last == head.seq and frame.digest == head.hash


def fold(state: SpaceState, spans: Mapping[Origin, Span]) -> Actions:
    """Fold these into the base, and cut the logs there.

    On a thread the base is loaded, the frames are put on top, and the result is signed. The live document has no part
    in it.
    """
    if not spans:
        return
    # A causal order goes on with at least one log whatever the shares, and the next attempt takes the rest.
    share = max(FOLD_READ_BYTES, 2 * state.base.size) // len(spans)
    forks = dict(state.dropped)
    unchecked: dict[Origin, list[Head]] = {origin: [] for origin in spans if state.logs[origin].unchecked}
    with contextlib.suppress(StorageFault):  # folding can wait; nothing is lost by it
        new = yield from base.make(state, partial(_fold, state, spans, share, forks, unchecked))
        if new is None:
            return
        if _has_fork(state, new.snapshot):
            yield from base.drop(state, new)
        else:
            yield from _place(state, new, unchecked)


def _has_fork(state: SpaceState, snapshot: Snapshot) -> bool:
    """Whether a log has turned out to fork below its end in ``snapshot``."""
    stubs = snapshot.stubs
    return any(log.fork and origin in stubs and stubs[origin].last >= log.fork for origin, log in state.logs.items())


def _place(state: SpaceState, new: base.NewBase, unchecked: Mapping[Origin, list[Head]]) -> Actions:
    """Let ``new`` count, together with what is recorded of the ``unchecked`` frames in it (``provenance.py``)."""
    floors = base.heads_in(state, new.snapshot)
    puts: list[Put] = []
    before = []
    for origin, frames in unchecked.items():
        log = state.logs[origin]
        if log.unchecked and origin in floors:
            before.append((log, log.floor, log.unchecked.folded))
            puts += log.unchecked.on_fold(log.floor, floors[origin], frames)
    yield from base.place(state, new, puts)
    for log, floor, folded in before:
        if log.unchecked and log.floor == floor:  # the disk refused, so these frames can still be sent
            log.unchecked.folded = folded


def _fold(
    state: SpaceState,
    spans: Mapping[Origin, Span],
    share: int,
    forks: Mapping[str, int],
    unchecked: Mapping[Origin, list[Head]],
) -> Snapshot | None:
    """The base with these on top, about ``share`` bytes of each log. ``None``: it is damaged, and what lies above it
    cannot rest on nothing. Fills the lists in ``unchecked`` with the frames of those logs."""

    def read(there: Records) -> Iterator[tuple[Origin, bytes]]:
        for origin, span in spans.items():
            for raw in _first_bytes(read_frames(there, *span), share):
                if origin in unchecked:
                    frame = parse(raw)
                    unchecked[origin].append(Head(frame.last, frame.digest))
                yield origin, raw

    with state.disk.reader() as there:
        raw = pieces.load(there, records.BASE, state.key, state.spool)
        if raw is None and any(span.floor for span in spans.values()):
            return None
        frames = SpooledLogs(read(there), state.spool)
    old = Snapshot(state.name, {}, b"") if raw is None else Snapshot.parse(raw)
    if old.maps:  # another process could not read its blocks
        return fold_frames(old, frames, forks, state.spool, state.base.blocks.read)
    folded: Snapshot = state.compute(len(old.state) + frames.size, fold_frames, old, frames, forks, state.spool)
    return folded


def _first_bytes(frames: Iterator[bytes], bytes_max: int) -> Iterator[bytes]:
    """The first frames, about ``bytes_max`` of them, and at least one."""
    for raw in frames:
        yield raw
        bytes_max -= len(raw)
        if bytes_max <= 0:
            break
