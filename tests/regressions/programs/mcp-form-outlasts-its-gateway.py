"""The gateway restarts while a user fills in a form. The answer counts."""

import asyncio

from mcp import Client
from mcp.types import ElicitResult

from gossamer import Agent, Node, TaskContext
from gossamer.mcp import MCPGateway

agent = Agent("shop")
YES = ElicitResult(action="accept", content={"answer": True})


@agent.task("order")
async def order(ctx: TaskContext) -> str:
    return "shipped" if await ctx.ask("Sure?", returns=bool) else "dropped"


async def fill(context, params) -> ElicitResult:
    return YES


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, Client(gateway.url, elicitation_callback=fill) as client:
            state = (await client.session.call_tool("order", allow_input_required=True)).request_state
        async with MCPGateway(node) as gateway, Client(gateway.url, elicitation_callback=fill) as client:
            result = await client.session.call_tool("order", request_state=state, input_responses={"answer": YES})
    assert result.content[0].text == "shipped", result


asyncio.run(main())
