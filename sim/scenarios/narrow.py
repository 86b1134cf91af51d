"""Much more to say than the wire takes, in every way there is to say it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from random import Random
from typing import Any

from mesh import NodeConfig, Request
from mesh.base.errors import MeshError
from mesh.transport.config import DialerConfig
from mesh.transport.lanes import LanesConfig
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

LANES = LanesConfig(window_bytes=1 << 20, outbound_bytes_max=1 << 20)  # as small as they may be: full all the time
CALLERS, CALLS = 6, 4  # of each node, and of each of them
DONE_WITHIN_S, LEFT_S = 120.0, 15.0  # the second: streams over others are given up after 10
WAYS = ("ask", "ask", "read", "read", "give", "give", "tell", "tell", "assure", "write")


@scenario(nodes=3, seeds=range(20), config=NodeConfig(dialer=DialerConfig(lanes=LANES)))
def narrow(world: World) -> None:
    """Who waits for room, an answer, an item or credit gets it, or is told why not; and nothing is left behind."""
    world.run_until(everybody_sees_everybody, within=10.0)
    told: list[str] = []

    async def caller(node: SimNode, rng: Random) -> None:
        for _ in range(CALLS):
            way, to = rng.choice(WAYS), rng.choice(world.nodes).node.id
            try:
                await _call(node.node, to, way, rng)
            except MeshError as wrong:
                told.append(type(wrong).__name__)
                await asyncio.sleep(0.1)

    for each in world.nodes:
        _serve(each, world.seed.stream(f"handlers/{each.name}"))
    story = world.seed.stream("story")
    with world.bandwidth(story.choice((1, 3, 10)) * 1_000_000):
        calls = [
            world.start_in(each, caller(each, world.seed.stream(f"client/{each.name}/{number}")))
            for each in world.nodes
            for number in range(CALLERS)
        ]
        world.run_for(story.random() * 2.0)
        one, *others = story.sample(list(world.nodes), 3)
        with world.partition([one], others[: story.randrange(1, 3)]):
            world.run_for(3.0 + story.random() * 3.0)
        world.run_until(lambda: all(each.done() for each in calls), within=DONE_WITHIN_S)
        world.run_for(LEFT_S)
        world.run_until(lambda: not any(map(_left, world.nodes)), within=DONE_WITHIN_S)
    world.found(f"{len(calls) * CALLS} calls, {len(told)} told why not")


def _serve(node: SimNode, rng: Random) -> None:
    @node.node.on("size")  # type: ignore[untyped-decorator, unused-ignore]
    async def size(request: Request[bytes]) -> bytes:
        await asyncio.sleep(rng.random() * 0.2)
        return request.body[: rng.randrange(1 + len(request.body))]

    @node.node.on("items")  # type: ignore[untyped-decorator, unused-ignore]
    async def items(request: Any) -> AsyncIterator[bytes]:
        async for each in _items(rng):
            yield each

    @node.node.on("count")  # type: ignore[untyped-decorator, unused-ignore]
    async def count(request: Request[AsyncIterator[bytes]]) -> int:
        number = 0
        async for _ in request.body:
            number += 1
            if rng.random() < 0.02:
                break
        return number

    @node.node.on_message  # type: ignore[untyped-decorator, unused-ignore]
    async def take(message: Any) -> None:
        await asyncio.sleep(rng.random() * 0.1)


async def _items(rng: Random) -> AsyncIterator[bytes]:
    for _ in range(50):
        yield bytes(rng.randrange(20_000))


async def _call(node: Any, to: Any, way: str, rng: Random) -> None:
    match way:
        case "ask":
            await node.request(to, "size", bytes(rng.randrange(200_000)), timeout=20.0)
        case "read":
            async with aclosing(node.stream(to, "items")) as answers:
                async for _ in answers:
                    if rng.random() < 0.02:
                        break
        case "give":
            await node.request(to, "count", _items(rng), timeout=30.0)
        case "tell":
            how = rng.choice(("low", "normal", "normal", "high"))
            sizes = [50_000 >> rng.randrange(16) for _ in range(200)]  # the small ones fill what the large ones leave
            ttl = rng.choice((None, 1.0))
            sending = (node.send(to, bytes(size), priority=how, ttl=ttl) for size in sizes)
            await asyncio.gather(*sending, return_exceptions=True)
        case "assure":
            await node.send(to, bytes(rng.randrange(50_000)), ack=True, ttl=5.0)
        case "write":
            for _ in range(20):
                await node.send(to, bytes(rng.randrange(20_000)), durable=True)


def _left(node: SimNode) -> bool:
    """Whether anything of all this is still under way at ``node``."""
    there = node.inside.delivery
    direct, feeds = there.direct, there.feeds
    waits = direct._waiting or there.out._waiting or there.out._soon or there.streams._reading
    return bool(waits or feeds._feeds or feeds._offers or there.handlers._running or there.outbox._boxes)
