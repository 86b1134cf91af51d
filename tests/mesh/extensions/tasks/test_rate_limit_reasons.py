"""The reason of a waiting task names a rate limit as well as full agents."""

import asyncio

import pytest

from gossamer import Agent, Fatal, RetryAfter, TaskContext
from gossamer.sim import World


@pytest.mark.parametrize("is_limited", [False, True])
def test_reasons_of_a_pending_and_a_queued_task(is_limited: bool) -> None:
    agent = Agent("model")

    async def ask() -> None:
        if is_limited and world.now < 60:
            raise RetryAfter(100, shared=True)
        await asyncio.sleep(100)

    @agent.task("work", max_concurrency=1)
    async def work(ctx: TaskContext, kind: str) -> None:
        await (ctx.step("ask", ask) if kind == "asks" else ctx.sleep(5))

    def reasons_on(machine) -> list[str]:
        tasks = [machine.node.task(id) for id in (queued.id, pending.id)]
        for task in tasks:
            world.run_in(machine, task.refresh())
        return [task.reason for task in tasks]

    with World(1) as world:
        worker, desk = world.spawn(2)
        worker.node.add(agent)
        queued = world.run(desk.node.submit("work", "sleeps"))
        world.run_for(2)
        world.run(desk.node.submit("work", "asks"))
        world.run_for(1)
        pending = world.run(desk.node.submit("work", "sleeps"))
        world.run_for(20)
        for machine in (worker, desk):
            for reason, usual in zip(reasons_on(machine), ("free slot", "are full"), strict=True):
                assert usual in reason and "rate limit" in reason
        world.run_for(300)
        assert reasons_on(worker) == ["", ""]


def test_fatal_for_a_request_that_is_always_refused_holds_back_no_other_task() -> None:
    """This is the advice of the retries guide."""
    agent = Agent("model")

    async def ask(size: int) -> None:
        if size == 3:
            raise Fatal("the request is too large")
        await asyncio.sleep(1)

    @agent.task("work", max_concurrency=4)
    async def work(ctx: TaskContext, size: int) -> None:
        await ctx.options(retry_for=600).step("ask", ask, size)

    with World(1) as world:
        (worker,) = world.spawn(1)
        worker.node.add(agent)
        tasks = [world.run(worker.node.submit("work", size)) for size in range(12)]
        world.run_for(10)
        states = [world.run(task.refresh()).state for task in tasks]
    assert states == ["failed" if size == 3 else "completed" for size in range(12)]
