"""Folding: frames that the members have on disk leave the logs for the base. Which logs, how far, and when."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from functools import partial
from typing import NamedTuple

from mesh.protocol.effects import Head, Slot
from mesh.state.base import records
from mesh.state.disk import pieces
from mesh.state.replica import base
from mesh.state.replica.actions import Actions
from mesh.state.replica.log import Log, read_frames
from mesh.state.replica.replay import fold as fold_frames
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.spooled_logs import SpooledLogs
from mesh.state.replica.state import SpaceState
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
        if any(log.fork and origin in new.snapshot.stubs and new.snapshot.stubs[origin].last >= log.fork
               for origin, log in state.logs.items()):  # fmt: skip
            yield from base.drop(state, new)
        else:
            yield from _place(state, new, unchecked)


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
    folded: Snapshot = state.compute(len(old.state) + frames.size, fold_frames, old, frames, forks, state.spool)
    return folded


def _first_bytes(frames: Iterator[bytes], bytes_max: int) -> Iterator[bytes]:
    """The first frames, about ``bytes_max`` of them, and at least one."""
    for raw in frames:
        yield raw
        bytes_max -= len(raw)
        if bytes_max <= 0:
            break
