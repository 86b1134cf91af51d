"""What the scenarios of web servers share: an app that responds with its worker's pid, and its clients."""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

from common import RECOVERY_S, inject_faults

from gossamer.sim import World


async def app(scope: dict, receive: Callable, send: Callable) -> None:
    if scope["type"] == "http":
        await asyncio.sleep(0.1)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": str(os.getpid()).encode()})


def browse(workers: set) -> None:
    while True:
        with suppress(OSError, HTTPException), closing(HTTPConnection("web", 8000, timeout=2)) as connection:
            connection.request("GET", "/")
            workers.add(int(connection.getresponse().read()))
        time.sleep(0.3)


def check_workers(world: World) -> None:
    """Check that two workers respond before the faults, and again after them."""
    workers = set()
    world.host("client", lambda: browse(workers))
    world.run_until(lambda: len(workers) >= 2, within=30)
    inject_faults(world)
    world.run_for(5)
    workers.clear()
    world.run_until(lambda: len(workers) >= 2, within=RECOVERY_S)
