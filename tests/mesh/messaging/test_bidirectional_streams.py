"""A question whose body is a stream: its items are made while the handler reads them, and both ways may stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from gossamer.mesh.base.errors import BodyInvalid, HandlerFailed, MeshError, NoHandler, RequestTimeout
from gossamer.mesh.base.messages import StreamOpen
from gossamer.mesh.messaging.calls import stream_reader
from gossamer.mesh.messaging.content.received import Request
from gossamer.sim.node import SimNode
from gossamer.sim.world import World
from gossamer.transport.errors import ValueRefused
from tests import inside
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_direct import Order, rest
from tests.mesh.messaging.test_route_choice import Lossy


class Maker:
    """Items that are made one by one; who made how many, and whether it ended."""

    def __init__(self, count: int = 10**9, size: int = 0, fails: Exception | None = None) -> None:
        self.count, self.size, self.fails = count, size, fails
        self.made, self.closed = 0, 0

    async def items(self) -> AsyncIterator[Any]:
        try:
            while self.made < self.count:
                self.made += 1
                if self.count == 10**9:  # without end: not faster than anybody can simulate
                    await asyncio.sleep(0.001)
                yield [self.made, bytes(self.size)] if self.size else self.made
            if self.fails is not None:
                raise self.fails
        finally:
            self.closed += 1


def nothing_left(*nodes: SimNode) -> bool:
    """Whether no end of any stream is remembered, nor any handler."""
    for node in nodes:
        feeds = inside.feeds(node.node)
        if inside.at_work(feeds) or inside.offers(feeds) or inside.of_peer(feeds):
            return False
        if inside.reading(inside.streams(node.node)) or inside.running(inside.handlers(node.node)):
            return False
    return True


def serve(node: SimNode) -> None:
    """Handlers that read."""

    @node.node.on("sum")
    async def add(request: Request[AsyncIterator[int]]) -> int:
        return sum([each async for each in request.body])

    @node.node.on("first")
    async def first(request: Request[AsyncIterator[int]]) -> int:
        async for each in request.body:
            return each
        return 0

    @node.node.on("double")
    async def double(request: Request[AsyncIterator[int]]) -> AsyncIterator[int]:
        async for each in request.body:
            yield each * 2

    @node.node.on("one")
    async def one(request: Request[Order]) -> str:
        return request.body.article


def test_what_a_program_streams_its_handler_reads_in_order_and_answers(world: World, start: Start) -> None:
    a, b = start(2)
    serve(b)
    for to in (b.node.id, a.node.id):  # to itself, too
        serve(a)
        assert world.run(a.node.request(to, "sum", Maker(3000).items())) == 3000 * 3001 // 2
        assert world.run(rest(a.node.stream(to, "double", Maker(3000).items()))) == list(range(2, 6002, 2))
        assert world.run(a.node.request(to, "sum", Maker(0).items())) == 0
    world.run_for(1.0)
    assert nothing_left(a, b)


def test_both_ways_go_on_at_once(world: World, start: Start) -> None:
    """Each answer is read before the next item is made: neither way waits for the other's end."""
    a, b = start(2)
    serve(b)
    answers: asyncio.Queue[int] = asyncio.Queue()

    async def items() -> AsyncIterator[int]:
        number = 1
        while number < 1000:
            yield number
            number = await answers.get()

    async def talk() -> list[int]:
        read = []
        async for answer in a.node.stream(b.node.id, "double", items()):
            read.append(answer)
            answers.put_nowait(answer)
        return read

    assert world.run(talk()) == [2**each for each in range(1, 11)]


def test_a_slow_handler_slows_whoever_streams_to_it(world: World, start: Start) -> None:
    a, b = start(2)
    maker, read = Maker(200, size=10_000), 0

    @b.node.on("slowly")
    async def slowly(request: Request) -> int:
        nonlocal read
        async for _ in request.body:
            read += 1
            await asyncio.sleep(0.1)
            assert maker.made - read <= stream_reader.WINDOW_BYTES // 10_000 + 3
        return read

    assert world.run(a.node.request(b.node.id, "slowly", maker.items(), timeout=60.0), within=60.0) == 200


