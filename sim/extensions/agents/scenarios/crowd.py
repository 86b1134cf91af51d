"""Many callers at once, and few agents."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from mesh import Agent, MeshError, Node, ProvidersBusy
from sim.base.verdict import Violated
from sim.extensions.agents.checkers import Once, is_directory_right
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

AT_ONCE, CALLERS, CALLS = 8, 25, 8  # calls that an agent takes; callers on each node, and calls of each
ONCE: list[Once] = []  # the checker of the run


def clerk(name: str, **options: Any) -> Node:
    """A node with an agent that takes few calls at once."""
    agent, at_work = Agent("clerk", max_concurrency=AT_ONCE), 0

    async def work() -> None:
        nonlocal at_work
        at_work += 1
        if at_work > AT_ONCE:
            raise Violated(f"an agent that takes {AT_ONCE} calls has {at_work}")
        try:
            await asyncio.sleep(0.04)
        finally:
            at_work -= 1

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> list[Any]:
        await work()
        return [2 * number, name]

    @agent.capability("book")
    async def book(seat: str) -> str:
        ONCE[-1].ran(seat)
        await work()
        return seat

    node = Node(name, secret="the secret of a world", **options)
    node.add(agent)
    return node


@scenario(nodes=5, program=clerk, seeds=range(20))
def crowd(world: World) -> None:
    """A hundred callers are all answered though a node is killed, no call twice, and no agent gets most of them."""
    once = Once()
    ONCE[:] = [once]
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(is_directory_right, within=5.0)
    shares, lost, refusals, waiting = Counter[str](), Counter[str](), 0, set[str]()

    async def call(node: SimNode, who: str) -> None:
        nonlocal refusals
        rng = world.seed.stream(f"caller/{who}")
        for number in range(CALLS):
            await asyncio.sleep(rng.random() * 0.1)
            is_double, seat = rng.random() < 0.7, f"{who}.{number}"
            while True:
                try:
                    if is_double:
                        doubled, name = await node.node.call("double", number)
                        if doubled != 2 * number:
                            raise Violated(f"2 x {number} is {doubled}")
                        shares[name] += 1
                    else:
                        await node.node.call("book", seat)
                        once.answered(seat)
                    break
                except ProvidersBusy:  # nothing ran
                    refusals += 1
                    await asyncio.sleep(0.01 + rng.random() * 0.1)
                except MeshError as wrong:
                    if is_double:
                        raise Violated(
                            f"a call that may be repeated failed: {type(wrong).__name__}: {wrong}"
                        ) from wrong
                    lost[type(wrong).__name__] += 1
                    break
        waiting.discard(who)

    victim, *callers = world.seed.stream("story").sample(list(world.nodes), 5)
    calls = []
    for node in callers:
        for number in range(CALLERS):
            waiting.add(who := f"{node.name}.{number}")
            calls.append(world.start_in(node, call(node, who)))
    world.run_for(0.1 + world.seed.stream("story/when").random() * 0.5)
    victim.kill()
    world.run_until(lambda: not waiting or any(each.done() and each.exception() for each in calls), within=60.0)
    for each in calls:
        each.result()
    total = sum(shares.values())
    if max(shares.values()) > 0.5 * total:
        raise Violated(f"one agent of five got most of the calls: {dict(shares)}")
    if lost.keys() - {"AnswerLost"}:
        raise Violated(f"a call that runs once failed for another reason than a lost answer: {dict(lost)}")
    world.sometimes(lost, "a call that must not be repeated is lost with its node")
    world.found(f"{total} doubled, {once.answers.total()} booked, {refusals} times all were full, {dict(lost)}")
