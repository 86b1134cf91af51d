"""An MCP client joins the progress messages of a stream that pauses for longer than a heartbeat."""

import asyncio
from collections.abc import AsyncGenerator

from mcp import Client

from gossamer import Agent, Node
from gossamer.mcp import MCPGateway

agent = Agent("shop")
messages = []


@agent.capability("write")
async def write() -> AsyncGenerator[str]:
    yield "hello "
    await asyncio.sleep(5.5)
    yield "world"


async def on_progress(progress, total, message) -> None:
    messages.append(message)


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, Client(gateway.url) as client:
            await client.call_tool("write", progress_callback=on_progress)
    assert "".join(messages) == "hello world", messages


asyncio.run(main())
