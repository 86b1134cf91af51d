"""Looks at a task that do not wait for its end: a short timeout, and the status of a child."""

from __future__ import annotations

import pytest

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import Shop, result_of, start, submit, waiting_order


def test_a_timeout_of_0_gives_the_result_of_a_task_that_has_ended(world: World) -> None:
    a, b = start(world, 2, Shop())
    task = waiting_order(world, a)
    with pytest.raises(TimeoutError, match=r"after 0 s.*pay\?"):
        world.run(b.node.task(task.id).result(timeout=0))
    stale = b.node.task(task.id)
    world.run(stale.refresh())
    world.run(task.answer(True))
    world.run(task.result())
    assert [world.run(each.result(timeout=0)) for each in (task, stale, b.node.task(task.id))] == ["pay"] * 3


def test_the_status_of_a_child_is_read_only_in_a_step(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("child")
        async def sleeper(ctx: TaskContext) -> None:
            await ctx.sleep(60.0)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> list[str]:
            child = await ctx.submit("child")

            async def look() -> str:
                await child.refresh()
                return child.state

            with pytest.raises(Fatal, match=r"read.*step"):
                await child.refresh()
            for name in ("status", "state", "progress", "text", "question", "questions", "reason"):
                with pytest.raises(Fatal, match=r"read.*step"):
                    getattr(child, name)
            with pytest.raises(TimeoutError, match="not ended"):
                await child.result(timeout=2.0)
            early = await ctx.step("look", look)
            await child.pause()
            await child.resume()
            await child
            return [early, child.state]

    (node,) = start(world, 1, define)
    assert result_of(world, node, submit(world, node, "parent")) == ["scheduled", "completed"]
