"""The programs of test_distributed.py.

They have a module of their own so that each start loads Dask anew. It keeps addresses and locks in globals.
"""

import time

import dask
from distributed import Client, Scheduler, Worker

dask.config.set(
    {
        "distributed.scheduler.allowed-failures": 1000,
        "distributed.scheduler.worker-ttl": "20s",
        # These make a run cheaper.
        "distributed.admin.system-monitor.interval": "10s",
        "distributed.admin.tick.interval": "1s",
        "distributed.worker.profile.enabled": False,
    }
)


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
    async with Worker("scheduler:8786", nthreads=1, memory_limit=0) as worker:
        await worker.finished()
