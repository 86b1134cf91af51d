"""A task streams its answer, and returns it. Clients show the chunks, wait for `result`, or join all artifacts."""

import asyncio
import json

import httpx

from gossamer import Agent, Node, TaskContext
from gossamer.a2a import A2AGateway

agent = Agent("writer")
is_followed = asyncio.Event()


@agent.task("write")
async def write(ctx: TaskContext, text: str) -> str:
    await is_followed.wait()
    for word in ("hello ", text):
        ctx.emit(word)
    return f"hello {text}"


def text_of(artifacts) -> str:
    return "".join(part["text"] for artifact in artifacts for part in artifact["parts"])


async def main() -> None:
    async with (
        Node("desk", listen="127.0.0.1:0", discovery=False) as node,
        A2AGateway(node) as gateway,
        httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}, timeout=60, trust_env=False) as http,
    ):
        node.add(agent)
        body = {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "world"}]}}
        async with http.stream("POST", "/message:stream", json=body) as response:
            events = (json.loads(line[5:]) async for line in response.aiter_lines() if line.startswith("data:"))
            id = (await anext(events))["task"]["id"]
            is_followed.set()
            updates = [event["artifactUpdate"]["artifact"] async for event in events if "artifactUpdate" in event]
        for name in ("output", "result"):
            assert text_of(update for update in updates if update["name"] == name) == "hello world"
        assert text_of((await http.get(f"/tasks/{id}")).json()["artifacts"]) == "hello world"


asyncio.run(main())
