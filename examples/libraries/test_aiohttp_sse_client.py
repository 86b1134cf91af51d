"""aiohttp-sse-client's ``EventSource``.

Promise: the README lists automatic reconnection after network problems as a feature.
"""

import asyncio

from aiohttp import web
from aiohttp_sse_client.client import EventSource
from common import check_recovery

from gossamer.sim import World, scenario


async def stream(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    while True:
        await response.write(b"data: hello\n\n")
        await asyncio.sleep(1)


def serve() -> None:
    app = web.Application()
    app.router.add_get("/", stream)
    web.run_app(app, port=80, shutdown_timeout=1)


async def listen(received: list) -> None:
    async with EventSource("http://server") as events:
        async for event in events:
            received.append(event.data)


@scenario
def test_aiohttp_sse_client(world: World) -> None:
    """The client reconnects by itself."""
    received = []
    world.host("server", serve)
    world.host("client", lambda: listen(received))
    check_recovery(world, received)
