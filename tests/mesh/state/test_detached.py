"""Paged tables where their node does not run: after its stop, and in a forked child."""

import asyncio
import gc
import multiprocessing
import os
import shutil
import sqlite3
import weakref
from contextlib import closing
from pathlib import Path

import pytest

from gossamer import StorageFault
from gossamer.mesh.state.replica.model.stored_blocks import StoredBlocks
from gossamer.sim import World
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.test_large_tables import (
    CONFIG,
    Sale,
    mirrored_tables,
    node_in,
    require_no_spare_blocks,
    require_queries,
    sales_in,
    settled,
    some_sales,
    state_of,
)

pytestmark = pytest.mark.usefixtures("small_blocks")

SALES = some_sales(range(100))
REFUNDS = some_sales(range(5))
needs_proc = pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="counts descriptors in /proc")


@pytest.fixture
def room_for_refunds(small_blocks, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.state.detached.RESIDENT_BYTES_MAX", 2000)


async def write(node, sales=SALES):
    """Replace all blocks of both tables, and return the tables."""
    tables = sales_in(node.space()), node.table("refunds", Sale)
    tables[1].update({id: sales[id] for id in REFUNDS})
    tables[0].update(sales)
    for padding in (bytes(60_000), b""):  # a long log, so that the compaction is worth its cost
        node.space().register("padding").set(padding)
    await settled(node)
    await node.space().flush()
    assert ("refunds",) in state_of(node.space()).base.blocks.maps
    return tables


async def stopped(data, sales=SALES):
    async with node_in(data) as node:
        return await write(node, sales)


def open_files(data):
    targets = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    return [target for target in targets if target.startswith(str(data))]


@pytest.mark.posix
async def test_a_stop_reads_no_block_and_leaves_a_database_without_a_log(tmp_path, monkeypatch):
    read = []
    async with node_in(tmp_path) as node:
        sales, _ = await write(node)
        real = StoredBlocks.read
        monkeypatch.setattr(StoredBlocks, "read", lambda blocks, digest: read.append(digest) or real(blocks, digest))
    assert not read
    require_queries(sales, SALES)
    assert read and not list(tmp_path.glob("state.db-*"))


@pytest.mark.parametrize("can_remove_open", [pytest.param(True, marks=pytest.mark.posix), False])
@pytest.mark.parametrize("saved_bytes_max", [0, 10**9])
async def test_each_stopped_node_keeps_its_records_while_later_ones_replace_them(
    tmp_path, monkeypatch, can_remove_open, saved_bytes_max
):
    monkeypatch.setattr("gossamer.transport.system.files.CAN_REMOVE_OPEN", can_remove_open)
    monkeypatch.setattr("gossamer.mesh.state.detached.SAVED_BYTES_MAX", saved_bytes_max)
    earlier = []
    for life in range(3):
        data = tmp_path / str(life)
        if life:
            (tmp_path / str(life - 1)).rename(data)
        async with node_in(data) as node:
            written = SALES | some_sales(range(70), cents=10 * life)
            sales, _ = await write(node, written)
            require_no_spare_blocks(node.space())
            for table, expected in earlier:
                assert {id: table[id] for id in expected} == expected
        earlier.append((sales, written))
    shutil.rmtree(data)
    for table, expected in earlier:
        require_queries(table, expected)


async def test_a_stopped_node_keeps_the_records_of_a_space_that_the_next_one_drops(tmp_path):
    async with node_in(tmp_path) as node:
        sales = sales_in(node.space("shop"))
        sales.update(SALES)
        await eventually(lambda: state_of(node.space("shop")).base.blocks.maps)
    async with node_in(tmp_path) as node:
        await node.drop_space("shop")
    require_queries(sales, SALES)


@pytest.mark.posix
async def test_after_another_process_has_deleted_blocks_only_the_smallest_tables_are_read(tmp_path, room_for_refunds):
    sales, refunds = await stopped(tmp_path)
    with closing(sqlite3.connect(tmp_path / "state.db")) as database, database:
        database.execute("DELETE FROM blocks")
    assert dict(refunds.items()) == REFUNDS
    with pytest.raises(StorageFault, match="its node has stopped"):
        sales.values()


@pytest.mark.posix
async def test_records_are_read_after_another_process_has_moved_them_in_the_file(tmp_path):
    sales, _ = await stopped(tmp_path)
    assert sales["s0"] == SALES["s0"]
    with closing(sqlite3.connect(tmp_path / "state.db")) as database:
        database.executescript(
            "CREATE TABLE moved (key BLOB PRIMARY KEY, value BLOB); INSERT INTO moved SELECT * FROM blocks;"
            "DELETE FROM blocks; DROP TABLE blocks; ALTER TABLE moved RENAME TO blocks"
        )
    require_queries(sales, SALES)


@needs_proc
async def test_the_stopped_nodes_of_a_directory_share_one_descriptor_until_they_are_freed(tmp_path):
    tables = [await stopped(tmp_path, some_sales(range(100), cents=life)) for life in range(4)]
    assert len(open_files(tmp_path)) == 1
    tables.clear()
    await asyncio.sleep(0)  # the last stop has scheduled a call
    gc.collect()
    assert not open_files(tmp_path)


@needs_proc
async def test_a_stopped_node_with_small_tables_keeps_no_descriptor(tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.state.detached.RESIDENT_BYTES_MAX", 1 << 20)
    sales, _ = await stopped(tmp_path / "data")
    assert not open_files(tmp_path)
    shutil.rmtree(tmp_path / "data")
    require_queries(sales, SALES)


@pytest.mark.parametrize("resident_bytes_max", [0, 1 << 20])
async def test_a_stopped_node_with_paged_tables_is_freed(tmp_path, monkeypatch, resident_bytes_max):
    monkeypatch.setattr("gossamer.mesh.state.detached.RESIDENT_BYTES_MAX", resident_bytes_max)

    async def run():
        async with node_in(tmp_path) as node:
            await write(node)
            return weakref.ref(state_of(node.space()).base.blocks)

    blocks = await run()
    await asyncio.sleep(0)
    gc.collect()
    assert blocks() is None


def test_a_stopped_node_in_the_simulator_keeps_its_records():
    with World(seed=1) as world:
        (host,) = world.spawn(1, config=CONFIG)
        sales = sales_in(host.node.space())
        sales.update(SALES)
        world.run_for(5.0)
        host.stop()
        host.restart()
        sales_in(host.node.space()).update(some_sales(range(100), cents=10))
        world.run_for(5.0)
        require_no_spare_blocks(host.node.space())
        require_queries(sales, SALES)


class Child:
    """A forked process that reads ``tables`` when it is asked to."""

    def __init__(self, *tables):
        self._pipe, theirs = multiprocessing.Pipe()
        self._process = multiprocessing.get_context("fork").Process(target=self._serve, args=(theirs, tables))
        self._process.start()
        theirs.close()

    @staticmethod
    def _serve(pipe, tables):
        pipe.recv()
        results = []
        for table in tables:
            try:
                results.append(dict(table.items()))
            except StorageFault as fault:
                results.append(str(fault))
        pipe.send(results)

    def read(self):
        with self._pipe:
            self._pipe.send(None)
            results = self._pipe.recv()
        self._process.join()
        return results


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
class TestForks:
    async def test_a_child_reads_the_records_as_of_the_fork(self, tmp_path):
        async with node_in(tmp_path) as node:
            sales, refunds = await write(node)
            child = Child(sales, refunds)
            added = {"t": Sale("a", 1)}
            sales.update(added)
            assert len(sales) == 101
            await settled(node)
            assert child.read() == [SALES, REFUNDS]
            require_queries(sales, SALES | added)

    async def test_a_child_reads_a_large_table_that_was_replaced_soon_after_the_fork(self, tmp_path, room_for_refunds):
        async with node_in(tmp_path) as node:
            child = Child(*await write(node))
            await write(node, some_sales(range(100), cents=10))
            assert child.read() == [SALES, REFUNDS]

    async def test_a_child_reads_a_small_table_that_was_replaced_and_names_the_fork_for_a_large_one(
        self, tmp_path, room_for_refunds, monkeypatch
    ):
        monkeypatch.setattr("gossamer.mesh.state.detached.LENT_NS", 0)
        async with node_in(tmp_path) as node:
            child = Child(*await write(node))
            later = some_sales(range(100), cents=10)
            sales, _ = await write(node, later)
            error, refunds = child.read()
            assert refunds == REFUNDS
            assert "forked" in error and "backup" not in error
            require_queries(sales, later)

    async def test_a_child_does_not_read_the_index_of_its_parent(self, tmp_path):
        async with node_in(tmp_path) as node:
            await write(node)
        async with node_in(tmp_path) as node:
            sales = sales_in(node.space())
            await node.space().ready()
            child = Child(sales)
        (file,) = [path for path in tmp_path.glob("indexes/*/*.db") if b"s99" in path.read_bytes()]
        with closing(sqlite3.connect(file)) as index, index:
            for name in mirrored_tables(index):
                index.execute(f"DELETE FROM {name}")
        assert child.read() == [SALES]
        assert file.exists()

    async def test_a_child_of_a_stopped_node_reads_without_the_directory(self, tmp_path):
        tables = await stopped(tmp_path / "data")
        shutil.rmtree(tmp_path / "data")
        assert Child(*tables).read() == [SALES, REFUNDS]
