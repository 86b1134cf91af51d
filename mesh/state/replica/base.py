"""The base of a space: what was folded away below the floors of its logs, as one signed snapshot on disk.

A new one is written beside the old one, piece by piece if it is large, so that others commit in between. It counts with
its last record, its head.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from mesh.protocol.effects import Head, Held
from mesh.state.base import records
from mesh.state.disk import pieces
from mesh.state.replica import pruning
from mesh.state.replica.actions import Actions, Bridge, Deciding, Feed, Keep, Save, Start, Sweep, Work, Write
from mesh.state.replica.log import BOTTOM, UNKNOWN_HASH
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.transport.base import Cut, Put, StorageFault
from mesh.transport.identity import Origin
from mesh.transport.spool import Bytes


class NewBase(NamedTuple):
    """One that was made, as this node vouches for it, and its records."""

    snapshot: Snapshot  # without its state
    raw: Bytes
    parts: Iterator[Put]
    head: Put
    size: int  # without compression


def read(state: SpaceState) -> Snapshot | None:
    """The base as it is or will be on disk: an older one under the present floors has holes. ``None``: it is damaged.
    Raises ``StorageFault``."""
    raw = state.base.unsaved
    if raw is None:
        raw = pieces.load(state.disk, records.BASE, state.key, state.spool)
    state.base.size = len(raw or b"")
    if raw is None:
        return None if state.has_floors else Snapshot(state.name, {}, b"")
    snapshot = Snapshot.parse(raw)
    state.base.size = max(len(raw), len(snapshot.state))
    return snapshot


def heads_in(state: SpaceState, snapshot: Snapshot) -> dict[Origin, Head]:
    """Where the logs end in ``snapshot``. Of those that it has pruned, only the ones that are still held here."""
    heads = {origin: Head(stub.last, stub.digest) for origin, stub in snapshot.stubs.items()}
    for origin, log in state.visitor_logs.items():
        if log.actor in snapshot.pruned:
            heads[origin] = Head(snapshot.pruned[log.actor], UNKNOWN_HASH)
    return heads


def tidy(state: SpaceState, passed: Iterable[Origin]) -> Actions:
    """The space was loaded: remove what the last life did not get to. ``passed``: logs with frames below their
    floors."""
    state.base.pieces = pieces.named(records.BASE, state.key, state.disk.get(records.BASE, state.key) or b"")
    strays = pieces.strays(state.disk, records.BASE, state.key, state.base.pieces)
    logs = [state.logs[origin] for origin in passed]
    yield Sweep([*strays, *(records.cut_up_to(log.slot, log.floor.seq) for log in logs)])
    yield from pruning.forget(state)


# -- a new one ---------------------------------------------------------------------------------------------------------


def make(state: SpaceState, work: Callable[[], Snapshot | None]) -> Deciding[NewBase | None]:
    """Have ``work`` make one on a thread, and write all of it but its head. Until ``place`` or ``drop`` it is the only
    one. Raises what ``work`` raises.

    ``None``: it came to nothing. The disk refused, the old one was replaced meanwhile, or ``work`` found it damaged.
    """
    state.base.hold()
    try:
        new: NewBase | None = yield Work(partial(_sealed, state, work, state.prunes))
    except Exception:
        state.base.is_held = False
        raise
    if new is None:
        state.base.is_held = False
        yield Bridge()
        return None
    with contextlib.suppress(StorageFault):
        for part in new.parts:
            if state.base.is_outdated:
                break
            yield Save([part])
        if not state.base.is_outdated:
            return new
    yield from drop(state, new)
    return None


def _sealed(state: SpaceState, work: Callable[[], Snapshot | None], prunes: bool) -> NewBase | None:
    made = work()
    return None if made is None else _seal(state, made, prunes)


def _seal(state: SpaceState, snapshot: Snapshot, prunes: bool) -> NewBase:
    if prunes:
        snapshot = snapshot.without(snapshot.finished())
    raw = snapshot.seal(state.identity, state.mesh, state.spool)
    parts, head = pieces.split(records.BASE, state.key, raw, state.entropy)
    return NewBase(snapshot.bare, raw, parts, head, max(len(raw), len(snapshot.state)))


def drop(state: SpaceState, new: NewBase) -> Actions:
    """It does not count: remove what is written of it."""
    state.base.is_held = False
    yield Sweep(pieces.named(*new.head))


def place(state: SpaceState, new: NewBase, puts: Sequence[Put] = (), *, is_joined: bool = False) -> Actions:
    """Let what ``make`` made count, in one commit with ``puts``."""
    state.base.is_held = False
    yield from _place(state, new, [*puts, new.head], is_joined)


def replace(state: SpaceState, snapshot: Snapshot, *, is_joined: bool = False) -> Actions:
    """Let the logs begin above ``snapshot``, which is this document as it stands, or joined with another's. In one
    commit: what is written from now on may rest on it."""
    state.base.is_outdated = True
    new = _seal(state, snapshot, state.prunes)
    yield from _place(state, new, [*new.parts, new.head], is_joined)


def clear(state: SpaceState) -> Actions:
    """Remove the base and all frames, so that the space is fetched again. The caller rebuilds the document."""
    for log in [log for log in state.logs.values() if log.head.seq]:
        log.fall(BOTTOM)
        log.frames = log.bytes = 0
        yield Write([], [records.cut_from(log.slot, 1)])
        yield Feed(Held(log.slot, 0, BOTTOM, None, 0))
    yield Start(replace(state, Snapshot(state.name, {}, b""), is_joined=True))


def _place(state: SpaceState, new: NewBase, puts: Sequence[Put], is_joined: bool) -> Actions:
    """The logs begin above it from now on. What lies below is removed when it is on disk. If the disk refuses, all is
    as before; but if it ``is_joined``, the document shows it already, and it is written once the disk takes it."""
    base, logs = state.base, state.logs
    before = {log: (log.floor, log.stub, log.frames, log.bytes) for log in logs.values()}
    below, base.pieces = base.pieces, pieces.named(*new.head)
    swept = list(below)
    for origin, floor in heads_in(state, new.snapshot).items():
        log = state.log(origin)
        if floor.seq <= log.floor.seq:
            continue
        share = max(0, log.head.seq - floor.seq) / max(1, log.head.seq - log.floor.seq)
        log.frames, log.bytes = int(log.frames * share), int(log.bytes * share)
        stub = new.snapshot.stubs.get(origin)
        log.floor = floor
        log.stub = b"" if stub is None else stub.stub()
        swept.append(records.cut_up_to(log.slot, floor.seq))
    pruned_before = state.pruned
    state.pruned = new.snapshot.pruned
    state.weigh()
    base.size, base.unsaved = new.size, new.raw
    try:
        yield Keep(puts) if is_joined else Save(puts)
    except StorageFault:
        yield Sweep(pieces.named(*new.head))
        if base.unsaved is new.raw:  # else what was joined since has this in it, and waits for the disk
            base.unsaved, base.pieces = None, below
            state.pruned = pruned_before
            for log, kept in before.items():
                log.floor, log.stub, log.frames, log.bytes = kept
            state.weigh()
        return
    if base.unsaved is new.raw:
        base.unsaved = None
        yield from pruning.forget(state)
    yield Sweep([each for each in swept if not base.lent[each]])


def lend_no_more(state: SpaceState, cuts: list[Cut]) -> Actions:
    """Pieces that were being sent are not any more: remove them if another base has taken their place."""
    state.base.lent.subtract(cuts)
    state.base.lent = +state.base.lent
    if cuts != state.base.pieces and not state.base.lent[cuts[0]]:
        yield Sweep(cuts)
