"""The shop's API stores each order in PostgreSQL, and queues it in Redis for the worker. It has one bug."""

import os
from contextlib import asynccontextmanager

import asyncpg
import uvicorn
from fastapi import FastAPI
from redis.asyncio import Redis

queue = Redis.from_url(os.environ["REDIS_URL"], socket_timeout=5)


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with queue, asyncpg.create_pool(os.environ["DATABASE_URL"], min_size=0, command_timeout=5) as app.state.db:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order}")
async def place_order(order: str, item: str):
    """The customer chooses the order's id, so that a request can be repeated."""
    insert = "INSERT INTO orders (id, item) VALUES ($1, $2) ON CONFLICT DO NOTHING RETURNING true"
    is_new = await app.state.db.fetchval(insert, order, item)
    if is_new:
        await queue.rpush("to ship", order)
    return {"confirmed": order}


if __name__ == "__main__":
    uvicorn.run(app, host=os.environ.get("HOST", "127.0.0.1"), port=int(os.environ.get("PORT", 8000)), log_config=None)
