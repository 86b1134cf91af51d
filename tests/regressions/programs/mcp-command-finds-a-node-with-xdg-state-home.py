"""MCP clients pass on few variables. `gossamer mcp` still finds a node that runs with XDG_STATE_HOME."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

from mcp import Client, StdioServerParameters

os.environ["HOME"] = str(Path("home").resolve())
os.environ["XDG_STATE_HOME"] = str(Path("state").resolve())
Path("hello.py").write_text("""
from gossamer import Agent
agent = Agent("greeter")

@agent.capability("hello")
async def hello() -> str:
    return "hi"
""")
GOSSAMER = ["-m", "gossamer"]


async def tools(*options: str) -> list[str]:
    kept = {name: os.environ[name] for name in ["PYTHONPATH"] if name in os.environ}
    command = StdioServerParameters(command=sys.executable, args=[*GOSSAMER, "mcp", *options], env=kept)
    async with Client(command) as client:
        return [tool.name for tool in (await client.list_tools()).tools]


arguments = ["run", "hello.py", "ann", "--listen", "127.0.0.1:0", "--no-discovery"]
with subprocess.Popen([sys.executable, *GOSSAMER, *arguments], stdout=subprocess.PIPE, text=True) as node:
    try:
        assert any(line.startswith("ready") for line in node.stdout)
        assert asyncio.run(tools()) == ["hello"]
        assert asyncio.run(tools("--data", "ann")) == ["hello"]
    finally:
        node.terminate()
