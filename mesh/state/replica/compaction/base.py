"""Reads and replaces the base of a space: the signed snapshot on disk that contains all compacted frames.

A new base is written beside the old one, so that a crash leaves one of them complete. A large base is written in
pieces, so that other commits are not delayed. It takes effect with its last record, the head. The blocks of its large
maps are separate records, and unchanged ones are shared with the old base (``stored_blocks.py``).

A full volume cannot hold both bases. There the head's commit carries all new records, with deltas in place of most
blocks (``deltas.py``), and deletes what they replace. That base takes effect at once, and waits in the journal until
the commit succeeds.
"""

import contextlib
import dataclasses
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import NamedTuple

from gossamer.crdt.core.block_deltas import Delta
from gossamer.crdt.core.blocks import unshared
from gossamer.crdt.engine.holes import with_lost
from gossamer.crdt.engine.paging import Maps, blocks_in, maps_in
from gossamer.mesh.protocol.effects import Head, Held, Slot
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import pieces
from gossamer.mesh.state.disk.write_limits import COMMIT_BYTES
from gossamer.mesh.state.replica.compaction import deltas, pruning
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    Feed,
    ForceCompaction,
    LogSaved,
    Pause,
    Rebuild,
    RunOnThread,
    Save,
    SaveAhead,
    SaveWithRetry,
    Start,
    Sweep,
    TransactionEnd,
    Write,
)
from gossamer.mesh.state.replica.model.log import BOTTOM, UNKNOWN_HASH
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.model.stored_blocks import BlockDamaged, StoredBlocks, sources_of
from gossamer.transport.base import SECOND, KeyRange, Put, StorageFault
from gossamer.transport.identity import SIGNATURE_BYTES, Origin
from gossamer.transport.spool import Bytes

AGAIN_NS = SECOND // 4  # the pause between attempts while a compaction or a rebuild is running
PAGED_COMMIT_BYTES = 4 << 20  # large, since each commit waits for a turn of the loop, and a bulk load leaves few
NO_MAPS: Maps = {}
SWEPT_BLOCKS = 2048  # the most blocks that one commit deletes


class NewBase(NamedTuple):
    """A signed base that has not taken effect yet, and its records."""

    snapshot: Snapshot  # without its state
    raw: Bytes
    parts: Iterable[Put]  # the pieces of ``raw`` that are not on disk yet
    head: Put
    size: int  # without compression
    unpaged_size: int  # the size of the state without its large maps
    lacking: Sequence[bytes] = ()  # the digests of the blocks that are not on disk yet
    blocks: Mapping[bytes, bytes] = {}  # these blocks, and perhaps others
    deltas: Mapping[bytes, Delta] = {}  # which are stored in place of some of them
    needs_free_space: bool = False  # it fits only if its commit deletes what it replaces


def read(state: SpaceState) -> Snapshot | None:
    """Return the base, or ``None`` if it is damaged. Raises ``StorageFault``."""
    # An unsaved base comes first. The floors have risen already, so the older base on disk would leave a gap.
    raw = state.base.unsaved
    if raw is None:
        raw = pieces.load(state.disk, records.BASE, state.key, state.host.spool)
    state.base.size = len(raw or b"")
    if raw is None:
        return None if state.has_floors else Snapshot(state.name, {}, b"")
    snapshot = Snapshot.parse(raw)
    state.base.size = max(len(raw), len(snapshot.state))
    state.base.unpaged_size = len(snapshot.state)
    state.base.signature = bytes(raw[-SIGNATURE_BYTES:])
    return snapshot


def salvaged(state: SpaceState, snapshot: Snapshot) -> Snapshot:
    """Return ``snapshot`` with holes in place of its damaged blocks (``salvage.py``). Raises ``StorageFault``."""
    blocks = state.base.blocks
    if blocks.has_damage(snapshot.maps) or (snapshot.maps and (records.BLOCKS, b"") in state.disk.damaged()):
        blocks.scrub(snapshot.maps)  # a bad sector or a salvaged file seldom costs only one
    if not blocks.has_damage(snapshot.maps):
        return snapshot
    # Another thread may find further damage meanwhile, so both results come from one list.
    lost = blocks.damaged_in(snapshot.maps)
    kept = {path: unshared(snapshot.maps[path], lost[path]) for path in lost}
    maps = {path: intact for path, intact in kept.items() if intact}
    return dataclasses.replace(snapshot, maps=maps, holes=with_lost(snapshot.coverage, lost))


