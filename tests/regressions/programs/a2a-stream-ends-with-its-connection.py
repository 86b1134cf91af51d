"""An A2A client stops a capability that streams by closing its connection."""

import asyncio
import json
from collections.abc import AsyncGenerator

import httpx

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway

agent = Agent("writer")
has_ended = asyncio.Event()


@agent.capability("write")
async def write(text: str) -> AsyncGenerator[str]:
    try:
        yield text
        await asyncio.Event().wait()
    finally:
        has_ended.set()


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
            assert "task" in await anext(sent)
            assert "artifactUpdate" in await anext(sent)
        await asyncio.wait_for(has_ended.wait(), 60)


asyncio.run(main())
