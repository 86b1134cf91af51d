"""tox-dev/filelock#136: the timeout uses the wall clock, so it expires at once when that clock is set."""

import threading
import time

import filelock

from gossamer.sim import scenario
from tests.sim.history.parts import under_faults


def app():
    def work():
        while True:
            began = time.monotonic()
            try:
                with filelock.FileLock("report.lock", timeout=10):
                    time.sleep(0.5)
            except filelock.Timeout:
                assert time.monotonic() - began > 9, "gave up early"
            time.sleep(0.2)

    for _ in range(2):
        threading.Thread(target=work).start()


@scenario
def workload(world):
    world.host("app", app)
    under_faults(world)
