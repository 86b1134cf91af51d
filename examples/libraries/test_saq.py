"""SAQ on Redis.

Promise: the README lists "sweeping stuck jobs" and a "heartbeat monitor for abandoned jobs", and a
job is attempted up to ``retries`` times.
"""

from jobs import Jobs, quiet_redis
from saq import Queue, Worker

from gossamer.sim import World, scenario


async def work(jobs: Jobs) -> None:
    async def run(context: dict, number: int) -> None:
        await jobs.run_async(number)

    queue = Queue.from_url("redis://db")
    await Worker(queue, [("run", run)], concurrency=2, timers={"sweep": 5}).start()


async def produce(jobs: Jobs) -> None:
    queue = Queue.from_url("redis://db")
    await jobs.submit_async(lambda number: queue.enqueue("run", number=number, retries=100))


@scenario
def test_saq(world: World) -> None:
    """Each accepted job runs."""
    jobs = Jobs()
    world.tolerate(Exception)
    world.host("db", quiet_redis())
    world.host("worker", lambda: work(jobs), restart=True)
    world.host("app", lambda: produce(jobs), restart=True)
    jobs.check(world)
