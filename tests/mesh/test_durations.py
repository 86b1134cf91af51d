"""A ``timedelta`` counts as its seconds wherever a duration is taken."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from gossamer import Agent, HandlerFailed, MembersMissing, NotConfirmed, RequestTimeout, UnknownBlob
from gossamer.sim import World

TWO = timedelta(seconds=2)


def test_the_decorators_of_an_agent() -> None:
    agent, day = Agent("a"), timedelta(days=1, milliseconds=500)
    agent.on("one", timeout=day)(lambda: None)
    agent.capability("two", timeout=day)(lambda: None)
    agent.every(day)(lambda: None)
    agent.task("three", timeout=day, stalled=day, keep=day)(lambda: None)
    (task,), (loop,) = agent.tasks, agent.loops
    timeouts = [each.timeout for each in agent.functions.values()]
    assert {*timeouts, loop.every_s, task.timeout, task.stalled, task.offer.keep_ms / 1000} == {86_400.5}
    with pytest.raises(ValueError, match="positive"):
        agent.every(timedelta(0))


def test_the_waits_of_a_node(world: World) -> None:
    a, b = world.spawn(2)
    world.run_for(1.0)

    async def hang(_: object) -> None:
        await asyncio.sleep(100)

    def takes(error: type[Exception] | tuple, call) -> int:
        began = world.now
        with pytest.raises(error):
            world.run_in(a, call)
        return round(world.now - began)

    b.node.on("hang")(hang)
    b.node.on("limited", timeout=TWO)(hang)
    b.node.on_message(timeout=2 * TWO)(hang)
    assert takes(RequestTimeout, a.node.request("n2", "hang", timeout=TWO)) == 2
    assert takes(HandlerFailed, a.node.request("n2", "limited")) == 2
    assert takes(RequestTimeout, a.node.send("n2", 1, ack=True, ttl=TWO)) == 2
    assert takes(MembersMissing, a.node.wait_for_members(3, TWO)) == 2
    b.pause(5.0)
    a.node.counter("n").increment()
    assert takes(NotConfirmed, a.node.space().confirm("all", TWO)) == 2


def test_the_time_of_a_blob(world: World) -> None:
    (a,) = world.spawn(1)
    ref = world.run_in(a, a.node.blobs.put(b"data", keep=5 * TWO))
    world.run_for(8.0)
    assert world.run_in(a, a.node.blobs.get(ref)) == b"data"
    world.run_for(8.0)
    with pytest.raises(UnknownBlob):
        world.run_in(a, a.node.blobs.get(ref))
