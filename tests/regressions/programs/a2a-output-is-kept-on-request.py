"""A task streams its answer with `ctx.emit`, and returns it. An A2A client shows the artifact `output`, as 0.4's manual
describes it. On 0.4 it shows the answer. With `keep_output=True` it must do so again."""

import asyncio
import sys

import aiohttp

from gossamer import Agent, Node, TaskContext
from gossamer.a2a import A2AGateway

agent = Agent("writer")


@agent.task("write")
async def write(ctx: TaskContext, text: str) -> str:
    for word in ("hello ", text):
        ctx.emit(word)
    return f"hello {text}"


async def main() -> str:
    node = Node("desk", listen="127.0.0.1:0", discovery=False)
    async with node, A2AGateway(node, "127.0.0.1:0", keep_output=True) as gateway:
        node.add(agent)
        while not any(each.ready for each in node.agents()):
            await asyncio.sleep(0.1)
        body = {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "world"}]}}
        url = f"{gateway.url.rstrip('/')}/message:send"
        async with aiohttp.request("POST", url, json=body, headers={"A2A-Version": "1.0"}) as response:
            artifacts = (await response.json())["task"]["artifacts"]
    return "".join(part.get("text", "") for each in artifacts if each["name"] == "output" for part in each["parts"])


if (shown := asyncio.run(main())) != "hello world":
    sys.exit(f"the client shows {shown!r}")
