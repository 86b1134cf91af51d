"""Dask's distributed scheduler.

Promise: "Resilience" in its manual says that the tasks and results of a lost worker are computed
again. It promises nothing for a lost scheduler or client, so their machine stays up.
"""

import socket
import time

import dask
from common import RECOVERY_S
from distributed import Client, Scheduler, Worker
from jobs import FAULTS, NETWORK_FAULTS

from gossamer.sim import Nemesis, World, draw_plan, scenario

SETTINGS = {
    "distributed.scheduler.allowed-failures": 1000,
    "distributed.scheduler.worker-ttl": "20s",
    # These make a run cheaper.
    "distributed.admin.system-monitor.interval": "10s",
    "distributed.admin.tick.interval": "1s",
    "distributed.worker.profile.enabled": False,
}


def square(number: int) -> int:
    time.sleep(0.3)
    return number * number


async def schedule(totals: list) -> None:
    async with (
        Scheduler(host="0.0.0.0", port=8786, dashboard_address=None),
        Client("127.0.0.1:8786", asynchronous=True) as client,
    ):
        while True:
            squares = client.map(square, range(6), pure=False)
            totals.append(await client.submit(sum, squares))


async def work() -> None:
    # Without `host`, Dask remembers its address in a global, which the simulated machines share.
    host = socket.gethostname()
    async with Worker("scheduler:8786", host=host, nthreads=1, memory_limit=0) as worker:
        await worker.finished()


@scenario
def test_distributed(world: World) -> None:
    """The computation in progress ends, with the right result."""
    totals = []
    with dask.config.set(SETTINGS):
        world.host("scheduler", lambda: schedule(totals))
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
