"""Attempts that fail, or take too long."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from gossamer import Agent, Fatal, TaskContext, TaskFailed
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import add


def test_failed_attempts_are_repeated_and_listed(world: World, mesh) -> None:
    tries: Counter[str] = Counter()

    def define(agent: Agent) -> None:
        @agent.task("flaky")
        async def flaky(ctx: TaskContext, good_at: int) -> int:
            tries["flaky"] += 1
            if tries["flaky"] < good_at:
                raise ValueError(f"out of tea {tries['flaky']}")
            return ctx.attempt

        @agent.task("fatal")
        async def fatal(ctx: TaskContext) -> int:
            tries["fatal"] += 1
            if tries["fatal"] > 1:
                return 7
            raise Fatal("no such corpus")

    add(mesh, define)
    world.run_for(0.5)
    task = world.run(mesh[0].node.submit("flaky", 3))
    assert world.run(task.result()) == 3
    assert [each.error for each in task.status.attempts] == ["ValueError: out of tea 1", "ValueError: out of tea 2"]
    task = world.run(mesh[0].node.submit("fatal"))
    with pytest.raises(TaskFailed, match="no such corpus"):
        world.run(task.result())
    assert tries["fatal"] == 1
    world.run_for(60.0)
    world.run(task.retry())
    assert world.run(task.result()) == 7


def test_a_task_may_take_so_long_and_be_silent_so_long(world: World, mesh) -> None:
    def define(agent: Agent) -> None:
        @agent.task("slow", timeout=5.0, retries=0)
        async def slow(ctx: TaskContext) -> str:
            await ctx.sleep(20.0)  # does not count
            await asyncio.sleep(6.0)
            return "late"

        @agent.task("silent", stalled=2.0, retries=0)
        async def silent(ctx: TaskContext) -> str:
            for _ in range(5):
                await asyncio.sleep(1.0)
                ctx.progress(0.5)
            await asyncio.sleep(3.0)
            return "late"

    add(mesh, define)
    world.run_for(0.5)
    with pytest.raises(TaskFailed, match=r"longer.* 5 s"):
        world.run(world.run(mesh[0].node.submit("slow")).result())
    began = world.now
    with pytest.raises(TaskFailed, match=r"progress.* 2 s"):
        world.run(world.run(mesh[0].node.submit("silent")).result())
    assert 7.0 < world.now - began < 7.6
