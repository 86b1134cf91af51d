"""Tests requests, messages and streams under partitions and crashes, and through relays."""

from __future__ import annotations

import asyncio

from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.calls import CallChecker

ROUNDS = 3
ANSWERED_WITHIN_S = 60.0


@scenario(nodes=4, seeds=range(20))
def calls(world: World) -> None:
    """Under partitions and crashes, the outcome of each call matches what its receiver did. Afterwards all nodes
    answer each other, also two that have no direct link."""
    world.run_until(everybody_sees_everybody, within=10.0)
    checker = CallChecker(world)
    ids = {member.name: member.node.id for member in world.nodes}
    kinds = (checker.ask, checker.insist, checker.send, checker.deliver, checker.read, checker.give)
    is_over = False

    async def call(node: SimNode, epoch: int) -> None:
        rng = world.seed.stream(f"client/{node.name}/{epoch}")
        while not is_over:
            to = ids[rng.choice([member.name for member in world.nodes if rng.random() < 0.1 or member is not node])]
            await rng.choice(kinds)(node, to)
            await asyncio.sleep(rng.random())

    def begin(node: SimNode, epoch: int) -> None:
        checker.serve(node)
        for client in range(2):
            world.start_in(node, call(node, epoch * 2 + client))

    for member in world.nodes:
        begin(member, 0)
    rng = world.seed.stream("story")
    one, other = rng.sample(list(world.nodes), 2)
    with world.partition([one], [other]):
        for epoch in range(1, ROUNDS + 1):
            world.run_for(rng.random() * 10.0)
            victim, *others = rng.sample(list(world.nodes), 4)
            if rng.random() < 0.5:
                with world.partition([victim], others[:2]):
                    world.run_for(1.0 + rng.random() * 20.0)
                continue
            victim.crash("drawn")
            world.run_for(rng.random() * 10.0)
            victim.restart()
            begin(victim, epoch)
        world.run_for(25.0)  # until the link between the two has timed out
        is_over = True
        world.run_for(5.0)
        answered: set[tuple[str, str]] = set()

        async def ask_all(node: SimNode) -> None:
            for member in world.nodes:
                to = ids[member.name]
                while not (await checker.ask(node, to) and await checker.read(node, to)):  # noqa: ASYNC110
                    await asyncio.sleep(1.0)  # there is no event for a route that works again
                answered.add((node.name, member.name))

        for member in world.nodes:
            world.start_in(member, ask_all(member))
        world.run_until(lambda: len(answered) == len(world.nodes) ** 2, within=ANSWERED_WITHIN_S)
    checker.check()
    world.found(f"{len(checker.answered)} answered, {len(checker.refused)} refused")
