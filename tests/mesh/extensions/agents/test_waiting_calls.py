"""Calls and tasks when providers are full or broken, and the results of `call_each` beside errors."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, HandlerFailed, ProvidersBusy, TaskContext, TaskFailed
from gossamer.blocking import BlockingTaskContext
from gossamer.mesh.extensions.agents.breakers import Breakers
from gossamer.mesh.extensions.agents.load_balancer import SECOND, LoadBalancer, Provider
from gossamer.sim import World


def sleeper(slots: int = 1) -> Agent:
    agent = Agent("sleeper", max_concurrency=slots)

    @agent.capability("sleep")
    async def sleep(seconds: float) -> float:
        await asyncio.sleep(abs(seconds))
        if seconds < 0:
            raise ValueError("a negative time")
        return seconds

    @agent.capability("count")
    async def count() -> AsyncIterator[int]:
        yield 1

    return agent


def occupy(world: World, mesh, seconds: float) -> None:
    """The only slot is taken by another node than the caller's."""
    mesh[1].node.add(sleeper())
    world.run_for(0.5)
    world.start_in(mesh[2], mesh[2].node.call("sleep", seconds, timeout=None))
    world.run_for(0.1)


def result_of(world: World, host, agent: Agent):
    host.node.add(agent)
    return world.run(world.run(host.node.submit("job")).result())


@pytest.mark.parametrize("form", ["call", "stream", "thread"])
def test_a_call_in_a_step_waits_for_a_slot(world: World, mesh, form: str) -> None:
    agent = Agent("coordinator")

    async def call() -> float:
        return await agent.node.call("sleep", 1)

    async def stream() -> float:
        return sum([item async for item in agent.node.call("count", stream=True)])

    def thread() -> float:
        return agent.node.call("sleep", 1)

    @agent.task("job", retries=0)
    def job(ctx: BlockingTaskContext) -> float:
        return ctx.step("ask", {"call": call, "stream": stream, "thread": thread}[form])

    occupy(world, mesh, 20)
    assert result_of(world, mesh[0], agent) == 1


@pytest.mark.parametrize(("call_s", "step_s", "waits_s"), [(5, None, 5), (30, 7, 7), (None, 9, 9)])
def test_it_raises_providers_busy_at_the_first_deadline(world: World, mesh, call_s, step_s, waits_s) -> None:
    agent = Agent("coordinator")

    async def waited_s() -> float:
        began = asyncio.get_running_loop().time()
        with pytest.raises(ProvidersBusy, match="limit of open calls"):
            await agent.node.call("sleep", 1, timeout=call_s)
        return asyncio.get_running_loop().time() - began

    @agent.task("job", retries=0)
    async def job(ctx: TaskContext) -> float:
        return await ctx.options(timeout=step_s).once("ask", waited_s)

    occupy(world, mesh, 100)
    assert waits_s - 0.5 < result_of(world, mesh[0], agent) <= waits_s


@pytest.mark.parametrize(("call_s", "step_s"), [(60, None), (30, None), (60, 25), (None, 50)])
def test_a_step_that_sheds_load_is_not_failed_by_a_late_slot(world: World, mesh, call_s, step_s) -> None:
    agent = Agent("coordinator")

    async def answer_or_fallback() -> float:
        try:
            return await agent.node.call("sleep", 20, timeout=call_s)
        except ProvidersBusy:
            return 0

    @agent.task("job", retries=0)
    async def job(ctx: TaskContext) -> list[float]:
        options = ctx.options(timeout=step_s)
        return await asyncio.gather(*(options.step(f"ask-{number}", answer_or_fallback) for number in range(4)))

    occupy(world, mesh, 0)
    assert set(result_of(world, mesh[0], agent)) == {0, 20}


@pytest.mark.parametrize("branches", [1, 20])
@pytest.mark.parametrize("limited", ["timeout", "stalled", "step", "outer step"])
def test_a_fallback_has_its_time_after_the_wait(world: World, mesh, limited, branches) -> None:
    agent = Agent("coordinator")

    async def ask() -> str:
        for _ in ("large", "medium"):
            with suppress(ProvidersBusy):
                return await agent.node.call("sleep", 1, timeout=8)
        await asyncio.sleep(4)
        return "small"

    @agent.task("job", retries=0, **({} if "step" in limited else {limited: 5}))
    async def job(ctx: TaskContext) -> list[str]:
        async def ask_all() -> list[str]:
            options = ctx.options(timeout=5 if limited == "step" else None)
            return await asyncio.gather(*(options.step(f"ask-{number}", ask) for number in range(branches)))

        return await ctx.options(timeout=5 if limited == "outer step" else None).step("all", ask_all)

    occupy(world, mesh, 1000)
    assert result_of(world, mesh[0], agent) == ["small"] * branches


