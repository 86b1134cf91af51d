"""Folders whose files travel in groups."""

from __future__ import annotations

import asyncio
import os
from contextlib import nullcontext
from random import Random

import pytest

from gossamer import NodeConfig, StateConfig
from gossamer.mesh.extensions.blobs import small
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.target import Target
from gossamer.mesh.extensions.folders.transfers import run_all
from gossamer.mesh.extensions.folders.tree import File, Piece, pieces_of
from gossamer.sim import World
from tests.mesh.extensions.folders.support import last, pull, push, push_events
from tests.sim.scenarios.folders import Files, read_files, write_files


def small_files(count: int, sizes: tuple[int, ...] = (0, 1, 900, 4000, 16_384, 16_385)) -> Files:
    rng = Random(count)
    return {f"{number % 3}/{number}": rng.randbytes(rng.choice(sizes)) for number in range(count)}


@pytest.fixture
def world(tmp_path):
    with World(seed=1, share=[tmp_path]) as world:
        yield world


@pytest.mark.parametrize("lost", range(3))
def test_a_push_survives_a_power_cut_and_the_loss_of_any_keeper(world, lost, tmp_path):
    hosts = [*world.spawn(3)]
    world.run_for(3)
    files = small_files(70)
    assert push(world, hosts[0], tmp_path / "source", files)["copies"] == 2
    for host in hosts:
        host.crash()
    del hosts[lost]
    for host in hosts:
        host.restart()
    world.run_for(5)
    pull(world, hosts[0], tmp_path / "target")
    assert read_files(tmp_path / "target") == files


def test_copies_on_a_keeper_that_fails_during_the_push_do_not_count(world, tmp_path):
    anna, bob = world.spawn(2)
    world.run_for(3)
    write_files(tmp_path / "source", small_files(100, sizes=(100,)))
    events = push_events(anna, tmp_path / "source")

    async def begin():
        while (await anext(events))["stage"] != "pushing":
            pass

    world.run_in(anna, begin())
    bob.kill()
    assert world.run_in(anna, last(events))["copies"] == 1
    pull(world, anna, tmp_path / "target", offline=True)
    assert read_files(tmp_path / "target") == read_files(tmp_path / "source")


@pytest.mark.parametrize(("count", "size"), [(100, 4000), (50, 16_000)])
def test_a_pull_over_a_slow_link_fetches_nothing_twice(world, count, size, tmp_path):
    (anna,) = world.spawn(1)
    (bob,) = world.spawn(1, keeper=False)
    world.run_for(3)
    push(world, anna, tmp_path / "source", small_files(count, sizes=(size,)))
    world.bandwidth(count * size // 25)  # so the data takes 25 s
    began = world.now
    pull(world, bob, tmp_path / "target")
    assert 25 < world.now - began < 30


def test_groups_are_large_only_while_they_are_quick(world):
    (anna,) = world.spawn(1)
    pieces = pieces_of(File(str(number), 100, False, [""]) for number in range(800))
    groups = []

    async def transfer(group):
        groups.append(group)
        await asyncio.sleep(0.01 if len(groups) < 6 else 2)

    world.run_in(anna, last(run_all("pulling", pieces, transfer)))
    assert [len(groups[at]) for at in (0, 4, -1)] == [16, 64, 16]
    assert sorted(int(piece.file.path) for group in groups for piece in group) == [*range(800)]


def test_a_pull_survives_a_slow_link_after_quick_local_groups(world, tmp_path):
    (anna,) = world.spawn(1)
    (bob,) = world.spawn(1, keeper=False)
    world.run_for(3)
    files = small_files(180, sizes=(4000,))
    push(world, anna, tmp_path / "source", files)
    target = Target(tmp_path / "target", "code")
    target.create()
    for path in sorted(files)[:80]:  # from a pull that was killed
        target.write_piece(Piece(File(path, 4000, False, [""]), 0), files[path])
    world.bandwidth(32_000)  # so the rest takes 12.5 s
    began = world.now
    pull(world, bob, target.root)
    assert 12.5 < world.now - began < 16
    assert read_files(target.root) == files


def test_a_small_blob_that_arrives_damaged_is_fetched_again(world, tmp_path, monkeypatch):
    (anna,) = world.spawn(1)
    push(world, anna, tmp_path / "source", {"a": b"right"})
    unpack = small.unpack
    monkeypatch.setattr(small, "unpack", lambda body: unpack(body).replace(b"right", b"wrong"))
    pull(world, anna, tmp_path / "target")
    assert read_files(tmp_path / "target") == {"a": b"right"}


def test_data_that_differs_from_its_hash_is_not_stored(world, tmp_path):
    (anna,) = world.spawn(1)
    write_files(tmp_path, {"a": b"1"})
    before = (tmp_path / "a").stat()

    async def edit():
        events = push_events(anna, tmp_path)
        await anext(events)
        write_files(tmp_path, {"a": b"2"})
        os.utime(tmp_path / "a", ns=(before.st_atime_ns, before.st_mtime_ns))
        await last(events)

    with pytest.raises(FolderError, match="changed during the push"):
        world.run_in(anna, edit())


def test_small_files_that_do_not_fit_are_released(world, tmp_path):
    anna, _ = world.spawn(2, config=NodeConfig(state=StateConfig(blob_bytes_max=200_000)))
    world.run_for(3)
    with pytest.raises(FolderError, match="does not fit"):
        push(world, anna, tmp_path / "source", small_files(150, sizes=(4000,)))
    assert push(world, anna, tmp_path / "source", small_files(40, sizes=(4000,)))["copies"] == 2


@pytest.mark.posix
@pytest.mark.parametrize("left_over", [None, b"ne", b"new", b"new and longer", b"old and longer"])
def test_a_file_is_synced_whole_before_it_is_renamed(world, left_over, tmp_path, monkeypatch):
    (anna,) = world.spawn(1)
    push(world, anna, tmp_path / "source", {"a": b"new"})
    target = Target(tmp_path / "target", "code")
    if left_over is not None:  # from a pull that was killed
        target.create()
        target.write_piece(Piece(File("a", len(left_over), False, [""]), 0), left_over)
    synced = []

    def fsync(descriptor: int) -> None:
        if not (target.root / "a").exists():
            status = os.fstat(descriptor)
            synced.append((status.st_ino, status.st_size))

    monkeypatch.setattr(os, "fsync", fsync)
    pull(world, anna, target.root)
    assert read_files(target.root) == {"a": b"new"}
    assert synced.count(((target.root / "a").stat().st_ino, 3)) == 1


@pytest.mark.posix
@pytest.mark.parametrize("succeeds", [True, False])
def test_files_count_as_durable_only_if_their_shared_sync_succeeds(succeeds, tmp_path, monkeypatch):
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    monkeypatch.setattr(f"{Target.__module__}.open_file_system", lambda path: os.open(path, os.O_RDONLY))
    monkeypatch.setattr(f"{Target.__module__}.sync_file_system", lambda _: succeeds)
    files = [File(str(number), 1, False, [""]) for number in range(250)]
    target = Target(tmp_path, "code")
    target.create()
    with target.deferring_syncs(files):
        for piece in pieces_of(files):
            target.write_piece(piece, b"x")
        with nullcontext() if succeeds else pytest.raises(OSError, match="pull again"):
            target.sync_deferred()
    for file in files:
        target.finish(file)
    assert len(synced) == (0 if succeeds else len(files))
