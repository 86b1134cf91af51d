"""dogpile.cache with a distributed lock in Redis.

Promise: the docstrings say that ``get_or_create`` replaces an expired value, and that a lock
expires after ``lock_timeout``.
"""

import time

from common import RECOVERY_S, inject_faults
from dogpile.cache import make_region
from jobs import FAULTS, quiet_redis

from gossamer.sim import World, scenario

OPTIONS = {
    "host": "db",
    "socket_timeout": 2,
    "distributed_lock": True,
    "lock_timeout": 5,
    "lock_sleep": 1,
}


def read(versions: list, received: list) -> None:
    def load() -> str:
        time.sleep(0.5)
        return versions[-1]

    region = make_region().configure("dogpile.cache.redis", expiration_time=2, arguments=OPTIONS)
    while True:
        received.append(region.get_or_create("page", load))
        time.sleep(1.5)


@scenario
def test_dogpile(world: World) -> None:
    """After the faults, both clients see a new version of a page."""
    versions = ["old"]
    first = []
    second = []
    world.host("db", quiet_redis())
    world.host("first", lambda: read(versions, first), restart=True)
    world.host("second", lambda: read(versions, second), restart=True)
    inject_faults(world, classes=FAULTS)
    versions.append("new")
    world.run_until(lambda: "new" in first and "new" in second, within=RECOVERY_S)
