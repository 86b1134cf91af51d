"""A step that blocks or kills its node costs no result, and no other task."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, Node, TaskContext, TaskFailed, TookTooLong
from gossamer.sim import NotReached, World
from tests.mesh.extensions.tasks.support import SECRET, result_of, start, submit
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode


def blocking_order(world: World, kind: str, seconds: float, count: int = 3, in_branch: bool = False):
    """Return a node without agents, the task that it has submitted, and a list with an item for each charge."""
    charges = []

    async def post() -> str:
        charges.append(world.now)
        time.sleep(seconds)  # noqa: ASYNC251
        return "receipt"

    async def charge() -> str:
        return await (asyncio.create_task(post()) if in_branch else post())

    async def order(ctx: TaskContext) -> str:
        return await getattr(ctx, kind)("charge", charge)

    async def main(has_agent: bool = True) -> None:
        async with Node(secret=SECRET, data="state") as node:
            if has_agent:
                node.add(Agent("worker")).task("order")(order)
            await asyncio.Event().wait()

    async def without_agent() -> None:
        await main(has_agent=False)

    desk = world.host("desk", without_agent)
    for number in range(count - 1):
        world.host(f"worker-{number}", main)
    world.run_for(3.0)
    return desk, submit(world, desk), charges


@pytest.mark.parametrize(("seconds", "in_branch"), [(3, False), (12, True), (40, False)])
def test_a_once_that_blocks_the_loop_completes_and_is_logged(world: World, caplog, seconds, in_branch) -> None:
    desk, task, charges = blocking_order(world, "once", seconds, in_branch=in_branch)
    assert world.run_in(desk, task.result(), 120.0) == "receipt" and len(charges) == 1
    assert "loop.held" in caplog.text


def test_a_retry_continues_with_a_result_that_came_after_the_failure(world: World) -> None:
    desk, task, charges = blocking_order(world, "once", 70)
    with pytest.raises(TaskFailed, match="Uncertain"):
        world.run_in(desk, task.result(), 120.0)
    world.run_for(40.0)
    world.run_in(desk, task.refresh())
    assert "'charge' came late" in task.reason
    world.run_in(desk, task.retry())
    assert world.run_in(desk, task.result(), 10.0) == "receipt" and len(charges) == 1


def test_a_blocking_step_does_not_block_one_node_after_the_other(world: World) -> None:
    desk, task, charges = blocking_order(world, "step", 8, count=6)
    assert world.run_in(desk, task.result(), 120.0) == "receipt" and len(charges) <= 3


@settings(max_examples=6, deadline=None)
@given(st.sampled_from([1, 3]), st.sampled_from([0.0, 0.4, 3.0]), st.integers(0, 99))
@example(1, 0.4, 0)
@example(3, 0.0, 2)
def test_a_task_that_kills_its_node_fails_alone(count: int, after_s: float, seed: int) -> None:
    def define(agent: Agent) -> None:
        @agent.task("order")
        async def order(ctx: TaskContext) -> str:
            return await ctx.step("work", asyncio.sleep, 5.0, "done")

        @agent.task("poison")
        async def poison(ctx: TaskContext) -> None:
            await asyncio.sleep(after_s)
            victim = next(each for each in nodes if each.alive and each.node is agent.node)
            world.loop.call_later(0.0, victim.kill)
            await asyncio.sleep(100.0)

    with World(seed) as world:
        nodes = start(world, count, define)
        others = [submit(world, nodes[0]) for _ in range(8)]
        with suppress(NotReached):  # it may kill its submitter before that has heard from the keepers
            submit(world, nodes[0], "poison")
        for _ in range(70):
            world.run_for(1.0)
            for node in nodes:
                if not node.alive:
                    node.restart()
        assert [result_of(world, nodes[0], task) for task in others] == ["done"] * 8
        (deadly,) = world.run(nodes[0].node.tasks(name="poison"))
        with pytest.raises(TaskFailed, match="3 nodes died"):
            result_of(world, nodes[0], deadly)


def test_a_simulated_process_ends_at_its_timeout(world: World) -> None:
    effects = []

    def convert(seconds: float) -> float:
        time.sleep(seconds)
        effects.append(seconds)
        return seconds

    async def job(ctx: TaskContext) -> float:
        options = ctx.options(process=True, timeout=2)
        with pytest.raises(TookTooLong):
            await options.step("slow", convert, 20.0)
        return await options.step("fast", convert, 1.0)

    assert OneNode(world, job).result() == 1.0 and world.now < 20.0
    world.run_for(30.0)
    assert effects == [1.0]


def test_a_limit_above_the_usual_one_holds_and_leaves_slots_for_other_tasks(world: World) -> None:
    running = Counter()

    def define(agent: Agent) -> None:
        async def work(ctx: TaskContext, kind: str) -> None:
            running[kind] += 1
            await ctx.step("work", asyncio.sleep, 100)

        agent.task("fetch", max_concurrency=70)(work)
        agent.task("mail")(work)

    (node,) = start(world, 1, define)
    for kind in ["fetch"] * 75 + ["mail"]:
        submit(world, node, kind, kind=kind)
    world.run_for(3.0)
    assert running == {"fetch": 70, "mail": 1}
