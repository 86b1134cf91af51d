"""Tables in blocks on nodes: faults, snapshots, restarts, damage, and indexes on disk."""

import asyncio
import importlib
import shutil
import sqlite3
import sys
from contextlib import closing, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Annotated

import pytest

from gossamer import Node, NodeConfig, Range, StateConfig, StorageFault
from gossamer.crdt import Counter
from gossamer.crdt.engine.paging import blocks_in
from gossamer.crdt.mirror import index as indexes
from gossamer.mesh.protocol.facts import PeerMisbehaved, StateDamaged
from gossamer.mesh.state.base import records
from gossamer.sim import World, converged
from gossamer.sim.chaos import draws
from gossamer.sim.clients.workload import Workload
from gossamer.sim.scenarios import chaos
from tests import inside
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.harness import Disk, Peer, Table
from tests.mesh.state.test_large_snapshots import PowerCut

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))]
COMPACTING = {"fold_frames": 8, "fold_bytes": 512, "durable_every_s": 0.5, "absent_log_bytes_max": 1024}
CONFIG = NodeConfig(state=StateConfig(**COMPACTING, gc_interval_s=7.0))


@dataclass
class Sale:
    till: str
    cents: int


@dataclass
class Order:
    units: Annotated[int, Counter] = 0
    lines: list[int] = field(default_factory=list)


def sales_in(space):
    return space.table("sales", Sale, index=("till", "cents"))


def state_of(space):
    return inside.replica(space).state


def some_sales(numbers, cents=0):
    return {f"s{number}": Sale("abc"[number % 3], cents + number % 7) for number in numbers}


def require_queries(sales, expected):
    assert len(sales) == len(expected)
    assert dict(sales.items()) == expected
    assert sales.count({"till": "a"}) == sum(sale.till == "a" for sale in expected.values())
    assert sales.sum("cents", {"cents": Range(2, None)}) == sum(it.cents for it in expected.values() if it.cents >= 2)
    assert list(sales.select(order="-cents", limit=5)) == sorted(expected, key=lambda id: (-expected[id].cents, id))[:5]


def mirrored_tables(database):
    """The quoted names of the tables with rows, in a connection to a mirror."""
    names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE 'mirror:%:log'")
    return [f'"{name.removesuffix(":log")}"' for (name,) in names.fetchall()]


def require_no_spare_blocks(space):
    state = state_of(space)
    stored = {key[-16:] for key, _ in state.disk.scan(records.BLOCKS, state.key, records.after_prefix(state.key))}
    assert stored == {block.digest for block in blocks_in(state.base.blocks.maps)}


# -- in the simulator --------------------------------------------------------------------------------------------------


class TableWorkload(Workload):
    """Before each element it writes a sale with that id, and changes an order that all nodes share."""

    def __init__(self, world, writes_per_s):
        super().__init__(world, writes_per_s)
        self.world = world
        self.watches = {}  # by life of a node: a watch, and the sales as it has reported them

    def _write(self, node, element, rng):
        space = node.node.space("main")
        sales = sales_in(space)
        self.watches.setdefault((node.name, node.machine.epoch), (sales.watch(), dict(sales.items())))
        sales[element] = Sale(rng.choice("abc"), rng.randrange(7))
        orders, id = space.table("orders", Order), str(rng.randrange(12))
        if id not in orders:
            orders[id] = Order()
        elif rng.random() < 0.3:
            del orders[id]
        else:
            with orders.edit(id) as order:
                order.units += 1
                order.lines = [*order.lines[-2:], rng.randrange(100)]
        inside.write(super())(node, element, rng)

    def _is_in_blocks(self, world):
        return all(state_of(node.node.space("main")).base.blocks.maps for node in world.nodes if node.alive)

    def check_end(self, messages=3.0):
        self.world.run_until(self._is_in_blocks, within=5.0)  # faults may have put off the first compaction until now
        for node in self.world.nodes:
            if node.alive:
                space = node.node.space("main")
                expected = {id: Sale(**fields) for id, fields in space.get("sales").items()}
                assert expected.keys() >= set(space.set("all").value)
                require_queries(sales_in(space), expected)
                watch, reported = self.watches.get((node.name, node.machine.epoch), (None, expected))
                for change in watch.take_all() if watch else ():
                    assert reported.pop(change.id, None) == change.old
                    reported |= {change.id: change.new} if change.new else {}
                assert reported == expected
        return super().check_end(messages)


