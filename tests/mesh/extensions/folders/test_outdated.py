"""Calls and new tasks ask a runner last if it has failed to load a push."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, Conversation, Node
from gossamer.mesh.extensions.agents.extension import AgentsExtension


def worker(name: str, **options) -> Node:
    agent = Agent("worker", max_concurrency=1)

    @agent.capability("where")
    async def where(seconds: float) -> str:
        return await asyncio.sleep(seconds, name)

    @agent.task("place")
    async def place(seconds: float) -> str:
        return await asyncio.sleep(seconds, name)

    node = Node(name, **options)
    node.add(agent)
    AgentsExtension.of(node).set_folder_version(f"code@{name}", is_outdated=name == "old")
    return node


async def call(node: Node, seconds: float = 0.1) -> str:
    return await node.call("where", {"seconds": seconds}, timeout=100)


async def submit(node: Node, seconds: float = 0.1) -> str:
    task = await node.submit("place", {"seconds": seconds})
    return await task.result()


@pytest.mark.parametrize("ask", [call, submit])
def test_an_outdated_runner_works_only_while_no_other_can(world, ask):
    old, new = world.spawn(names=["old", "new"], program=worker)
    (desk,) = world.spawn(names=["desk"])
    world.run_for(15)

    def answers() -> set[str]:
        found = set()
        for host in (old, desk) * 8:
            found.add(world.run_in(host, ask(host.node)))
            world.run_for(0.2)
        return found

    assert answers() == {"new"}
    long_call = world.start_in(desk, call(desk.node, 20))
    world.run_for(1)
    assert answers() == {"old"}
    assert not long_call.done()
    world.run_for(30)
    assert answers() == {"new"}
    new.stop()
    assert answers() == {"old"}


def test_a_conversation_stays_with_a_runner_that_becomes_outdated(world):
    hosts = {host.node.name: host for host in world.spawn(names=["attic", "cellar"], program=worker)}
    (desk,) = world.spawn(names=["desk"])
    world.run_for(15)
    conversation = Conversation()

    async def turn() -> str:
        return await desk.node.call("where", {"seconds": 0}, conversation=conversation)

    first = world.run_in(desk, turn())

    async def fail() -> None:
        AgentsExtension.of(hosts[first].node).set_folder_version("code@old", is_outdated=True)

    world.run_in(hosts[first], fail())
    world.run_for(5)
    assert world.run_in(desk, call(desk.node)) != first
    assert world.run_in(desk, turn()) == first
