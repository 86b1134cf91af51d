"""kombu, the messaging library of Celery, with its Redis transport.

Promise: the transport's docstring says that it emulates the acknowledgements of AMQP, and that it
recovers abandoned messages after ``visibility_timeout``.
"""

from contextlib import suppress

import kombu.transport.redis
from jobs import Jobs, quiet_redis

from gossamer.sim import World, scenario

OPTIONS = {
    "polling_interval": 4,
    "socket_timeout": 5,
    "socket_connect_timeout": 5,
    "visibility_timeout": 5,
    "unacked_mutex_expire": 5,
    "unacked_restore_throttle": 1,
}


def open_queue():
    return kombu.Connection("redis://db", transport_options=OPTIONS).SimpleQueue("jobs")


def work(jobs: Jobs) -> None:
    queue = open_queue()
    while True:
        with suppress(queue.Empty):
            message = queue.get(timeout=8)
            jobs.run(message.payload)
            message.ack()
        queue.channel.qos.restore_visible(interval=1)  # Celery's event loop does this on a timer


@scenario
def test_kombu(world: World) -> None:
    """Each accepted message is processed."""
    jobs = Jobs()
    world.host("db", quiet_redis())
    world.host("worker", lambda: work(jobs), restart=True)
    world.host("app", lambda: jobs.submit(open_queue().put), restart=True)
    jobs.check(world)
