"""psycopg's asyncio pool, with a check of each connection that it hands out.

Promise: the pool replaces broken connections, and ``connection()`` raises ``PoolTimeout`` if none is available in time.
"""

import asyncio
from contextlib import suppress

import psycopg
from common import check_recovery
from psycopg_pool import AsyncConnectionPool

from gossamer.sim import Postgres, World, scenario

# Without these settings, libpq notices a dead server only after two hours.
URL = "postgresql://postgres@db/postgres?connect_timeout=5&keepalives_idle=10&keepalives_interval=5"


async def query(answers: list) -> None:
    check = AsyncConnectionPool.check_connection
    async with AsyncConnectionPool(URL, min_size=2, timeout=5, check=check, open=False) as pool:
        while True:
            with suppress(psycopg.OperationalError):
                async with pool.connection() as first, pool.connection() as second:
                    assert first is not second
                    answers.append(await second.execute("SELECT 1"))
            await asyncio.sleep(2)


@scenario
def test_psycopg_pool(world: World) -> None:
    """After the faults, both connections of the pool work again."""
    answers = []
    world.host("db", Postgres())
    world.host("app", lambda: query(answers))
    check_recovery(world, answers)
