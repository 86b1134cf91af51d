"""Simulated disks under a toy program: power cuts, lies, rot and an empty disk."""

from __future__ import annotations

import pytest

from gossamer.sim.node import Disks
from gossamer.sim.world import World
from tests.sim.toy import pair


@pytest.mark.parametrize("seed", range(10))
def test_what_was_durable_survives_and_the_rest_is_lost_kept_or_torn(seed: int) -> None:
    with World(seed) as world:
        a, _ = pair(world, beat_s=1e6)
        for each in range(30):
            a.node.say(b"ping %d" % each)
            world.run_for(0.0007)
        durable = a.node.durable
        a.crash()
        a.restart()
        broken = a.node.storage.damaged()
        assert durable <= a.node.durable <= 30
        assert len(broken) <= 30 - durable
        assert [raw for raw, _ in a.node.storage.scan("log", b"")] == sorted(
            raw for raw, _ in a.node.storage.scan("log", b"")
        )


def test_power_cuts_do_lose_keep_and_tear() -> None:
    fates: dict[str, int] = {}
    for seed in range(12):
        with World(seed) as world:
            a, _ = pair(world, beat_s=1e6)
            for each in range(10):
                a.node.say(b"ping %d" % each)
            while not a.process.offloaded:
                world.run_for(0.0002)
            a.crash()
            for name, count in world.stats["machines"].items():
                fates[name] = fates.get(name, 0) + count
    assert fates["disk.lost"] and fates["disk.kept"] and fates["disk.torn"], fates


@pytest.mark.parametrize("disk", ["drawn", "torn"])
def test_only_a_power_cut_that_is_asked_to_tear_leaves_a_damaged_record(disk: Disks) -> None:
    torn = damaged = 0
    for seed in range(12):
        with World(seed) as world:
            a, _ = pair(world, beat_s=1e6)
            for each in range(10):
                a.node.say(b"ping %d" % each)
            while not a.process.offloaded:
                world.run_for(0.0002)
            a.crash(disk)
            a.restart()
            torn += world.stats["machines"].get("disk.torn", 0)
            damaged += len(a.node.storage.damaged())
    assert torn
    assert bool(damaged) == (disk == "torn")


def test_a_lying_disk_loses_what_it_called_durable() -> None:
    with World(13) as world:
        a, _ = pair(world, beat_s=1e6)
        a.node.say(b"ping 0")
        world.run_for(0.1)
        with a.lying_disk():
            a.node.say(b"ping 1")
            world.run_for(0.1)
            assert a.node.durable == 2
            a.crash()
        a.restart()
        assert a.node.durable == 1


def test_a_wiped_disk_is_empty_and_rot_is_found() -> None:
    with World(14) as world:
        a, _ = pair(world, beat_s=1e6)
        for each in range(3):
            a.node.say(b"ping %d" % each)
        world.run_for(0.1)
        assert a.rot(1) == 1
        assert len(a.node.storage.damaged()) == 1 and len(list(a.node.storage.scan("log", b""))) == 2
        a.crash(disk="wiped")
        a.restart()
        assert a.node.durable == 0
