"""What functions decide about a space, tested without a disk, a clock or a thread: values in, actions out."""

from __future__ import annotations

from contextlib import suppress
from itertools import permutations
from types import SimpleNamespace
from typing import Any

import pytest

from gossamer.crdt.engine.rewrite_cost import RewriteCost
from gossamer.mesh.base.errors import SpaceReadOnly
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.disk.write_limits import WriteLimits
from gossamer.mesh.state.replica.compaction import base, compactor, shrinking
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    ForceCompaction,
    RunOnThread,
    Save,
    SaveWithRetry,
    Start,
    Sweep,
)
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import Base, CompactionState
from gossamer.mesh.state.replica.model.stored_blocks import StoredBlocks
from gossamer.transport.base import StorageFault
from tests import inside
from tests.mesh.state.harness import Peer, Table

KIB = 1 << 10


def sized(base_size=0, written=0, freed=0, total=0):
    compaction = SimpleNamespace(cost=RewriteCost(written, freed, total))
    base = SimpleNamespace(size=base_size)
    return SimpleNamespace(config=StateConfig(), base=base, compaction=compaction, logs=range(10))


@pytest.mark.parametrize(
    ("frames", "size", "base_size", "members", "is_worth"),
    [
        (1, 100, 0, 2, False),  # too little
        (1024, 100 * KIB, 0, 2, True),  # many frames
        (1, 1024 * KIB, 0, 2, True),  # many bytes
        (1024, 100 * KIB, 1024 * KIB, 2, False),  # the base is loaded and written anew: larger than what is gained
        (1024, 100 * KIB, 0, 100, False),  # a hundred members would be asked first
        (1024, 7000 * KIB, 0, 100, True),
    ],
)
def test_a_compaction_is_worth_its_price(frames: int, size: int, base_size: int, members: int, is_worth: bool) -> None:
    assert compactor.is_worth(sized(base_size), members, frames, size) is is_worth


@pytest.mark.parametrize(
    ("size", "total", "is_worth"),
    [
        (400 * KIB, 300 * KIB, True),
        (200 * KIB, 300 * KIB, False),
        (100 * KIB, 10 * KIB, False),  # a tiny table is not compacted for every few writes
        (1024 * KIB, 50_000 * KIB, True),  # a large one waits only for `fold_bytes`
        (400 * KIB, 0, False),  # a space without blocks
    ],
)
def test_the_log_of_a_small_table_does_not_outgrow_its_blocks(size: int, total: int, is_worth: bool) -> None:
    assert compactor.is_worth(sized(total=total), 2, 1, size) is is_worth


@pytest.mark.parametrize(
    ("frames", "written", "freed", "is_worth"),
    [
        (1, 50 * KIB, 10_000 * KIB, True),  # one change has deleted large records
        (1, 10_000 * KIB, 1100 * KIB, False),  # these are scattered over a much larger table
        (1024, 12_000 * KIB, 0, False),  # so are these edits
        (8192, 120_000 * KIB, 0, True),  # but they do not wait without a limit
    ],
)
def test_blocks_count_for_the_price_of_a_compaction(frames, written, freed, is_worth) -> None:
    assert compactor.is_worth(sized(written=written, freed=freed), 2, frames, 100 * frames) is is_worth


def empty_base() -> Base:
    return Base(StoredBlocks("main", MemoryStorage, set()))


def unplaced() -> Any:
    host = SimpleNamespace(write_limits=WriteLimits)
    return SimpleNamespace(prunes=False, base=empty_base(), host=host, compaction=CompactionState(origins_max=64))


def made(state: Any, parts: int = 2) -> base.NewBase:
    return base.NewBase(
        Snapshot("main", {}, b""), b"raw", [("base", b"part", b"")] * parts, ("base", b"key", b"head"), 3, 3
    )


def making(state: Any) -> tuple[Actions, list[base.NewBase | None]]:
    """``base.make`` up to its first action, and where its result will be."""
    results: list[base.NewBase | None] = []

    def whole() -> Actions:
        results.append((yield from base.make(state, lambda: None)))

    actions = whole()
    assert isinstance(next(actions), RunOnThread) and state.base.lock.is_held
    return actions, results


