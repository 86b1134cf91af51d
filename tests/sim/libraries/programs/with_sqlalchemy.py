"""Async SQLAlchemy on aiosqlite, with two writers whose transactions keep a sum at zero."""

import asyncio

from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

engine = create_async_engine("sqlite+aiosqlite:///ledger.db")


async def write(cents):
    while True:
        async with engine.begin() as db:
            for amount in (cents, -cents):
                await db.execute(text("INSERT INTO entry VALUES (:cents)"), {"cents": amount})
            assert await db.scalar(text("SELECT sum(cents) FROM entry")) == 0
        print("answered")
        await asyncio.sleep(0.5)


async def main():
    async with engine.begin() as db:
        await db.execute(text("CREATE TABLE IF NOT EXISTS entry (cents)"))
    await asyncio.gather(write(3), write(5))


asyncio.run(main())
