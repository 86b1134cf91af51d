"""An undo outlasts more crashes than other tasks, and one that kills its node still ends."""

import asyncio

import pytest

from gossamer import Agent, Fatal, Node, TaskContext
from gossamer.sim import World

pytestmark = pytest.mark.pure


@pytest.mark.parametrize(("crashes", "refunds"), [(5, 1), (10, 0)])
def test_an_undo_is_given_up_only_after_ten_crashes(world: World, crashes: int, refunds: int) -> None:
    begun, refunded = [], []

    async def pay_back():
        begun.append(world.now)
        await asyncio.sleep(5)
        refunded.append(world.now)

    def program(name, **options):
        node = Node(name, **options)
        agent = node.add(Agent("shop"))

        @agent.task("refund")
        async def refund(ctx: TaskContext) -> None:
            await ctx.step("refund", pay_back)

        @agent.task("order")
        async def order(ctx: TaskContext) -> None:
            await ctx.undo("payment", refund, {})
            raise Fatal("sold out")

        return node

    (host,) = world.spawn(1, program=program)
    id = world.run(host.node.submit("order")).id
    for count in range(1, crashes + 1):
        world.run_until(lambda: len(begun) == count, within=60)  # noqa: B023 - called at once
        world.run_for(1)
        host.kill()
        host.restart()
    world.run_for(60)
    task = host.node.task(id)
    world.run(task.refresh())
    assert len(refunded) == refunds and not task.is_cleaning_up