def store_salvaged(state: SpaceState) -> Actions:
    """Replace a base that has damaged blocks by the one with holes, from which the document was built.

    If that fails, the next peer that asks for such a block starts another repair.
    """
    blocks = state.base.blocks
    while blocks.has_damage(blocks.maps) and (state.rebuild.is_stale or not state.may_replace_base):
        yield Pause(AGAIN_NS)
    if not blocks.has_damage(blocks.maps):
        return
    with contextlib.suppress(StorageFault):
        new = yield from make(state, partial(_read_salvaged, state))
        if new is None:
            return
        if new.snapshot.holes == state.base.holes:
            yield from place(state, new)
        else:  # the document still relies on a block that is damaged too
            yield from drop(state, new)
            yield from repair(state)


def _read_salvaged(state: SpaceState) -> Snapshot | None:
    stored = read_on_thread(state)
    return None if stored is None else salvaged(state, stored)


def read_on_thread(state: SpaceState) -> Snapshot | None:
    """Return the base that the caller holds, or ``None`` if it is damaged. Raises ``StorageFault``."""
    with state.disk.reader() as disk:
        raw = pieces.load(disk, records.BASE, state.key, state.host.spool)
    return None if raw is None else Snapshot.parse(raw)


def repair(state: SpaceState) -> Actions:
    """Rebuild the document without a damaged block, which also replaces the base."""
    yield TransactionEnd("repair")
    blocks = state.base.blocks
    if not state.rebuild.is_stale and (blocks.has_damage(blocks.maps) or blocks.has_damage(maps_in(state.doc))):
        yield Rebuild(is_forced=True)


def heads_in(state: SpaceState, snapshot: Snapshot) -> dict[Origin, Head]:
    """Return where each log ends in ``snapshot``. A pruned log is included if this node still has it."""
    heads = {origin: Head(stub.last, stub.digest) for origin, stub in snapshot.stubs.items()}
    for origin, log in state.visitor_logs.items():
        if log.actor in snapshot.pruned:
            heads[origin] = Head(snapshot.pruned[log.actor], UNKNOWN_HASH)
    return heads


def tidy(state: SpaceState, unswept: Iterable[Origin]) -> Actions:
    """Delete what the previous run left behind. The logs ``unswept`` still have frames below their floors."""
    state.base.pieces = pieces.named(records.BASE, state.key, state.disk.get(records.BASE, state.key) or b"")
    strays = pieces.strays(state.disk, records.BASE, state.key, state.base.pieces)
    logs = [state.logs[origin] for origin in unswept]
    yield Sweep([*strays, *(records.range_up_to(log.slot, log.floor.seq) for log in logs)])
    yield from pruning.forget(state)
    if state.base.blocks.has_damage(state.base.blocks.maps):
        yield from store_salvaged(state)
    else:
        yield from sweep_blocks(state)


# -- replacing the base ------------------------------------------------------------------------------------------------


def make(state: SpaceState, work: Callable[[], Snapshot | None], staying: Maps = NO_MAPS) -> Deciding[NewBase | None]:
    """Build a new base with ``work`` on a thread, and write all of it except its head. Raises what ``work`` raises.

    The base stays locked until the caller passes the result to ``place`` or ``drop``. The result is ``None`` if a
    commit failed, or if the old base is damaged or became outdated meanwhile.

    ``staying`` are the blocks of the live document, if that will not switch to the new ones.
    """
    state.base.lock.acquire()
    try:
        new: NewBase | None = yield RunOnThread(partial(_build_and_seal, state, work, state.prunes))
        squeezed = None if new is None else (yield from _fit_in_one_commit(state, new, staying))
    except Exception as failure:
        state.base.lock.release()
        if isinstance(failure, BlockDamaged):
            yield Start(repair(state))
        raise
    if new is None:
        state.base.lock.release()
        yield ForceCompaction()
        return None
    if squeezed is not None and not state.base.lock.is_outdated:
        return squeezed
    with contextlib.suppress(StorageFault):
        for puts in _commits(state, new):
            if state.base.lock.is_outdated:
                break
            yield Save(puts)
            state.base.blocks.on_saved(puts)
        if not state.base.lock.is_outdated:
            return new._replace(parts=(), lacking=(), blocks={})
    yield from drop(state, new)
    return None


