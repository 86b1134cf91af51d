"""An MCP client of protocol 2025-11-25 stops a task by closing the connection, with or without a session."""

import asyncio

import httpx

from gossamer import Agent, Node, TaskContext
from gossamer.mcp import MCPGateway

agent = Agent("shop")
has_begun = asyncio.Event()
has_ended = asyncio.Event()


async def ship() -> None:
    has_begun.set()
    try:
        await asyncio.Event().wait()
    finally:
        has_ended.set()


@agent.task("order")
async def order(ctx: TaskContext) -> None:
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
            for id, uses_session in enumerate((False, True), 1):
                if session and uses_session:
                    http.headers["mcp-session-id"] = session
                has_begun.clear()
                has_ended.clear()
                call = asyncio.create_task(post("tools/call", {"name": "order"}, id=id))
                await has_begun.wait()
                call.cancel()
                await has_ended.wait()


asyncio.run(main())
