"""peter-wangxu/persist-queue#61: an item that was taken but not acknowledged is never delivered again after a kill."""

import contextlib
import random
import time

import persistqueue

from gossamer.sim import scenario
from tests.sim.history.parts import under_faults


def app(accepted, done):
    queue = persistqueue.SQLiteAckQueue("jobs")
    while True:
        if len(accepted) < 20:
            job = random.random()
            queue.put(job)
            accepted.add(job)
        with contextlib.suppress(persistqueue.Empty):
            job = queue.get(block=False)
            time.sleep(0.1)
            done.add(job)
            queue.ack(job)
        time.sleep(0.3)


@scenario
def workload(world):
    accepted = set()
    done = set()
    world.host("app", lambda: app(accepted, done))
    under_faults(world)

    def all_are_done():
        return accepted <= done

    world.run_until(all_are_done, within=60)
