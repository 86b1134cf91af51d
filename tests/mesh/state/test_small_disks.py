"""What a compaction frees and writes, on simulated disks of a limited size."""

from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from random import Random

import pytest

from gossamer import MeshError, NodeConfig, StateConfig, StorageFault
from gossamer.mesh.state.base import records
from gossamer.sim import World, converged
from tests import inside

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 200))]
CONFIG = NodeConfig(state=StateConfig(fold_bytes=64 << 10, absent_log_bytes_max=32 << 10))
VOLUME_BYTES = 1 << 20


@dataclass
class Scan:
    image: bytes
    views: int = 0


def scans_of(member):
    return member.node.table("scans", Scan)


def loaded(world, member, rng, count=240):
    expected = {rng.randbytes(4).hex(): Scan(rng.randbytes(2000)) for _ in range(count)}
    scans_of(member).update(expected)
    world.run_for(10)
    return expected


def fill(member):
    """Leave less than the headroom of a volume on which one commit can replace about a sixth of the table."""
    disk = member.machine.disk
    disk.capacity = VOLUME_BYTES
    disk.foreign_bytes = VOLUME_BYTES - disk.size() - 40_000


def delete(world, member, ids):
    for id in ids:
        del scans_of(member)[id]
    world.run(member.node.space().flush())


def count_deltas(tables):
    return sum(len(directory.get(records.DELTAS, ())) for directory in tables.values())


@pytest.fixture
def copies(monkeypatch):
    """Start to copy a member's disk after each commit."""

    def begin(member):
        disk = member.machine.disk
        commit = disk.commit
        taken = []

        def commit_and_copy(*arguments):
            commit(*arguments)
            taken.append(disk.copy())

        monkeypatch.setattr(disk, "commit", commit_and_copy)
        return taken

    return begin


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS)
def test_scattered_deletes_free_a_full_disk_even_if_the_power_fails_after_any_commit(seed, copies):
    rng = Random(seed)
    with World(seed=seed) as world:
        (logger,) = world.spawn(1, config=CONFIG)
        before = loaded(world, logger, rng)
        share = rng.uniform(0.3, 0.6)
        after = {id: scan for id, scan in before.items() if rng.random() > share}
        fill(logger)
        disk = logger.machine.disk
        size_max = disk.size() - 0.8 * 2000 * (len(before) - len(after))
        taken = copies(logger)
        delete(world, logger, sorted(before.keys() - after.keys()))
        world.run_for(10)
        assert disk.size() < size_max
        partly_expanded = [tables for tables in taken if count_deltas(tables)]
        # In a third of the seeds, the deletes free enough room to expand all deltas in one commit.
        assert len({*map(count_deltas, partly_expanded)}) >= (2 if seed == 0 else 1)

        for tables in partly_expanded:
            logger.crash("lost")
            disk.restore(tables)
            logger.restart()
            assert dict(scans_of(logger).items()) == after
            world.run_for(10)
            assert dict(scans_of(logger).items()) == after
            assert disk.size() < size_max and not count_deltas(disk.copy())


@pytest.mark.usefixtures("small_blocks")
def test_a_peer_repairs_the_deltas_of_a_damaged_block(copies):
    with World(seed=1) as world:
        office, kiosk = world.spawn(2, config=CONFIG)
        expected = loaded(world, office, Random(1))
        fill(kiosk)
        taken = copies(kiosk)
        doomed = sorted(expected)[::2]
        delete(world, office, doomed)
        world.run_for(60)
        kiosk.crash("lost")
        kiosk.machine.disk.restore(max(taken, key=count_deltas))
        assert count_deltas(kiosk.machine.disk.copy()) and kiosk.rot(10**6, lambda table, key: table != records.BLOCKS)
        kiosk.machine.disk.capacity = None
        kiosk.restart()
        world.run_for(120)
        assert dict(scans_of(kiosk).items()) == {id: expected[id] for id in expected.keys() - doomed}


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.slow
@pytest.mark.parametrize("has_random_ids", [False, True])
def test_a_log_that_is_longer_than_one_commit_is_compacted_in_parts(has_random_ids):
    rng = Random(1)
    never = NodeConfig(state=StateConfig(fold_bytes=1 << 30, fold_frames=1 << 20))
    with World(seed=1) as world:
        (logger,) = world.spawn(1, config=CONFIG)
        expected = loaded(world, logger, rng, count=100)
        logger.stop()
        logger.restart(config=never)
        for batch in range(140):
            ids = [rng.randbytes(4).hex() if has_random_ids else f"z{batch:06}{number}" for number in range(2)]
            added = {id: Scan(rng.randbytes(10_000)) for id in ids}
            scans_of(logger).update(added)
            world.run(logger.node.space().flush())
            expected |= added
        disk = logger.machine.disk
        disk.capacity = 8 << 20
        disk.foreign_bytes = disk.capacity - disk.size() - 200_000
        doomed = sorted(expected)[::2]
        with suppress(MeshError):  # the flush may give up first, and the deletes then still wait
            delete(world, logger, doomed)
        world.run_for(60)
        assert disk.size() < 1_800_000
        logger.crash("lost")
        logger.restart()
        assert dict(scans_of(logger).items()) == {id: expected[id] for id in expected.keys() - doomed}


