"""A busy submitter is cut off while its new tasks are on their way to the keepers."""

import asyncio
from collections import Counter
from random import Random

import pytest

from gossamer import Agent, NoQuorum, TaskContext
from gossamer.sim import World


@pytest.mark.parametrize("seed", [0, 38, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 20))])
@pytest.mark.parametrize("has_key", [False, True])
def test_one_submit_makes_at_most_one_task(seed, has_key):
    paid, accepted, started, rng = Counter(), set(), set(), Random(seed)

    async def serve(node):
        agent = Agent("bank")

        @agent.task("pay")
        async def pay(ctx: TaskContext, order: int) -> None:
            async def charge():
                paid[order] += 1

            started.add(order)
            await ctx.once("charge", charge)

        node.add(agent)

    async def submit(node, order):
        await asyncio.sleep(rng.uniform(0.0, 0.15))
        try:
            await node.submit("pay", {"order": order}, key=str(order) if has_key else None)
        except NoQuorum as error:
            assert error.may_take_effect
        else:
            accepted.add(order)

    with World(seed) as world:
        submitter, *others = world.spawn(6)
        for each in world.nodes:
            world.run_in(each, serve(each.node))
        world.run_for(3.0)
        world.latency(0.02, least=0.002)
        submits = [world.start_in(submitter, submit(submitter.node, order)) for order in range(30)]
        world.run_for(rng.uniform(0.1, 0.15) + 0.1 * has_key)
        with world.partition([submitter], others):
            world.run_for(rng.choice((8.0, 25.0)))
        world.run_for(20.0)
        for each in submits:
            each.result()
    assert [order for order, times in paid.items() if times > 1] == []
    assert accepted and accepted <= started
