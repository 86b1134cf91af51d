"""The moving window of limits. It uses valkey's client, since it does not support redis-py 8.

Promise: the README says that this strategy allows at most the given number of requests in a window.
"""

import time

import limits
from common import RECOVERY_S, inject_faults
from jobs import FAULTS, quiet_redis

from gossamer.sim import World, scenario


def request(answers: list) -> None:
    storage = limits.storage.storage_from_string("valkey://db", socket_timeout=2)
    limiter = limits.strategies.MovingWindowRateLimiter(storage)
    while True:
        answers.append(limiter.hit(limits.parse("10 per hour"), "user"))
        time.sleep(1)


@scenario
def test_limits(world: World) -> None:
    """Two clients together stay within the limit."""
    answers = []
    world.host("db", quiet_redis())
    for name in ("first", "second"):
        world.host(name, lambda: request(answers), restart=True)
    inject_faults(world, classes=FAULTS)
    before = len(answers)
    world.run_until(lambda: len(answers) > before + 10, within=RECOVERY_S)
    assert 0 < answers.count(True) <= 10
