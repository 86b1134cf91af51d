"""A node that stops in order answers its calls, and its callers turn to other nodes."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, AnswerLost, ProvidersBusy
from gossamer.mesh.core.extension import Extension
from gossamer.sim import World
from tests.mesh.extensions.agents.test_agents import outcome


def worker() -> Agent:
    agent = Agent("worker")

    @agent.capability("work")
    async def work(seconds: float) -> float:
        return await asyncio.sleep(seconds, seconds)

    @agent.capability("nested")
    async def nested(seconds: float) -> float:
        await asyncio.sleep(seconds)
        return await agent.node.call("work", seconds)

    @agent.capability("items")
    async def items(seconds: float):
        yield await asyncio.sleep(seconds, seconds)

    @agent.capability("quit")
    async def quit() -> None:
        await agent.node.stop()

    return agent


async def call(node, kind: str, seconds: float) -> float:
    if kind == "items":
        (found,) = [each async for each in node.call(kind, seconds, stream=True)]
        return found
    return await node.call(kind, seconds)


@pytest.mark.parametrize(("kind", "seconds"), [("work", 0.0), ("work", 0.5), ("items", 0.5), ("nested", 0.2)])
def test_no_call_fails_while_providers_stop(world: World, kind: str, seconds: float) -> None:
    caller, *providers = world.spawn(4)
    for each in providers:
        each.node.add(worker())
    world.run_for(1.0)
    world.latency(0.005, least=0.02)

    async def keep_calling() -> list:
        calls = []
        for _ in range(60):
            calls.append(asyncio.ensure_future(outcome(call(caller.node, kind, seconds))))
            await asyncio.sleep(0.01)
        return await asyncio.gather(*calls)

    async def check() -> None:
        assert await keep_calling() == [seconds] * 60

    calling = world.start_in(caller, check())
    world.run_for(0.3)
    stops = [each.begin_stop() for each in providers[1:]]
    world.run_until(lambda: all(each.done() for each in (calling, *stops)), within=2.0)


def test_the_only_provider_refuses_new_calls_and_waits_for_its_grace_period(world: World, mesh) -> None:
    mesh[0].node.add(worker())
    world.run_for(0.5)

    async def stop_and_call() -> list:
        calls = [asyncio.ensure_future(outcome(mesh[1].node.call(*each))) for each in (("nested", 4), ("work", 11))]
        await asyncio.sleep(0.1)
        mesh[0].begin_stop()
        await asyncio.sleep(0.1)
        return await asyncio.gather(*calls, outcome(mesh[1].node.call("work", 0)))

    assert [*map(type, world.run_in(mesh[1], stop_and_call()))] == [float, AnswerLost, ProvidersBusy]


def test_a_call_that_stops_its_node_is_not_waited_for(world: World, mesh) -> None:
    mesh[0].node.add(worker())
    world.run_for(0.5)
    assert isinstance(world.run_in(mesh[1], outcome(mesh[1].node.call("quit")), within=1.0), AnswerLost)


def test_all_kinds_of_work_share_one_grace_period(world: World, mesh) -> None:
    class Slow(Extension):
        async def drain(self, grace_s: float) -> None:
            await asyncio.sleep(grace_s)

    Slow.of(mesh[0].node)
    mesh[0].node.add(worker())
    world.run_for(0.5)
    world.start_in(mesh[1], outcome(mesh[1].node.call("work", 30)))
    world.run_for(0.1)
    world.run_in(mesh[0], mesh[0].node.stop(grace=2), within=2.5)
