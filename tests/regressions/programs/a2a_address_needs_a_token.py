"""An agent's address takes calls by JSON-RPC. Unlike the well-known path of its card, it needs the token."""

import asyncio

import aiohttp

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway, Caller

TOKEN = "a-token-that-protects-nothing"
agent = Agent("writer")


@agent.capability("shout")
async def shout(text: str) -> str:
    return text.upper()


async def main() -> None:
    node = Node("desk", listen="127.0.0.1:0", discovery=False)
    async with node, A2AGateway(node, "127.0.0.1:0", tokens={TOKEN: Caller("ada")}) as gateway:
        node.add(agent)
        while not any(member.ready for member in node.agents()):
            await asyncio.sleep(0.1)
        for path in ("/", "/agents/writer", "/agents/writer/", "/agents/writer/skills/shout/"):
            url = gateway.url + path
            message = {"messageId": path, "role": "ROLE_USER", "parts": [{"text": "tea"}]}
            call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
            for method, body in (("GET", None), ("POST", call)):
                async with aiohttp.request(method, url, json=body) as response:
                    assert response.status == 401, response
            headers = {"A2A-Version": "1.0", "Authorization": f"Bearer {TOKEN}"}
            async with aiohttp.request("POST", url, json=call, headers=headers) as response:
                assert "TEA" in await response.text()


asyncio.run(main())
