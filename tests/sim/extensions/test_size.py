"""Large meshes and churn. The full sizes run with `make soak`."""

from __future__ import annotations

import asyncio
from pathlib import Path
from xml.etree import ElementTree

import pytest

from bench import size as bench
from gossamer import Agent, Node
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.world import World
from tests.mesh.messaging.test_routes import FEW_LINKS
from tests.sim.scenarios import find
from tests.sim.scenarios.size import (
    check_calm,
    check_halves,
    check_mass_failure,
    cost_of,
    idle_cost,
    is_one_mesh,
    living,
    settle,
    worker,
)

SPARSE = NodeConfig(stack=FEW_LINKS)


def dials(world: World, seconds: float) -> int:
    paths = [world.network.path(one.machine, other.machine) for one in living(world) for other in world.nodes]
    before = sum(each.dials for each in paths)
    world.run_for(seconds)
    return sum(each.dials for each in paths) - before


def test_nodes_that_joined_at_one_address_stop_dialling_it() -> None:
    """It evicted them, and they came back each second."""
    with World(0) as world:
        (first,) = world.spawn(1, config=SPARSE, discovery=False)
        world.spawn(9, config=SPARSE, discovery=False, bootstrap=first.node.members()[0].addresses)
        world.run_for(8.0)
        assert is_one_mesh(world)
        assert dials(world, 4.0) == 0


@pytest.mark.slow
def test_members_that_failed_with_all_their_neighbours_are_found_and_then_cost_little() -> None:
    with World(0) as world:
        world.spawn(35, config=SPARSE)
        world.run_for(4.0)
        check_mass_failure(world)
        world.run_for(2.0)
        assert dials(world, 5.0) <= 5.0 * 8 * len(living(world))
        assert idle_cost(world, 5.0).frames > 4, "it probes as often as any small mesh"
        check_halves(world)


def test_a_new_node_does_not_wait_for_members_without_a_disk_that_ended_long_ago() -> None:
    async def write(node: Node) -> None:
        node.counter("n").increment()
        await node.space().confirm("all", timeout=5.0)

    with World(0) as world:
        world.spawn(1)
        pods = world.spawn(3, data=None)
        world.run_for(1.0)
        for each in pods:
            each.kill()
        world.run_for(70.0)
        (new,) = world.spawn()
        world.run_for(1.0)
        world.run_in(new, write(new.node))


def test_of_many_providers_a_node_calls_few_unless_it_needs_more() -> None:
    def agent(name: str) -> Agent:
        made = Agent(name)

        @made.capability("name")
        async def answer() -> str:
            await asyncio.sleep(0.01)
            return name

        return made

    async def call(node: Node) -> None:
        assert len({await node.call("name") for _ in range(60)}) <= 16
        assert len({*await asyncio.gather(*(node.call("name") for _ in range(50)))}) == 50

    async def add(node: Node) -> None:
        for number in range(35):
            node.add(agent(f"{node.name}-{number}"))

    with World(0) as world:
        for each in world.spawn(2):
            world.run_in(each, add(each.node))
        world.run_for(2.0)
        world.run_in(each, call(each.node))


@pytest.mark.soak
@pytest.mark.large
@pytest.mark.parametrize("seed", range(2))
def test_the_first_tasks_of_a_mesh_cost_little_more_if_it_is_larger(seed: int) -> None:
    def frames_per_task(nodes: int) -> float:
        with World(seed, share=[worker.__module__]) as world:
            world.spawn(nodes, program=worker)
            settle(world)
            return cost_of(world, lambda: check_calm(world, calls=0, tasks=nodes // 2)).frames / (nodes // 2)

    assert frames_per_task(150) < 2 * frames_per_task(50)


def test_the_bench_draws_what_it_has_counted(tmp_path: Path) -> None:
    with World(0) as world:
        world.share(worker.__module__)
        world.spawn(10, program=bench.worker)
        world.run_for(2.0)
        costs = dict(bench.measure(world))
    assert costs[bench.REPEATED].frames == 2 and costs[bench.EVERYWHERE].frames >= 9
    bench.write_plots({what: {10: cost} for what, cost in costs.items()}, tmp_path)
    assert f"{costs[bench.REPEATED].bytes:,}" in ElementTree.parse(tmp_path / "size-bytes.svg").getroot().itertext()


@pytest.mark.soak
@pytest.mark.large
@pytest.mark.timeout(0)
@pytest.mark.parametrize(("name", "seed"), [*(("mass-failure", each) for each in range(4)), ("thousand", 0)])
def test_the_full_size_holds(name: str, seed: int) -> None:
    find(name)(seed)
