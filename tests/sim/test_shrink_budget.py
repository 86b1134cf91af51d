"""A run of a real stack takes seconds, so the first few runs of the shrinker must count."""

import asyncio

from gossamer.sim import Nemesis, draw_plan, scenario
from sim.base.plan import Plan
from sim.tools.shrink import Shrinker


@scenario()
def restarts(world):
    starts = []

    async def app():
        starts.append(world.now)
        for _ in range(1000):
            await asyncio.sleep(0.5)

    world.host("app", app)
    world.host("migrate", lambda: None)
    nemesis = Nemesis(world, draw_plan(world, 10, classes=["crash"]))
    nemesis.run(10)
    nemesis.end()
    assert len(starts) < 3


def test_one_run_removes_all_faults_that_never_struck():
    missed = 0
    for seed in range(10):
        plan = restarts.run(seed).plan()
        if plan.broke is None:
            continue
        aimed = [fault for fault in plan.faults if fault.is_aimed]
        struck = [fault for fault in aimed if fault.length]
        missed += len(aimed) - len(struck)
        shrunk = Shrinker(restarts, Plan(seed=seed), runs_max=len(struck) + 3).run()
        assert all(fault.length for fault in shrunk.plan.faults if fault.is_aimed)
    assert missed
