"""python-socketio's server, with Redis as its message queue.

Promise: ``AsyncRedisManager`` shares events between processes, and clients reconnect after an interruption.
"""

import asyncio

import socketio
from aiohttp import web
from common import check_recovery

from gossamer.sim import Redis, World, scenario


def serve() -> None:
    manager = socketio.AsyncRedisManager("redis://queue")
    server = socketio.AsyncServer(async_mode="aiohttp", client_manager=manager)
    app = web.Application()
    server.attach(app)
    web.run_app(app, port=80, shutdown_timeout=1)


async def chat(received: list) -> None:
    client = socketio.AsyncClient(handle_sigint=False)
    client.on("news", received.append)
    await client.connect("http://server", retry=True)
    publisher = socketio.AsyncRedisManager("redis://queue", write_only=True)
    while True:
        await publisher.emit("news", "hello")
        await asyncio.sleep(5)


@scenario
def test_socketio(world: World) -> None:
    """After the faults, events reach the client again."""
    received = []
    world.tolerate(Exception)
    world.host("queue", Redis())
    world.host("server", serve, restart=True)
    world.host("client", lambda: chat(received), restart=True)
    check_recovery(world, received)
