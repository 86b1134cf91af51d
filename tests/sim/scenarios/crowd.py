"""Tests load balancing and concurrency limits, with more callers than the agents can serve at once."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.errors import ProvidersBusy
from gossamer.mesh.node import Node
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.agents import AtMostOnce, is_directory_right

AT_ONCE = 8  # the concurrency limit of an agent
CALLERS = 25  # per node
CALLS = 8  # per caller
ONCE: list[AtMostOnce] = []  # the checker of the run


def clerk(name: str, **options: Any) -> Node:
    """Create a node whose agent checks its own concurrency limit."""
    agent = Agent("clerk", max_concurrency=AT_ONCE)
    running = 0

    async def work() -> None:
        nonlocal running
        running += 1
        if running > AT_ONCE:
            raise Violated(f"an agent limited to {AT_ONCE} calls is running {running}")
        try:
            await asyncio.sleep(0.04)
        finally:
            running -= 1

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> list[Any]:
        await work()
        return [2 * number, name]

    @agent.capability("book")
    async def book(slot: str) -> str:
        ONCE[-1].ran(slot)
        await work()
        return slot

    node = Node(name, secret="the secret of a world", **options)
    node.add(agent)
    return node


@scenario(nodes=5, program=clerk, seeds=range(20))
def crowd(world: World) -> None:
    """A hundred callers share five agents, and one is killed. Every idempotent call succeeds, no other call runs
    twice, and no agent gets most of the load."""
    once = AtMostOnce()
    ONCE[:] = [once]
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(is_directory_right, within=5.0)
    shares = Counter[str]()  # answered calls, by node
    lost = Counter[str]()  # failed calls, by error
    refusals = 0
    waiting: set[str] = set()  # the callers that have not finished

    async def call(node: SimNode, caller: str) -> None:
        nonlocal refusals
        rng = world.seed.stream(f"caller/{caller}")
        for number in range(CALLS):
            await asyncio.sleep(rng.random() * 0.1)
            is_double = rng.random() < 0.7
            slot = f"{caller}.{number}"
            while True:
                try:
                    if is_double:
                        doubled, name = await node.node.call("double", number)
                        if doubled != 2 * number:
                            raise Violated(f"2 x {number} is {doubled}")
                        shares[name] += 1
                    else:
                        await node.node.call("book", slot)
                        once.answered(slot)
                    break
                except ProvidersBusy:  # nothing ran
                    refusals += 1
                    await asyncio.sleep(0.01 + rng.random() * 0.1)
                except MeshError as error:
                    if is_double:
                        raise Violated(f"an idempotent call failed: {type(error).__name__}: {error}") from error
                    lost[type(error).__name__] += 1
                    break
        waiting.discard(caller)

    victim, *callers = world.seed.stream("story").sample(list(world.nodes), 5)
    calls = []
    for node in callers:
        for number in range(CALLERS):
            caller = f"{node.name}.{number}"
            waiting.add(caller)
            calls.append(world.start_in(node, call(node, caller)))
    world.run_for(0.1 + world.seed.stream("story/when").random() * 0.5)
    victim.kill()
    world.run_until(lambda: not waiting or any(task.done() and task.exception() for task in calls), within=60.0)
    for task in calls:
        task.result()
    total = sum(shares.values())
    if max(shares.values()) > 0.5 * total:
        raise Violated(f"one agent of five got most of the calls: {dict(shares)}")
    if lost.keys() - {"AnswerLost"}:
        raise Violated(f"a call that runs once failed for another reason than a lost answer: {dict(lost)}")
    world.sometimes(lost, "a call that must not be repeated is lost with its node")
    world.found(f"{total} doubled, {once.answers.total()} booked, {refusals} times all were full, {dict(lost)}")
