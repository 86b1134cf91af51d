"""What other parts can find out about the try of a step: its deadline, and its output."""

import asyncio
from math import inf

import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY
from gossamer.sim import World


def test_a_step_knows_its_deadline_and_that_of_the_steps_around_it():
    agent = Agent("worker")

    async def left_s() -> float | None:
        current = CURRENT_TRY.get()
        return None if current is None else current.deadline - asyncio.get_running_loop().time()

    @agent.task("job")
    async def job(ctx: TaskContext) -> list[float | None]:
        async def outer() -> list[float | None]:
            return [await ctx.options(timeout=90).step("inner", left_s), await ctx.once("once", left_s)]

        return [await ctx.step("plain", left_s), *await ctx.options(timeout=60).step("outer", outer), await left_s()]

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        task = world.run(host.node.submit("job"))
        assert world.run(task.result()) == [inf, pytest.approx(60, abs=1), inf, None]


def test_a_reader_can_drop_the_output_of_failed_tries():
    agent = Agent("writer")
    tries = []

    @agent.task("write")
    async def write(ctx: TaskContext) -> None:
        async def generate() -> None:
            tries.append(len(tries))
            ctx.emit(f"try {len(tries)}")
            if len(tries) < 3:
                raise ConnectionError

        ctx.emit("title")
        await ctx.options(backoff=0).step("generate", generate)

    async def read(task) -> list:
        return [event async for event in task.events() if event.value is not None]

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        task = world.run(host.node.submit("write"))
        events = world.run(read(task))
    assert [event.value for event in events] == ["title", "try 1", "try 2", "try 3"]
    assert [event.value for event in events if event.step_try not in task.known.output.void_tries] == ["title", "try 3"]


@pytest.mark.parametrize("after", ["fails", "returns", "emits"])
def test_the_output_of_a_last_try_stays_unless_an_answer_follows(after: str):
    agent = Agent("builder")

    @agent.task("build", retries=0)
    async def build(ctx: TaskContext) -> None:
        async def run_tests() -> None:
            ctx.emit("3 tests failed")
            raise ValueError

        try:
            await ctx.step("test", run_tests)
        except ValueError:
            if after == "emits":
                ctx.emit("skipped")
            if after != "returns":
                raise

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        task = world.run(host.node.submit("build"))
        world.run_for(5)
        assert bool(world.run(task.refresh()).output.void_tries) == (after != "fails")
