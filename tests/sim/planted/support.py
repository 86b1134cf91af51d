"""What the apps share: a database outside the world, a line protocol over TCP, and one scenario for all."""

from __future__ import annotations

import asyncio
import json
import random
import uuid
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any

import aiohttp

from gossamer import MeshError, StorageFault
from gossamer.sim import Nemesis, World, draw_plan, scenario

OUTAGES = (OSError, EOFError, MeshError, StorageFault, aiohttp.ClientError)
PORT = 8000
SECRET = "the secret of the planted apps"
FAULTS_S = 10.0

Check = Callable[[], bool]
App = Callable[[World, bool], Check]
APPS: dict[str, App] = {}


class BugFound(AssertionError):
    """The app's own check has failed. Any other error is a false alarm."""


def planted(app: App) -> App:
    APPS[app.__name__] = app
    return app


def scenario_of(name: str, *, fixed: bool) -> Any:
    @scenario
    def under_default_faults(world: World) -> None:
        holds = APPS[name](world, fixed)
        nemesis = Nemesis(world, draw_plan(world, FAULTS_S))
        nemesis.run(FAULTS_S)
        nemesis.end()
        world.run_for(3.0)
        assert not world.logged, "an app whose handlers fail would pass without doing its work"
        if not holds():
            raise BugFound(APPS[name].__doc__)

    return under_default_faults


class Database(dict[str, Any]):
    """Never fails or forgets. Each call takes a round trip, and is atomic."""

    async def run(self, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        await asyncio.sleep(random.uniform(0.0005, 0.002))
        result = function(*args, **options)
        await asyncio.sleep(random.uniform(0.0005, 0.002))
        return result

    async def read(self, key: str) -> Any:
        return await self.run(self.get, key)

    async def write(self, **values: Any) -> None:
        await self.run(self.update, values)


BILLING = Database()  # of ``billing.py``, whose own globals the test cannot reach


async def serve(handler: Callable[..., Awaitable[Any]]) -> None:
    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(*OUTAGES):
            answer = await handler(*json.loads(await reader.readuntil()))
            writer.write(json.dumps(answer).encode() + b"\n")
            await writer.drain()

    async with await asyncio.start_server(on_connection, "0.0.0.0", PORT) as server:
        await server.serve_forever()


async def call(host: str, *arguments: Any) -> Any:
    async with asyncio.timeout(2.0):
        reader, writer = await asyncio.open_connection(host, PORT)
        with closing(writer):
            writer.write(json.dumps(arguments).encode() + b"\n")
            return json.loads(await reader.readuntil())


async def repeat(action: Callable[[], Awaitable[object]]) -> None:
    """A user who acts about once a second, and puts up with outages."""
    while True:
        await asyncio.sleep(random.uniform(0.5, 1.5))
        with suppress(*OUTAGES):
            await action()


async def order_with_retries(send: Callable[[str], Awaitable[object]]) -> None:
    order = uuid.uuid4().hex
    for _ in range(5):
        with suppress(*OUTAGES):
            await send(order)
            return
        await asyncio.sleep(1.0)


def are_unique(values: list[Any]) -> bool:
    return len(set(values)) == len(values)
