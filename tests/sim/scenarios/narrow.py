"""Tests backpressure, with far more traffic of every kind than the links can carry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from random import Random
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.content.received import Request
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from gossamer.transport.config import DialerConfig
from gossamer.transport.lanes import LanesConfig
from tests import inside

LANES = LanesConfig(window_bytes=1 << 20, outbound_bytes_max=1 << 20)  # the minimum, so that lanes are always full
CALLERS = 6  # per node
CALLS = 4  # per caller
DONE_WITHIN_S = 120.0
LEFT_S = 15.0  # longer than the 10 s after which a relayed stream is given up
CALL_KINDS = ("request", "request", "download", "download", "upload", "upload", "send", "send", "ack", "durable")


@scenario(nodes=3, seeds=range(20), config=NodeConfig(dialer=DialerConfig(lanes=LANES)))
def narrow(world: World) -> None:
    """On congested links, every call ends with a result or an error, and leaves no state behind."""
    world.run_until(everybody_sees_everybody, within=10.0)
    errors: list[str] = []

    async def caller(node: SimNode, rng: Random) -> None:
        for _ in range(CALLS):
            kind = rng.choice(CALL_KINDS)
            to = rng.choice(world.nodes).node.id
            try:
                await _call(node.node, to, kind, rng)
            except MeshError as error:
                errors.append(type(error).__name__)
                await asyncio.sleep(0.1)

    for node in world.nodes:
        _serve(node, world.seed.stream(f"handlers/{node.name}"))
    scenario_rng = world.seed.stream("story")
    with world.bandwidth(scenario_rng.choice((1, 3, 10)) * 1_000_000):
        calls = [
            world.start_in(node, caller(node, world.seed.stream(f"client/{node.name}/{number}")))
            for node in world.nodes
            for number in range(CALLERS)
        ]
        world.run_for(scenario_rng.random() * 2.0)
        one, *others = scenario_rng.sample(list(world.nodes), 3)
        with world.partition([one], others[: scenario_rng.randrange(1, 3)]):
            world.run_for(3.0 + scenario_rng.random() * 3.0)
        world.run_until(lambda: all(task.done() for task in calls), within=DONE_WITHIN_S)
        world.run_for(LEFT_S)
        world.run_until(lambda: not any(map(_has_work_left, world.nodes)), within=DONE_WITHIN_S)
    world.found(f"{len(calls) * CALLS} calls, {len(errors)} told why not")


def _serve(node: SimNode, rng: Random) -> None:
    @node.node.on("size")  # type: ignore[untyped-decorator, unused-ignore]
    async def size(request: Request[bytes]) -> bytes:
        await asyncio.sleep(rng.random() * 0.2)
        return request.body[: rng.randrange(1 + len(request.body))]

    @node.node.on("items")  # type: ignore[untyped-decorator, unused-ignore]
    async def items(request: Any) -> AsyncIterator[bytes]:
        async for item in _items(rng):
            yield item

    @node.node.on("count")  # type: ignore[untyped-decorator, unused-ignore]
    async def count(request: Request[AsyncIterator[bytes]]) -> int:
        number = 0
        async for _ in request.body:
            number += 1
            if rng.random() < 0.02:
                break
        return number

    @node.node.on_message  # type: ignore[untyped-decorator, unused-ignore]
    async def on_message(message: Any) -> None:
        await asyncio.sleep(rng.random() * 0.1)


async def _items(rng: Random) -> AsyncIterator[bytes]:
    for _ in range(50):
        yield bytes(rng.randrange(20_000))


async def _call(node: Any, to: Any, kind: str, rng: Random) -> None:
    match kind:
        case "request":
            await node.request(to, "size", bytes(rng.randrange(200_000)), timeout=20.0)
        case "download":
            async with aclosing(node.stream(to, "items")) as answers:
                async for _ in answers:
                    if rng.random() < 0.02:
                        break
        case "upload":
            await node.request(to, "count", _items(rng), timeout=30.0)
        case "send":
            priority = rng.choice(("low", "normal", "normal", "high"))
            sizes = [50_000 >> rng.randrange(16) for _ in range(200)]  # the small ones fill what the large ones leave
            ttl = rng.choice((None, 1.0))
            sending = (node.send(to, bytes(size), priority=priority, ttl=ttl) for size in sizes)
            await asyncio.gather(*sending, return_exceptions=True)
        case "ack":
            await node.send(to, bytes(rng.randrange(50_000)), ack=True, ttl=5.0)
        case "durable":
            for _ in range(20):
                await node.send(to, bytes(rng.randrange(20_000)), durable=True)


def _has_work_left(node: SimNode) -> bool:
    """Whether ``node`` still holds state for any call."""
    delivery = node.inside.delivery
    direct = delivery.direct
    feeds = delivery.feeds
    waits = (
        inside.waiting(direct)
        or inside.waiting(delivery.out)
        or inside.soon(delivery.out)
        or inside.reading(delivery.streams)
    )
    return bool(
        waits
        or inside.at_work(feeds)
        or inside.offers(feeds)
        or inside.running(delivery.handlers)
        or inside.boxes(delivery.outbox)
    )
