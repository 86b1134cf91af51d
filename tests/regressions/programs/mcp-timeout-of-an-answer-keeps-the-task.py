"""An npm client approves a task, and sends `notifications/cancelled` at its timeout."""

import asyncio

import httpx

from gossamer import Agent, Node, TaskContext
from gossamer.mcp import MCPGateway

agent = Agent("shop")
has_begun = asyncio.Event()
may_end = asyncio.Event()


async def ship() -> None:
    has_begun.set()
    await may_end.wait()


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.ask("Ship it?", returns=bool)
    await ctx.step("ship", ship)


async def main() -> None:
    async with asyncio.timeout(60), Node("shop", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node) as gateway, httpx.AsyncClient(timeout=60, trust_env=False) as http:
            http.headers["accept"] = "application/json, text/event-stream"

            def post(method: str, params: dict, **fields):
                return http.post(gateway.url, json={"jsonrpc": "2.0", "method": method, "params": params, **fields})

            hello = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "x", "version": "1"}}
            session = (await post("initialize", hello, id=0)).headers.get("mcp-session-id")
            if session:
                http.headers["mcp-session-id"] = session
            task = await node.submit("order")
            async for event in task.events():
                if event.state == "waiting_input":
                    break
            arguments = {"task": task.id, "question": "Ship it?", "answer": True}
            call = asyncio.create_task(post("tools/call", {"name": "answer_task", "arguments": arguments}, id=1))
            await has_begun.wait()
            await post("notifications/cancelled", {"requestId": 1})
            await asyncio.sleep(1)  # a wrong cancel would arrive meanwhile
            may_end.set()
            await task
            await call


asyncio.run(main())
