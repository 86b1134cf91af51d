"""A host whose faults the test has removed from the plan keeps running, and the run ends on time."""

import asyncio

from gossamer.sim import Nemesis, World, draw_plan

starts = []


async def main() -> None:
    starts.append("checker")
    await asyncio.Future()


for seed in range(10):
    starts.clear()
    with World(seed=seed) as world:
        world.host("checker", main)
        world.host("other")
        world.run_for(1)
        plan = draw_plan(world, 10, ["kill"])
        plan[:] = [fault for fault in plan if "checker" not in fault.parameters]
        nemesis = Nemesis(world, plan)
        nemesis.run(10)
        assert world.now < 11.5, seed
        nemesis.end()
        assert starts == ["checker"], seed