def test_who_reads_no_further_ends_the_maker(world: World, start: Start) -> None:
    a, b = start(2)
    serve(b)
    maker = Maker()
    assert world.run(a.node.request(b.node.id, "first", maker.items())) == 1
    world.run_for(1.0)
    assert maker.closed == 1 and maker.made < 10_000 and nothing_left(a, b)

    maker = Maker()
    with pytest.raises(RequestTimeout):
        world.run(a.node.request(b.node.id, "sum", maker.items(), timeout=0.5))
    world.run_for(1.0)
    assert maker.closed == 1 and nothing_left(a, b)

    async def some(maker: Maker) -> None:
        async for each in a.node.stream(b.node.id, "double", maker.items()):
            if each > 100:
                break

    maker = Maker()
    world.run(some(maker))
    world.run_for(1.0)
    assert maker.closed == 1 and nothing_left(a, b)


def test_what_the_maker_raises_the_call_raises_and_the_handler_learns(world: World, start: Start) -> None:
    a, b = start(2)
    told: list[str] = []

    @b.node.on("read")
    async def read(request: Request) -> int:
        try:
            return len([each async for each in request.body])
        except HandlerFailed as wrong:
            told.append(str(wrong))
            raise

    with pytest.raises(ZeroDivisionError, match="dry"):
        world.run(a.node.request(b.node.id, "read", Maker(3, fails=ZeroDivisionError("dry")).items()))
    assert "the items of read" in told[0] and "ZeroDivisionError: dry" in told[0]

    async def unsendable() -> AsyncIterator[Any]:
        yield object()

    with pytest.raises(ValueRefused, match="object"):
        world.run(a.node.request(b.node.id, "read", unsendable()))
    world.run_for(1.0)
    assert nothing_left(a, b)


def test_a_handler_takes_one_body_or_many_items_as_its_annotation_says(world: World, start: Start) -> None:
    a, b = start(2)
    serve(b)
    with pytest.raises(BodyInvalid, match="got one"):
        world.run(a.node.request(b.node.id, "sum", [1, 2]))
    with pytest.raises(BodyInvalid, match="got a stream"):
        world.run(a.node.request(b.node.id, "one", Maker(2).items()))

    async def words() -> AsyncIterator[Any]:
        yield 1
        yield "two"

    with pytest.raises(HandlerFailed, match=r"item 2 .*Expected `int`, got `str`"):
        world.run(a.node.request(b.node.id, "sum", words()))
    with pytest.raises(NoHandler):
        world.run(a.node.request(b.node.id, "nothing", Maker(2).items()))
    world.run_for(1.0)
    assert nothing_left(a, b)


def test_a_link_that_ends_ends_both_ways(world: World, start: Start) -> None:
    a, b = start(2)
    serve(b)
    maker = Maker()

    async def cut() -> None:
        asking = asyncio.ensure_future(a.node.request(b.node.id, "sum", maker.items()))
        await asyncio.sleep(0.2)
        inside.links(a.node)[b.node.id].close("closed")
        with pytest.raises(MeshError):
            await asking

    world.run_in(a, cut())
    world.run_for(1.0)
    assert maker.closed == 1 and nothing_left(a, b)


def test_only_who_was_asked_reads_the_items(world: World, start: Start) -> None:
    a, b, c = start(3)

    @b.node.on("wait")
    async def wait(request: Request) -> int:
        await asyncio.sleep(1.0)
        return len([each async for each in request.body])

    async def story() -> int:
        asking = asyncio.ensure_future(a.node.request(b.node.id, "wait", Maker(5).items()))
        await asyncio.sleep(0.2)
        number = next(iter(inside.offers(inside.feeds(a.node))))
        inside.send(c.node, a.node.id, StreamOpen(1, "", 1 << 20, b"\xc0", b"", number))
        return int(await asking)

    assert world.run_in(a, story()) == 5


@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_over_others_both_ways_are_whole_whatever_gets_lost(loss: float) -> None:
    with World(seed=5) as world:
        a, b, c = world.spawn(3)
        world.run_until(lambda: all(len(each.node.members()) == 3 for each in world.nodes), within=10.0)
        serve(b)
        with world.partition([a], [b]):
            world.run_for(30.0)
            relay = Lossy(c, world.seed.stream("lossy"), loss)
            for _ in range(20):  # a question itself may get lost, and is not repeated
                maker = Maker(300)
                try:
                    assert world.run(rest(a.node.stream(b.node.id, "double", maker.items())), within=300.0) == list(
                        range(2, 602, 2)
                    )
                    break
                except MeshError:
                    assert relay.lost
            else:
                raise AssertionError("never whole")
            world.run_for(stream_reader.SILENCE_S + 5.0)
        assert nothing_left(a, b) and (relay.lost > 0) == (loss > 0)
