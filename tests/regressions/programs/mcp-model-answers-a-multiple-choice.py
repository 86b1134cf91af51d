"""An MCP client without forms answers a question with a list of choices through `answer_task`."""

import asyncio
import json
from typing import Literal

from mcp import Client

from gossamer import Agent, Node, TaskContext
from gossamer.mcp import MCPGateway

agent = Agent("shop")


@agent.task("order")
async def order(ctx: TaskContext) -> str:
    return " and ".join(await ctx.ask("With what?", returns=list[Literal["milk", "sugar", "lemon"]]))


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, Client(gateway.url) as client:
            asked = (await client.call_tool("order")).content[0].text
            arguments = json.loads(asked[asked.index("{") :])
            result = await client.call_tool("answer_task", arguments | {"answer": ["milk", "sugar"]})
    assert result.content[0].text == "milk and sugar", result


asyncio.run(main())
