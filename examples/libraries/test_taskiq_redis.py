"""taskiq's broker on Redis streams.

Promise: the README says that the other brokers lose the message of a killed worker, and that this
one has acknowledgements, and is therefore suitable where durability is required.
"""

from jobs import Jobs, quiet_redis
from taskiq.api import run_receiver_task
from taskiq_redis import RedisStreamBroker

from gossamer.sim import World, scenario


async def connect(jobs: Jobs) -> RedisStreamBroker:
    broker = RedisStreamBroker("redis://db", idle_timeout=5000, unacknowledged_lock_timeout=5, xread_block=4000)

    @broker.task("job")
    async def job(number: int) -> None:
        await jobs.run_async(number)

    await broker.startup()
    return broker


async def work(jobs: Jobs) -> None:
    await run_receiver_task(await connect(jobs))


async def produce(jobs: Jobs) -> None:
    broker = await connect(jobs)
    await jobs.submit_async(broker.find_task("job").kiq)


@scenario
def test_taskiq_redis(world: World) -> None:
    """Each accepted job runs."""
    jobs = Jobs()
    world.tolerate(Exception)
    world.host("db", quiet_redis())
    world.host("worker", lambda: work(jobs), restart=True)
    world.host("app", lambda: produce(jobs), restart=True)
    jobs.check(world)