def test_a_new_base_is_written_piece_by_piece() -> None:
    state = unplaced()
    actions, results = making(state)
    new = made(state)
    assert actions.send(new) == Save([new.parts[0]])
    assert actions.send(None) == Save([new.parts[1]])
    with pytest.raises(StopIteration):
        actions.send(None)
    (result,) = results
    assert result.head == new.head and not result.parts and state.base.lock.is_held


def test_a_new_base_is_dropped_when_the_old_one_was_replaced_meanwhile() -> None:
    state = unplaced()
    actions, results = making(state)
    actions.send(made(state))
    state.base.lock.outdate()
    assert isinstance(actions.send(None), Sweep)
    assert isinstance(actions.send(None), Start)
    with pytest.raises(StopIteration):
        actions.send(None)
    assert results == [None] and state.base.is_free


def test_a_new_base_is_dropped_when_the_disk_refuses_it() -> None:
    state = unplaced()
    actions, results = making(state)
    actions.send(made(state))
    assert isinstance(actions.throw(StorageFault("full")), Sweep)
    assert isinstance(actions.send(None), Start)
    with pytest.raises(StopIteration):
        actions.send(None)
    assert results == [None] and state.base.is_free


def test_a_damaged_base_is_replaced_by_the_document() -> None:
    state = unplaced()
    actions, _ = making(state)
    assert actions.send(None) == ForceCompaction()
    assert state.base.is_free


def test_what_failed_on_a_thread_leaves_the_base_free() -> None:
    state = unplaced()
    actions, _ = making(state)
    with pytest.raises(MemoryError):
        actions.throw(MemoryError())
    assert state.base.is_free


def test_only_what_the_document_shows_already_is_written_again_later() -> None:
    """A compaction that the disk refuses is undone. A snapshot that was joined is not: others were told of it."""
    table = Table()
    peer = Peer(table, "a")
    peer.space().counter("n").increment()
    taken: list[Any] = []

    def put(is_joined: bool) -> Any:
        def decide(state: Any) -> Actions:
            actions = base.place(state, made(state), is_joined=is_joined)
            taken.append(next(actions))
            yield from ()

        return decide

    peer.decide(put(is_joined=True))
    peer.decide(put(is_joined=False))
    assert [type(action) for action in taken] == [SaveWithRetry, Save]


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize("winner", [None, 0, 1, 2])
def test_a_space_accepts_only_deletes_until_one_run_of_shrink_succeeds_or_all_fail(order, winner, monkeypatch) -> None:
    """A run whose commit waits for free space gets a successor. A write during one may be undone, and outdate it."""

    def compaction(state: Any) -> Actions:
        return (yield Save([]))

    def begin() -> Actions:
        state.base.needs_free_space = True
        run = shrinking.shrink(state)
        assert isinstance(next(run), Start) and next(run) == Save([])
        state.base.needs_free_space = False
        return run

    def end(run: Actions, has_succeeded: bool) -> None:
        with pytest.raises(StopIteration):
            run.send(has_succeeded)

    def accepts_writes() -> bool:
        with suppress(SpaceReadOnly):
            space.counter("n").increment()
            return True
        return False

    monkeypatch.setattr(shrinking, "_compact_whole", compaction)
    monkeypatch.setattr(shrinking, "_compact_part", lambda state: iter(()))
    space = Peer(Table(), "a").space()
    space.register("large").set(bytes(shrinking.BYTES_MIN))
    inside.replica(space).writer.seal()
    state = inside.replica(space).state
    runs = [begin() for _ in order]
    for number in order:
        assert not accepts_writes()
        end(runs[number], number == winner)
        if number == winner:
            assert accepts_writes()
            later = begin()  # the volume is full again, and the end of a leftover run must not release this one
    if winner is not None:
        assert not accepts_writes()
        end(later, False)
    assert accepts_writes()