@pytest.mark.parametrize(("task_s", "step_s", "ends_s"), [(10, None, 10), (None, 10, 20)])
def test_a_waiting_call_does_not_switch_timeouts_off(world: World, mesh, task_s, step_s, ends_s) -> None:
    agent = Agent("coordinator")

    async def ask_for_ever() -> None:
        while True:
            with suppress(ProvidersBusy):
                await agent.node.call("sleep", 1)
            await asyncio.sleep(1)

    @agent.task("job", retries=0, timeout=task_s)
    async def job(ctx: TaskContext) -> None:
        await asyncio.gather(ctx.options(timeout=step_s).step("ask", ask_for_ever), ctx.step("hang", asyncio.sleep, 99))

    occupy(world, mesh, 1000)
    began = world.now
    with pytest.raises(TaskFailed, match="TookTooLong"):
        result_of(world, mesh[0], agent)
    assert world.now - began == pytest.approx(ends_s, abs=1)


def test_other_calls_fail_at_once_also_in_a_function_that_a_step_calls(world: World, mesh) -> None:
    agent = Agent("coordinator")

    @agent.capability("shed")
    async def waited_s() -> float:
        began = asyncio.get_running_loop().time()
        with pytest.raises(ProvidersBusy):
            await agent.node.call("sleep", 1)
        return asyncio.get_running_loop().time() - began

    @agent.task("job", retries=0)
    async def job(ctx: TaskContext) -> list[float]:
        return [await waited_s(), await ctx.step("ask", agent.node.call, "shed")]

    occupy(world, mesh, 20)
    assert max(result_of(world, mesh[0], agent)) < 0.1


@pytest.mark.parametrize("batch", [None, 2])
def test_call_each_keeps_the_results_beside_an_error(world: World, mesh, batch: int | None) -> None:
    agent = Agent("inverter")

    @agent.capability("invert")
    async def invert(numbers: list[int] | int) -> list[float] | float:
        await asyncio.sleep(5 if numbers in (0, [0, 5]) else 1)
        return [1 / number for number in numbers] if batch else 1 / numbers

    mesh[1].node.add(agent)
    world.run_for(0.5)
    items, failing = [1, 2, 0, 5, 4], {2, 3} if batch else {2}
    wanted = {index: 1 / item for index, item in enumerate(items) if index not in failing}
    with pytest.raises(HandlerFailed) as raised:
        world.run(mesh[0].node.call_each("invert", items, batch=batch))
    assert raised.value.results == wanted
    results = world.run(mesh[0].node.call_each("invert", items, batch=batch, return_exceptions=True))
    assert {index: results[index] for index in wanted} == wanted
    assert [type(results[index]) for index in failing] == [HandlerFailed] * len(failing)


def test_call_each_waits_only_once_for_providers_that_stay_full(world: World, mesh) -> None:
    occupy(world, mesh, 250)
    began = world.now
    results = world.run(mesh[0].node.call_each("sleep", [1] * 200, timeout=5, return_exceptions=True))
    assert {type(result) for result in results} == {ProvidersBusy}
    assert world.now - began < 10


def workers(world: World, mesh, broken: set[str], runs: Counter[str]) -> None:
    """Each node but the first has two slots, for a capability and a task that take 10 s or fail at once."""

    def worker(name: str) -> Agent:
        agent = Agent("worker", max_concurrency=2)

        @agent.capability("work")
        async def work() -> None:
            runs[name] += 1
            if name in broken:
                raise FileNotFoundError("model.bin")
            await asyncio.sleep(10)

        @agent.task("job")
        async def job(ctx: TaskContext) -> None:
            await ctx.step("work", work)

        return agent

    for host in mesh[1:]:
        host.node.add(worker(host.name))
    world.run_for(1)


def failures_of(world: World, node, kind: str, count: int) -> int:
    async def run() -> list:
        if kind == "calls":
            return await node.call_each("work", [{}] * count, return_exceptions=True)
        tasks = [await node.submit("job") for _ in range(count)]
        return await asyncio.gather(*(task.result() for task in tasks), return_exceptions=True)

    return sum(isinstance(outcome, Exception) for outcome in world.run(run()))


@pytest.mark.parametrize("kind", ["calls", "tasks"])
def test_a_broken_worker_gets_little_work_and_its_share_again_after_a_repair(world: World, mesh, kind: str) -> None:
    name = mesh[1].name
    broken, runs = {name}, Counter[str]()
    workers(world, mesh, broken, runs)
    assert 3 <= failures_of(world, mesh[0].node, kind, 40) < 20
    broken.clear()
    runs.clear()
    assert failures_of(world, mesh[0].node, kind, 60) == 0
    assert runs[name] >= 12


