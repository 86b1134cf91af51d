"""The handler of a durable message to the node itself reads a context variable of its caller."""

import asyncio
from contextvars import ContextVar

from gossamer import Node

database = ContextVar("database", default="none")


async def main() -> None:
    seen = asyncio.Queue()
    async with Node("app", open=True, listen="127.0.0.1:0", discovery=False) as node:
        node.on_message(lambda message: seen.put_nowait(database.get()))
        database.set("pool")
        await node.send("app", "job", durable=True)
        assert await seen.get() == "pool"


asyncio.run(main())
