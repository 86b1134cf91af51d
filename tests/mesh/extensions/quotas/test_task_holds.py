"""Replays of ``quota.hold`` in a task, while a rival may use the only unit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

from gossamer import Agent, Fatal, Node, QuotaExceeded, TaskCanceled, TaskContext, TaskFailed
from gossamer.blocking import BlockingTaskContext
from gossamer.sim import World


class Studio:
    """One node with one GPU. ``rendered`` has the name of each effect, with the free units at its time."""

    def __init__(self, world: World[Any]) -> None:
        self.world = world
        self.rendered: list[tuple[str, int]] = []
        (self.host,) = world.spawn(1, program=Node)

    def do(self, work: Any) -> Any:
        return self.world.run_in(self.host, work, within=600)

    @property
    def gpu(self) -> Any:
        return self.agent.node.namespace("default").quota("gpu")

    async def render(self, name: str) -> None:
        self.rendered.append((name, self.gpu.free))

    async def _add(self) -> None:
        self.agent = Agent("studio")
        self.agent.task("job", retries=1)(self.function)
        self.host.node.add(self.agent)

    def start(self, function: Callable[..., Any]) -> None:
        async def submit() -> str:
            await self._add()
            self.host.node.namespace("default").quota("gpu").grant(1)
            return (await self.host.node.submit("job")).id

        self.function = function
        self.id = self.do(submit())
        self.world.run_for(5)

    def restart(self, rival_s: float) -> None:
        async def rival() -> None:
            async with self.host.node.namespace("default").quota("gpu").hold():
                await self._add()
                await asyncio.sleep(rival_s)

        self.host.stop()
        self.host.restart()
        self.world.start_in(self.host, rival())

    def command(self, name: str) -> Any:
        async def give() -> Any:
            return await getattr(self.host.node.task(self.id), name)()

        return self.do(give())


@pytest.fixture
def studio() -> Iterator[Studio]:
    with World(seed=1, skip_idle=True) as world:
        yield Studio(world)


async def fail() -> None:
    raise Fatal("no")


@pytest.mark.parametrize("form", ["async", "plain", "caught error", "in a step", "branches", "decorator"])
def test_a_replay_passes_through_a_finished_block(studio: Studio, form: str) -> None:
    async def block(ctx: TaskContext, name: str = "a") -> None:
        async with studio.gpu.hold(wait=3):
            await ctx.step(name, studio.render, name)
            if form == "caught error":
                await ctx.step("fail", fail)

    async def job(ctx: TaskContext) -> None:
        if form == "branches":
            await asyncio.gather(block(ctx), block(ctx, "b"))
        elif form == "decorator":
            await studio.gpu.hold()(ctx.step)("a", studio.render, "a")
        else:
            with suppress(Fatal):
                await block(ctx)
        await ctx.sleep(30)

    async def nested(ctx: TaskContext) -> None:
        await ctx.step("outer", job, ctx)

    def plain(ctx: BlockingTaskContext) -> None:
        with studio.gpu.hold():
            ctx.step("a", studio.render, "a")
        ctx.sleep(30)

    studio.start({"plain": plain, "in a step": nested}.get(form, job))
    studio.restart(rival_s=1000)
    studio.command("result")
    assert sorted(studio.rendered) == [("a", 0), ("b", 0)][: 1 + (form == "branches")]


def test_a_block_without_calls_takes_its_units_in_each_run(studio: Studio) -> None:
    async def job(ctx: TaskContext) -> None:
        async with studio.gpu.hold(wait=60):
            await studio.render("direct")
        await ctx.sleep(30)

    studio.start(job)
    studio.restart(rival_s=0)
    studio.command("result")
    assert studio.rendered == [("direct", 0)] * 2


def test_code_that_has_failed_in_a_block_runs_again_with_its_units(studio: Studio) -> None:
    async def job(ctx: TaskContext) -> None:
        async with studio.gpu.hold():
            await ctx.step("prepare", int)
            await studio.render("direct")
            if len(studio.rendered) == 1:
                raise ConnectionError

    studio.start(job)
    studio.command("result")
    assert studio.rendered == [("direct", 0)] * 2


def test_a_retry_takes_the_units_before_its_first_new_step(studio: Studio) -> None:
    async def flaky() -> None:
        await studio.render("flaky")
        if len(studio.rendered) == 1:
            raise Fatal("no")

    async def job(ctx: TaskContext) -> None:
        async with studio.gpu.hold(wait=100):
            await ctx.step("flaky", flaky)
        await ctx.step("after", studio.render, "after")

    studio.start(job)
    with pytest.raises(TaskFailed):
        studio.command("result")
    studio.restart(rival_s=50)
    studio.command("retry")
    studio.world.run_for(40)
    assert len(studio.rendered) == 1
    studio.command("result")
    assert studio.rendered == [("flaky", 0), ("flaky", 0), ("after", 1)]


@pytest.mark.parametrize("is_inside", [False, True])
def test_a_checkpoint_begins_the_count_of_blocks_anew(studio: Studio, is_inside: bool) -> None:
    async def job(ctx: TaskContext) -> None:
        if not ctx.restored:
            async with studio.gpu.hold():
                await ctx.step("a", studio.render, "a")
                if is_inside:
                    await ctx.checkpoint(1)
            if not is_inside:
                await ctx.checkpoint(1)
        async with studio.gpu.hold():
            await ctx.step("b", studio.render, "b")
        await ctx.sleep(30)

    studio.start(job)
    studio.restart(rival_s=1000)
    studio.command("result")
    assert studio.rendered == [("a", 0), ("b", 0)]


@pytest.mark.parametrize("form", ["async", "plain", "checkpoints"])
def test_a_replay_repeats_no_change_of_a_budget(studio: Studio, form: str) -> None:
    async def job(ctx: TaskContext) -> None:
        studio.gpu.grant(99)
        for _ in range(3):
            await studio.gpu.take(10)
            studio.gpu.give_back(3)
            await ctx.sleep(4)

    def plain(ctx: BlockingTaskContext) -> None:
        studio.gpu.grant(99)
        for _ in range(3):
            studio.gpu.take(10)
            studio.gpu.give_back(3)
            ctx.sleep(4)

    async def with_checkpoints(ctx: TaskContext) -> None:
        if ctx.restored is None:
            studio.gpu.grant(99)
        for done in range(ctx.restored or 0, 3):
            await studio.gpu.take(10)
            studio.gpu.give_back(3)
            await ctx.sleep(4)
            await ctx.checkpoint(done + 1)

    studio.start({"plain": plain, "checkpoints": with_checkpoints}.get(form, job))
    studio.restart(rival_s=0)
    studio.command("result")
    assert studio.host.node.namespace("default").quota("gpu").limit == 100 - 3 * 7


def test_code_that_has_failed_after_a_take_takes_again(studio: Studio) -> None:
    async def job(ctx: TaskContext) -> None:
        await ctx.step("grant", studio.gpu.grant, 9)
        await studio.gpu.take()
        await studio.render("direct")
        if len(studio.rendered) == 1:
            raise ConnectionError

    studio.start(job)
    studio.command("result")
    assert studio.rendered == [("direct", 9), ("direct", 8)]


@pytest.mark.parametrize("is_canceled", [False, True])
def test_a_task_that_is_partway_through_a_block_waits_for_its_units(studio: Studio, is_canceled: bool) -> None:
    async def job(ctx: TaskContext) -> str:
        try:
            async with studio.gpu.hold():
                await ctx.once("a", studio.render, "a")
                await ctx.sleep(8)
                await ctx.once("b", studio.render, "b")
        except QuotaExceeded:
            return "refused"
        return "rendered"

    studio.start(job)
    studio.restart(rival_s=100)
    studio.world.run_for(50)
    assert studio.rendered == [("a", 0)]
    if is_canceled:
        studio.command("cancel")
        with pytest.raises(TaskCanceled):
            studio.command("result")
        assert studio.world.now < 100
    else:
        assert (studio.command("result"), studio.rendered) == ("rendered", [("a", 0), ("b", 0)])
