"""A task that has failed: ``retry``, ``resolve``, and for how long they are possible."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from gossamer import Agent, Fatal, NoQuorum, NotUncertain, TaskCanceled, TaskContext, TaskFailed, TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.control import task_fields
from gossamer.mesh.extensions.tasks.journal.interface import GATHER_S
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import Shop, owner_of, result_of, start, submit

DAY = 86_400.0


class Printer:
    """The task "print": a ``once``, a step whose error is caught, and a step that fails the first time."""

    def __init__(self, **options: object) -> None:
        self.options, self.ran = options, Counter[str]()

    def __call__(self, agent: Agent) -> None:
        async def work(name: str, fails: bool) -> str:
            self.ran[name] += 1
            if fails and self.ran[name] == 1:
                raise Fatal(f"no {name}")
            return name

        @agent.task("print", **self.options)
        async def print_(ctx: TaskContext) -> list[str]:
            paid = await ctx.once("pay", work, "pay", False)
            try:
                ink = await ctx.step("colour", work, "colour", True)
            except Fatal:
                ink = "black"
            return [paid, ink, await ctx.step("paper", work, "paper", True)]


def failed_print(world: World, node):
    task = submit(world, node, "print")
    with pytest.raises(TaskFailed, match="no paper"):
        world.run(task.result())
    return task


def uncertain_order(world: World, nodes, shop: Shop):
    task = submit(world, nodes[0], steps=1, pay_s=1.0)
    world.run_until(lambda: shop.ran["pay"])
    (owner := owner_of(world, task)).kill()
    owner.restart()
    with pytest.raises(TaskFailed, match="Uncertain"):
        result_of(world, owner, task)
    return owner.node.task(task.id)


async def replies(*commands) -> list[str]:
    return sorted(type(each).__name__ for each in await asyncio.gather(*commands, return_exceptions=True))


# -- retry -------------------------------------------------------------------------------------------------------------


def test_a_retry_repeats_only_the_step_that_ended_the_task(world: World) -> None:
    nodes = start(world, 3, printer := Printer())
    task = failed_print(world, nodes[0])
    for each in nodes:
        each.kill(), each.restart()
    assert world.run(replies(*(each.node.task(task.id).retry() for each in nodes))).count("NoneType") == 1
    assert result_of(world, nodes[1], task) == ["pay", "black", "paper"]
    assert printer.ran == {"pay": 1, "colour": 1, "paper": 2}
    with pytest.raises(TaskOver, match="is completed"):
        world.run(nodes[0].node.task(task.id).retry())


def test_a_retry_needs_a_majority(world: World) -> None:
    a, b, _ = start(world, 3, printer := Printer())
    task = failed_print(world, a)
    with world.partition([a]):
        world.run_for(35.0)
        with pytest.raises(NoQuorum, match="Nothing changed"):
            world.run(task.retry())
        world.run(b.node.task(task.id).retry())
        result_of(world, b, task)
    world.run_for(10.0)
    assert world.run(task.result()) == ["pay", "black", "paper"] and printer.ran["paper"] == 2


def test_a_failed_task_is_forgotten_after_its_time(world: World) -> None:
    a, *_ = start(world, 3, Printer(keep=20.0))
    task = failed_print(world, a)
    world.run_for(18.0)
    assert world.run(a.node.task(task.id).refresh()).state == "failed"
    world.run_for(10.0)
    with pytest.raises(UnknownTask):
        world.run(a.node.task(task.id).retry())


def test_a_wrong_clock_of_the_owner_does_not_remove_a_failed_task(world: World) -> None:
    a, _, c = start(world, 3, Printer(keep=3600.0), workers=["n3"])
    with c.skew(-DAY):
        task = failed_print(world, a)
    world.run_for(10.0)
    world.run(a.node.task(task.id).retry())


@pytest.mark.slow
def test_a_retry_at_the_last_moment_counts_or_is_refused() -> None:
    for after_ms in range(1500, 3000, 75):
        with World() as world, suppress(TaskOver, UnknownTask):
            a, *_ = start(world, 3, Printer(keep=2.0))
            task = failed_print(world, a)
            world.latency(0.05)
            world.run_for(after_ms / 1000)
            world.run(task.retry())
            assert world.run(task.result()) == ["pay", "black", "paper"]


# -- resolve -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("how", "result", "paid"), [({"result": "by hand"}, "by hand", 1), ({"run_again": True}, "pay", 2)]
)
def test_an_uncertain_once_is_resolved_once(world: World, how: dict, result: str, paid: int) -> None:
    nodes = start(world, 3, shop := Shop())
    task = uncertain_order(world, nodes, shop)
    with pytest.raises(NotUncertain) as raised:
        world.run(task.resolve("step 0", "other"))
    assert raised.value.steps == ("pay",)
    found = world.run(replies(*(each.node.task(task.id).resolve("pay", **how) for each in nodes)))
    assert found == ["NoneType", "TaskOver", "TaskOver"]
    assert result_of(world, nodes[0], task) == result and shop.ran == {"step 0": 1, "pay": paid}


def test_a_retry_does_not_repeat_an_uncertain_once(world: World) -> None:
    task = uncertain_order(world, start(world, 3, shop := Shop()), shop)
    world.run(task.retry())
    with pytest.raises(TaskFailed, match="Uncertain"):
        world.run(task.result())
    assert shop.ran["pay"] == 1


def test_a_resolved_result_of_the_wrong_type_is_uncertain_again(world: World) -> None:
    task = uncertain_order(world, start(world, 3, shop := Shop()), shop)
    world.run(task.refresh())
    assert task_fields(world.nodes[0].node, task)["result_schemas"] == {"pay": {"type": "string"}}
    world.run(task.resolve("pay", 5))
    with pytest.raises(TaskFailed, match=r"Uncertain.*given.*refused"):
        world.run(task.result())
    world.run(task.resolve("pay", "5"))
    assert world.run(task.result()) == "5" and shop.ran["pay"] == 1


def test_the_attempt_after_a_timeout_gets_the_result_of_a_once_that_was_running(world: World) -> None:
    a, *_ = start(world, 3, shop := Shop(timeout=2.0))
    assert world.run(submit(world, a, pay_s=3.0).result()) == "pay"
    assert shop.ran == {"pay": 1}


# -- tasks that never started ------------------------------------------------------------------------------------------


def test_an_expired_task_runs_after_a_retry(world: World) -> None:
    a, *_ = start(world, 3, shop := Shop(), workers=["n4"])
    task = world.run(a.node.submit("order", ttl=2.0))
    with pytest.raises(TaskFailed, match="expired"):
        world.run(task.result())
    world.run(task.retry())
    world.run_for(5.0)
    start(world, 1, shop)
    assert world.run(task.result()) == "pay"


@pytest.mark.parametrize("by", [DAY, -DAY])
@pytest.mark.parametrize("size", [2, 3])
def test_one_wrong_clock_does_not_change_a_ttl(world: World, size: int, by: float) -> None:
    """Each node submits and coordinates some of the tasks."""
    nodes = start(world, size, Shop(), workers=[])
    nodes[0].skew(by)
    tasks = [world.run(each.node.submit("order", ttl=8.0)) for each in nodes * 4]

    def states() -> set[str]:
        return {world.run(each.refresh()).state for each in tasks}

    world.run_for(6.0)
    assert states() == {"pending"}
    world.run_for(5.0)
    assert states() == {"failed"}


def test_keep_holds_for_a_task_that_is_canceled_before_it_starts(world: World) -> None:
    a, *_ = start(world, 3, shop := Shop(keep=60.0, max_concurrency=1), workers=["n1"])
    submit(world, a, steps=5)
    world.run_for(0.5)
    task = submit(world, a)
    world.run(task.cancel())
    world.run_for(50.0)
    with pytest.raises(TaskCanceled):
        result_of(world, a, task)
    world.run_for(20.0)
    with pytest.raises(UnknownTask):
        result_of(world, a, task)
    assert shop.ran["pay"] == 1


# -- owners that die ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "lines",
    [0, 8],
)
def test_a_task_fails_after_three_deaths_and_can_be_retried(world: World, lines: int) -> None:
    """With ``lines`` each owner dies in a write of several messages, of which the keepers have only the first."""
    deaths = []

    def define(agent: Agent) -> None:
        @agent.task("report")
        async def report(ctx: TaskContext) -> str:
            if len(deaths) < 3:
                await die(ctx)
            return "done"

    async def die(ctx: TaskContext) -> None:
        await asyncio.sleep(1.0)
        for _ in range(lines):
            ctx.emit(bytes(90_000))
        deaths.append(world.now)
        world.loop.call_later(GATHER_S + 0.003, lambda: nodes[3].kill().remove())
        await asyncio.sleep(10.0)

    nodes = start(world, 3, define, workers=[])
    task = submit(world, nodes[0], "report")
    nodes += start(world, 1, define)
    with pytest.raises(TaskFailed, match="3 nodes died"):
        result_of(world, nodes[0], task)
    world.run(task.retry())
    assert world.run(task.result()) == "done"


# -- several failures --------------------------------------------------------------------------------------------------


def test_one_retry_runs_all_steps_again_that_failed_side_by_side(world: World) -> None:
    outage = [True]

    async def fetch(number: int) -> int:
        if outage:
            raise ConnectionError("down")
        return number

    def define(agent: Agent) -> None:
        @agent.task("all")
        async def fetch_all(ctx: TaskContext) -> list[int]:
            return await asyncio.gather(*(ctx.step(f"fetch {each}", fetch, each) for each in range(5)))

    a, *_ = start(world, 3, define)
    task = submit(world, a, "all")
    with pytest.raises(TaskFailed):
        result_of(world, a, task)
    outage.clear()
    world.run(task.retry())
    assert result_of(world, a, task) == [*range(5)]


def test_a_function_may_try_a_failed_step_again_under_its_name(world: World) -> None:
    calls = []

    async def fetch() -> int:
        calls.append(world.now)
        if len(calls) <= 3:
            raise ConnectionError("down")
        return len(calls)

    def define(agent: Agent) -> None:
        @agent.task("loop")
        async def loop(ctx: TaskContext) -> int:
            while True:
                with suppress(ConnectionError):
                    found = await ctx.step("fetch", fetch)
                    await ctx.ask("go on?")
                    return found

    (a,) = start(world, 1, define)
    task = submit(world, a, "loop")
    world.run_until(lambda: task.question)
    a.kill()
    a.restart()
    world.run_for(3.0)
    world.run(a.node.task(task.id).answer(True))
    assert result_of(world, a, task) == 4 == len(calls)


def test_a_sleep_with_jitter_is_not_begun_again_after_a_restart(world: World) -> None:
    durations = [100.0, 101.0]

    def define(agent: Agent) -> None:
        @agent.task("nap")
        async def nap(ctx: TaskContext) -> None:
            await ctx.sleep(durations.pop(0))

    (a,) = start(world, 1, define)
    task = submit(world, a, "nap")
    world.run_for(60.0)
    a.kill()
    a.restart()
    result_of(world, a, task)
    assert not durations and 100.0 < world.now < 105.0
