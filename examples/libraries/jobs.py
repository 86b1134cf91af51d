"""What the scenarios of queues, locks and schedulers share."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from common import RECOVERY_S, inject_faults

from gossamer.sim import Redis, World

# Leases and schedules assume that clocks do not jump, so these faults leave the clocks alone.
# They also leave out pauses, which make a run several times as long.
NETWORK_FAULTS = ["partition", "one_way", "flapping", "clog", "loss", "latency", "reset", "stall"]
FAULTS = [*NETWORK_FAULTS, "crash", "kill", "sigterm"]
JOB_COUNT = 8


def quiet_redis() -> Redis:
    """A durable Redis. One timer tick a second instead of ten makes a seed cheaper."""
    return Redis(settings={"appendonly": "yes", "hz": 1})


class Jobs:
    """Numbered jobs. The test owns this record, so it survives the crashes of the programs."""

    def __init__(self) -> None:
        self.accepted = set()
        self.done = set()

    def submit(self, enqueue: Callable[[int], object]) -> None:
        while (number := len(self.accepted)) < JOB_COUNT:
            enqueue(number)
            self.accepted.add(number)
            time.sleep(1)
        time.sleep(3600)

    async def submit_async(self, enqueue: Callable[[int], Awaitable]) -> None:
        while (number := len(self.accepted)) < JOB_COUNT:
            await asyncio.wait_for(enqueue(number), 5)
            self.accepted.add(number)
            await asyncio.sleep(1)
        await asyncio.sleep(3600)

    def run(self, number: int) -> None:
        time.sleep(0.3)
        self.done.add(number)

    async def run_async(self, number: int) -> None:
        await asyncio.sleep(0.3)
        self.done.add(number)

    def check(self, world: World) -> None:
        """Check that each job that the queue has accepted runs at least once, despite faults."""
        world.run_until(lambda: len(self.done) > 0, within=30)
        inject_faults(world, classes=FAULTS)
        world.run_until(lambda: len(self.accepted) == JOB_COUNT, within=RECOVERY_S)
        world.run_until(lambda: self.done == self.accepted, within=RECOVERY_S)
