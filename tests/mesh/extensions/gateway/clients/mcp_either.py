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
from mcp.types import ElicitResult

HTTP = {"headers": {"Authorization": f"Bearer {os.environ['TOKEN']}"}, "timeout": None}


@asynccontextmanager
async def connect(url: str, fill: Any) -> AsyncIterator[Any]:
    if version("mcp").startswith("1."):
        import httpx

        async with (
            httpx.AsyncClient(**HTTP) as http,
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
        stream.append(message)
        acknowledged.append(asyncio.create_task(run("acknowledge", {"key": key})))

    async def run(tool: str, arguments: dict[str, Any], **options: Any) -> str:
        result = await client.call_tool(tool, arguments, **options)
        assert not result.model_dump(by_alias=True)["isError"], result
        return result.content[0].text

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
    return {"call": call, "stream": stream, "question": question, "result": result, "has_form": bool(forms)}


if __name__ == "__main__":
    for each in sys.argv[1:]:
        print(json.dumps(asyncio.run(visit(each))), flush=True)
