"""Java's A2A client offers an upgrade to HTTP/2 on http:// URLs. A server may ignore that, but must read the body."""

import asyncio

import httpx

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway

OFFER = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAMAAABk"}
agent = Agent("greeter")


@agent.capability("greet")
async def greet(text: str) -> str:
    return "hello " + text


async def main() -> None:
    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        await node.call("greet", {"text": "tea"})
        async with A2AGateway(node) as gateway, httpx.AsyncClient(timeout=60, trust_env=False) as http:
            message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "tea"}]}
            body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
            response = await http.post(gateway.url, json=body, headers={"A2A-Version": "1.0", **OFFER})
            assert "hello tea" in response.text, response.text


asyncio.run(main())
