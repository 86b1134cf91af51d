"""Tests a rolling restart of agents under load."""

from __future__ import annotations

import asyncio
from collections import Counter

from gossamer.mesh.base.errors import MeshError
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.agents import AtMostOnce, is_directory_right
from tests.sim.scenarios.crowd import ONCE, clerk

CALLERS = 3  # per node; too few to fill the agents, so even ProvidersBusy is a failure
LISTED_WITHIN_S = 5.0


@scenario(nodes=5, program=clerk, share=[clerk.__module__], seeds=range(20))
def rollout(world: World) -> None:
    """Every node is drained, stopped and restarted under load. No call fails or is answered twice, and the directory
    of agents stays accurate."""
    once = AtMostOnce()
    ONCE[:] = [once]
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(is_directory_right, within=LISTED_WITHIN_S)
    answered = Counter[str]()
    leaving: set[str] = set()  # the nodes whose callers must end
    ended = Counter[str]()  # callers that have ended, by node

    async def call(node: SimNode, caller: str) -> None:
        rng = world.seed.stream(f"caller/{caller}")
        number = 0
        while node.name not in leaving:
            number += 1
            slot = f"{caller}.{number}"
            try:
                if rng.random() < 0.5:
                    await node.node.call("double", number)
                    answered["double"] += 1
                else:
                    await node.node.call("book", slot)
                    once.answered(slot)
                    answered["book"] += 1
            except MeshError as error:
                raise Violated(f"a call failed: {type(error).__name__}: {error}") from error
            await asyncio.sleep(rng.random() * 0.1)
        ended[node.name] += 1

    def begin(node: SimNode) -> None:
        for number in range(CALLERS):
            calls.append(world.start_in(node, call(node, f"{node.name}.{node.machine.epoch}.{number}")))

    calls: list[asyncio.Task[None]] = []
    for member in world.nodes:
        begin(member)
    for member in world.seed.stream("story").sample(list(world.nodes), 5):
        world.run_for(0.5)
        leaving.add(member.name)
        world.run_until(lambda member=member: ended[member.name] == CALLERS, within=40.0)
        drained = world.start_in(member, member.node.request(member.node.id, "mesh/drain", True, timeout=40.0))
        world.run_until(drained.done, within=40.0)
        drained.result()
        member.stop()
        world.run_until(is_directory_right, within=LISTED_WITHIN_S)
        member.restart()
        leaving.discard(member.name)
        ended[member.name] = 0
        begin(member)
        world.run_until(is_directory_right, within=LISTED_WITHIN_S)
    leaving.update(member.name for member in world.nodes)
    world.run_until(lambda: all(task.done() for task in calls), within=40.0)
    for ended_call in calls:
        ended_call.result()
    world.found(f"answered: {dict(answered)}")
