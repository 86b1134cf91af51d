"""A slow capability sends progress, so that its MCP client does not give up."""

import asyncio

from mcp import Client

from gossamer import Agent, Node
from gossamer.mcp import MCPGateway

agent = Agent("shop")
has_progress = asyncio.Event()


@agent.capability("think")
async def think() -> None:
    await asyncio.wait_for(has_progress.wait(), 20)


async def on_progress(progress, total, message) -> None:
    has_progress.set()


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, Client(gateway.url) as client:
            await client.call_tool("think", progress_callback=on_progress)
    assert has_progress.is_set(), "the call was silent"


asyncio.run(main())
