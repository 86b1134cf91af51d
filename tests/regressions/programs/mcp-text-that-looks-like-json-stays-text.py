"""A parameter that takes text, or anything, gets a text unchanged. Text that is no list is refused for a list."""

import asyncio
import logging
from typing import Any

from mcp import Client

from gossamer import Agent, Node
from gossamer.mcp import MCPGateway

logging.disable(logging.CRITICAL)
agent = Agent("tools")


@agent.capability("show")
async def show(text: str, either: list[int] | str, anything: Any, numbers: list[int]) -> str:
    return repr((text, either, anything))


async def main():
    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node, "127.0.0.1:18001"), Client("http://127.0.0.1:18001/mcp") as client:
            given = {"text": "[1]", "either": "[2]", "anything": "{}", "numbers": [1]}
            assert (await client.call_tool("show", given)).content[0].text == "('[1]', '[2]', '{}')"
            assert (await client.call_tool("show", given | {"numbers": "one"})).is_error


asyncio.run(main())
