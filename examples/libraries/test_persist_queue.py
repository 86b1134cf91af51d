"""The file queue of persist-queue.

Promise: the README says that its queues "survive process crashes and restarts".
It does not mention power failures, so the faults here only end the process.
"""

import time

from common import inject_faults
from persistqueue import Queue

from gossamer.sim import World, scenario

JOB_COUNT = 30


def work(accepted: set, done: set) -> None:
    queue = Queue("jobs", chunksize=5, tempdir=".")
    while True:
        if (number := len(accepted)) < JOB_COUNT:
            queue.put(number)
            accepted.add(number)
        if queue.qsize() > (3 if number < JOB_COUNT else 0):
            done.add(queue.get())
            queue.task_done()
        time.sleep(0.3)


@scenario
def test_persist_queue(world: World) -> None:
    """Each accepted job runs."""
    accepted, done = set(), set()
    world.host("app", lambda: work(accepted, done), restart=True)
    inject_faults(world, classes=["kill", "sigterm"])
    world.run_until(lambda: len(done) == JOB_COUNT, within=60)
