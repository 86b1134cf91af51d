"""The client of ``a2a-sdk`` 1."""

import asyncio
import json
import os
import sys
from typing import Any
from uuid import uuid4

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import Message, Part, Role, SendMessageRequest


def request(skill: str, text: str, task: str = "") -> Any:
    fields = {"message_id": str(uuid4()), "task_id": task, "metadata": {"skill": skill}}
    return SendMessageRequest(message=Message(role=Role.ROLE_USER, parts=[Part(text=text)], **fields))


def text_of(holder: Any) -> str:
    return "".join(each.text for each in holder.parts)


async def visit(url: str, binding: str, http: httpx.AsyncClient) -> dict[str, Any]:
    plain, streaming = [
        await create_client(url, ClientConfig(streaming=each, httpx_client=http, supported_protocol_bindings=[binding]))
        for each in (False, True)
    ]

    async def send(skill: str, text: str, task: str = "") -> Any:
        (reply,) = [each async for each in plain.send_message(request(skill, text, task))]
        return reply

    call = text_of((await send("shout", "tea")).message)

    key, stream = str(uuid4()), []
    async for event in streaming.send_message(request("spell", key)):
        if text := text_of(event.artifact_update.artifact):
            stream.append(text)
            await send("acknowledge", key)

    asking = (await send("plan", "tea")).task
    ended = (await send("plan", "noon", asking.id)).task
    result = "".join(map(text_of, ended.artifacts))
    return {"call": call, "stream": stream, "question": text_of(asking.status.message), "result": result}


async def main() -> None:
    async with httpx.AsyncClient(headers={"Authorization": f"Bearer {os.environ['TOKEN']}"}, timeout=None) as http:
        for url in sys.argv[1:]:
            for binding in ("JSONRPC", "HTTP+JSON"):
                print(json.dumps(await visit(url, binding, http)), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
