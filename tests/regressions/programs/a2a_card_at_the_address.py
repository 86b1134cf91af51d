"""The A2A client for Go asks for the card at the agent's address itself. On 0.5 it gets the status 405."""

import asyncio

import aiohttp

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway

agent = Agent("writer")


@agent.capability("shout")
async def shout(text: str) -> str:
    return text.upper()


async def main() -> None:
    node = Node("desk", listen="127.0.0.1:0", discovery=False)
    async with node, A2AGateway(node, "127.0.0.1:0") as gateway:
        node.add(agent)
        while not any(member.ready for member in node.agents()):
            await asyncio.sleep(0.1)
        for path in ("/", "/agents/writer", "/agents/writer/", "/agents/writer/skills/shout/"):
            async with aiohttp.request("GET", gateway.url + path, raise_for_status=True) as response:
                card = await response.json()
            assert [skill["name"] for skill in card["skills"]] == ["shout"], card


asyncio.run(main())
