"""An app creates its node at import, and sets a context variable before it starts the node.
Handlers of other members' requests must see the variable."""

import asyncio
from contextvars import ContextVar

from gossamer import Node

OPTIONS = {"secret": "a secret for this program", "listen": "127.0.0.1:0", "discovery": False}
database = ContextVar("database", default=None)
server = Node("server", **OPTIONS)


@server.on("which")
async def which(request) -> str | None:
    return database.get()


async def main() -> str | None:
    database.set("orders")
    async with server, Node("app", bootstrap=server.addresses, **OPTIONS) as app:
        await app.wait_for_members(2, timeout=30)
        return await app.request("server", "which")


assert asyncio.run(main()) == "orders"
