"""A node on a small volume can always start and delete, whether it or another program has filled that."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import (
    Agent,
    MeshError,
    Node,
    NodeConfig,
    SpaceReadOnly,
    StateConfig,
    StorageFault,
    TaskContext,
    create_backup,
)
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.extensions.records import retention
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.state import disk_status
from gossamer.mesh.state.disk import space_budget
from gossamer.mesh.state.disk.journal import JournalEntry, merged, nothing
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.replica.compaction import checkpoints
from gossamer.mesh.state.replica.writing import writer
from tests import inside
from tests.lan.lan import NEVER_S
from tests.lan.test_kills import small_disk as small_disk
from tests.mesh.extensions.backup.test_files import node_in

CONFIG = NodeConfig(state=StateConfig(retry_min_s=0.01, retry_max_s=0.02))


def fill(volume: Path) -> None:
    with suppress(OSError), (volume / "other").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))


async def succeeds(attempt: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(NEVER_S):
        while True:
            with suppress(MeshError):
                await attempt()
                return
            await asyncio.sleep(0.01)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(NEVER_S):
        while not condition():  # noqa: ASYNC110 - the conditions are on disks and in logs
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("has_rival", [False, True])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 8))])
def test_records_can_be_deleted_and_their_space_is_usable(
    small_disk: Path, seed: int, has_rival: bool, is_old: bool
) -> None:
    rng, kept = Random(seed), {}
    if is_old:
        with closing(sqlite3.connect(small_disk / "state.db")) as database:
            database.execute("PRAGMA journal_mode = WAL")
    for _ in range(2):
        with closing(SqliteStorage(str(small_disk))) as storage:
            for size in (2_000_000, 100_000, 16_000):
                with pytest.raises(StorageFault, match="disk is full"):
                    while True:
                        key, value = rng.randbytes(8), bytes(rng.randrange(size))
                        storage.commit([("t", key, value)])
                        kept[key] = value
        assert sum(map(len, kept.values())) > 7 << 20
        if has_rival:
            fill(small_disk)
        with closing(SqliteStorage(str(small_disk))) as storage:
            storage.commit([("node", b"start", rng.randbytes(8))])
            assert dict(storage.scan("t", b"")) == kept
            if has_rival:
                fill(small_disk)
            while kept:
                key, _ = kept.popitem()
                storage.commit([], [("t", key, key + b"\0")])
            assert is_old or shutil.disk_usage(small_disk).free > 7 << 20
            storage.commit([("node", b"large", bytes(100_000))])


@pytest.mark.parametrize("has_rival", [False, True])
async def test_a_full_node_warns_is_backed_up_restarts_and_deletes(
    small_disk: Path, tmp_path: Path, has_rival: bool
) -> None:
    def warnings() -> list[str]:
        return [found.level for found in diagnose({"id": ""}, [], node.explain()) if "almost full" in found.text]

    def metric(name: str) -> float:
        return float(node.metrics().split(f"\ngossamer_{name}_bytes ")[1].split()[0])

    blobs = []
    async with node_in(small_disk / "a", config=CONFIG) as node:
        while not warnings():
            blobs.append(await node.blobs.put(os.urandom(500_000)))
        assert metric("disk_free") < metric("disk_size") / 5 < 500_000 * len(blobs) < metric("state_size")
        if has_rival:
            fill(small_disk)
        with pytest.raises(MeshError):
            while True:
                await node.blobs.put(os.urandom(500_000))
        assert warnings() == ["bad"]
        create_backup(tmp_path / "running", small_disk / "a")
        assert await node.blobs.delete(blobs.pop())
    if has_rival:
        fill(small_disk)
    create_backup(tmp_path / "stopped", small_disk / "a")
    async with node_in(small_disk / "a", config=CONFIG) as node:
        for blob in blobs[1:]:
            assert await node.blobs.delete(blob)
        assert not warnings() and shutil.disk_usage(small_disk).free > 6 << 20
        await succeeds(lambda: node.blobs.put(os.urandom(500_000)))
        assert len(await node.blobs.get(blobs[0])) == 500_000


@pytest.mark.parametrize("through", ["full", "other"])
async def test_a_space_is_dropped_while_more_of_it_waits_for_the_disk(
    small_disk: Path, tmp_path: Path, through: str
) -> None:
    async with (
        node_in(tmp_path / "b") as other,
        node_in(small_disk / "a", config=CONFIG, bootstrap=other.addresses) as full,
    ):
        await other.wait_for_members(2)
        while not any(row["kind"] == "disk" for row in full.explain()):
            other.space("large").map("files")[os.urandom(8).hex()] = os.urandom(200_000)
            await other.space("large").flush()
        assert await (full if through == "full" else other).drop_space("large")

        async def write() -> None:
            full.counter("n").increment()
            await full.space("main").confirm("all")

        await succeeds(write)
        while "large" in other.spaces() or "large" in full.spaces():  # a small write may fit before the drop arrives
            await succeeds(write)
        await succeeds(write)  # the removal is on disk before this
        assert shutil.disk_usage(small_disk).free > 7 << 20


@dataclass
class Photo:
    data: bytes


@pytest.mark.slow
@pytest.mark.parametrize("through", ["full", "other", "restarted", "away"])
@pytest.mark.parametrize("kind", ["map", "table"])
async def test_deleted_keys_free_a_volume_that_another_member_has_filled(
    small_disk: Path, tmp_path: Path, kind: str, through: str, caplog: pytest.LogCaptureFixture, monkeypatch
) -> None:
    """The table is in blocks, and some of its records stay."""
    monkeypatch.setattr(disk_status, "PERIOD_NS", 100_000_000)
    count, size = (90, 200_000) if kind == "map" else (1500, 12_000)
    kept = {} if kind == "map" else {str(number): Photo(bytes(number)) for number in range(20)}

    def photos(node: Node):
        return node.map("photos") if kind == "map" else node.table("photos", Photo)

    def delete(node: Node) -> None:
        if kind == "map":
            node.space().delete("photos")
        for id in set(photos(node)) - kept.keys():
            del photos(node)[id]

    async def write() -> None:
        full.map("notes")["new"] = os.urandom(200_000)
        await full.space().flush()

    async with node_in(tmp_path / "b") as other:
        full = node_in(small_disk / "a", config=CONFIG, bootstrap=other.addresses)
        async with full:
            full.register("keep").set("me")
            await other.wait_for_members(2)
            await full.space().confirm("all")
            for id in map(str, range(count)):
                photos(other)[id] = os.urandom(size) if kind == "map" else kept.get(id) or Photo(os.urandom(size))
                if int(id) % (count // 30) == 0:
                    await other.space().flush()
            await until(lambda: len(photos(full)) == count and "is read-only" in caplog.text)
            with pytest.raises(SpaceReadOnly):
                await write()
            if through == "restarted":
                await full.stop()
                await full.start()
            if through == "full":
                await succeeds(lambda: asyncio.sleep(0, delete(full)))
                await full.space().flush()
            elif through == "away":
                await full.stop()
                delete(other)
                await full.start()
            else:
                delete(other)
            await succeeds(write)
            await until(lambda: shutil.disk_usage(small_disk).free > 7 << 20 and len(photos(other)) == len(kept))
            await until(lambda: "accepts writes" in caplog.text)
    async with node_in(small_disk / "a") as alone:
        assert (dict(photos(alone).items()), alone.register("keep").value) == (kept, "me")
    assert "damaged" not in caplog.text


async def stopped_behind_a_snapshot(other: Node, volume: Path, written: dict[str, Photo], caplog) -> Node:
    """Return a stopped node whose volume ``other`` has filled. What it lacks is no longer in the log of ``other``."""
    photos = other.table("photos", Photo)
    async with node_in(volume / "a", config=CONFIG, bootstrap=other.addresses) as full:
        await other.wait_for_members(2)
        for id, photo in written.items():
            photos[id] = photo
            if int(id) % 50 == 0:
                await other.space().flush()
        await until(lambda: "is read-only" in caplog.text)
    await until(lambda: inside.replica(other.space()).state.bytes < 1 << 20)  # what the full node lacks is compacted
    caplog.clear()
    return full


@pytest.mark.slow
async def test_deletes_of_another_member_reach_a_full_node_that_needs_a_snapshot(small_disk, tmp_path, caplog):
    written = {str(number): Photo(os.urandom(12_000)) for number in range(1500)}
    kept = {str(number) for number in range(20)}
    async with node_in(tmp_path / "b") as other:
        photos = other.table("photos", Photo)
        full = await stopped_behind_a_snapshot(other, small_disk, written, caplog)
        async with full:
            await until(lambda: "is read-only" in caplog.text)
            held = full.table("photos", Photo)
            assert kept < set(held) < written.keys()
            for id in sorted(written.keys() - kept):
                del photos[id]
            await other.space().flush()
            await until(lambda: len(held) == len(kept))
            assert dict(held.items()) == {id: written[id] for id in kept}


@pytest.mark.slow
async def test_deletes_on_a_full_node_make_room_for_the_snapshot_that_it_needs(small_disk, tmp_path, caplog):
    written = {str(number): Photo(os.urandom(12_000)) for number in range(1300)}
    async with node_in(tmp_path / "b") as other:
        photos = other.table("photos", Photo)
        full = await stopped_behind_a_snapshot(other, small_disk, written, caplog)
        async with full:
            await until(lambda: "is read-only" in caplog.text)
            held = full.table("photos", Photo)
            deleted = set(held)
            assert set() < deleted < written.keys()

            async def delete() -> None:
                # The disk may reject the deletes, and the records then return a little later.
                while deleted.intersection(photos):
                    for id in deleted.intersection(held):
                        del held[id]
                    await full.space().flush()

            await succeeds(delete)
            rest = {id: photo for id, photo in written.items() if id not in deleted}
            await until(lambda: set(held) == set(photos) == rest.keys())
    async with node_in(small_disk / "a") as alone:
        assert dict(alone.table("photos", Photo).items()) == rest


@pytest.mark.slow
@pytest.mark.parametrize("has_rival", [False, True])
async def test_deleting_every_second_record_frees_a_full_volume(small_disk, has_rival):
    written = {}
    async with node_in(small_disk / "a", config=CONFIG) as node:
        photos = node.table("photos", Photo)

        async def write() -> None:
            batch = {f"{len(written) + number:05}": Photo(os.urandom(4000)) for number in range(20)}
            photos.update(batch)
            await node.space().flush()
            written.update(batch)

        async def delete() -> None:
            for id in doomed:
                photos.pop(id, None)
            await node.space().flush()

        while len(written) < 2400:
            await succeeds(write)
        if has_rival:
            fill(small_disk)
        with pytest.raises(SpaceReadOnly):
            while True:
                await write()
        doomed = list(written)[::2]
        await succeeds(delete)
        for _ in range(20):
            await succeeds(write)
    async with node_in(small_disk / "a") as again:
        assert dict(again.table("photos", Photo).items()) == {id: written[id] for id in written.keys() - doomed}


@dataclass
class Word:
    text: str


@pytest.mark.slow
async def test_an_index_leaves_the_last_space_to_the_records(small_disk):
    def index_bytes():
        return sum(path.stat().st_size for path in small_disk.glob("a/indexes/*/*.db*"))

    expected = {}
    async with node_in(small_disk / "a", config=CONFIG) as node:
        words = node.table("words", Word, index="text")

        async def write(count: int) -> None:
            batch = {os.urandom(8).hex(): Word(os.urandom(100).hex()) for _ in range(count)}
            words.update(batch)
            await node.space().flush()
            expected.update(batch)
            await node.space().ready()

        await write(4000)
        await node.sql("SELECT count(*) FROM words")  # so few rows are otherwise committed only with a compaction
        assert index_bytes() > 1 << 20
        (small_disk / "other").write_bytes(bytes(shutil.disk_usage(small_disk).free - (3 << 19)))
        for _ in range(40):
            await succeeds(lambda: write(50))
        assert not index_bytes()
        assert list(words.select(order="text")) == sorted(expected, key=lambda id: expected[id].text)


@pytest.mark.slow
async def test_a_full_volume_is_compacted_again_if_the_result_was_outdated(small_disk, tmp_path, caplog, monkeypatch):
    """A rejected write outdates a compaction that is running. Here the first one at each position is outdated."""
    is_history = checkpoints.is_history
    tried = []

    def is_second_try(state, snapshot):
        attempt = (state, snapshot.clock)
        tried.append(attempt)
        return tried.count(attempt) > 1 and is_history(state, snapshot)

    monkeypatch.setattr(checkpoints, "is_history", is_second_try)
    await test_deleted_keys_free_a_volume_that_another_member_has_filled(
        small_disk, tmp_path, "table", "other", caplog, monkeypatch
    )
    assert tried


async def test_a_delete_that_frees_too_little_waits_for_the_next_one(small_disk: Path, tmp_path: Path, monkeypatch):
    async with (
        node_in(tmp_path / "b") as other,
        node_in(small_disk / "a", config=CONFIG, bootstrap=other.addresses) as full,
    ):
        await other.wait_for_members(2)
        for number in range(90):
            other.map("photos")[str(number)] = os.urandom(200_000)
            await other.space().flush()
        await until(lambda: len(full.map("photos")) == 90 and any(row["kind"] == "disk" for row in full.explain()))
        del full.map("photos")["0"]
        with monkeypatch.context() as patch, pytest.raises(SpaceReadOnly, match="still full"):
            patch.setattr(writer, "DELETE_S", 0.2)
            await full.space().flush()
        assert "0" in other.map("photos")
        full.map("photos").clear()
        await full.space().confirm("all")
        assert not other.map("photos")


def test_an_ample_volume_gets_the_space_of_a_large_delete_back(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(space_budget, "LOW_BYTES_MAX", 0)
    with closing(SqliteStorage(str(tmp_path))) as storage:
        for number in range(40):
            storage.commit([("t", bytes([number]), bytes(1 << 20))])
        storage.commit([], [("t", b"", b"\xff")])
        assert (tmp_path / "state.db").stat().st_size < 4 << 20


@pytest.mark.slow
async def test_finished_tasks_are_removed_from_a_full_volume_as_doctor_advises(small_disk: Path, monkeypatch) -> None:
    monkeypatch.setattr(retention, "CHECK_EVERY_S", 0.01)
    agent = Agent("shop")

    @agent.task("echo")
    async def echo(ctx: TaskContext, data: bytes) -> bytes:
        return data

    async def submit():
        return await node.submit("echo", {"data": os.urandom(100_000)})

    async with node_in(small_disk / "a", config=CONFIG) as node:
        node.add(agent)
        for _ in range(30):
            await (await submit())
        fill(small_disk)
        (advice,) = [found for found in diagnose({"id": ""}, [], node.explain()) if "finished tasks" in found.text]
    limit = int(re.search(r"finished_tasks_bytes_max=(\d+)", advice.remedy)[1])
    monkeypatch.setattr(retention, "YOUNG_MS", 1 << 40)
    config = NodeConfig(state=replace(CONFIG.state, finished_tasks_bytes_max=limit))
    async with node_in(small_disk / "a", config=config) as node:
        fill(small_disk)
        with pytest.raises(MeshError, match="gossamer doctor"):
            await submit()
        assert RecordsExtension.of(node).records.keeper.fault
        monkeypatch.setattr(retention, "YOUNG_MS", 0)
        await succeeds(submit)
        assert 10 < len(await node.tasks(state="completed")) < 20


RECORDS = st.lists(st.tuples(st.sampled_from("tu"), *[st.sampled_from([b"a", b"b", b"c"])] * 2), max_size=3)


@given(st.lists(st.tuples(RECORDS, RECORDS), max_size=5))
def test_merged_entries_have_the_effect_of_their_sequence(commits) -> None:
    in_order, at_once = MemoryStorage(), MemoryStorage()
    for storage in (in_order, at_once):
        storage.commit([("t", b"a", b"old"), ("u", b"b", b"old")])
    for puts, cuts in commits:
        in_order.commit(puts, cuts)
    at_once.commit(*merged([JournalEntry(puts, cuts, nothing, None, 0) for puts, cuts in commits]))
    for table in "tu":
        assert [*at_once.scan(table, b"")] == [*in_order.scan(table, b"")]


@pytest.mark.parametrize("filler", ["node", "node after a restart", "rival"])
async def test_cached_blobs_never_cost_a_write(small_disk: Path, tmp_path: Path, caplog, filler: str) -> None:
    """They take more than half of the volume, and so do the records."""
    rng = Random(1)
    async with node_in(tmp_path / "keeper") as keeper:
        blobs = [rng.randbytes(size) for size in (4_000_000, 5_000_000, 12_000_000)]
        refs = [await keeper.blobs.put(blob, copies=1) for blob in blobs]
        node = node_in(small_disk / "reader", bootstrap=keeper.addresses, keeper=False)
        async with node:
            await node.wait_for_members(2)
            assert [await node.blobs.get(ref) for ref in refs] == blobs
            assert shutil.disk_usage(small_disk).used > 9_000_000
            if filler == "node after a restart":
                await node.stop()
                await node.start()
            if filler == "rival":
                fill(small_disk)
            for number in range(20 if filler == "rival" else 40):
                await node.store("own").put(str(number), rng.randbytes(200_000))
            assert await node.blobs.get(refs[0]) == blobs[0]
    assert not [message for message in caplog.messages if "read-only" in message]
