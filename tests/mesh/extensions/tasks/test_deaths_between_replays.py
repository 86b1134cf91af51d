"""A crash between the two replays of a task counts against it only if some of its code still runs."""

import asyncio
import time

import pytest

from gossamer import Agent, TaskContext
from gossamer.sim import World


async def reserve(at: float) -> None:
    pass


def shop(paid: list[int], build: int, *, is_busy: bool) -> Agent:
    agent = Agent("shop")

    async def pay() -> None:
        paid.append(1)

    async def approved(ctx: TaskContext) -> None:
        await ctx.once("reserve", reserve, time.time())
        await ctx.sleep(20, "cooling off")
        await ctx.once("pay", pay)

    @agent.task("order")
    async def order(ctx: TaskContext) -> int:
        others = [ctx.step("watch", asyncio.sleep, 30)] if is_busy else []
        await asyncio.gather(approved(ctx), *others)
        return build  # so each build is new code, whose other time needs a second replay

    return agent


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("delay_s", [0.2, 0.5, 0.9])
def test_any_number_of_kills_between_two_replays_fails_no_task(delay_s: float, is_busy: bool) -> None:
    paid: list[int] = []
    with World(seed=1) as world:
        (machine,) = world.spawn(1)
        machine.node.add(shop(paid, 0, is_busy=is_busy))
        id = world.run(machine.node.submit("order")).id
        world.run_for(15)
        for build in range(1, 7):
            starts = world.run(machine.node.task(id).refresh()).starts
            machine.kill()
            world.run_for(6)
            machine.restart()
            machine.node.add(shop(paid, build, is_busy=is_busy))
            while (status := world.run(machine.node.task(id).refresh())).starts == starts and not status.is_over:
                world.run_for(0.05)
            world.run_for(delay_s)
            assert not paid
        world.run_for(100)
        assert (world.run(machine.node.task(id).refresh()).state, paid) == ("completed", [1])


def test_a_thread_that_kills_its_node_between_two_replays_still_fails_its_task() -> None:
    crashes: list[float] = []

    def render() -> None:
        time.sleep(0.5 if starts else 1000)
        crashes.append(world.now)
        time.sleep(1000)

    async def approved(ctx: TaskContext) -> None:
        await asyncio.to_thread(time.sleep, 0.1)  # after a difference, the other branch could not begin
        await ctx.once("reserve", reserve, time.time())
        await ctx.sleep(20, "cooling off")
        await ctx.once("pay", asyncio.sleep, 0)

    def release(build: int) -> Agent:
        agent = Agent("shop")

        @agent.task("order")
        async def order(ctx: TaskContext) -> int:
            await asyncio.gather(ctx.step("render", render), approved(ctx))
            return build

        return agent

    starts = 0
    with World(seed=1) as world:
        (machine,) = world.spawn(1)
        machine.node.add(release(starts))
        id = world.run(machine.node.submit("order")).id
        world.run_for(15)
        while starts == len(crashes) < 8:
            starts += 1
            machine.kill()
            world.run_for(6)
            machine.restart()
            machine.node.add(release(starts))
            for _ in range(300):
                if len(crashes) < starts:
                    world.run_for(0.1)
        assert world.run(machine.node.task(id).refresh()).state == "failed" and starts <= 4
