"""Functions without undos: a clean-up that fell short can be continued, and no error hides half-done work."""

import asyncio
from contextlib import suppress

import pytest

from gossamer import Fatal, TaskCanceled, TaskContext, TaskFailed, TaskOver
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_undo import Trips


@pytest.fixture
def trips():
    with World(seed=1, skip_idle=True) as world:
        yield Trips(world)


def error_of(trips, task):
    with pytest.raises(TaskFailed) as failed:
        trips.world.run(task.result())
    return failed.value


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("form", ["step", "once", "child", "wait_for", "own code", "hangs"])
def test_a_clean_up_continues_where_it_fell_short(trips, form, restarts):
    @trips.agent.task("refund", retries=0)
    async def refund(ctx: TaskContext):
        await ctx.step("refund", trips.book, "refund")

    async def slow_refund():
        await trips.book("refund", 9999 if trips.down else 1)

    async def trip(ctx: TaskContext):
        try:
            await ctx.receive("packed")
            await ctx.once("ship", trips.book, "ship")
        finally:
            await ctx.once("unpack", trips.book, "unpack")
            if form == "child":
                await (await ctx.submit(refund))
            elif form == "wait_for":
                await asyncio.wait_for(ctx.step("refund", slow_refund), 2)
            elif form in ("step", "once"):
                await getattr(ctx, form)("refund", trips.book, "refund")
            else:
                await (slow_refund() if form == "hangs" else trips.book("refund"))
            await ctx.once("mail", trips.book, "mail")

    trips.down = {"refund"}
    task = trips.start(trip, retries=0)
    trips.world.run(task.cancel())
    for is_last in (False, True):
        assert trips.settle(task) == ("canceled", ["unpack"])
        assert "continue" in str(error_of(trips, task))
        if is_last:
            trips.down.clear()
        if restarts:
            trips.worker.kill()
        trips.world.run(task.resolve("refund", run_again=True) if form == "once" else task.retry())
        assert (task.state, task.is_cleaning_up) == ("canceled", True)
        if restarts:
            trips.worker.restart()
            trips.worker.node.add(trips.agent)
    assert trips.settle(task) == ("canceled", ["unpack", "refund", "mail"])
    assert error_of(trips, task).error == "canceled by desk"
    with pytest.raises(TaskOver):
        trips.world.run(task.retry())


@pytest.mark.parametrize("in_child", [False, True])
@pytest.mark.parametrize("call", ["step", "once"])
@pytest.mark.parametrize("end", ["error", "timeout", "later error"])
def test_an_error_recommends_a_retry_only_if_no_clean_up_has_followed_it(trips, end, call, in_child):
    options = {"retries": 0, "timeout": 10}

    async def order(ctx: TaskContext):
        with suppress(ConnectionError if end == "later error" else ()):
            try:
                await ctx.step("ship", trips.book, "ship", 99 if end == "timeout" else 1)
            except BaseException:
                await getattr(ctx, call)("refund", trips.book, "refund")
                raise
        await ctx.step("mail", trips.book, "mail")

    async def parent(ctx: TaskContext):
        await (await ctx.submit("order"))

    trips.agent.task("order", **options)(order)
    trips.down = {"ship", "mail"}
    text = str(error_of(trips, trips.start(parent if in_child else order, **options)))
    assert ("retry" in text) == (end == "later error") == ("cleaned up" not in text)


@pytest.mark.parametrize("cause", ["wait_for", "task timeout", "failing branch", "cancel"])
def test_a_warning_names_each_interrupted_once(trips, cause, caplog):
    async def trip(ctx: TaskContext):
        async def fly():
            await ctx.once("flight", trips.book, "flight", 99)

        if cause == "failing branch":
            async with asyncio.TaskGroup() as group:
                group.create_task(fly())
                await ctx.sleep(1)
                raise Fatal("no hotel")
        with suppress(TimeoutError):
            await asyncio.wait_for(fly(), 1 if cause == "wait_for" else None)

    task = trips.start(trip, retries=0, timeout=2 if cause == "task timeout" else None)
    if cause == "cancel":
        trips.world.run(task.cancel())
        assert isinstance(error_of(trips, task), TaskCanceled)
    trips.settle(task)
    assert f"the `once` 'flight' of the task {task.id} was interrupted" in caplog.text
