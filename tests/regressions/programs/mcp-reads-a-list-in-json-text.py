"""Some MCP clients send a list or an object as JSON text. The gateway reads it, as the official SDK's server does."""

import asyncio
import logging
import sys

from mcp import Client
from mcp.server.mcpserver import MCPServer
from pydantic import BaseModel

from gossamer import Agent, Node
from gossamer.mcp import MCPGateway


class Person(BaseModel):
    name: str


async def total(numbers: list[int]) -> str:
    return str(sum(numbers))


async def greet(person: Person, note: str) -> str:
    return f"{person.name} {note}"


CALLS = [("total", {"numbers": "[1, 2]"}), ("greet", {"person": '{"name": "Ada"}', "note": "[1]"})]


async def answers(server):
    async with Client(server) as client:
        return [(await client.call_tool(*call)).content[0].text for call in CALLS]


async def main():
    official, agent = MCPServer("tools"), Agent("tools")
    logging.disable(logging.CRITICAL)
    for function in (total, greet):
        official.tool()(function)
        agent.capability(function.__name__)(function)
    expected = await answers(official)
    assert expected == ["3", "Ada [1]"], expected
    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        async with MCPGateway(node, "127.0.0.1:18001"):
            return expected, await answers("http://127.0.0.1:18001/mcp")


expected, got = asyncio.run(main())
if got != expected:
    sys.exit(f"the SDK's server answers {expected}, and the gateway refuses: {got[0]:.120}")
