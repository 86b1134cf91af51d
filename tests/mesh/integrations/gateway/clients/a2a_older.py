"""The client of ``a2a-sdk`` 0.3."""

import asyncio
import json
import os
import sys
from typing import Any
from uuid import uuid4

import httpx
from a2a.client import ClientConfig, ClientFactory
from a2a.types import Message, Part, Role, TaskArtifactUpdateEvent, TextPart


def message(skill: str, text: str, task: str | None = None) -> Any:
    parts = [Part(TextPart(text=text))]
    return Message(message_id=str(uuid4()), role=Role.user, parts=parts, task_id=task, metadata={"skill": skill})


def text_of(holder: Any) -> str:
    return "".join(each.root.text for each in holder.parts)


async def visit(url: str, binding: str, http: httpx.AsyncClient) -> dict[str, Any]:
    plain, streaming = [
        await ClientFactory.connect(
            url, ClientConfig(streaming=each, httpx_client=http, supported_transports=[binding])
        )
        for each in (False, True)
    ]

    async def send(skill: str, text: str, task: str | None = None) -> Any:
        (reply,) = [each async for each in plain.send_message(message(skill, text, task))]
        return reply

    call = text_of(await send("shout", "tea"))

    key, stream = str(uuid4()), []
    async for _, event in streaming.send_message(message("spell", key)):
        if isinstance(event, TaskArtifactUpdateEvent) and (text := text_of(event.artifact)):
            stream.append(text)
            await send("acknowledge", key)

    asking, _ = await send("plan", "tea")
    ended, _ = await send("plan", "noon", asking.id)
    result = "".join(map(text_of, ended.artifacts))
    return {"call": call, "stream": stream, "question": text_of(asking.status.message), "result": result}


async def main() -> None:
    async with httpx.AsyncClient(headers={"Authorization": f"Bearer {os.environ['TOKEN']}"}, timeout=None) as http:
        for url in sys.argv[1:]:
            for binding in ("JSONRPC", "HTTP+JSON"):
                print(json.dumps(await visit(url, binding, http)), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
