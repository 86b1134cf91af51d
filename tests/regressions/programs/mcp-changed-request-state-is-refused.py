"""An MCP client sends a filled form with a `requestState` that was changed. The gateway must refuse it."""

import asyncio
import json
from contextlib import suppress

from mcp import Client, MCPError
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
            state = json.dumps(json.loads(state) | {"number": 0})
            result = None
            with suppress(MCPError):
                result = await client.session.call_tool("order", request_state=state, input_responses={"answer": YES})
    assert result is None, result


asyncio.run(main())
