"""A web app keeps the tenant in a context variable, and calls an agent on its own node. One call alone sees its tenant.
Concurrent calls must each see their own tenant, or none, but never that of another request."""

import asyncio
import sys
from contextvars import ContextVar

from gossamer import Agent, Node

tenant = ContextVar("tenant", default=None)
agent = Agent("invoices")


@agent.capability("whose")
async def whose() -> str | None:
    return tenant.get()


async def web_request(node: Node, name: str):
    tenant.set(name)
    return name, await node.call("whose")


async def main():
    async with Node("web", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        while not any(each.ready for each in node.agents("whose")):
            await asyncio.sleep(0.05)
        return dict(await asyncio.gather(*(web_request(node, name) for name in ("north", "south", "west"))))


seen = asyncio.run(main())
is_wrong = any(value not in (name, None) for name, value in seen.items())
print("wrong:" if is_wrong else "right:", f"the tenant that each tenant's call saw: {seen}")
sys.exit(is_wrong)
