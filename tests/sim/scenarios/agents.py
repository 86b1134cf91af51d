"""Tests calls between the agents of all nodes, under partitions, crashes and restarts."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.errors import QuotaExceeded
from gossamer.mesh.node import Node
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

CALLERS = 3  # per node
UNITS = 60
LISTED_WITHIN_S = 5.0
ROUNDS = 3
RUNS: Counter[str] = Counter()  # runs of the calls that must not be repeated


def worker(name: str, **options: Any) -> Node:
    """Create a node whose agent has one idempotent capability, and one that must not run twice."""
    agent = Agent("worker", max_concurrency=8)

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> int:
        await asyncio.sleep(0.02)
        return 2 * number

    @agent.capability("book")
    async def book(slot: str) -> str:
        RUNS[slot] += 1
        await asyncio.sleep(0.02)
        return slot

    node = Node(name, secret="the secret of a world", **options)
    node.add(agent)
    return node


@scenario(nodes=5, program=worker, seeds=range(20))
def agents(world: World) -> None:
    """Under partitions, crashes and restarts, a call that is not idempotent runs at most once, a quota is never
    exceeded, and the directory of agents becomes accurate again."""
    RUNS.clear()
    world.run_until(everybody_sees_everybody, within=10.0)
    world.nodes[0].node.namespace().quota("units").grant(UNITS)
    scenario_rng = world.seed.stream("story")
    answered = Counter[str]()
    refused = Counter[str]()
    taken = 0
    is_over = False

    async def call(node: SimNode, number: int) -> None:
        nonlocal taken
        rng = world.seed.stream(f"client/{node.name}/{number}")
        count = 0
        quota = node.node.namespace().quota("units")
        while not is_over:
            count += 1
            slot = f"{node.name}.{number}.{count}"
            try:
                match rng.choice(("double", "double", "book", "units")):
                    case "double":
                        if await node.node.call("double", count, timeout=20.0) != 2 * count:
                            raise Violated(f"wrong result for 2 x {count}")
                        answered["double"] += 1
                    case "book":
                        await node.node.call("book", slot, timeout=20.0)
                        answered[slot] += 1
                    case "units":
                        await quota.take()
                        taken += 1
            except QuotaExceeded:
                refused["quota"] += 1
            except MeshError as error:
                refused[type(error).__name__] += 1
            await asyncio.sleep(rng.random() * 0.5)

    def begin(node: SimNode, epoch: int) -> None:
        for caller in range(CALLERS):
            world.start_in(node, call(node, epoch * CALLERS + caller))

    def is_listed() -> bool:
        """Whether every responsive node lists exactly the agents of the responsive nodes as callable."""
        members = [member for member in world.nodes if member.answers]
        names = {member.name for member in members}
        return all(
            {agent.node.name for agent in member.node.agents() if agent.is_callable} == names for member in members
        )

    for member in world.nodes:
        begin(member, 0)
    for epoch in range(1, ROUNDS + 1):
        world.run_for(scenario_rng.random() * 3.0)
        one, other, *rest = scenario_rng.sample(list(world.nodes), 5)
        with world.partition([one, other], rest):
            world.run_for(3.0 + scenario_rng.random() * 8.0)
        world.run_until(everybody_sees_everybody, within=15.0)
        world.run_until(is_listed, within=LISTED_WITHIN_S)
        one.crash("drawn")
        world.run_until(is_listed, within=LISTED_WITHIN_S)
        world.run_for(scenario_rng.random() * 3.0)
        one.restart()
        begin(one, epoch)
        world.run_until(everybody_sees_everybody, within=15.0)
        world.run_until(is_listed, within=LISTED_WITHIN_S)
    lost = refused["AnswerLost"]
    for epoch, member in enumerate(world.nodes, ROUNDS + 1):  # a new version is rolled out, node by node
        member.stop()
        world.run_for(1.0)
        member.restart()
        begin(member, epoch)
        world.run_until(everybody_sees_everybody, within=15.0)
    is_over = True
    world.run_for(25.0)
    if twice := [slot for slot, runs in RUNS.items() if runs > 1]:
        raise Violated(f"calls that must not be repeated ran twice: {twice[:5]}")
    if taken > UNITS:
        raise Violated(f"quota exceeded: {taken} units of {UNITS} were taken")
    counts = f"{answered['double']} doubled, {len(RUNS)} booked, {taken} units taken"
    world.found(f"{counts}; refused: {dict(refused)}, {lost} lost before the last restarts")
