"""What a program gives to a call may be wrong; its own call says so. No peer ever takes it for a fault of this node."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.crdt import InvalidValue
from gossamer.mesh.base.errors import NoHandler
from gossamer.mesh.protocol.facts import EventLoopBlocked, PeerMisbehaved
from gossamer.sim.world import World
from tests.mesh.messaging.conftest import Start

ODD = (None, 5, -1.5, float("nan"), float("inf"), "", "x" * 10_000, "\ud800", b"x", {"a": 1}, object())


def test_no_argument_makes_a_peer_end_the_link(world: World, start: Start) -> None:
    """Found by who forgot the name of a question: its body went in that place, and the peer banned the node."""
    a, b = start(2)
    faults: list[PeerMisbehaved] = []
    b.node.observe(lambda fact: faults.append(fact) if isinstance(fact, PeerMisbehaved) else None)
    there = b.node.id

    @b.node.on("ping")
    async def ping(request: Any) -> str:
        return "pong"

    async def streamed(*given: Any, **named: Any) -> None:
        async for _ in a.node.stream(*given, **named):
            pass

    async def try_all(odd: Any) -> None:
        calls = [
            *(a.node.request(there, "ping", **{what: odd}) for what in ("timeout", "priority", "key")),
            *(a.node.send(there, 1, **{what: odd}) for what in ("ttl", "priority", "key")),
            a.node.request(there, odd), a.node.request(odd, "ping"), a.node.send(odd, 1), streamed(there, odd),
            a.node.send(there, 1, durable=True, ttl=odd),
        ]  # fmt: skip
        for call in calls:
            try:
                await call
            except Exception as wrong:  # noqa: BLE001 - any error will do, at the call that made it
                assert str(wrong)
        assert await a.node.request(there, "ping") == "pong"

    for odd in ODD:
        world.run(try_all(odd))
    assert faults == []


def test_none_is_no_time_limit(world: World, start: Start) -> None:
    a, b = start(2)

    @b.node.on("slow")
    async def slow(request: Any) -> str:
        await asyncio.sleep(60)  # virtual
        return "done"

    assert world.run(a.node.request(b.node.id, "slow", timeout=None)) == "done"
    a.node.counter("n").increment()
    world.run(a.node.space("main").confirm("all", timeout=None))


def test_who_asks_in_the_wrong_way_is_told_the_right_one(world: World, start: Start) -> None:
    a, b = start(2)

    @b.node.on("one")
    async def one(request: Any) -> int:
        return 1

    @b.node.on("many")
    async def many(request: Any) -> Any:
        yield 1

    async def read() -> list[int]:
        return [each async for each in a.node.stream(b.node.id, "one")]

    with pytest.raises(NoHandler) as raised:
        world.run(a.node.request(b.node.id, "many"))
    assert raised.value.instead == "node.stream"
    with pytest.raises(NoHandler) as raised:
        world.run(read())
    assert raised.value.instead == "node.request"
    for handler in (lambda: 1, lambda one, two: 1):
        with pytest.raises(TypeError, match="one argument"):
            b.node.on("x")(handler)  # type: ignore[arg-type]


def test_who_reads_what_was_not_opened_is_told(world: World, start: Start) -> None:
    """The loop ended at once, as if nobody had published anything."""
    (a,) = start(1)

    async def read(unopened: Any) -> None:
        async for _ in unopened:
            pass

    for unopened in (a.node.subscribe("t"), a.node.group("g")):
        with pytest.raises(RuntimeError, match="async with"):
            world.run(read(unopened))
    with pytest.raises(InvalidValue, match="got Counter"):  # its key is meant: it would have waited for ever
        a.node.space("main").watch(a.node.counter("n"))  # type: ignore[arg-type]


def test_a_program_that_holds_the_loop_is_told(world: World, start: Start) -> None:
    """Its handler slept without an await: others called the node down, and nothing here said why."""
    a, _ = start(2)
    told: list[EventLoopBlocked] = []
    a.node.observe(lambda fact: told.append(fact) if isinstance(fact, EventLoopBlocked) else None)
    a.pause(5.0)
    world.run_for(10.0)
    assert len(told) == 1 and 4000 <= told[0].for_ms <= 5000 and "to_thread" in told[0].line()
