"""python-engineio's asyncio client.

Promise: ``request_timeout``, which is 5 s by default, limits each request.
"""

import asyncio
from contextlib import suppress

import aiohttp
import engineio
from aiohttp import web
from common import check_recovery

from gossamer.sim import World, scenario


def serve() -> None:
    app = web.Application()
    engineio.AsyncServer(async_mode="aiohttp").attach(app)
    web.run_app(app, port=80, shutdown_timeout=1)


async def connect_in_time(client: engineio.AsyncClient) -> None:
    """Allow 5 s for the handshake, 5 s for the first packet, and a margin."""
    connecting = asyncio.create_task(client.connect("http://server", transports=["websocket"]))
    for _ in range(12):  # in steps, so that a pause of this process counts as one second
        await asyncio.wait([connecting], timeout=1)
    assert connecting.done(), "connect() has ignored its timeout"
    await connecting


async def visit(connected: list) -> None:
    while True:
        async with aiohttp.ClientSession() as session:
            client = engineio.AsyncClient(http_session=session, handle_sigint=False)
            with suppress(engineio.exceptions.ConnectionError):
                await connect_in_time(client)
                connected.append(client.sid)
                with suppress(TimeoutError):
                    await asyncio.wait_for(client.disconnect(), 5)
        await asyncio.sleep(2)


@scenario
def test_engineio(world: World) -> None:
    """Each call of connect() ends in time, and the client connects again after the faults."""
    connected = []
    world.tolerate(Exception)
    world.host("server", serve, restart=True)
    world.host("client", lambda: visit(connected), restart=True)
    check_recovery(world, connected)
