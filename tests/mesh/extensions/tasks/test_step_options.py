"""The tries of a step, its time limit, and what is recorded of its failures."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

from gossamer import Agent, QuotaExceeded, TaskContext, TaskFailed
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import owner_of, result_of, start, submit


class Failing:
    """A task whose step raises ``KeyError`` after ``seconds``. ``tries``: when each one began."""

    def __init__(self, options: dict[str, Any], kind: str = "step", seconds: float = 0.0, **of_task: Any) -> None:
        self.options, self.kind, self.seconds, self.of_task = options, kind, seconds, of_task
        self.tries: list[float] = []

    def __call__(self, agent: Agent) -> None:
        async def read_the_total() -> int:
            self.tries.append(asyncio.get_running_loop().time())
            await asyncio.sleep(self.seconds)
            return {}["total"]

        @agent.task("job", **self.of_task)
        async def job(ctx: TaskContext) -> int:
            return await getattr(ctx.options(**self.options) if self.options else ctx, self.kind)(
                "read", read_the_total
            )


@pytest.mark.parametrize(
    ("failing", "gaps", "error"),
    [
        (Failing({}, retries=0), [], "KeyError"),
        (Failing({}, retries=4), [1, 2, 4, 8], "KeyError"),
        (Failing({}, "once", retries=4), [], "KeyError"),
        (Failing({"retries": 4}, "once"), [], "KeyError"),
        (Failing({"retries": 2, "backoff": timedelta(seconds=5)}, retries=0), [5, 10], "KeyError"),
        (Failing({"fatal": (LookupError,)}), [], "KeyError"),
        (Failing({"retries": 1, "timeout": 3}, seconds=9), [4], "TookTooLong: the step 'read' ran longer than 3 s"),
        (Failing({"timeout": 3}, "once", seconds=9), [], "Uncertain"),
        (Failing({"retries": -1}, retries=0), None, "retries must be a non-negative"),
        (Failing({"retries": 2, "backoff": 301}), [301, 301], "KeyError"),
        (Failing({"backoff": -1}, retries=0), None, "backoff must be a non-negative"),
        (Failing({"fatal": "KeyError"}, retries=0), None, "fatal must contain"),
    ],
)
def test_a_step_has_its_tries_and_then_ends_the_task(
    world: World, failing: Failing, gaps: list[int] | None, error: str
) -> None:
    (node,) = start(world, 1, failing)
    task = submit(world, node, "job")
    with pytest.raises(TaskFailed, match=error):
        world.run(task.result(), 700.0)
    assert ([round(b - a) for a, b in pairwise(failing.tries)] if failing.tries else None) == gaps
    assert len(task.status.attempts) == 1


def test_the_tries_and_the_pause_of_a_step_survive_its_owner(world: World) -> None:
    nodes = start(world, 3, failing := Failing({"retries": 2, "backoff": 4}))
    task = submit(world, nodes[0], "job")
    world.run_for(6.0)
    owner_of(world, task).kill()
    node = next(each for each in nodes if each.alive)
    with pytest.raises(TaskFailed):
        result_of(world, node, task)
    lines = [each for each in world.run(node.node.task(task.id).refresh()).timeline if each.name == "read"]
    assert [each.kind for each in lines] == ["try", "try", "step", "ended"] and len(failing.tries) == 3
    assert [round((b.at_ms - a.at_ms) / 1000) for a, b in pairwise(lines[:3])] == [4, 8]
    assert lines[0].node != lines[2].node


def test_a_failure_keeps_its_step_and_traceback_and_is_logged(world: World, caplog: pytest.LogCaptureFixture) -> None:
    (node,) = start(world, 1, Failing({"retries": 1}))
    task = submit(world, node, "job")
    world.run_until(lambda: task.state == "failed")
    (attempt,) = task.status.attempts
    traces = [each.traceback for each in task.status.timeline if each.outcome == "failed"]
    assert attempt.step == "read" and len(traces) == 3
    for text in (attempt.traceback, *traces, caplog.text):
        assert 'return {}["total"]' in text and "KeyError: 'total'" in text


def test_a_traceback_is_bounded(world: World, caplog: pytest.LogCaptureFixture) -> None:
    def define(agent: Agent) -> None:
        @agent.task("job", retries=1)
        async def job() -> None:
            raise ExceptionGroup("many", [ValueError("\udc80é" * 50_000) for _ in range(9)])

    (node,) = start(world, 1, define)
    task = submit(world, node, "job")
    world.run_until(lambda: task.state == "failed")
    assert [0 < len(each.traceback.encode()) <= 6000 for each in task.status.attempts] == [True, True]
    assert 0 < len(caplog.text.encode()) < 15_000


def test_a_step_waits_for_a_quota_without_a_slot(world: World) -> None:
    agent = Agent("worker", max_concurrency=1)

    async def take(wait: float) -> None:
        await agent.node.namespace().quota("model").take(wait=wait)

    @agent.task("use", retries=0)
    async def use(ctx: TaskContext, wait: float) -> None:
        await ctx.step("take", take, wait)

    (node,) = world.spawn(1)
    node.node.add(agent)
    patient, hasty = submit(world, node, "use", wait=60), submit(world, node, "use", wait=5)
    with pytest.raises(TaskFailed, match=QuotaExceeded.__name__):
        world.run(hasty.result(), 6.0)
    node.node.namespace().quota("model").grant(1)
    world.run(patient.result(), 3.0)
    assert node.node.namespace().quota("model").limit == 0


def test_a_try_that_begins_again_after_a_restart_has_its_whole_time(world: World) -> None:
    (node,) = start(world, 1, failing := Failing({"timeout": 10}, seconds=60, retries=0))
    task = submit(world, node, "job")
    world.run_for(7.0)
    node.kill()
    node.restart()
    world.run_until(lambda: len(failing.tries) == 2)
    began = world.now
    with pytest.raises(TaskFailed, match="TookTooLong"):
        result_of(world, node, task)
    assert round(world.now - began) == 10


@pytest.mark.parametrize(
    ("backoff", "beside_s", "error"), [(40, 0, "KeyError"), (40, 99, "3 nodes died"), (0.5, 0, "3 nodes died")]
)
def test_deaths_during_a_backoff_count_only_while_a_step_runs(
    world: World, backoff: float, beside_s: float, error: str
) -> None:
    tries = []

    async def fetch() -> None:
        tries.append(world.now)
        await asyncio.sleep(20 if tries[1:] else 0)
        raise KeyError

    def define(agent: Agent) -> None:
        @agent.task("job", retries=1)
        async def job(ctx: TaskContext) -> None:
            await asyncio.gather(
                ctx.options(backoff=backoff).step("fetch", fetch), ctx.step("beside", asyncio.sleep, beside_s)
            )

    (node,) = start(world, 1, define)
    task = submit(world, node, "job")
    for _ in range(3):
        world.run_for(8.0)
        node.kill()
        node.restart()
    with pytest.raises(TaskFailed, match=error):
        result_of(world, node, task)


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("branches", [1, 2])
def test_the_timeout_of_a_step_lets_a_running_once_finish_and_begins_no_other(
    world: World, branches: int, retries: int
) -> None:
    begun, paid = [], []

    async def pay(name: str, seconds: float) -> None:
        begun.append(name)
        await asyncio.sleep(seconds)
        paid.append(name)

    def define(agent: Agent) -> None:
        @agent.task("job", retries=retries)
        async def job(ctx: TaskContext) -> None:
            async def branch(number: int) -> None:
                await ctx.once(f"first {number}", pay, f"first {number}", 3 + number)
                await ctx.once(f"second {number}", pay, f"second {number}", 0)

            async def order() -> None:
                await asyncio.gather(*map(branch, range(branches)))

            await ctx.options(timeout=2).step("order", order)

    (node,) = start(world, 1, define)
    task = submit(world, node, "job")
    if not retries:
        with pytest.raises(TaskFailed, match="TookTooLong"):
            result_of(world, node, task)
        assert sorted(begun) == paid and len(paid) == branches
        world.run(task.retry())
    result_of(world, node, task)
    assert sorted(begun) == sorted(paid) == sorted({*paid}) and len(paid) == 2 * branches


@pytest.mark.parametrize("name", ["fetch", ""])
@pytest.mark.parametrize("kind", ["step", "once"])
@pytest.mark.parametrize("cancelled", [1, 9])
def test_a_cancel_from_inside_a_step_is_its_error(world: World, cancelled: int, kind: str, name: str) -> None:
    tries, seen = [], []

    async def fetch() -> str:
        tries.append(helper := asyncio.create_task(asyncio.sleep(0.1, "fetched")))
        if len(tries) <= cancelled:
            helper.cancel()
        return await helper

    def define(agent: Agent) -> None:
        @agent.task("job")
        async def job(ctx: TaskContext) -> None:
            (outcome,) = await asyncio.gather(getattr(ctx, kind)(name, fetch), return_exceptions=True)
            seen.append(outcome if isinstance(outcome, str) else type(outcome).__name__)
            await ctx.sleep(20.0)

    nodes = start(world, 3, define)
    task = submit(world, nodes[0], "job")
    world.run_for(10.0)
    owner_of(world, task).kill()
    result_of(world, next(each for each in nodes if each.alive), task)
    wanted, count = ("Uncertain", 1) if kind == "once" else ("fetched", 2) if cancelled == 1 else ("RuntimeError", 3)
    assert (seen, len(tries)) == ([wanted, wanted], count)


def test_a_failed_task_group_does_not_make_a_later_cancel_look_real(world: World) -> None:
    tries = []

    async def fail() -> None:
        raise KeyError

    async def fetch() -> int:
        tries.append(helper := asyncio.create_task(asyncio.sleep(0.1)))
        if len(tries) == 1:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        if len(tries) == 2:
            helper.cancel()
        await helper
        return len(tries)

    async def job(ctx: TaskContext) -> int:
        return await ctx.step("fetch", fetch)

    (node,) = start(world, 1, lambda agent: agent.task("job")(job))
    task = submit(world, node, "job")
    assert world.run(task.result(), 60.0) == 3 and not task.status.attempts


def test_a_context_without_its_annotation_is_reported_where_the_task_is_defined(caplog) -> None:
    async def right(ctx: TaskContext) -> None: ...
    async def wrong(ctx) -> None: ...

    Agent("a").task("right")(right)
    Agent("a").task("wrong")(wrong)
    assert "`ctx` of the task 'wrong'" in caplog.text and "'right'" not in caplog.text
