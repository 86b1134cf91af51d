"""Idle time is skipped, and an app cannot tell."""

from __future__ import annotations

from typing import Any

import pytest

from mesh import Agent, Node, TaskContext
from sim import World

MINUTE, HOUR, DAY = 60, 3600, 86_400


def sleeper(name: str, **options: Any) -> Node:
    node, agent = Node(name, **options), Agent("sleeper")

    @agent.task("nap")
    async def nap(ctx: TaskContext, seconds: float = 0) -> None:
        await ctx.sleep(seconds)

    node.add(agent)
    return node


def simulated_s(world: World) -> float:
    return world.now - world.stats["skipped_seconds"]


@pytest.mark.parametrize("wait", ["run", "run_in", "run_for", "run_until"])
def test_a_sleep_of_30_days_takes_fewer_steps_than_20_idle_minutes(wait: str) -> None:
    with World(1) as world:
        world.spawn(3)
        world.run_for(10)
        before = world.loop.steps
        world.run_for(MINUTE)
        budget = 20 * (world.loop.steps - before)

    async def nap() -> None:
        await (await first.node.submit("nap", {"seconds": 30 * DAY}))
        ended.append(world.now)

    def check_budget() -> None:
        assert world.loop.steps <= budget

    ended: list[float] = []
    with World(1, program=sleeper, skip_idle=True) as world:
        first, *_ = world.spawn(3)
        world.on_step.append(check_budget)
        match wait:
            case "run":
                world.run(nap())
            case "run_in":
                world.run_in(first, nap())
            case "run_for":
                world.start(nap())
                world.run_for(30 * DAY + 5)
            case _:
                world.start(nap())
                world.run_until(lambda: ended, within=60 * DAY)
        assert 30 * DAY <= ended[0] <= world.now < 30 * DAY + 6
