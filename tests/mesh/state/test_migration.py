"""The conversion of stored blocks from format 5, under kills, writes, damage and a lack of space."""

from random import Random

import pytest

from gossamer import NodeConfig, StateConfig
from gossamer.crdt.engine.paging import blocks_in, maps_in
from gossamer.mesh.state.base import records
from gossamer.sim import World, converged
from tests import inside
from tests.mesh.state.format_5 import Sale, damage, formats_in, sales_in, snapshots_in_format_5, some_sales
from tests.mesh.state.test_large_tables import require_no_spare_blocks
from tests.mesh.state.test_small_disks import copies as copies

pytestmark = pytest.mark.usefixtures("small_blocks", "small_steps")

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 200))]
EAGER = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=512, durable_every_s=0.5, absent_log_bytes_max=4096))
COUNT = 60


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr("gossamer.mesh.migrations.format_5.blocks.STEP_BYTES", 2000)
    monkeypatch.setattr("gossamer.mesh.migrations.format_5.blocks.STEP_MULTIPLE", 0)
    monkeypatch.setattr("gossamer.mesh.state.replica.compaction.base.PAGED_COMMIT_BYTES", 1200)


def stopped_on_format_5(world, sales=None):
    """Return two stopped members. The first has blocks of format 5, and a frame that the second lacks."""
    (source,) = world.spawn(names=["source"], config=EAGER)
    sales_in(source.node.space()).update(sales or some_sales(range(COUNT)))
    world.run_for(3)
    with snapshots_in_format_5():
        (old,) = world.spawn(names=["old"])
        world.run_until(converged)
        source.crash()
        old.node.counter("sold").increment()
        world.run_for(1)
        assert formats_in(old.node.space()) == {5}
        old.stop()
    return old, source


def is_migrated(host):
    space = host.node.space()
    return lambda: formats_in(space) == {block.format for block in blocks_in(maps_in(inside.doc(space)))} == {6}


def test_the_power_may_fail_after_any_commit_and_no_member_is_awaited(world, copies):
    host, _ = stopped_on_format_5(world)
    taken = copies(host)
    host.restart()
    digest = host.node.space().digest()
    world.run_until(is_migrated(host), within=30)
    world.run_for(1)
    mixed = 0
    for tables in list(taken):
        host.crash("lost")
        host.machine.disk.restore(tables)
        host.restart()
        mixed += formats_in(host.node.space()) == {5, 6}
        assert dict(sales_in(host.node.space()).items()) == some_sales(range(COUNT))
        world.run_until(is_migrated(host), within=30)
        world.run_for(1)
        assert host.node.space().digest() == digest
        require_no_spare_blocks(host.node.space())
    assert mixed > 5


@pytest.mark.parametrize("seed", SEEDS)
def test_kills_at_any_moment_lose_no_flushed_write(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        host, source = stopped_on_format_5(world)
        expected = some_sales(range(COUNT))
        host.slow_disk(0.01)
        if rng.random() < 0.5:
            source.restart()
        host.restart(config=rng.choice([EAGER, NodeConfig()]))
        kills = 0
        while formats_in(host.node.space()) != {6}:
            sales = sales_in(host.node.space())
            assert dict(sales.items()) == expected
            assert sales.count({"till": "a"}) == sum(sale.till == "a" for sale in expected.values())
            for _ in range(rng.randrange(3)):
                changed = some_sales(rng.sample(range(2 * COUNT), 2), cents=rng.randrange(100))
                sales.update(changed)
                expected |= changed
                id = rng.choice(sorted(expected))
                del sales[id], expected[id]
                world.run(host.node.space().flush())
            world.run_for(rng.choice([0.02, 0.1, 1.1]) * rng.random())
            rng.choice([host.crash, host.kill])()
            kills += 1
            host.restart()
        assert kills
        if not source.alive:
            source.restart()
        world.run_until(converged, within=60)
        assert dict(sales_in(source.node.space()).items()) == dict(sales_in(host.node.space()).items()) == expected


def test_an_index_reads_no_block_again(world, monkeypatch):
    host, _ = stopped_on_format_5(world)
    host.restart()
    sales = sales_in(host.node.space())
    pager = inside.doc(host.node.space()).pager
    digests = []
    monkeypatch.setattr(pager, "read", lambda digest, read=pager.read: digests.append(digest) or read(digest))
    assert sales.count({"till": "a"}) == COUNT // 3
    world.run_for(0.5)
    assert len(digests) > 10 and 5 in formats_in(host.node.space())
    digests.clear()
    world.run_until(is_migrated(host), within=30)
    assert sales.count({"till": "a"}) == COUNT // 3
    assert not digests


def test_it_waits_on_an_almost_full_volume_where_deletes_still_free_space(world):
    rng = Random(1)
    expected = {f"s{number}": Sale(rng.randbytes(1000).hex(), number) for number in range(300)}
    host, _ = stopped_on_format_5(world, expected)
    disk = host.machine.disk
    disk.capacity = 1 << 20
    disk.foreign_bytes = disk.capacity - disk.size() - 40_000
    size = disk.size()
    host.restart()
    world.run_for(130)
    assert formats_in(host.node.space()) == {5}

    for id in sorted(expected)[::2]:
        del sales_in(host.node.space())[id], expected[id]
    world.run(host.node.space().flush())
    world.run_for(10)
    assert disk.size() < 0.7 * size
    disk.capacity = None
    world.run_until(is_migrated(host), within=200)
    host.crash()
    host.restart()
    assert dict(sales_in(host.node.space()).items()) == expected


def test_it_continues_once_the_volume_has_room(world):
    host, _ = stopped_on_format_5(world)
    disk = host.machine.disk
    disk.capacity = 1 << 20
    disk.foreign_bytes = disk.capacity - disk.size() - 200_000
    host.restart()
    world.run_for(30)
    assert formats_in(host.node.space()) == {5}
    disk.capacity = None
    world.run_until(is_migrated(host), within=100)


def test_a_block_that_it_finds_damaged_is_fetched_from_a_member(world):
    host, source = stopped_on_format_5(world)
    damage(host, records.BLOCKS, 3)
    host.restart()
    world.run_for(30)
    assert inside.replica(host.node.space()).state.base.holes
    source.restart()
    world.run_for(30)
    world.run_until(is_migrated(host), within=100)
    assert dict(sales_in(host.node.space()).items()) == some_sales(range(COUNT))
