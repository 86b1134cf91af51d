"""Nodes that stop in order, for good, right after another fault: those that stay can finish every task."""

from __future__ import annotations

from random import Random

import pytest

from sim import SimNode, World
from sim.scenarios.split import everybody_sees_everybody
from tests.mesh.tasks.support import Shop, start


@pytest.mark.parametrize("seed", [0, 2, 6])
def test_a_scale_down_right_after_a_freeze(seed: int) -> None:
    """The node that thaws finds its links closed one by one, and what it relays over the last of them is lost."""
    rng = Random(seed)
    with World(seed, latency=(0.0005, rng.choice([0.001, 0.02, 0.1]))) as world:
        nodes = start(world, 4, Shop(exclusive=rng.random() < 0.5))
        frozen, accepted, submits = rng.choice(nodes), [], []

        async def submit(node: SimNode) -> None:
            accepted.append(await node.node.submit("order", {"steps": rng.randrange(3), "asks": True}))

        for _ in range(8):
            submits.append(world.start_in(node := rng.choice(nodes), submit(node)))
            world.run_for(rng.choice([0.0, 0.002, 0.02]))
        frozen.pause(rng.uniform(2, 9))
        world.run_until(lambda: frozen.answers)
        world.run_until(everybody_sees_everybody, 30)
        world.run_until(lambda: all(each.done() for each in submits), 30)
        world.run_for(rng.choice([0.0, 0.05, 0.5]))
        rng.shuffle(nodes)
        stops = [each.begin_stop() for each in nodes[2:]]
        world.run_until(lambda: all(each.done() for each in stops), 90)
        assert [world.run_in(nodes[0], finish(nodes[0], each.id), 100) for each in accepted] == ["pay"] * 8


async def finish(node: SimNode, id: str) -> str:
    task = node.node.task(id)
    async for event in task.events():
        if event.question:
            await task.answer(True)
            break
    return await task
