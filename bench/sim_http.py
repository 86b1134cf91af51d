"""An HTTP echo between two simulated hosts with aiohttp, beside the same program in simloop."""

import asyncio
import importlib
import importlib.util
import time
from collections.abc import Callable
from statistics import median

import aiohttp
from aiohttp import web

from bench.table import Line
from gossamer.sim import World

REQUESTS = 1000
ROUNDS = 7
BODY = bytes(1000)


async def serve() -> None:
    async def echo(request: web.Request) -> web.Response:
        return web.Response(body=await request.read())

    app = web.Application()
    app.router.add_post("/", echo)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "0.0.0.0", 80).start()
        await asyncio.sleep(60)
    finally:
        await runner.cleanup()


async def ask() -> None:
    await asyncio.sleep(1)
    async with aiohttp.ClientSession() as session:
        for _ in range(REQUESTS):
            async with session.post("http://server/", data=BODY) as response:
                assert await response.read() == BODY


def in_gossamer(seed: int) -> None:
    with World(seed) as world:
        world.host("server", serve)
        client = world.host("client", ask)
        world.run_for(61)
        assert not client.alive


def in_simloop(seed: int) -> None:
    loop = importlib.import_module("simloop").SimLoop(seed)
    loop.net.set_defaults(latency=(0.0002, 0.0014))  # the mean of a world

    async def main() -> None:
        await asyncio.gather(loop.net.host("server").create_task(serve()), loop.net.host("client").create_task(ask()))

    loop.run_until_complete(main())
    loop.close()


def _speed(run: Callable[[int], None], seed: int) -> float:
    began = time.thread_time()
    run(seed)
    return REQUESTS / (time.thread_time() - began)


def http_echo() -> list[Line]:
    """Requests in a CPU second, with the start and end of the world. The two simulators take turns."""
    what = "HTTP echo: requests"
    if importlib.util.find_spec("simloop") is None:
        return [
            Line(what, [_speed(in_gossamer, seed) for seed in range(ROUNDS)], "/s", note="simloop is not installed")
        ]
    rounds = [(_speed(in_gossamer, seed), _speed(in_simloop, seed)) for seed in range(ROUNDS)]
    return [
        Line(what, [ours for ours, _ in rounds], "/s", beside={"simloop": median(theirs for _, theirs in rounds)}),
        Line("HTTP echo: speed against simloop", [ours / theirs for ours, theirs in rounds], "x", at_least=1.0),
    ]