def _fit_in_one_commit(state: SpaceState, new: NewBase, staying: Maps = NO_MAPS) -> Deciding[NewBase | None]:
    """Return ``new`` in a form that fits into one commit, if free space is low and there is such a form."""
    stored = state.base.blocks
    maps = new.snapshot.maps
    limits = state.host.write_limits()
    sizes = {block.digest: block.size for block in blocks_in(maps)}
    if limits.is_ample_for(len(new.raw) + sum([sizes[digest] for digest in new.lacking])):
        return None
    found: dict[bytes, Delta] | None = {}
    if new.lacking:
        read = new.blocks.__getitem__
        found = yield RunOnThread(partial(deltas.deltas_for, stored, maps, new.lacking, read, limits.in_one_commit))
    if found is None:
        return None

    whole = set(new.lacking) - found.keys()
    written = len(new.raw) + sum([sizes[digest] for digest in whole]) + sum([delta.size for delta in found.values()])
    if written > limits.in_one_commit:
        return None
    pinned = stored.in_use(maps, staying)
    all_deltas = {digest: delta for digest, delta in stored.deltas.items() if digest in pinned} | found
    old_sizes = stored.sizes_behind(blocks_in(stored.maps))
    unused = old_sizes.keys() - pinned - sources_of(all_deltas.values()) - stored.unsaved.keys()
    freed = state.base.size + sum([old_sizes[digest] for digest in unused])
    freed += sum([delta.size for digest, delta in stored.deltas.items() if digest not in pinned])
    freed += _bytes_below(state, new.snapshot, enough=written + COMMIT_BYTES - freed)
    expandable = [block for block in blocks_in(maps) if block.digest in found]
    least = deltas.Commit((), written, freed)
    commit = deltas.best_commit(expandable, all_deltas, pinned, least, state.host.write_limits())
    if commit is None:
        return None
    for digest in commit.expanded:
        del found[digest]
    return new._replace(deltas=found, needs_free_space=True)


def _bytes_below(state: SpaceState, snapshot: Snapshot, enough: int) -> int:
    """Return the size of the frames on disk that ``snapshot`` replaces. It reads them, up to ``enough`` bytes."""
    size = 0
    for origin, floor in heads_in(state, snapshot).items():
        for key, raw in state.disk.scan(*records.range_up_to(Slot(state.name, origin), floor.seq)):
            size += len(key) + len(raw)
            if size >= enough:
                return size
    return size


def _build_and_seal(state: SpaceState, work: Callable[[], Snapshot | None], prunes: bool) -> NewBase | None:
    made = work()
    return None if made is None else _seal(state, made, prunes)


def _seal(state: SpaceState, snapshot: Snapshot, prunes: bool) -> NewBase:
    """Sign ``snapshot``. Raises ``StorageFault`` if one of its blocks is missing."""
    if prunes:
        snapshot = snapshot.without(snapshot.finished())
    raw = snapshot.seal(state.host.identity, state.host.mesh, state.host.spool)
    parts, head = pieces.split(records.BASE, state.key, raw, state.host.entropy)
    lacking = state.base.blocks.lacking(snapshot.maps)
    if not all(digest in snapshot.blocks for digest in lacking):
        error = BlockDamaged if any(map(state.base.blocks.is_damaged, lacking)) else StorageFault
        raise error(f"a block of space {state.title!r} was damaged or removed while a snapshot was made")
    unpaged_size = len(snapshot.state)
    return NewBase(snapshot.bare, raw, parts, head, max(len(raw), unpaged_size), unpaged_size, lacking, snapshot.blocks)


def _unwritten(state: SpaceState, new: NewBase) -> Iterator[Put]:
    """Return the records of ``new`` that are not on disk yet, except its head."""
    stored = state.base.blocks
    whole = (digest for digest in new.lacking if digest not in new.deltas)
    return chain(stored.puts(whole, new.blocks), stored.delta_puts(new.deltas), new.parts)


