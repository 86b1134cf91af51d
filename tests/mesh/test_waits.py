"""One law for all that waits at a node: it ends when the node stops, with an error that says so or as the last item."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from gossamer import Agent, MeshError, Request, TaskContext
from gossamer.sim.world import SimNode, World

FOREVER = 1e9
AGAIN_S = 60.0  # longer than anything is tried again


def patient() -> Agent:
    agent = Agent("patient")

    @agent.task("think")
    async def think(ctx: TaskContext) -> None:
        await asyncio.sleep(FOREVER)

    @agent.capability("wait", timeout=FOREVER)
    async def wait() -> None:
        await asyncio.sleep(FOREVER)

    @agent.capability("items", timeout=FOREVER)
    async def items() -> AsyncIterator[int]:
        await asyncio.sleep(FOREVER)
        yield 1

    return agent


async def read(items: Any) -> None:
    async for _ in items:
        pass


async def _result(a: SimNode, b: SimNode) -> None:
    await (await a.node.submit("think"))


async def _task_events(a: SimNode, b: SimNode) -> None:
    await read((await a.node.submit("think")).events())


async def _task_that_nobody_runs(a: SimNode, b: SimNode) -> None:
    await (await a.node.submit("unknown"))


async def _topic(a: SimNode, b: SimNode) -> None:
    async with a.node.subscribe("news") as messages:
        await read(messages)


async def _group(a: SimNode, b: SimNode) -> None:
    async with a.node.group("cooks") as group:
        await read(group)


async def _map(a: SimNode, b: SimNode) -> None:
    await a.node.call_each("wait", [{}, {}], timeout=FOREVER)


WAITS: dict[str, Callable[[SimNode, SimNode], Any]] = {
    "a task's result": _result,
    "a task's events": _task_events,
    "a task that nobody runs": _task_that_nobody_runs,
    "a request": lambda a, b: a.node.request(b.node.id, "wait", timeout=FOREVER),
    "a stream": lambda a, b: read(a.node.stream(b.node.id, "items")),
    "an acknowledged message": lambda a, b: a.node.send(b.node.id, 1, ack=True, ttl=FOREVER),
    "a call": lambda a, b: a.node.call("wait", timeout=FOREVER),
    "a streamed call": lambda a, b: read(a.node.call("items", stream=True)),
    "a map over items": _map,
    "members": lambda a, b: a.node.wait_for_members(9),
    "events": lambda a, b: read(a.node.events()),
    "changes": lambda a, b: read(a.node.space().watch()),
    "a topic": _topic,
    "a group": _group,
}


@pytest.mark.parametrize("what", WAITS)
def test_what_waits_at_a_node_ends_with_it(what: str) -> None:
    with World(seed=3) as world:
        a, b = world.spawn(2)
        world.run(a.node.wait_for_members(2, timeout=10.0))
        b.node.add(patient())

        @b.node.on("wait", timeout=FOREVER)
        async def wait(request: Request[Any]) -> None:
            await asyncio.sleep(FOREVER)

        @b.node.on("items", timeout=FOREVER)
        async def items(request: Request[Any]) -> AsyncIterator[int]:
            await asyncio.sleep(FOREVER)
            yield 1

        b.node.on_message(wait, timeout=FOREVER)
        world.run_for(1.0)  # until the other knows what is offered

        async def story() -> None:
            waiting = asyncio.ensure_future(WAITS[what](a, b))
            await asyncio.sleep(3.0)  # of the world's time
            assert not waiting.done(), waiting
            await a.node.stop()
            done, _ = await asyncio.wait([waiting], timeout=AGAIN_S)
            assert done, "it waits for ever"
            assert waiting.exception() is None or isinstance(waiting.exception(), MeshError)

        world.run(story())
