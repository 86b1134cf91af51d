"""A second connection subscribes to the task of a capability that streams, as A2A allows for any open task."""

import asyncio
import json
from collections.abc import AsyncGenerator

import httpx

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway

agent = Agent("writer")
is_followed = asyncio.Event()


@agent.capability("write")
async def write(text: str) -> AsyncGenerator[str]:
    await is_followed.wait()
    yield text


def events_of(response):
    return (json.loads(line[5:]) async for line in response.aiter_lines() if line.startswith("data:"))


async def main() -> None:
    async with (
        Node("desk", listen="127.0.0.1:0", discovery=False) as node,
        A2AGateway(node) as gateway,
        httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}, timeout=60, trust_env=False) as http,
    ):
        node.add(agent)
        body = {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "hello"}]}}
        async with http.stream("POST", "/message:stream", json=body) as response:
            sent = events_of(response)
            id = (await anext(sent))["task"]["id"]
            async with http.stream("POST", f"/tasks/{id}:subscribe") as subscription:
                followed = events_of(subscription.raise_for_status())
                assert (await anext(followed))["task"]["id"] == id
                is_followed.set()
                assert [event async for event in followed] == [event async for event in sent]


asyncio.run(main())
