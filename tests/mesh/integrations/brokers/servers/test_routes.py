"""Routes of a real node through each real broker. What does not depend on the broker is tested in the simulator."""

from __future__ import annotations

import asyncio
from typing import Any

from gossamer import Agent, Node
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.brokers.servers.support import Place, kinds, open_place, take, until

every = kinds("redis", "rabbitmq", "kafka", "apache_kafka")


def new_node() -> Node:
    return Node("one", listen="127.0.0.1:0", discovery=False)


@every
async def test_calls_go_out_and_in_and_a_bad_message_becomes_a_dead_letter(
    place: Place, kind: str, server: Any
) -> None:
    agent, counts = Agent("shop"), asyncio.Queue[int]()

    @agent.capability("order")
    async def order(count: int) -> None:
        counts.put_nowait(count)

    async with open_place(kind, server) as dead, new_node() as node, asyncio.timeout(NEVER_S):
        node.add(agent)
        async with node.bridge("call:send", place.url), node.bridge(place.url, "call:order", rejected=dead.url):
            await place.plain.put([b"\xff"])
            await node.call("send", {"count": 2})
            assert await counts.get() == 2
            async with dead.receiver() as receiver:
                (letter,) = await take(receiver, 1)
    assert letter.body == b"\xff" and letter.headers["gossamer-error"]
    assert await place.plain.unacknowledged() == 0


@every
async def test_routes_both_ways_do_not_loop(place: Place) -> None:
    async def both_have_dropped_one() -> bool:
        return bool(inward.counts.looped and outward.counts.looped)

    async with new_node() as node, node.subscribe("news") as news, asyncio.timeout(NEVER_S):
        async with node.bridge(place.url, "topic:news") as inward, node.bridge("topic:news", place.url) as outward:
            await asyncio.gather(inward.ready(), outward.ready())
            await node.publish("news", "from the mesh")
            await place.plain.put([b"from the broker"])
            await until(both_have_dropped_one)
        await node.publish("news", "end")
        assert [(await anext(news)).body for _ in range(3)] == ["from the mesh", "from the broker", "end"]
    assert inward.counts.delivered == outward.counts.delivered == 1
