"""The replay of a test with one call of ``draw_plan`` repeats its run."""

import asyncio

from gossamer.sim import Nemesis, draw_plan, scenario


async def main() -> None:
    await asyncio.Future()


@scenario()
def period(world) -> None:
    world.host("a", main, restart=True)
    world.host("b", main, restart=True)
    nemesis = Nemesis(world, draw_plan(world, 5, aimed=False))
    nemesis.run(5)
    nemesis.end()


for seed in range(5):
    outcome = period.run(seed)
    assert period.run(seed, plan=outcome.plan()).trace_hash == outcome.trace_hash, seed
