"""DataDog/datadogpy#370: ThreadStats has no lock, so counts are lost when threads report at once. Nothing is sent: the
reporter is a list.
"""

import collections.abc
import concurrent.futures
import time

from gossamer.sim import scenario
from tests.sim.history.parts import under_faults


class Reporter(list):
    flush_metrics = list.extend


def app():
    collections.Iterable = collections.abc.Iterable  # this old release needs it
    from datadog import ThreadStats

    stats = ThreadStats()
    stats.start(flush_in_thread=False)
    stats.reporter = Reporter()

    def handle(name):
        stats.increment(name)

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        while True:
            list(pool.map(handle, ["orders"] * 4))
            stats.flush(float("inf"))
            total = round(sum(metric["points"][0][1] * metric["interval"] for metric in stats.reporter))
            assert total == 4, f"counts were lost: {total} of 4"
            stats.reporter.clear()
            time.sleep(0.5)


@scenario
def workload(world):
    world.host("app", __file__, reload=["datadog"])  # threads switch only in the app's own packages
    under_faults(world)


if __name__ == "__main__":
    app()
