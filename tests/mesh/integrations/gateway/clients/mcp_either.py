"""The client of ``mcp`` 1 or 2, whichever is installed."""

import asyncio
import json
import os
import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib.metadata import version
from typing import Any
from uuid import uuid4

import mcp
from mcp.client.streamable_http import streamable_http_client
from mcp.types import CancelledNotification, ClientNotification, ElicitResult

IS_OLD = version("mcp").startswith("1.")
HTTP = {"headers": {"Authorization": f"Bearer {os.environ['TOKEN']}"}, "timeout": None}

ids: dict[str, int] = {}  # of each tool's last call, which the client of ``mcp`` 1 does not reveal


async def note_id(request: Any) -> None:
    match json.loads(request.content or "{}"):
        case {"id": id, "params": {"name": tool}}:
            ids[tool] = id


@asynccontextmanager
async def connect(url: str, fill: Any) -> AsyncIterator[Any]:
    if IS_OLD:
        import httpx

        async with (
            httpx.AsyncClient(**HTTP, event_hooks={"request": [note_id]}) as http,
            streamable_http_client(url, http_client=http) as (read, write, _),
            mcp.ClientSession(read, write, elicitation_callback=fill) as session,
        ):
            await session.initialize()
            yield session
    else:
        import httpx2

        async with (
            httpx2.AsyncClient(**HTTP) as http,
            mcp.Client(streamable_http_client(url, http_client=http), elicitation_callback=fill) as client,
        ):
            yield client


async def visit(url: str) -> dict[str, Any]:
    key, stream, forms, acknowledged = str(uuid4()), [], [], []

    async def fill(_: Any, params: Any) -> Any:
        forms.append(params.message)
        return ElicitResult(action="accept", content={"answer": "noon"})

    async def on_progress(progress: float, total: float | None, message: str | None) -> None:
        if not message:  # a heartbeat
            return
        stream.append(message)
        acknowledged.append(asyncio.create_task(run("acknowledge", {"key": key})))

    async def run(tool: str, arguments: dict[str, Any], **options: Any) -> str:
        result = await client.call_tool(tool, arguments, **options)
        assert not result.model_dump(by_alias=True)["isError"], result
        return result.content[0].text

    async def cancel(tool: str) -> str:
        arguments, has_progress = {"key": str(uuid4())}, asyncio.Event()

        async def on_heartbeat(*_: Any) -> None:
            has_progress.set()

        calling = asyncio.create_task(run(tool, arguments, progress_callback=on_heartbeat))
        await has_progress.wait()
        await run("began", arguments)
        if IS_OLD:  # it leaves the notification to its user
            await client.send_notification(ClientNotification(CancelledNotification(params={"requestId": ids[tool]})))
        else:
            calling.cancel()
        await asyncio.gather(calling, return_exceptions=True)
        return await run("ended", arguments)

    async with connect(url, fill) as client:
        await client.list_tools()
        call = await run("shout", {"text": "tea"})

        await run("spell", {"key": key}, progress_callback=on_progress)
        await asyncio.gather(*acknowledged)

        result = await run("plan", {"text": "tea"})
        if forms:
            (question,) = forms
        else:  # do what a model would do
            ((question, tool, arguments),) = re.findall(r"asks: (.*)\n.* call (\w+) with (.*)", result)
            result = await run(tool, json.loads(arguments) | {"answer": "noon"})

        cancelled = [await cancel(tool) for tool in ("hang", "hang_in_step")]
    return {
        "cancelled": cancelled,
        "call": call,
        "stream": stream,
        "question": question,
        "result": result,
        "has_form": bool(forms),
    }


if __name__ == "__main__":
    for each in sys.argv[1:]:
        print(json.dumps(asyncio.run(visit(each))), flush=True)
