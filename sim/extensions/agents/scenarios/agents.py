"""Agents on every node, called from every node, while nodes are cut off, killed and restarted."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from mesh import Agent, MeshError, Node, QuotaExceeded
from sim.base.verdict import Violated
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

CALLERS, UNITS, LISTED_WITHIN_S, ROUNDS = 3, 60, 5.0, 3
RUNS: Counter[str] = Counter()  # of calls that must not run twice


def worker(name: str, **options: Any) -> Node:
    """A node with an agent, as every restart makes it anew."""
    agent = Agent("worker", max_concurrency=8)

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> int:
        await asyncio.sleep(0.02)
        return 2 * number

    @agent.capability("book")
    async def book(seat: str) -> str:
        RUNS[seat] += 1
        await asyncio.sleep(0.02)
        return seat

    node = Node(name, secret="the secret of a world", **options)
    node.add(agent)
    return node


@scenario(nodes=5, program=worker, seeds=range(20))
def agents(world: World) -> None:
    """Calls that may be repeated are answered as long as one provider is in reach; others run once at most; a quota is
    never exceeded; and everybody lists who is there."""
    RUNS.clear()
    world.run_until(everybody_sees_everybody, within=10.0)
    world.nodes[0].node.namespace().quota("units").grant(UNITS)
    story, answered, refused, taken = world.seed.stream("story"), Counter[str](), Counter[str](), 0
    is_over = False

    async def call(node: SimNode, number: int) -> None:
        nonlocal taken
        rng, epoch, at = world.seed.stream(f"client/{node.name}/{number}"), number, 0
        quota = node.node.namespace().quota("units")
        while not is_over:
            at += 1
            seat = f"{node.name}.{epoch}.{at}"
            try:
                match rng.choice(("double", "double", "book", "units")):
                    case "double":
                        if await node.node.call("double", at, timeout=20.0) != 2 * at:
                            raise Violated(f"2 x {at} is something else")
                        answered["double"] += 1
                    case "book":
                        await node.node.call("book", seat, timeout=20.0)
                        answered[seat] += 1
                    case "units":
                        await quota.take()
                        taken += 1
            except QuotaExceeded:
                refused["quota"] += 1
            except MeshError as wrong:
                refused[type(wrong).__name__] += 1
            await asyncio.sleep(rng.random() * 0.5)

    def begin(node: SimNode, epoch: int) -> None:
        for each in range(CALLERS):
            world.start_in(node, call(node, epoch * CALLERS + each))

    def is_listed() -> bool:
        """Whether every node lists the agents of all the others, and of nobody else, as ready for calls."""
        here = [each for each in world.nodes if each.answers]
        names = {each.name for each in here}
        return all({found.node.name for found in each.node.agents() if found.is_callable} == names for each in here)

    for each in world.nodes:
        begin(each, 0)
    for epoch in range(1, ROUNDS + 1):
        world.run_for(story.random() * 3.0)
        one, other, *rest = story.sample(list(world.nodes), 5)
        with world.partition([one, other], rest):
            world.run_for(3.0 + story.random() * 8.0)
        world.run_until(everybody_sees_everybody, within=15.0)
        world.run_until(is_listed, within=LISTED_WITHIN_S)
        one.crash("drawn")
        world.run_until(is_listed, within=LISTED_WITHIN_S)
        world.run_for(story.random() * 3.0)
        one.restart()
        begin(one, epoch)
        world.run_until(everybody_sees_everybody, within=15.0)
        world.run_until(is_listed, within=LISTED_WITHIN_S)
    lost = refused["AnswerLost"]
    for epoch, each in enumerate(world.nodes, ROUNDS + 1):  # a new version is rolled out, node by node
        each.stop()
        world.run_for(1.0)
        each.restart()
        begin(each, epoch)
        world.run_until(everybody_sees_everybody, within=15.0)
    is_over = True
    world.run_for(25.0)
    if twice := [seat for seat, runs in RUNS.items() if runs > 1]:
        raise Violated(f"calls that must not be repeated ran twice: {twice[:5]}")
    if taken > UNITS:
        raise Violated(f"{taken} units of {UNITS} were taken")
    counts = f"{answered['double']} doubled, {len(RUNS)} booked, {taken} units taken"
    world.found(f"{counts}; refused: {dict(refused)}, {lost} lost before the last restarts")
