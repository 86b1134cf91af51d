"""Nodes that stop in order, for good, right after another fault: those that stay can finish every task."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.extensions.tasks.support import Shop, start


@pytest.mark.parametrize("seed", [0, 2, 6])
def test_a_scale_down_right_after_a_freeze(seed: int) -> None:
    """The node that thaws finds its links closed one by one, and what it relays over the last of them is lost."""
    rng = Random(seed)
    with World(seed, latency=(0.0005, rng.choice([0.001, 0.02, 0.1]))) as world:
        nodes = start(world, 4, Shop(exclusive=rng.random() < 0.5))
        frozen = rng.choice(nodes)
        accepted = []
        submits = []

        async def submit(node: SimNode) -> None:
            accepted.append(await node.node.submit("order", {"steps": rng.randrange(3), "asks": True}))

        for _ in range(8):
            node = rng.choice(nodes)
            submits.append(world.start_in(node, submit(node)))
            world.run_for(rng.choice([0.0, 0.002, 0.02]))
        frozen.pause(rng.uniform(2, 9))
        world.run_until(lambda: frozen.answers)
        world.run_until(everybody_sees_everybody, 30)
        world.run_until(lambda: all(submission.done() for submission in submits), 30)
        world.run_for(rng.choice([0.0, 0.05, 0.5]))
        rng.shuffle(nodes)
        stops = [node.begin_stop() for node in nodes[2:]]
        world.run_until(lambda: all(stop.done() for stop in stops), 90)
        assert [world.run_in(nodes[0], finish(nodes[0], task.id), 100) for task in accepted] == ["pay"] * 8


async def finish(node: SimNode, id: str) -> str:
    task = node.node.task(id)
    async for event in task.events():
        if event.question:
            await task.answer(True)
            break
    return await task
