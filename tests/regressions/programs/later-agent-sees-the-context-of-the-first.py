"""A variable is set only while the first agent is added. The tasks of all agents must see it."""

import asyncio
from contextvars import ContextVar

from gossamer import Agent, Node, TaskContext

database = ContextVar("database", default=None)


async def which(ctx: TaskContext) -> str | None:
    return database.get()


async def main() -> list[str | None]:
    async with Node("server", listen="127.0.0.1:0", discovery=False) as node:
        token = database.set("orders")
        node.add(Agent("shop")).task("first")(which)
        database.reset(token)
        node.add(Agent("stock")).task("second")(which)
        return [await (await node.submit(name)) for name in ("first", "second")]


assert asyncio.run(main()) == ["orders", "orders"]
