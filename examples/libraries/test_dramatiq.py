"""dramatiq with its Redis broker.

Promise: "Message Persistence" in its manual says that after a failure of power or of the network,
the messages that a worker had pulled are eventually delivered again.
"""

import threading

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from jobs import Jobs, quiet_redis

from gossamer.sim import World, scenario


def declare_actor(jobs: Jobs) -> dramatiq.Actor:
    # By default, only one command in a thousand looks for dead workers. Here, each one does.
    broker = RedisBroker(url="redis://db", heartbeat_timeout=10_000, maintenance_chance=1_000_000)
    return dramatiq.actor(jobs.run, broker=broker)


def work(jobs: Jobs) -> None:
    dramatiq.Worker(declare_actor(jobs).broker, worker_threads=1, worker_timeout=5000).start()
    threading.Event().wait()


@scenario
def test_dramatiq(world: World) -> None:
    """Each accepted job runs."""
    jobs = Jobs()
    world.host("db", quiet_redis())
    world.host("worker", lambda: work(jobs), restart=True)
    world.host("app", lambda: jobs.submit(declare_actor(jobs).send), restart=True)
    jobs.check(world)
