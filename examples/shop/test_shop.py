"""A shop of FastAPI, PostgreSQL, Redis and a worker, under random faults. To find, shrink and show its bug:

    apt install postgresql redis-server gcc
    pip install fastapi uvicorn httpx asyncpg 'psycopg[binary]' redis
    gossamer sim swarm examples/shop/test_shop.py --seeds 100 --report shop.html

docs/tutorials/simulator-servers.md explains the report and the fix.
"""

import asyncio
from pathlib import Path

import httpx

from gossamer.sim import Nemesis, Postgres, Redis, World, draw_plan, scenario

HERE = Path(__file__).parent
ENVIRON = {
    "DATABASE_URL": "postgresql://postgres@db:5432/postgres",
    "REDIS_URL": "redis://queue:6379",
    "HOST": "0.0.0.0",
}
ORDERS = 10


async def customer(confirmed: list[str]) -> None:
    """Order once a second, and repeat each request until the shop confirms it."""
    async with httpx.AsyncClient(base_url="http://api:8000") as client:
        while len(confirmed) < ORDERS:
            await asyncio.sleep(1)
            order = f"order-{len(confirmed) + 1}"
            try:
                response = await client.put(f"/orders/{order}", params={"item": "teapot"})
            except httpx.TransportError:
                continue
            if response.is_success:
                confirmed.append(order)


@scenario(seeds=range(100))
def test_shop(world: World) -> None:
    """Every confirmed order is shipped."""
    postgres = Postgres(setup=(HERE / "schema.sql").read_text())
    queue = Redis(settings={"appendonly": "yes"})
    confirmed: list[str] = []
    world.host("customer", lambda: customer(confirmed))
    world.host("api", HERE / "api.py", environ=ENVIRON, restart=True)
    world.host("db", postgres)
    world.host("queue", queue)
    world.host("worker", HERE / "shipping.py", environ=ENVIRON, restart=True)

    nemesis = Nemesis(world, draw_plan(world, 10))
    nemesis.run(10)
    nemesis.end()
    world.run_until(lambda: len(confirmed) == ORDERS, within=120)  # the shop recovers
    world.run_until(lambda: queue.query("DBSIZE") == 0, within=120)  # the worker has nothing left to do

    shipped = [order for (order,) in postgres.query("SELECT id FROM orders WHERE shipped_at IS NOT NULL")]
    forgotten = [order for order in confirmed if order not in shipped]
    assert forgotten == []
