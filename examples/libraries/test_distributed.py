"""Dask's distributed scheduler.

Promise: "Resilience" in its manual says that the tasks and results of a lost worker are computed
again. It promises nothing for a lost scheduler or client, so their machine stays up.
"""

from functools import partial

from common import RECOVERY_S
from dask_cluster import schedule, work
from jobs import FAULTS, NETWORK_FAULTS

from gossamer.sim import Nemesis, World, draw_plan, scenario


@scenario
def test_distributed(world: World) -> None:
    """The computation in progress ends, with the right result."""
    totals = []
    world.host("scheduler", partial(schedule, totals))
    world.host("first", work, restart=True)
    world.host("second", work, restart=True)
    world.run_until(lambda: len(totals) > 0, within=30)
    plan = [
        fault
        for fault in draw_plan(world, 10, FAULTS)
        if fault.kind in NETWORK_FAULTS or fault.parameters[0] != "scheduler"
    ]
    nemesis = Nemesis(world, plan)
    nemesis.run(10)
    nemesis.end()
    count = len(totals)
    world.run_until(lambda: len(totals) > count + 1, within=RECOVERY_S)
    assert set(totals) == {55}
