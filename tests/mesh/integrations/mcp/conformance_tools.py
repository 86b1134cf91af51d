"""The tools that the MCP conformance suite calls, behind a gateway. The suite needs Node 22.

    python -m tests.mesh.integrations.mcp.conformance_tools 9998
    npx @modelcontextprotocol/conformance@0.1.16 server --url http://127.0.0.1:9998/mcp --suite all

Tools for logging, sampling and forms with titled choices are left out, since the gateway offers none of them.
docs/reference/gateways.md has the result.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Any, Literal

from gossamer import Agent, Call, Part, TaskContext
from gossamer.mesh.integrations.gateway.base.external_functions import add_function
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.mesh.integrations.gateway.agents import two_nodes

PAUSE_S = 0.05  # between two reports of progress, as the suite asks
PICTURE = Part(raw=b"\x89PNG\r\n\x1a\n", media_type="image/png")
FILE = Part(raw=b"This is an embedded resource content.", media_type="text/plain", filename="resource.txt")
TEXT = {"type": "string"}
SCHEMA = {
    "$schema": "https://json-schema.org/draft/2020-12/schema",
    "$defs": {"address": {"type": "object", "properties": {"street": TEXT, "city": TEXT}}},
    "type": "object",
    "properties": {"name": TEXT, "address": {"$ref": "#/$defs/address"}},
    "additionalProperties": False,
}

agent = Agent("kit")


@dataclass
class Account:
    username: str
    email: str


@dataclass
class Defaults:
    name: str = "John Doe"
    age: int = 30
    score: float = 95.5
    status: Literal["active", "inactive", "pending"] = "active"
    verified: bool = True


@agent.capability("test_simple_text")
async def simple_text() -> str:
    """Return a text."""
    return "This is a simple text response for testing."


@agent.capability("test_image_content")
async def image() -> Part:
    """Return a picture."""
    return PICTURE


@agent.capability("test_audio_content")
async def audio() -> Part:
    """Return a sound."""
    return Part(raw=b"RIFF\x04\0\0\0WAVE", media_type="audio/wav")


@agent.capability("test_embedded_resource")
async def resource() -> Part:
    """Return a file."""
    return FILE


@agent.capability("test_multiple_content_types")
async def mixed() -> list[Part]:
    """Return a text, a picture and a file."""
    return [Part(text="Multiple content types test:"), PICTURE, FILE]


@agent.capability("test_error_handling")
async def fail() -> None:
    """Fail."""
    raise ValueError("This tool intentionally returns an error for testing")


@agent.capability("test_tool_with_progress")
async def progress() -> AsyncGenerator[int]:
    """Report progress three times."""
    for percent in (0, 50, 100):
        yield percent
        await asyncio.sleep(PAUSE_S)


async def echo(arguments: dict[str, Any], _: Call) -> dict[str, Any]:
    return arguments


# The suite wants this schema to the letter. Only an imported tool brings its own, so it is added like one.
add_function(agent, "json_schema_2020_12_tool", echo, description="Return the arguments.", schema=SCHEMA)


@agent.task("test_elicitation")
async def ask(message: str, ctx: TaskContext) -> str:
    """Ask for two texts."""
    return f"User response: {await ctx.ask(message, returns=Account)}"


@agent.task("test_elicitation_sep1034_defaults")
async def ask_with_defaults(ctx: TaskContext) -> str:
    """Ask for fields that have defaults."""
    return f"Elicitation completed: {await ctx.ask('Who are you?', returns=Defaults)}"


async def serve(port: int) -> None:
    async with two_nodes(agent) as (_, other), MCPGateway(other, f"127.0.0.1:{port}") as gateway:
        print(gateway.url, flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
