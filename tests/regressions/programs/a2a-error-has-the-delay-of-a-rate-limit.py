"""A capability meets a rate limit. Its A2A client finds the delay in the data of the error."""

import asyncio

import httpx

from gossamer import Agent, Node, RetryAfter
from gossamer.a2a import A2AGateway

MESSAGE = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "tea"}]}
REQUEST = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": MESSAGE}}
agent = Agent("model")


@agent.capability("ask")
async def ask(text: str) -> str:
    raise RetryAfter(30, shared=True)


async def main() -> dict:
    async with Node(listen="127.0.0.1:0", discovery=False) as node, A2AGateway(node) as gateway:
        node.add(agent)
        async with httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}, timeout=60) as http:
            return (await http.post("/", json=REQUEST)).json()["error"]


error = asyncio.run(main())
assert error["data"][0].get("metadata") == {"cause": "RATE_LIMITED", "retryAfterSeconds": "30"}, error
