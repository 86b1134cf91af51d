"""OpenStack's tooz, with its Redis driver.

Promise: the docstring of ``heartbeat`` says that it keeps a member alive and in its group.
"""

import time

import tooz.drivers.redis
from common import inject_faults
from jobs import NETWORK_FAULTS, quiet_redis

from gossamer.sim import World, scenario

URL = "redis://db:6379?timeout=60&socket_timeout=2"


def join(name: bytes, members: list) -> None:
    coordinator = tooz.coordination.get_coordinator(URL, name)
    coordinator.start(start_heart=True)
    coordinator.join_group_create(b"workers")
    members.extend(coordinator.get_members(b"workers").get())
    time.sleep(3600)


@scenario
def test_tooz(world: World) -> None:
    """A member stays in its group through network faults that are shorter than its timeout."""
    members = []
    world.host("db", quiet_redis())
    world.host("first", lambda: join(b"first", []))
    world.run_for(28)  # a heartbeat is due after 30 s
    inject_faults(world, classes=NETWORK_FAULTS)
    world.run_for(120)
    world.host("second", lambda: join(b"second", members))
    world.run_for(5)
    assert sorted(members) == [b"first", b"second"]
