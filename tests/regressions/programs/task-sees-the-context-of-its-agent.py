"""A task sees the context variables with which its agent was added, whichever member has submitted it."""

import asyncio
from contextvars import ContextVar

from gossamer import Agent, Node, TaskContext

OPTIONS = {"secret": "a secret for this program", "listen": "127.0.0.1:0", "discovery": False}
database = ContextVar("database", default=None)
agent = Agent("shop")


@agent.task("which")
async def which(ctx: TaskContext) -> str | None:
    return database.get()


async def main() -> set[str | None]:
    async with Node("server", **OPTIONS) as server, Node("app", bootstrap=server.addresses, **OPTIONS) as app:
        await app.wait_for_members(2, timeout=30)
        database.set("orders")
        server.add(agent)
        database.set("that of the submitter")
        return {await (await node.submit("which")) for node in (server, app) for _ in range(12)}


assert asyncio.run(main()) == {"orders"}