@pytest.mark.usefixtures("small_blocks")
def test_a_fast_writer_with_random_ids_fills_a_disk_that_deletes_can_still_free():
    """The disk is full before the other member has reported on any frame."""
    rng = Random(1)
    with World(seed=1) as world:
        _, logger = world.spawn(2)
        world.run_for(5)
        logger.machine.disk.capacity = 2 << 20
        ids = []

        async def write() -> None:
            added = {rng.randbytes(8).hex(): Scan(rng.randbytes(4000)) for _ in range(5)}
            scans_of(logger).update(added)
            await logger.node.space().flush()
            ids.extend(added)

        with pytest.raises(MeshError, match="full"):
            while True:
                world.run_in(logger, write())
        assert len(ids) > 350
        delete(world, logger, ids[: len(ids) // 4])
        world.run_for(20)
        for _ in range(15):
            world.run_in(logger, write())
        world.run_until(converged, within=60)


@pytest.mark.usefixtures("small_blocks")
def test_a_program_can_delete_as_soon_as_its_flush_has_failed():
    with World(seed=1) as world:
        (logger,) = world.spawn(1, config=CONFIG)
        expected = loaded(world, logger, Random(1))
        fill(logger)

        async def write_or_make_room():
            scans = scans_of(logger)
            scans["new"] = Scan(bytes(50_000))
            with pytest.raises(MeshError, match="full"):
                await logger.node.space().flush()
            for id in sorted(expected)[:100]:
                del scans[id]
            await logger.node.space().flush()

        world.run_in(logger, write_or_make_room())
        assert set(scans_of(logger)) == set(sorted(expected)[100:])


def test_a_member_that_stores_nothing_does_not_delay_compaction_and_catches_up():
    rng = Random(1)
    with World(seed=1) as world:
        office, kiosk = world.spawn(2, config=CONFIG)
        world.run_for(5)
        with kiosk.failing_disk():
            for _ in range(60):
                office.node.register("camera").set(rng.randbytes(20_000))
                world.run_for(1)
            assert office.machine.disk.size() < 200_000
        world.run_until(converged, within=60)
        world.run(office.node.space().confirm("all", timeout=60), within=61)


@pytest.mark.usefixtures("small_blocks")
def test_scattered_edits_do_not_rewrite_a_table_but_deleted_records_do():
    with World(seed=1) as world:
        (office,) = world.spawn(1, config=NodeConfig(state=StateConfig(fold_bytes=64 << 10, fold_frames=32)))
        expected = loaded(world, office, Random(1))

        def blocks():
            return {key for table, key, _ in office.machine.disk.intact() if table == records.BLOCKS}

        before = blocks()
        for id in sorted(expected)[::4]:
            with scans_of(office).edit(id) as scan:
                scan.views += 1
            world.run_for(0.1)
        world.run_for(10)
        assert blocks() == before
        with office.node.space().transaction():
            for id in sorted(expected)[10:]:
                del scans_of(office)[id]
        world.run_for(10)
        assert office.machine.disk.size() < 60_000


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("is_partitioned", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_deletes_of_the_member_that_has_filled_a_disk_free_it_whenever_they_arrive(seed, is_partitioned):
    rng = Random(seed)
    config = NodeConfig(state=replace(CONFIG.state, retry_min_s=0.01, retry_max_s=rng.choice([0.02, 1])))
    with World(seed=seed) as world:
        office, kiosk = world.spawn(2, config=config)
        kiosk.machine.disk.capacity = VOLUME_BYTES
        world.run_for(5)
        written = {}
        for _ in range(30):
            batch = {f"{len(written) + number:03}": Scan(rng.randbytes(5000)) for number in range(8)}
            scans_of(office).update(batch)
            written |= batch
            world.run_for(rng.uniform(0, 0.1))

        async def write() -> bool:
            with suppress(MeshError):
                kiosk.node.register("note").set(rng.randbytes(20_000))
                await kiosk.node.space().flush()
                return True
            return False

        world.run_for(rng.uniform(1, 20))
        assert not world.run_in(kiosk, write())
        if rng.random() < 0.5:
            kiosk.stop()
            kiosk.restart()
            world.run_for(rng.choice([0, 0, 1]))
        doomed = sorted(written)[5:]
        rng.shuffle(doomed)
        # After the partition the kiosk needs a snapshot, while frames that do not fit still wait for its disk.
        with world.partition([office], [kiosk]) if is_partitioned else nullcontext():
            for id in doomed:
                del scans_of(office)[id]
                if rng.random() < 0.05:
                    world.run_for(rng.choice([0.001, 0.02, 0.3]))
                    world.run_in(kiosk, write())
            world.run_for(20)
        world.run_until(lambda: kiosk.machine.disk.size() < VOLUME_BYTES // 2, within=120)
        world.run_for(5)
        assert world.run_in(kiosk, write())
        assert dict(scans_of(kiosk).items()) == {id: written[id] for id in sorted(written)[:5]}


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("remedy", ["deletes", "a larger volume"])
@pytest.mark.parametrize("seed", SEEDS[:9])
def test_a_snapshot_that_does_not_fit_is_fetched_about_once_a_minute_until_it_does(seed, remedy):
    rng = Random(seed)
    with World(seed=seed) as world:
        office, kiosk = world.spawn(2, config=CONFIG)
        kiosk.machine.disk.capacity = VOLUME_BYTES
        world.run_for(5)
        written = {}

        def write(batches):
            for _ in range(batches):
                batch = {f"{len(written) + number:03}": Scan(rng.randbytes(5000)) for number in range(8)}
                scans_of(office).update(batch)
                written.update(batch)
                world.run_for(rng.uniform(0, 0.1))

        write(30)
        world.run_for(20)
        with world.partition([office], [kiosk]):
            write(10)
            world.run_for(60)
        world.run_for(rng.uniform(30, 90))

        traffic = inside.dialer(office.node).traffic
        sent = traffic.sent
        world.run_for(300)
        assert traffic.sent - sent < 7 * len(written) * 5000
        assert len(scans_of(kiosk)) < len(written)

        if remedy == "deletes":
            doomed = sorted(written)[5:]
            delete(world, office, doomed)
            written = {id: scan for id, scan in written.items() if id not in doomed}
        else:
            kiosk.machine.disk.capacity *= 10
        world.run_until(lambda: len(scans_of(kiosk)) == len(written), within=120)
        assert dict(scans_of(kiosk).items()) == written


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS[:17])
def test_a_member_that_can_store_only_its_own_writes_gets_the_deletes_that_make_a_space_fit(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        office, kiosk = world.spawn(2, config=CONFIG)
        kiosk.machine.disk.capacity = VOLUME_BYTES
        written = loaded(world, office, rng, count=rng.randint(10, 100))
        kiosk.stop()
        written |= loaded(world, office, rng, count=700)
        world.run_for(60)
        kiosk.restart()
        world.run_for(10)
        assert len(scans_of(kiosk)) < len(written)
        kept = dict(rng.sample(sorted(written.items()), 10))
        delete(world, office, sorted(written.keys() - kept.keys()))

        acknowledged = set()
        pause_s = rng.uniform(1, 5)
        for beat in range(round(120 / pause_s)):
            with suppress(MeshError):
                kiosk.node.map("beats")[str(beat)] = True
                world.run_in(kiosk, kiosk.node.space().flush())
                acknowledged.add(str(beat))
            world.run_for(pause_s)
        assert dict(scans_of(kiosk).items()) == kept
        assert acknowledged
        assert acknowledged <= set(office.node.map("beats"))


def test_a_base_whose_commit_fails_leaves_the_description_of_the_old_one(monkeypatch):
    """The size decides when the next compaction is due, and how much it may write."""
    with World(seed=1) as world:
        (logger,) = world.spawn(1, config=CONFIG)
        base = inside.replica(logger.node.space()).state.base
        before = base.size, base.unpaged_size, base.signature
        commit = logger.machine.disk.commit
        refused = []

        def refuse_bases(storage, puts, deletes):
            if any(table == records.BASE for table, _, _ in puts):
                refused.append(puts)
                raise StorageFault("input/output error")
            commit(storage, puts, deletes)

        monkeypatch.setattr(logger.machine.disk, "commit", refuse_bases)
        logger.node.register("camera").set(Random(1).randbytes(100_000))
        world.run_until(lambda: refused and base.is_free, within=60)
        assert (base.size, base.unpaged_size, base.signature) == before


@pytest.mark.usefixtures("small_blocks")
def test_a_full_disk_accepts_small_writes_after_a_compaction_that_frees_nothing():
    """After a restart, the first write that does not fit makes the node write its unchanged base again."""
    with World(seed=1) as world:
        (logger,) = world.spawn(1, config=CONFIG)
        loaded(world, logger, Random(1))
        logger.node.register("logo").set(Random(1).randbytes(15_000))
        world.run_for(10)
        fill(logger)
        for _ in range(2):
            logger.stop()
            logger.restart()
            scans_of(logger)["large"] = Scan(bytes(50_000))
            with pytest.raises(MeshError, match="full"):
                world.run(logger.node.space().flush())
            world.run_for(60)
        logger.node.counter("starts").increment()
        world.run(logger.node.space().flush())
