"""In a replay, each call of ``draw_plan`` got the faults of all calls."""

import asyncio

from gossamer.sim import Nemesis, draw_plan, scenario


async def main() -> None:
    await asyncio.Future()


@scenario()
def periods(world) -> None:
    world.host("a", main, restart=True)
    world.host("b", main, restart=True)
    for _ in range(2):
        nemesis = Nemesis(world, draw_plan(world, 5, aimed=False))
        nemesis.run(5)
        nemesis.end()


for seed in range(5):
    outcome = periods.run(seed)
    assert periods.run(seed, plan=outcome.plan()).trace_hash == outcome.trace_hash, seed
