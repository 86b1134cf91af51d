"""A question with a list of choices reaches the user of an MCP client as a form."""

import asyncio
from typing import Literal

from mcp import Client
from mcp.types import ElicitResult

from gossamer import Agent, Node, TaskContext
from gossamer.mcp import MCPGateway

agent = Agent("shop")


@agent.task("order")
async def order(ctx: TaskContext) -> str:
    return " and ".join(await ctx.ask("With what?", returns=list[Literal["milk", "sugar", "lemon"]]))


async def fill(context, params) -> ElicitResult:
    return ElicitResult(action="accept", content={"answer": ["milk", "sugar"]})


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, Client(gateway.url, elicitation_callback=fill) as client:
            result = await client.call_tool("order")
    assert result.content[0].text == "milk and sugar", result


asyncio.run(main())