def _commits(state: SpaceState, new: NewBase) -> Iterator[list[Put]]:
    """Group the records that precede the head into commits."""
    stored = state.base.blocks
    has_blocks = bool(new.snapshot.maps)
    group = stored.spare_record(stored.maps, new.lacking) if has_blocks else []
    # A commit needs its size a second time for a moment, which counts on a volume that is almost full.
    size_max = min(PAGED_COMMIT_BYTES, state.host.write_limits().in_one_commit // 8) if has_blocks else 0
    size = 0
    for put in _unwritten(state, new):
        group.append(put)
        _, _, value = put
        size += len(value)
        if size >= size_max:
            yield group
            group = []
            size = 0
    if group:
        yield group


def drop(state: SpaceState, new: NewBase) -> Actions:
    """Discard the result of ``make``, and delete what was written of it."""
    state.base.lock.release()
    if state.base.lock.is_outdated:
        state.compaction.allow_shrink_retry()  # a full volume needs another attempt, even without a new write
    yield Sweep(pieces.named(*new.head))
    yield Start(sweep_blocks(state))


def place(state: SpaceState, new: NewBase, puts: Sequence[Put] = (), *, is_joined: bool = False) -> Actions:
    """Put the result of ``make`` into effect, in one commit with ``puts``."""
    state.base.lock.release()
    yield from _place(state, new, [*_unwritten(state, new), *puts, new.head], is_joined)


def replace(state: SpaceState, snapshot: Snapshot, *, is_joined: bool = False) -> Actions:
    """Make ``snapshot``, which has no blocks, the base at once.

    It is written in one commit, because every frame that is stored from now on may depend on it.
    """
    state.base.lock.outdate()
    new = _seal(state, snapshot, state.prunes)
    new = (yield from _fit_in_one_commit(state, new)) or new  # without blocks, this does not wait
    yield from _place(state, new, [*new.parts, new.head], is_joined)


def clear(state: SpaceState) -> Actions:
    """Remove the base and all frames, so that the space is fetched again. The caller rebuilds the document."""
    for log in [log for log in state.logs.values() if log.head.seq]:
        state.truncate(log, BOTTOM)
        yield Write([], [records.range_from(log.slot, 1)])
        yield Feed(Held(log.slot, 0, BOTTOM, None, 0))
    yield Start(replace(state, Snapshot(state.name, {}, b""), is_joined=True))


def _place(state: SpaceState, new: NewBase, puts: Sequence[Put], is_joined: bool) -> Actions:
    """Raise the floors to ``new``, commit it, and then delete what it replaces.

    If the commit fails, the old base is restored. That is impossible if ``is_joined``, because the document contains
    the new base already. Such a commit is retried instead, as is one that needs free space.
    """
    base = state.base
    before = {log: (log.floor, log.stub, log.frames, log.bytes) for log in state.logs.values()}
    may_overtake = new.needs_free_space and not is_joined and base.unsaved is None
    pieces_before = base.pieces
    base.pieces = pieces.named(*new.head)
    swept = list(pieces_before)
    for origin, floor in heads_in(state, new.snapshot).items():
        log = state.log(origin)
        if floor.seq <= log.floor.seq:
            continue
        may_overtake &= floor.seq <= log.saved.seq  # otherwise it replaces frames that wait in the journal
        share = log.share_above(floor)
        log.frames = int(log.frames * share)
        log.bytes = int(log.bytes * share)
        stub = new.snapshot.stubs.get(origin)
        log.floor = floor
        log.stub = b"" if stub is None else stub.stub()
        swept.append(records.range_up_to(log.slot, floor.seq))
    pruned_before = state.pruned
    state.pruned = new.snapshot.pruned
    state.recount_size()

    described_before = base.size, base.unpaged_size, base.signature, base.blocks.maps
    base.size = new.size
    base.unsaved = new.raw
    base.unpaged_size = new.unpaged_size
    base.signature = bytes(new.raw[-SIGNATURE_BYTES:])
    base.blocks.maps = new.snapshot.maps
    base.holes = new.snapshot.holes  # the document has the same gaps, so a failed commit need not restore them
    state.compaction.on_new_base()

    deletes: list[KeyRange] = []
    if new.needs_free_space:
        base.needs_free_space = True
        base.blocks.on_queued(puts)
        # A full volume admits only a commit with deletes, and a small base may replace nothing but the old head.
        deletes = [(records.BASE, state.key, state.key + b"\0")]
        deletes += [key_range for key_range in swept if not base.pins[key_range]]
        if _may_remove_blocks(state):
            deletes += base.blocks.remove_unused(maps_in(state.doc), sys.maxsize)
    puts = [*base.blocks.spare_record(new.snapshot.maps), *puts]
    try:
        yield SaveWithRetry(puts, deletes, may_overtake) if is_joined or new.needs_free_space else Save(puts)
    except StorageFault:
        yield Sweep(pieces.named(*new.head))
        if base.unsaved is new.raw:  # otherwise a newer base contains this one, and its commit is retried
            base.unsaved = None
            base.pieces = pieces_before
            base.size, base.unpaged_size, base.signature, base.blocks.maps = described_before
            state.pruned = pruned_before
            for log, kept in before.items():
                log.floor, log.stub, log.frames, log.bytes = kept
            state.recount_size()
        return

    if base.unsaved is new.raw:
        base.unsaved = None
        base.needs_free_space = False
        base.blocks.unsaved.clear()
        yield from pruning.forget(state)
    yield Sweep([key_range for key_range in swept if not base.pins[key_range]])
    yield Start(sweep_blocks(state))


def sweep_blocks(state: SpaceState) -> Actions:
    """Remove the blocks that are not needed any more, and then expand the deltas.

    The deletes go through the journal to keep their order, since a later base may write the same block again. Nothing
    is deleted while a base is being built, because that may reuse any stored block.
    """
    base = state.base
    if base.needs_free_space and not base.lock.is_held and _may_remove_blocks(state):
        # These had a reader when the base was queued. The journal merges their deletion with its commit.
        deletes = base.blocks.remove_unused(maps_in(state.doc), sys.maxsize)
        if deletes:
            yield SaveWithRetry([], deletes)
    while base.is_free and _may_remove_blocks(state):
        deletes = base.blocks.remove_unused(maps_in(state.doc), SWEPT_BLOCKS)
        if not deletes:
            break
        yield SaveWithRetry([], deletes, may_overtake=True)
    yield from expand_deltas(state)


def expand_deltas(state: SpaceState) -> Actions:
    """Store the deltas of the base as blocks, as far as the volume admits it."""
    stored = state.base.blocks
    while stored.deltas and state.base.is_free and _may_remove_blocks(state):
        blocks = [block for block in blocks_in(stored.maps) if block.digest in stored.deltas]
        pinned = stored.in_use(stored.maps, maps_in(state.doc))
        commit = deltas.best_commit(blocks, stored.deltas, pinned, deltas.Commit(), state.host.write_limits())
        if commit is None:
            return
        state.base.lock.acquire()
        try:
            expanded = yield RunOnThread(partial(_read_all, stored, commit.expanded))
            deletes = stored.begin_expansion(commit.expanded, maps_in(state.doc))
            yield SaveAhead(list(stored.puts(commit.expanded, expanded)), deletes)
            stored.end_expansion(deletes)
        except StorageFault as fault:  # the deltas stay readable, and the next sweep tries again
            state.base.lock.release()
            if isinstance(fault, BlockDamaged):
                yield Start(repair(state))
            return
        state.base.lock.release()
        yield LogSaved(state.own.slot)  # a compaction may have waited for the base


def _read_all(stored: StoredBlocks, digests: Iterable[bytes]) -> dict[bytes, bytes]:
    return {digest: stored.read(digest) for digest in digests}


def _may_remove_blocks(state: SpaceState) -> bool:
    """Whether no comparison of documents is running. It reads old blocks, and has no pin, unlike other readers."""
    return not state.base.comparisons


def unpin_blocks(state: SpaceState, maps: Maps) -> Actions:
    """Release the blocks of ``maps``, which were kept for a reader."""
    state.base.blocks.unpin(maps)
    state.compaction.allow_shrink_retry()  # with these blocks, a compaction may now free enough on a full volume
    if maps is not state.base.blocks.maps:
        yield from sweep_blocks(state)


def unpin_pieces(state: SpaceState, ranges: list[KeyRange]) -> Actions:
    """Release the pieces that were kept for a transfer, and delete them if another base has replaced them."""
    state.base.pins.subtract(ranges)
    state.base.pins = +state.base.pins  # removes the entries that have reached zero
    # Until the other base is on disk, a start still needs them.
    if ranges != state.base.pieces and not state.base.pins[ranges[0]] and state.base.unsaved is None:
        yield Sweep(ranges)
