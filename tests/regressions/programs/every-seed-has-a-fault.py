"""An app that offers no target must still meet a fault with each seed."""

import asyncio

from gossamer.sim import Nemesis, World, draw_plan


async def main() -> None:
    await asyncio.Future()


for seed in range(10):
    with World(seed=seed) as world:
        world.host("app", main)
        world.run_for(1)
        nemesis = Nemesis(world, draw_plan(world, 10))
        nemesis.run(10)
        nemesis.end()
        assert any(fault.fired for fault in world.faults), seed
