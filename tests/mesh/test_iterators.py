"""One law for all that is read with ``async for``: a read that is called off takes nothing, and the next goes on."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from gossamer import Agent, MemberUp, Request
from gossamer.sim.world import SimNode, World
from tests import inside

ITEMS = [0, 1, 2]


async def slowly() -> AsyncIterator[int]:
    for each in ITEMS:
        await asyncio.sleep(1.0)
        yield each


async def read(items: Any, count: int = len(ITEMS)) -> list[Any]:
    """So many items, or all, with a timeout around each read that passes several times before one is there."""
    got: list[Any] = []
    for _ in range(1000):
        try:
            async with asyncio.timeout(0.3):
                got.append(await anext(items))
        except TimeoutError:
            continue
        except StopAsyncIteration:
            return got
        if len(got) == count:
            return got
    raise AssertionError(f"it never ended, after {got}")


async def whole(items: Any) -> list[Any]:
    return await read(items, count=1000)


async def _events(a: SimNode, b: SimNode) -> Any:
    events = a.node.events()
    for each in ITEMS:
        asyncio.get_running_loop().call_later(each + 1, inside.tell(a.node), MemberUp(b.node.id, "b", each))
    return [each.incarnation for each in await read(events)]


async def _watch(a: SimNode, b: SimNode) -> Any:
    changes = a.node.space().watch("n")

    async def write() -> None:
        async for each in slowly():
            b.node.register("n").set(each)

    _, read_ = await asyncio.gather(write(), read(changes))
    return [each.value for each in read_]


async def _topic(a: SimNode, b: SimNode) -> Any:
    async def publish() -> None:
        async for each in slowly():
            await b.node.publish("numbers", each)

    async with a.node.subscribe("numbers") as messages:
        _, read_ = await asyncio.gather(publish(), read(messages))
        return [each.body for each in read_]


async def _group(a: SimNode, b: SimNode) -> Any:
    async def send() -> None:
        async for each in slowly():
            await b.node.group("cooks").send(each)

    async with a.node.group("cooks") as group:
        _, read_ = await asyncio.gather(send(), read(group))
        return [each.body for each in read_]


async def _stream(a: SimNode, b: SimNode) -> Any:
    b.node.on("items")(lambda_stream)
    return await whole(a.node.stream(b.node.id, "items"))


async def _stream_of_what_was_asked_for(a: SimNode, b: SimNode) -> Any:
    b.node.on("items")(lambda_stream)
    return await whole(a.node.stream(b.node.id, "items", returns=int))


async def _agent(a: SimNode, b: SimNode) -> Any:
    agent = Agent("counter")
    agent.capability("count")(slowly)
    b.node.add(agent)
    await asyncio.sleep(0.5)  # of the world's time: until the other node knows it
    return await whole(a.node.call("count", stream=True))


async def lambda_stream(request: Request[Any]) -> AsyncIterator[int]:
    async for each in slowly():
        yield each


async def _both_ways(a: SimNode, b: SimNode) -> Any:
    @b.node.on("echo")
    async def echo(request: Request[AsyncIterator[int]]) -> AsyncIterator[int]:
        for each in await whole(request.body):
            yield each

    return await whole(a.node.stream(b.node.id, "echo", slowly()))


async def _body(a: SimNode, b: SimNode) -> Any:
    @b.node.on("store")
    async def store(request: Request[Any]) -> list[int]:
        return await whole(request.body)

    return await a.node.request(b.node.id, "store", slowly())


async def _body_as_annotated(a: SimNode, b: SimNode) -> Any:
    @b.node.on("store")
    async def store(request: Request[AsyncIterator[int]]) -> list[int]:
        return await whole(request.body)

    return await a.node.request(b.node.id, "store", slowly())


@pytest.mark.parametrize(
    "reads",
    [
        _events, _watch, _topic, _group, _stream, _stream_of_what_was_asked_for, _both_ways, _body, _body_as_annotated,
        _agent,
    ],
)  # fmt: skip
def test_a_read_that_is_called_off_takes_nothing(reads: Callable[[SimNode, SimNode], Any]) -> None:
    with World(seed=3) as world:
        a, b = world.spawn(2)
        world.run(a.node.wait_for_members(2, timeout=10.0))
        assert world.run(reads(a, b)) == ITEMS


def test_a_stream_that_is_dropped_ends_its_maker() -> None:
    with World(seed=3) as world:
        a, b = world.spawn(2)
        world.run(a.node.wait_for_members(2, timeout=10.0))
        ended: list[str] = []

        @b.node.on("items")
        async def items(request: Request[str]) -> AsyncIterator[int]:
            try:
                async for each in slowly():
                    yield each
            finally:
                ended.append(request.body)

        async def look(how: str) -> None:
            stream = a.node.stream(b.node.id, "items", how)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.3):
                    await anext(stream)
            if how == "closed":
                await stream.aclose()
                assert [each async for each in stream] == []

        world.run(look("closed"))
        world.run(look("dropped"))
        world.run_for(0.5)
        assert ended == ["closed", "dropped"] and not inside.reading(a.inside.delivery.streams)
