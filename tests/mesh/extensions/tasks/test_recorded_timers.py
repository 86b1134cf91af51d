"""A timer of asyncio that has fired is on record, so a replay does not wait for it. All others keep their time."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from itertools import count

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.extensions.tasks.execution.pace import Pace
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_asyncio_timers import is_in_time, nested
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode, work

HOWS = ["wait,", "wait, cancel", "wait_for", "shield", "as_completed"]


def replayed(world: World, decide, depth: int = 0, within: float = 3.0):
    """Return the result of ``decide``, after checking that a replay comes to the same one in time."""
    results = []

    async def job(ctx: TaskContext) -> None:
        async def main() -> None:
            result = await decide(ctx)
            await ctx.once("act", work, None)
            results.append(result)
            await ctx.ask("done?")

        await nested(ctx, depth, main)

    one = OneNode(world, job)
    world.run_until(lambda: results, within=400.0)
    one.restart()
    world.run_until(lambda: len(results) == 2, within=within)
    assert results[0] == results[1]
    return results[0]


@settings(max_examples=15, deadline=None)
@given(
    st.lists(st.lists(st.tuples(st.sampled_from(HOWS), st.sampled_from([7.0, 9.99, 15.0])), max_size=3), max_size=3),
    st.booleans(),
    st.integers(0, 1),
    st.integers(0, 99),
)
@example([[("wait_for", 15.0)] * 2] * 3, False, 0, 0)  # timers are due together
@example([[("wait,", 15.0)]], True, 0, 0)  # the function turns to the call that is open
def test_a_replay_waits_for_no_timeout_that_has_expired(branches, joins: bool, depth: int, seed: int) -> None:
    """All limits are equal, so only their order distinguishes them."""

    async def branch(ctx: TaskContext, number: int) -> list[bool]:
        seen = []
        for at, (how, seconds) in enumerate(branches[number]):
            step = asyncio.ensure_future(ctx.step(f"{number}.{at}", work, None, seconds))
            seen.append(await is_in_time(how, step, 10.0))
            if joins:
                await asyncio.wait([step])
        return seen

    with World(seed) as world:
        replayed(world, lambda ctx: asyncio.gather(*(branch(ctx, n) for n in range(len(branches)))), depth)


def test_waits_that_share_a_deadline_are_replayed_at_once(world: World) -> None:
    async def decide(ctx: TaskContext) -> int:
        deadline = asyncio.get_running_loop().time() + 30.0
        with contextlib.suppress(TimeoutError):
            for number in count():
                async with asyncio.timeout_at(deadline):
                    await ctx.step(str(number), work, None, 8.0)
        return number

    assert replayed(world, decide) == 3


def test_a_limit_on_work_outside_of_steps_does_not_fire_early(world: World) -> None:
    async def decide(ctx: TaskContext) -> bool:
        question = asyncio.ensure_future(ctx.ask("late"))
        response = asyncio.Event()
        asyncio.get_running_loop().call_later(1.0, response.set, context=contextvars.Context())
        await asyncio.wait_for(response.wait(), 5.0)
        return await is_in_time("wait_for", question, 60.0)

    assert replayed(world, decide, within=4.0) is False


def test_timers_in_a_journal_of_0_3_fire_in_order_and_at_once(world: World, monkeypatch) -> None:
    entries = Pace.entries
    monkeypatch.setattr(Pace, "entries", lambda pace: [replace(entry, fired=None) for entry in entries(pace)])

    async def decide(ctx: TaskContext) -> str:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(30.0):
                await ctx.step("first", work, None, 8.0)
                await is_in_time("wait_for", asyncio.ensure_future(ctx.ask("late")), 25.0)
                return "inner"
        return "outer"

    assert replayed(world, decide) == "outer"


@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize("is_step", [True, False])
def test_work_whose_timeout_ended_a_run_gets_its_whole_time_again(world: World, is_step: bool, depth: int) -> None:
    durations = [8.0, 50.0]

    async def fetch() -> str:
        try:
            return await work("page", durations.pop())
        finally:
            await asyncio.sleep(0.5)

    async def job(ctx: TaskContext) -> str:
        async def main() -> str:
            beside = asyncio.ensure_future(ctx.step("beside", work, None, 12.0))
            try:
                return await asyncio.wait_for(ctx.step("fetch", fetch) if is_step else fetch(), 10.0)
            finally:
                if not is_step:
                    await ctx.step("close", work, None)
                    await beside

        return await nested(ctx, depth, main)

    assert OneNode(world, job, retries=1).result() == "page"


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
def test_a_real_loop_replays_a_timeout_without_running_its_timer(module: str) -> None:
    agent, was_skipped = Agent("worker"), []

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        question = asyncio.ensure_future(ctx.ask("late"))
        await ctx.step("first", work, None)
        loop = asyncio.get_running_loop()
        timer = loop.call_later(0.3, lambda: (was_skipped.append(timer.cancelled()), question.cancel()))
        await asyncio.wait([question])
        await ctx.step("then", work, None)
        if ctx.attempt == 1:
            raise ConnectionError

    async def main() -> None:
        async with Node("alone", listen="127.0.0.1:0", discovery=False) as node:
            node.add(agent)
            await (await node.submit("job"))

    pytest.importorskip(module).run(main())
    assert was_skipped == [False, True]
