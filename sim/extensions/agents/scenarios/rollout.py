"""A new version on all nodes, one after the other, while they work."""

from __future__ import annotations

import asyncio
from collections import Counter

from mesh import MeshError, ProvidersBusy
from sim.base.verdict import Violated
from sim.extensions.agents.checkers import Once, is_directory_right
from sim.extensions.agents.scenarios.crowd import ONCE, clerk
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

CALLERS, LISTED_WITHIN_S = 3, 5.0


@scenario(nodes=5, program=clerk, seeds=range(20))
def rollout(world: World) -> None:
    """Every node is drained, stopped and started again under load: no call fails, none is answered twice, and all list
    who is there."""
    once = Once()
    ONCE[:] = [once]
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(is_directory_right, within=LISTED_WITHIN_S)
    answered, leaving, ended = Counter[str](), set[str](), Counter[str]()

    async def call(node: SimNode, who: str) -> None:
        rng, number = world.seed.stream(f"caller/{who}"), 0
        while node.name not in leaving:
            number += 1
            seat = f"{who}.{number}"
            try:
                if rng.random() < 0.5:
                    await node.node.call("double", number)
                    answered["double"] += 1
                else:
                    await node.node.call("book", seat)
                    once.answered(seat)
                    answered["book"] += 1
            except ProvidersBusy as busy:
                answered["busy"] += 1
                if "as many calls" not in str(busy):
                    raise Violated(f"nobody took a call: {busy}") from busy
            except MeshError as wrong:
                raise Violated(f"a call failed: {type(wrong).__name__}: {wrong}") from wrong
            await asyncio.sleep(rng.random() * 0.1)
        ended[node.name] += 1

    def begin(node: SimNode) -> None:
        for number in range(CALLERS):
            calls.append(world.start_in(node, call(node, f"{node.name}.{node.machine.epoch}.{number}")))

    calls: list[asyncio.Task[None]] = []
    for each in world.nodes:
        begin(each)
    for each in world.seed.stream("story").sample(list(world.nodes), 5):
        world.run_for(0.5)
        leaving.add(each.name)
        world.run_until(lambda each=each: ended[each.name] == CALLERS, within=40.0)
        drained = world.start_in(each, each.node.request(each.node.id, "mesh/drain", True, timeout=40.0))
        world.run_until(drained.done, within=40.0)
        drained.result()
        each.stop()
        world.run_until(is_directory_right, within=LISTED_WITHIN_S)
        each.restart()
        leaving.discard(each.name)
        ended[each.name] = 0
        begin(each)
        world.run_until(is_directory_right, within=LISTED_WITHIN_S)
    leaving.update(each.name for each in world.nodes)
    world.run_until(lambda: all(each.done() for each in calls), within=40.0)
    for ended_call in calls:
        ended_call.result()
    world.found(f"answered: {dict(answered)}")
