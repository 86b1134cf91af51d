"""APScheduler with its Redis job store.

Promise: the README says that an interval job runs at even intervals. The scheduler's docstring says
that it retries if the job store raises an exception while it gets the due jobs.
"""

import time

from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from common import RECOVERY_S, inject_faults
from jobs import FAULTS, quiet_redis

from gossamer.sim import World, scenario


def schedule(runs: list) -> None:
    scheduler = BackgroundScheduler(jobstores={"default": RedisJobStore(host="db")}, timezone="UTC")
    scheduler.add_listener(runs.append, EVENT_JOB_EXECUTED)
    scheduler.add_job("time:time", "interval", seconds=1, id="tick", replace_existing=True)
    scheduler.start()
    while scheduler.running:
        time.sleep(10)


@scenario
def test_apscheduler(world: World) -> None:
    """After the faults, the job runs again."""
    runs = []
    world.tolerate(Exception)
    world.host("db", quiet_redis())
    world.host("app", lambda: schedule(runs), restart=True)
    world.run_until(lambda: len(runs) > 0, within=30)
    inject_faults(world, classes=FAULTS)
    runs.clear()
    world.run_until(lambda: len(runs) > 1, within=RECOVERY_S)
