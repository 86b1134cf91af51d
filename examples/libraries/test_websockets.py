"""The asyncio client and server of websockets.

Promise: iterating over ``connect`` reconnects after transient errors, and keepalive pings detect a dead peer.
"""

import asyncio
import itertools
from contextlib import suppress

from common import check_recovery
from websockets import ConnectionClosed
from websockets.asyncio.client import connect
from websockets.asyncio.server import ServerConnection, serve

from gossamer.sim import World, scenario


async def count(connection: ServerConnection) -> None:
    with suppress(ConnectionClosed):
        for number in itertools.count():
            await connection.send(str(number))
            await asyncio.sleep(1)


async def run_server() -> None:
    async with serve(count, "0.0.0.0", 80) as server:
        await server.serve_forever()


async def listen(received: list) -> None:
    async for connection in connect("ws://server", proxy=None):
        with suppress(ConnectionClosed):
            for number in itertools.count():
                assert await connection.recv() == str(number)
                received.append(number)


@scenario
def test_websockets(world: World) -> None:
    """Each connection delivers in order, and the client reconnects by itself."""
    received = []
    world.host("server", run_server)
    world.host("client", lambda: listen(received))
    check_recovery(world, received)
