"""``ready`` during the first fetch of a space, when the member that announced the data goes away."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import pytest

from gossamer import Node, SpaceNotReady
from gossamer.mesh.core.stored_members import has_data
from gossamer.mesh.state.base import records
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests import inside

BATCHES = 6
BYTES_PER_S = 60_000  # so a batch takes about a second
any_space = pytest.mark.parametrize("replicas", [None, 2])
any_device = pytest.mark.parametrize("options", [{}, {"data": None}], ids=["disk", "memory"])


def fill(world: World[Any], writer: SimNode[Any], replicas: int | None, prefix: str = "") -> set[str]:
    """Write data that cannot be compressed, and return its keys."""
    keys = [f"{prefix}{number}" for number in range(BATCHES)]
    for key in keys:
        writer.node.space("shop", replicas=replicas).register(key).set(Random(key).randbytes(BYTES_PER_S))
        world.run_for(0.5)
    return set(keys)


def begin_fetch(world: World[Any], replicas: int | None, count: int = 1, **options: Any) -> tuple[SimNode[Any], Any]:
    """Start a device on a slow link, and return it with its space once that has ``count`` keys."""
    world.bandwidth(BYTES_PER_S)
    [device] = world.spawn(names=["device"], **options)
    space = device.node.space("shop", replicas=replicas)
    world.run_until(lambda: len(space.live_keys()) >= count, within=60)
    assert len(space.live_keys()) < BATCHES
    return device, space


def lose(world: World[Any], announcer: SimNode[Any], device: SimNode[Any]) -> None:
    """The announcer crashes, and what it has sent no longer arrives."""
    world.partition([announcer], [device])
    announcer.crash()


def check_cut(seed: int) -> None:
    rng = Random(seed)
    replicas = rng.choice([None, 2])
    with World(seed) as world:
        [office] = world.spawn(1, **rng.choice([{}, {}, {"data": None}]))
        keys = fill(world, office, replicas)
        device, space = begin_fetch(world, replicas, rng.randint(1, 2), **rng.choice([{}, {"data": None}]))
        seen: list[set[str]] = []

        async def start_app(timeout: float | None) -> None:
            try:
                await space.ready(timeout)
            except SpaceNotReady:
                assert timeout is not None
            else:
                seen.append(set(space.live_keys()))

        calls = [world.start_in(device, start_app(None))]
        with world.partition([office], [device]):
            calls.append(world.start_in(device, start_app(rng.uniform(1, 20))))
            world.run_for(rng.uniform(1, 40))
            calls.append(world.start_in(device, start_app(None)))
        world.run_until(lambda: all(call.done() for call in calls), within=200)
        assert len(seen) >= 2
        assert all(found == keys for found in seen)


@pytest.mark.parametrize("seed", range(8))
def test_ready_returns_with_all_that_was_announced_or_raises(seed: int) -> None:
    check_cut(seed)


@any_space
@any_device
def test_a_dead_announcer_is_awaited_until_it_is_retired(replicas: int | None, options: dict[str, Any]) -> None:
    """The other member has only an old copy."""
    with World(1) as world:
        office, other = world.spawn(names=["office", "other"])
        office.node.space("shop", replicas=replicas)
        world.run_for(5)
        other.kill()
        fill(world, office, replicas)
        device, space = begin_fetch(world, replicas, **options)
        office_id = office.node.id
        lose(world, office, device)
        other.restart()
        with pytest.raises(SpaceNotReady, match="office"):
            world.run_in(device, space.ready(40))
        other.node.retire(office_id)
        world.run_in(device, space.ready(30))
        assert len(space.live_keys()) < BATCHES


@any_space
def test_another_member_delivers_what_a_dead_one_announced(replicas: int | None) -> None:
    with World(1) as world:
        office, other = world.spawn(2)
        keys = fill(world, office, replicas)
        world.run_for(5)
        other.kill()
        device, space = begin_fetch(world, replicas)
        lose(world, office, device)
        with pytest.raises(SpaceNotReady):
            world.run_in(device, space.ready(15))
        other.restart()
        world.run_in(device, space.ready(120))
        assert set(space.live_keys()) == keys


@any_space
def test_a_dead_announcer_without_a_disk_is_awaited_only_for_its_lease(replicas: int | None) -> None:
    with World(1) as world:
        [script] = world.spawn(1, data=None)
        fill(world, script, replicas)
        device, space = begin_fetch(world, replicas)
        lose(world, script, device)
        with pytest.raises(SpaceNotReady):
            world.run_in(device, space.ready(30))
        world.run_in(device, space.ready(None), within=120)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_device_that_has_fetched_the_space_before_is_ready_offline(restarts: bool) -> None:
    with World(1) as world:
        office, device = world.spawn(2)
        office.node.space("shop").register("old").set(1)
        world.run_for(5)
        with world.partition([office], [device]):
            world.run_for(15)
            fill(world, office, None)
            if restarts:
                device.kill()
                device.restart()
            world.bandwidth(BYTES_PER_S)
        space = device.node.space("shop")
        world.run_until(lambda: len(space.live_keys()) > 1, within=90)
        with world.partition([office], [device]):
            world.run_in(device, space.ready(20))
            assert len(space.live_keys()) <= BATCHES


def test_own_writes_do_not_end_the_first_fetch() -> None:
    with World(1) as world:
        [office] = world.spawn(1)
        fill(world, office, None)
        with world.partition([office], ["device"]):
            [device] = world.spawn(names=["device"])
            space = device.node.space("shop")
            space.defaults({"tax": 19})
            world.run_in(device, space.ready())
            world.bandwidth(BYTES_PER_S)
        world.run_until(lambda: len(space.live_keys()) > 1, within=90)
        with world.partition([office], [device]), pytest.raises(SpaceNotReady):
            world.run_in(device, space.ready(20))


def test_a_first_fetch_continues_after_a_restart_and_ends_once() -> None:
    def is_ready_when_cut_at(count: int) -> bool:
        space = device.node.space("shop")
        world.run_until(lambda: len(space.live_keys()) >= count, within=120)
        with world.partition([office], [device]):
            try:
                world.run_in(device, space.ready(20))
            except SpaceNotReady:
                return False
        return True

    with World(1) as world:
        [office] = world.spawn(1)
        fill(world, office, None)
        device, _ = begin_fetch(world, None)
        with world.partition([office], [device]):
            world.run_for(1)
            device.kill()
            device.restart()
            with pytest.raises(SpaceNotReady):
                world.run_in(device, device.node.space("shop").ready(20))
        assert not is_ready_when_cut_at(len(device.node.space("shop").live_keys()) + 1)
        world.run_in(device, device.node.space("shop").ready(120))
        world.run_for(1)
        device.kill()
        fill(world, office, None, prefix="later")
        device.restart()
        assert is_ready_when_cut_at(BATCHES + 1)
        assert len(device.node.space("shop").live_keys()) < 2 * BATCHES


@pytest.mark.parametrize("before", ["nothing", "ready", "ready in another space", "ready and dropped"])
def test_only_a_space_that_was_ready_starts_offline_after_an_interrupted_fetch(before: str) -> None:
    with World(1) as world:
        office, device = world.spawn(2)
        device.node.space("shop").counter("sales").increment()
        world.run_for(5)
        if before != "nothing":
            world.run_in(device, device.node.space("shop2" if "another" in before else "shop").ready())
        if "dropped" in before:
            world.run_in(office, office.node.drop_space("shop"))
        world.run_for(5)
        marks = {key for _, key, _ in device.machine.disk.intact()}
        assert (records.ready_key("shop") in marks) == (before == "ready")
        device.crash()
        fill(world, office, None)
        world.bandwidth(BYTES_PER_S)
        device.restart()
        world.run_until(lambda: "0" in device.node.space("shop").live_keys(), within=90)
        lose(world, office, device)
        with pytest.raises(SpaceNotReady):  # this run knows what was announced
            world.run_in(device, device.node.space("shop").ready(20))
        for _ in range(2):
            device.crash()
            device.restart()
            space = device.node.space("shop")
            if before == "ready":
                world.run_in(device, space.ready(20))
            else:
                with pytest.raises(SpaceNotReady):
                    world.run_in(device, space.ready(20))
            replica = inside.replica(space)
            assert replica.services.network.is_unfinished(replica.name), "the command would export it as complete"


def test_a_node_that_was_only_ready_has_no_data_that_pairing_would_merge(tmp_path: Path) -> None:
    with Node("till", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.space().ready()
    assert not has_data(tmp_path)
