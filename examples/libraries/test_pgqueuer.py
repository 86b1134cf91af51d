"""PgQueuer on asyncpg.

Promise: "Reliability Model" in its manual says that jobs are not lost, and that a job with a stale
heartbeat runs again.
"""

from datetime import timedelta

import asyncpg
from jobs import Jobs
from pgqueuer import AsyncpgDriver, Job, PgQueuer, Queries

from gossamer.sim import Postgres, World, scenario


async def connect() -> AsyncpgDriver:
    connection = await asyncpg.connect("postgresql://postgres@db", timeout=5, command_timeout=5)
    return AsyncpgDriver(connection)


async def install() -> None:
    await Queries(await connect()).install()


async def work(jobs: Jobs) -> None:
    queuer = PgQueuer(await connect())

    @queuer.entrypoint("job")
    async def run(job: Job) -> None:
        await jobs.run_async(int(job.payload))

    timeout = timedelta(seconds=5)
    await queuer.run(timeout, heartbeat_timeout=timeout, shutdown_on_listener_failure=True)


async def produce(jobs: Jobs) -> None:
    queries = Queries(await connect())
    await jobs.submit_async(lambda number: queries.enqueue("job", b"%d" % number))


@scenario
def test_pgqueuer(world: World) -> None:
    """Each accepted job runs."""
    jobs = Jobs()
    world.tolerate(Exception)
    world.host("db", Postgres(settings={"tcp_keepalives_idle": 10}))
    world.run(install())
    world.host("worker", lambda: work(jobs), restart=True)
    world.host("app", lambda: produce(jobs), restart=True)
    jobs.check(world)
