"""What a task's function sees, as tables of small functions that the generated programs of ``promises`` lack."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest

from gossamer import Agent, Fatal, TaskContext, TaskFailed
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import events_of, owner_of, result_of, start, submit

RAN: Counter[str] = Counter()


@pytest.fixture(autouse=True)
def nothing_has_run() -> None:
    RAN.clear()


async def give(name: str, value: Any = None, seconds: float = 0.0) -> Any:
    RAN[name] += 1
    await asyncio.sleep(seconds)
    if isinstance(value, BaseException):
        raise value
    return value


def started(world: World, function: Callable[..., Any], size: int = 1, **options: Any):
    """The first node, and a task that runs ``function``."""
    node, *_ = start(world, size, lambda agent: agent.task("it", **options)(function))
    return node, submit(world, node, "it")


def restart_owner(world: World, task) -> None:
    (owner := owner_of(world, task)).kill()
    owner.restart()


# -- errors ------------------------------------------------------------------------------------------------------------


async def once_raises(ctx: TaskContext) -> None:
    await ctx.once("a", give, "a", KeyError("card"))


async def fatal_in_a_group(ctx: TaskContext) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(ctx.step("a", give, "a", Fatal("no corpus")))
        group.create_task(ctx.sleep(5.0))


async def step_exits(ctx: TaskContext) -> None:
    await ctx.once("a", give, "a", SystemExit(2))


async def step_returns_an_object(ctx: TaskContext) -> None:
    await ctx.step("a", give, "a", {"rows": [object()]})


async def result_is_an_object(ctx: TaskContext) -> Any:
    return await give("a", object())


async def name_used_twice(ctx: TaskContext) -> None:
    for _ in range(2):
        await ctx.step("a", give, "a")


async def cancels_itself(ctx: TaskContext) -> None:
    await ctx.step("a", give, "a")
    raise asyncio.CancelledError


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (once_raises, "KeyError: 'card'"),
        (fatal_in_a_group, "no corpus"),
        (step_exits, "exit"),
        (step_returns_an_object, "the step 'a' cannot be recorded.*rows"),
        (result_is_an_object, "the result of the task cannot be recorded"),
        (name_used_twice, "'a' was used already"),
        (cancels_itself, "it cancelled itself"),
    ],
)
def test_a_task_fails_with_its_real_cause_and_repeats_no_work(world: World, function, error: str) -> None:
    node, task = started(world, function)
    with pytest.raises(TaskFailed, match=f"(?is){error}"):
        result_of(world, node, task)
    assert RAN == {"a": 1}


# -- sleeps ------------------------------------------------------------------------------------------------------------


async def after_a_step_that_slept(ctx: TaskContext) -> None:
    await ctx.step("poll", ctx.sleep, 2.0)
    await ctx.sleep(40.0)


async def after_a_loop_with_checkpoints(ctx: TaskContext) -> None:
    for number in range(ctx.restored or 0, 2):
        await ctx.sleep(1.0)
        await ctx.checkpoint(number + 1)
    await ctx.sleep(40.0)


async def after_polling_outside_steps(ctx: TaskContext) -> None:
    while RAN["poll"] < 2:
        await give("poll")
        await ctx.sleep(1.0)
    await ctx.sleep(40.0)


async def equal_sleeps(ctx: TaskContext) -> None:
    for _ in range(3):
        await ctx.sleep(14.0)


async def beside_a_question(ctx: TaskContext) -> None:
    waits = [asyncio.ensure_future(each) for each in (ctx.ask("now?"), ctx.sleep(42.0))]
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)


@pytest.mark.parametrize(
    "function",
    [
        after_a_step_that_slept,
        after_a_loop_with_checkpoints,
        after_polling_outside_steps,
        equal_sleeps,
        beside_a_question,
    ],
)
def test_a_sleep_lasts_its_time_across_a_restart(world: World, function) -> None:
    node, task = started(world, function)
    began = world.now
    world.run_for(20.0)
    restart_owner(world, task)
    result_of(world, node, task)
    assert 41.9 < world.now - began < 42.5


def test_a_task_that_is_paused_in_a_sleep_does_not_continue_after_it(world: World) -> None:
    async def nap(ctx: TaskContext) -> None:
        await ctx.sleep(5.0)
        await give("after")

    _, task = started(world, nap)
    world.run_for(1.0)
    world.run(task.pause())
    world.run_until(lambda: task.state == "paused", within=1.0)
    world.run_for(10.0)
    assert not RAN
    world.run(task.resume())
    world.run(task.result(), 1.0)


# -- values and code ---------------------------------------------------------------------------------------------------


@dataclass
class Draft:
    title: str


def test_a_checkpoint_is_the_same_before_and_after_a_restart(world: World) -> None:
    seen = []

    async def save(ctx: TaskContext) -> None:
        if ctx.restored is None:
            await ctx.checkpoint((Draft("tea"), {1: 2}))
        seen.append(ctx.restored)
        await ctx.sleep(5.0)

    node, task = started(world, save)
    world.run_until(lambda: seen)
    restart_owner(world, task)
    result_of(world, node, task)
    assert seen == 2 * [[{"title": "tea"}, {1: 2}]]


def test_a_result_that_no_longer_fits_waits_for_a_node_with_fitting_code(world: World) -> None:
    wanted: Any = Draft

    def define(agent: Agent) -> None:
        async def write():
            return await give("write", Draft("tea"))

        write.__annotations__["return"] = wanted

        @agent.task("it")
        async def it(ctx: TaskContext) -> str:
            draft = await ctx.step("write", write)
            await ctx.sleep(5.0)
            return draft.title

    (node,) = start(world, 1, define)
    task = submit(world, node, "it")
    world.run_for(1.0)
    wanted = list[int]
    restart_owner(world, task)
    task = node.node.task(task.id)
    world.run_until(lambda: "does not fit the code here" in task.reason, within=15.0)
    wanted = Draft
    start(world, 1, define)
    assert world.run(task.result(), 10.0) == "tea" and RAN == {"write": 1}


def test_a_task_without_a_version_stays_with_that_function(world: World) -> None:
    has_version_2 = False

    def define(agent: Agent) -> None:
        for version in (None, 2) if has_version_2 else (None,):

            @agent.task("it", version=version)
            async def it(ctx: TaskContext, version: int | None = version) -> int | None:
                await ctx.sleep(5.0)
                return version

    (node,) = start(world, 1, define)
    task = submit(world, node, "it")
    world.run_for(1.0)
    has_version_2 = True
    restart_owner(world, task)
    assert [result_of(world, node, each) for each in (task, submit(world, node, "it"))] == [None, 2]


def test_a_record_of_many_pages_is_read_and_continued(world: World) -> None:
    async def stream(ctx: TaskContext) -> None:
        if not RAN["emit"]:
            await give("emit")
            for number in range(4000):
                ctx.emit([number, "." * 50])
        await ctx.sleep(5.0)

    node, task = started(world, stream, 3)
    world.run_for(1.0)
    restart_owner(world, task)
    assert [each.value[0] for each in world.run(events_of(node.node.task(task.id))) if each.value] == [*range(4000)]


# -- interruptions -----------------------------------------------------------------------------------------------------


async def cleans_up(ctx: TaskContext) -> None:
    try:
        await ctx.step("work", give, "work", None, 30.0)
    finally:
        await ctx.step(f"clean {ctx.attempt}", give, "clean")


async def ignores_it(ctx: TaskContext) -> str:
    for name in ("work", "more"):
        with suppress(asyncio.CancelledError):
            await ctx.step(name, give, name, None, 30.0)
    return "done"


@pytest.mark.parametrize("how", ["cancel", "cancel without an owner", "timeout", "stalled"])
@pytest.mark.parametrize(("function", "ran"), [(cleans_up, {"work": 1, "clean": 1}), (ignores_it, {"work": 1})])
def test_after_an_interruption_only_clean_up_runs(world: World, how: str, function, ran: dict) -> None:
    limits = {} if "cancel" in how else {how: 3.0}
    node, task = started(world, function, 3, retries=0, **limits)
    world.run_for(1.0)
    if how == "cancel without an owner":
        owner_of(world, task).crash()
        node = next(each for each in world.nodes if each.alive)
    if "cancel" in how:
        world.run(node.node.task(task.id).cancel())
    with pytest.raises(TaskFailed, match="canceled" if "cancel" in how else "3 s"):
        result_of(world, node, task)
    assert ran == RAN


def test_waits_do_not_count_towards_the_time_limits(world: World) -> None:
    async def slow(ctx: TaskContext) -> None:
        await ctx.step("a", give, "a", None, 1.0)
        await ctx.sleep(5.0)
        with suppress(TimeoutError):
            await ctx.ask("b", timeout=5.0)
        await ctx.once("c", give, "c", None, 1.0)

    node, task = started(world, slow, 3, timeout=4.5, stalled=3.0, retries=0)
    world.run_for(8.0)
    with world.partition(*([each] for each in world.nodes)):
        world.run_for(20.0)
    result_of(world, node, task)
