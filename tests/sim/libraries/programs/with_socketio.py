"""A server and a client of python-socketio, which upgrade from polling to a WebSocket."""

import asyncio
import sys
from contextlib import suppress

import socketio
from aiohttp import web


async def talk():
    client = socketio.AsyncClient(reconnection=False)
    try:
        await client.connect("http://server")
        while True:
            assert await client.call("echo", "tea", timeout=2) == "tea"
            print("answered")
            await asyncio.sleep(0.5)
    finally:
        await client.shutdown()


async def main():
    while True:
        with suppress(socketio.exceptions.SocketIOError):
            await talk()
        await asyncio.sleep(0.5)


if sys.argv[1] == "server":
    server, app = socketio.AsyncServer(async_mode="aiohttp"), web.Application()
    server.on("echo", lambda _, text: text)
    server.attach(app)
    web.run_app(app, port=80)
asyncio.run(main())
