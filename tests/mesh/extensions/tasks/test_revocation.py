"""A node that knows that it is revoked neither runs tasks nor waits for them."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import AccessDenied, Agent, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import events_of


def counter(ran: list[int]) -> Agent:
    agent = Agent("worker")

    async def work(number: int) -> None:
        ran.append(number)
        await asyncio.sleep(5.0)

    @agent.task("count")
    async def count(ctx: TaskContext) -> None:
        for number in range(12):
            await ctx.step(f"step {number}", work, number)

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> None:
        await (await ctx.submit("count"))

    return agent


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_the_members_continue_the_tasks_of_a_revoked_node(is_cut_off: bool, caplog: pytest.LogCaptureFixture) -> None:
    """Behind a cut it does not get the revocation, and learns of it from a refusal."""
    with World(1, invited=True) as world:
        (a, b, c), ran = world.spawn(3), []
        c.node.add(counter(ran))
        world.run_for(3.0)
        task = world.run_in(c, c.node.submit("parent"))

        async def wait() -> list:
            return await asyncio.gather(task.result(), events_of(task), return_exceptions=True)

        waiting = world.start_in(c, wait())
        world.run_for(1.0)
        b.node.add(counter([]))
        if is_cut_off:
            with world.partition([a, b], [c]):
                world.run_for(20.0)
                world.revoke(c.name, at=a)
        else:
            world.revoke(c.name, at=a)
        world.run_until(waiting.done, within=60.0)
        assert [*map(type, waiting.result())] == [AccessDenied] * 2
        ran.clear()
        world.run(a.node.task(task.id).result(), within=120.0)
        assert not ran and "cannot be read" not in caplog.text


def test_a_node_runs_tasks_again_when_it_is_no_longer_refused() -> None:
    with World(1, invited=True) as world:
        (a,), ran = world.spawn(1), []
        a.node.add(counter(ran))
        task = world.run_in(a, a.node.submit("parent"))

        async def refuse() -> None:
            await asyncio.sleep(1.0)
            a.inside.guard.is_presumed_revoked = True
            await asyncio.sleep(20.0)
            a.inside.guard.is_presumed_revoked = False

        world.run_in(a, refuse())
        assert ran == [0]
        world.run(task.result(), within=120.0)