@pytest.mark.parametrize("seed", SEEDS)
def test_tables_hold_under_chaos(seed, monkeypatch):
    """Its oracle reads every node at any moment, which a rotten block refuses. Those have tests of their own."""
    monkeypatch.setattr(chaos, "Workload", TableWorkload)
    monkeypatch.setattr(chaos, "CORE", [kind for kind in draws.CORE if kind != "rot"])
    with World(seed=seed) as world:
        world.spawn(4, config=chaos.COMPACTING)
        chaos.run_chaos(world, writes_per_s=3.0)


@pytest.mark.parametrize("seed", SEEDS)
def test_both_sides_of_a_long_cut_keep_their_records_and_leave_no_spare_blocks(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        hosts = world.spawn(3, config=CONFIG)
        spaces = [host.node.space() for host in hosts]
        expected = some_sales(range(60))
        sales_in(spaces[0]).update(expected)
        world.run_for(5.0)
        watch, reported = sales_in(spaces[2]).watch(), dict(expected)
        with world.partition(hosts[:2], hosts[2:]):
            for round in range(rng.randrange(8, 16)):
                for side in (0, 2):
                    own = [number for number in rng.sample(range(120), 16) if number % 4 in (side, side + 1)]
                    for id, sale in some_sales(own, cents=round).items():
                        if rng.random() < 0.3:
                            sales_in(spaces[side]).pop(id, None)
                            expected.pop(id, None)
                        else:
                            sales_in(spaces[side])[id] = expected[id] = sale
                world.run_for(2.0)
            assert all(state_of(space).base.blocks.maps for space in spaces)
        world.run_until(converged, within=60.0)
        world.run_for(45.0)
        for change in watch.take_all():
            assert reported.pop(change.id, None) == change.old
            reported |= {change.id: change.new} if change.new else {}
        assert reported == expected
        for space in spaces:
            require_queries(sales_in(space), expected)
            require_no_spare_blocks(space)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_rotten_block_is_fetched_again_and_deletes_nothing_elsewhere(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        hosts = world.spawn(3, config=CONFIG)
        expected = some_sales(range(60))
        sales_in(hosts[0].node.space()).update(expected)
        world.run_for(10.0)
        victim = rng.choice(hosts)
        assert victim.machine.disk.rot(10**6, lambda table, key: table != records.BLOCKS or rng.random() < 0.7)
        if rng.random() < 0.5:
            victim.crash()
            victim.restart()
        hosts += world.spawn(rng.randrange(2), config=CONFIG)
        writer = next(host for host in hosts if host is not victim)
        expected |= some_sales(rng.sample(range(60), rng.choice([0, 5, 40])), cents=1)
        sales_in(writer.node.space()).update(expected)
        world.run_for(10.0)
        with suppress(StorageFault):  # it finds the damage at the latest now
            victim.node.space().get("sales")
            dict(sales_in(victim.node.space()))  # only a table reads the blocks with the marks of its records
        world.run_for(30.0)
        for host in hosts:
            require_queries(sales_in(host.node.space()), expected)


def test_a_partial_space_is_fetched_in_blocks():
    with World(seed=1) as world:
        hosts = world.spawn(3, config=CONFIG)
        world.run_for(3.0)
        sales_in(hosts[0].node.space("shop", replicas=1)).update(some_sales(range(60)))
        world.run_for(10.0)
        for host in hosts:
            world.run_in(host, host.node.space("shop").ready())
            require_queries(sales_in(host.node.space("shop")), some_sales(range(60)))
            assert state_of(host.node.space("shop")).base.blocks.maps


# -- one step at a time ------------------------------------------------------------------------------------------------


def compacted(table, name="a", count=200):
    peer = Peer(table, name, **COMPACTING)
    sales_in(peer.space()).update(some_sales(range(count)))
    table.env.run_for(2.0)
    assert not state_of(peer.space()).bytes
    return peer


def test_a_compacted_record_keeps_no_object_and_a_start_reads_no_block():
    table = Table()
    a = compacted(table)
    sales_in(a.space()).clear()
    table.env.run_for(2.0)
    marks = inside.root(inside.doc(a.space())).children["$gossamer/sales"].children["records"]
    assert len(marks.children) == 200 and not marks.paged.changed_keys()
    a.crash()
    again = Peer(table, "a", disk=a.disk, **COMPACTING)
    sales_in(again.space()).watch()
    assert not state_of(again.space()).host.cache.size
    assert "s1" not in sales_in(again.space())


def test_a_member_that_returns_gets_only_the_blocks_that_differ():
    table = Table()
    a = compacted(table, count=1000)
    b = Peer(table, "b", **COMPACTING)
    table.repair()
    whole, table.snapshot_bytes = table.snapshot_bytes, 0
    table.isolate(b)
    for cents in range(200):
        sales_in(a.space())["s500"] = Sale("a", cents)
        table.env.run_for(0.05)
    listing = len(bytes(a.spaces.logs.snapshot("main")))
    table.heal()
    table.repair()
    assert b.space().digest() == a.space().digest()
    assert listing < table.snapshot_bytes < listing + whole // 50


def test_a_peer_that_sends_other_blocks_than_it_has_named_is_reported(monkeypatch):
    table = Table()
    a = compacted(table)
    b = Peer(table, "b", **COMPACTING)
    stored = state_of(a.space()).base.blocks
    monkeypatch.setattr(stored, "read", lambda digest, read=stored.read: read(digest)[:-1] + b"!")
    table.repair()
    assert not b.space().clock and not b.told(PeerMisbehaved)
    assert {rule.split(" (")[0] for _, rule in b.faults} == {
        "a snapshot's blocks must be those that it names, and well formed"
    }


def test_a_node_without_members_loses_only_the_damaged_block_and_says_so():
    table = Table()
    a = compacted(table)
    state = state_of(a.space())
    block = state.base.blocks.maps["sales",][3]
    a.disk.damage(records.BLOCKS, state.key + block.digest)
    with pytest.raises(StorageFault, match="damaged on this disk"):
        a.space().get("sales")
    table.env.run_for(5.0)
    assert len(sales_in(a.space())) == 200 - block.count and a.told(StateDamaged)
    b = Peer(table, "b", **COMPACTING)
    table.repair()
    assert b.space().digest() == a.space().digest()


@pytest.mark.parametrize("commits", range(4))
def test_a_crash_at_any_commit_of_the_migration_loses_nothing(commits, monkeypatch):
    table = Table()
    with monkeypatch.context() as before:
        before.setattr("gossamer.crdt.engine.paging.PAGED_MIN", 10**9)
        old = compacted(table)
        sales_in(old.space())["s0"] = Sale("a", 99)
        table.env.run_for(1.0)
        digest, disk = old.space().digest(), old.disk
        old.crash()
    assert not list(disk.scan(records.BLOCKS, b""))
    monkeypatch.setattr("gossamer.mesh.state.replica.compaction.base.PAGED_COMMIT_BYTES", 6000)
    last = disk.commits + commits

    def gate(done):
        if done >= last:
            raise PowerCut

    disk.gate = gate
    with pytest.raises(PowerCut):
        a = Peer(table, "a", disk=disk, **COMPACTING)
        table.env.run_for(5.0)
    table.peers.clear()
    disk = Disk.copy(disk)
    table = Table()
    a = Peer(table, "a", disk=disk, **COMPACTING)
    assert a.space().digest() == digest
    table.env.run_for(5.0)
    assert state_of(a.space()).base.blocks.maps and a.space().digest() == digest
    require_no_spare_blocks(a.space())


def test_a_large_unpaged_part_is_compacted_by_a_replay(monkeypatch):
    monkeypatch.setattr(
        "gossamer.mesh.state.replica.compaction.compactor.REWRITTEN_MULTIPLE", 1000
    )  # so that none is put off
    monkeypatch.setattr("gossamer.mesh.state.replica.compaction.checkpoints.UNPAGED_WEIGHT_MAX", 2)
    table = Table()
    a = Peer(table, "a", **COMPACTING)
    for round in range(4):
        a.space().list("log").extend(range(10))
        sales_in(a.space()).update(some_sales(range(200), cents=round))
        table.env.run_for(2.0)
    assert not state_of(a.space()).bytes
    assert not inside.root(inside.doc(a.space())).children["sales"].paged.changed_keys()
    digest = a.space().digest()
    a.crash()
    assert Peer(table, "a", disk=a.disk, **COMPACTING).space().digest() == digest


# -- on a real disk ----------------------------------------------------------------------------------------------------

MODEL = """
import os
from dataclasses import dataclass

@dataclass
class Sale:
    till: str
    cents: int

    def __post_init__(self):
        if self.cents < LEAST + int(os.environ.get("SHOP_EXTRA", 0)):
            raise ValueError("too little")
"""


def node_in(data):
    return Node("shop", data=str(data), listen="127.0.0.1:0", discovery=False, config=CONFIG)


@pytest.fixture
def model(tmp_path, monkeypatch):
    """Writes and imports a module whose model refuses small sales."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("sys.dont_write_bytecode", True)

    def forget():
        sys.modules.pop("shop_model", None)

    def load(least=0):
        (tmp_path / "shop_model.py").write_text(f"{MODEL}\nLEAST = {least}")
        forget()
        importlib.invalidate_caches()
        return importlib.import_module("shop_model")

    yield load
    forget()


async def settled(node):
    await node.space().flush()
    replica = inside.replica(node.space())
    await eventually(lambda: replica.state.base.is_free and not replica.may_compact())
    await node.space().ready()


@pytest.fixture
def read_ids(monkeypatch):
    """The ids whose records an index has read from the document."""
    ids = []
    plain_records = indexes.plain_records
    monkeypatch.setattr(indexes, "plain_records", lambda *args: ids.extend(args[2]) or plain_records(*args))
    return ids


async def test_an_index_is_read_again_only_where_the_table_has_changed(tmp_path, model, read_ids):
    async def start(least=0, index="cents"):
        """The number of records that fit, and how many were read to learn that."""
        read_ids.clear()
        async with node_in(tmp_path / "data") as node:
            sales = node.table("sales", model(least).Sale, index=index, strict=False)
            await node.space().ready()
            before = len(read_ids)
            count = sales.count({"cents": Range(0, None)})
            assert len(read_ids) - before < 3, "the query has built the index"
            return count, before

    async with node_in(tmp_path / "data") as node:
        node.table("sales", Sale).update(some_sales(range(700)))
        await settled(node)
    shutil.rmtree(tmp_path / "data" / "indexes")
    count, read = await start()
    assert count == 700 and read > 690
    count, read = await start()
    assert count == 700 and read <= 32
    async with node_in(tmp_path / "data") as node:  # as a plain map, so that the index misses it
        for id in some_sales(range(20)):
            node.map("sales").map(id)["cents"] = 10
        await settled(node)
    count, read = await start()
    assert count == 700 and 15 < read < 130
    for least, index, fitting in ((1, "cents", 603), (1, ("cents", "till"), 603), (0, "cents", 700)):
        count, read = await start(least, index)
        assert count == fitting and read <= 32


async def test_a_validator_that_depends_on_a_setting_hides_no_record(tmp_path, model, monkeypatch):
    async with node_in(tmp_path / "data") as node:
        node.table("sales", Sale).update(some_sales(range(700)))
        await settled(node)
    for extra, count in ((3, 400), (0, 700), (2, 500)):
        monkeypatch.setenv("SHOP_EXTRA", str(extra))
        async with node_in(tmp_path / "data") as node:
            sales = node.table("sales", model().Sale, strict=False)
            assert len(sales) == 700
            assert sales.count({"cents": Range(0, None)}) == len(sales.select()) == count


async def test_the_first_query_follows_a_setting_that_affects_only_one_record(tmp_path, model, monkeypatch):
    async with node_in(tmp_path / "data") as node:
        sales = node.table("sales", model().Sale)
        node.table("sales", Sale).update(some_sales(range(300), cents=5) | {"s77": Sale("a", 0)})
        await settled(node)
        assert sales.count({"cents": Range(0, None)}) == 300
    monkeypatch.setenv("SHOP_EXTRA", "1")
    async with node_in(tmp_path / "data") as node:
        sales = node.table("sales", model().Sale, strict=False)
        assert sales.count({"cents": Range(0, None)}) == 299


@pytest.mark.parametrize("seed", SEEDS)
async def test_an_index_of_any_earlier_or_later_moment_gives_the_right_answers(tmp_path, seed):
    """Its file and the state are copied at different moments, as a crash or a restore may leave them."""
    rng, expected, moments = Random(seed), {}, []
    index = ("till", "cents") if seed % 2 else ()
    data = tmp_path / "data"
    for life in range(3):
        async with node_in(data) as node:
            sales = node.table("sales", Sale, index=index)
            for round in range(3):
                written = some_sales(rng.sample(range(150), rng.choice([2, 40])), cents=3 * life + round)
                sales.update(written)
                expected |= written
                for id in rng.sample(sorted(expected), len(expected) // 5):
                    del expected[id]
                    del (sales if rng.random() < 0.5 else node.space().map("sales"))[id]
                if not index:
                    require_queries(sales, expected)
                if rng.random() < 0.6:
                    await settled(node)
        moments.append((shutil.copytree(data, tmp_path / str(life)), dict(expected)))
    for _ in range(2):
        (state, expected), (indexes, _) = rng.choice(moments), rng.choice(moments)
        shutil.rmtree(data)
        shutil.copytree(state, data, ignore=shutil.ignore_patterns("indexes"))
        if (indexes / "indexes").exists():
            shutil.copytree(indexes / "indexes", data / "indexes")
        async with node_in(data) as node:
            require_queries(node.table("sales", Sale, index=index), expected)


@pytest.mark.parametrize("start", [0, 2 * 4096])
async def test_a_damaged_index_is_built_again(tmp_path, start):
    expected = some_sales(range(300))
    async with node_in(tmp_path) as node:
        sales_in(node.space()).update(expected)
        await settled(node)
    (file,) = tmp_path.glob("indexes/*/*.db")
    raw = file.read_bytes()
    file.write_bytes(raw[:start] + b"\xff" * (len(raw) - start))
    for _ in range(2):
        async with node_in(tmp_path) as node:
            require_queries(sales_in(node.space()), expected)
    with closing(sqlite3.connect(file)) as index:
        (name,) = mirrored_tables(index)
        assert index.execute(f"SELECT count(*) FROM {name}").fetchone() == (300,)


async def test_a_table_can_be_read_on_a_thread_and_after_the_stop(tmp_path):
    expected = some_sales(range(100))
    async with node_in(tmp_path / "data") as node:
        sales = sales_in(node.space())
        sales.update(expected)
        await settled(node)
        await asyncio.gather(*(asyncio.to_thread(require_queries, sales, expected) for _ in range(3)))
    shutil.rmtree(tmp_path / "data")
    require_queries(sales, expected)


async def test_a_dropped_space_leaves_no_index_and_no_block(tmp_path):
    async with node_in(tmp_path) as node:
        space = node.space("shop")
        sales_in(space).update(some_sales(range(100)))
        await eventually(lambda: state_of(space).base.blocks.maps and list(tmp_path.glob("indexes/*/*.db")))
        disk = state_of(space).disk
        await node.drop_space("shop")
        await node.space().flush()
        assert not list(tmp_path.glob("indexes/*/*")) and not list(disk.scan(records.BLOCKS, b""))


@pytest.mark.parametrize("share", [0.1, 0.3, 0.5, 0.7, 0.9])
async def test_a_large_file_with_broken_pages_is_salvaged_at_the_latest_by_a_restart(tmp_path, monkeypatch, share):
    monkeypatch.setattr("gossamer.mesh.state.disk.sqlite.CHECKED_BYTES_MAX", 0)
    expected = some_sales(range(1000))
    async with node_in(tmp_path) as node:
        sales_in(node.space()).update(expected)
    with closing(sqlite3.connect(tmp_path / "state.db")) as database:
        pages = database.execute("SELECT pageno FROM dbstat WHERE name = 'blocks' AND pagetype = 'leaf'").fetchall()
    with (tmp_path / "state.db").open("r+b") as file:
        file.seek((pages[int(share * len(pages))][0] - 1) * 4096)
        file.write(b"\xff" * 4096)
    async with node_in(tmp_path) as node:
        with pytest.raises(StorageFault, match="restart"):
            node.space().export()
    async with node_in(tmp_path) as node:
        assert (tmp_path / "state.db.broken-1").exists() and not (tmp_path / "state.suspect").exists()
        found = dict(sales_in(node.space()).items())
        assert len(found) > 900 and found.items() <= expected.items()