def test_call_each_gives_a_broken_worker_no_more_at_first_than_its_function_takes(world: World, mesh) -> None:
    def worker(is_broken: bool) -> Agent:
        agent = Agent("worker")

        @agent.capability("work", max_concurrency=2)
        async def work() -> None:
            assert not is_broken
            await asyncio.sleep(2)

        return agent

    for host in mesh:
        host.node.add(worker(is_broken=host is mesh[1]))
    world.run_for(1)
    assert 3 <= failures_of(world, mesh[0].node, "calls", 100) <= 12


def test_the_retries_of_a_step_are_not_spent_on_a_broken_worker(world: World, mesh) -> None:
    agent = Agent("coordinator")

    @agent.task("all", retries=1)
    async def all_work(ctx: TaskContext) -> None:
        call = agent.node.call
        await asyncio.gather(*(ctx.step(f"work-{number}", call, "work", timeout=None) for number in range(40)))

    runs = Counter[str]()
    workers(world, mesh, {mesh[1].name}, runs)
    failures_of(world, mesh[0].node, "calls", 12)
    mesh[0].node.add(agent)
    world.run(world.run(mesh[0].node.submit("all")).result())
    assert runs[mesh[1].name] > 3


@pytest.mark.parametrize("kind", ["calls", "tasks"])
def test_work_that_fails_everywhere_is_not_delayed(world: World, mesh, kind: str) -> None:
    workers(world, mesh, {host.name for host in mesh}, Counter())
    began = world.now
    assert failures_of(world, mesh[0].node, kind, 30) == 30
    assert world.now - began < 9


def test_failures_without_a_success_elsewhere_do_not_halve_the_capacity_for_good(world: World, mesh) -> None:
    broken = {mesh[1].name}
    workers(world, mesh[:2], broken, Counter())
    assert failures_of(world, mesh[0].node, "tasks", 4) == 4
    broken.clear()
    workers(world, mesh[1:3], broken, Counter())
    world.run_for(200)
    began = world.now
    assert failures_of(world, mesh[0].node, "tasks", 4) == 0
    assert world.now - began < 15


def test_a_step_keeps_the_results_and_errors_of_call_each_through_a_replay(world: World, mesh) -> None:
    agent, seen = Agent("coordinator"), []

    @agent.capability("invert")
    async def invert(numbers: list[int]) -> list[float]:
        return [1 / number for number in numbers]

    @agent.task("job", retries=1)
    async def job(ctx: TaskContext) -> None:
        outcomes = await ctx.step("all", agent.node.call_each, "invert", [0, 2, 0, 4], batch=1, return_exceptions=True)
        seen.append([type(each).__name__ if isinstance(each, Exception) else each for each in outcomes])
        if len(seen) == 1:
            raise ConnectionError

    result_of(world, mesh[0], agent)
    assert seen == 2 * [["HandlerFailed", 0.5, "HandlerFailed", 0.25]]


def test_quick_failures_do_not_lower_the_score_of_others() -> None:
    balancer = LoadBalancer[str]()
    balancer.ended("broken", SECOND, took_ns=1000, succeeded=False)
    balancer.ended("healthy", SECOND, took_ns=8 * SECOND, succeeded=True)
    scores = balancer.scores([Provider("broken"), Provider("healthy")], SECOND)
    assert [(score.provider.key, score.performance) for score in scores] == [("healthy", 1), ("broken", 0)]


@given(st.lists(st.tuples(st.sampled_from("abc"), st.booleans())))
def test_breakers_stop_only_providers_with_three_failures_never_all_and_not_for_ever(outcomes) -> None:
    breakers, streaks = Breakers[str](unit_s=1), Counter[str]()
    for provider, has_succeeded in outcomes:
        if has_succeeded:
            breakers.succeeded("work", provider)
            streaks[provider] = 0
        else:
            breakers.failed("work", provider, now=0)
            streaks[provider] += 1
    failing = {provider for provider in "abc" if streaks[provider] >= 3}
    assert breakers.failing("work", "abc", now=0) == (failing if len(failing) < 3 else set())
    assert not breakers.failing("other work", "abc", now=0)
    assert not any(breakers.is_paused("work", provider, now=32) for provider in failing)


def test_a_task_and_its_parent_return_a_list_with_errors(world: World, mesh) -> None:
    agent = Agent("coordinator")

    @agent.task("child")
    async def child(ctx: TaskContext) -> list[float]:
        return await ctx.step("all", agent.node.call_each, "sleep", [1, -1, 2], return_exceptions=True)

    @agent.task("job")
    async def job(ctx: TaskContext) -> list:
        return await (await ctx.submit(child))

    occupy(world, mesh, 0)
    first, error, last = result_of(world, mesh[0], agent)
    assert (first, type(error), last) == (1, HandlerFailed, 2)
    assert "a negative time" in error.error
