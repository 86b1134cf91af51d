"""The clean-up of a canceled task outlasts outages, and its callers do not wait for it."""

import asyncio

import pytest

from gossamer import Agent, TaskCanceled, TaskContext, TaskOver
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import events_of, start, submit


class Order:
    """``job`` on one worker of three nodes. It gets this object, and books its effects in ``ledger``."""

    def __init__(self, world: World, job, **options) -> None:
        def define(agent: Agent) -> None:
            @agent.task("order", **options)
            async def order(ctx: TaskContext) -> None:
                await job(ctx, self)

            agent.task("part")(self.book)

        self.world = world
        self.ledger: list[str] = []
        self.desk, self.worker, _ = start(world, 3, define, workers=["n2"])
        self.task = submit(world, self.desk)
        world.run_for(1.0)

    async def book(self, what: str, seconds: float = 0.0) -> str:
        await asyncio.sleep(seconds)
        self.ledger.append(what)
        return what

    def cancel(self, *, within: float = 11.0, **options) -> str:
        self.world.run(self.task.cancel(**options))
        with pytest.raises(TaskCanceled) as raised:
            self.world.run(self.task.result(timeout=within))
        return str(raised.value)

    def finish(self) -> None:
        self.world.run_until(lambda: not self.task.is_cleaning_up, within=4000.0)


async def slow_refund(ctx: TaskContext, order: Order) -> None:
    try:
        await ctx.receive("shipped")
    finally:
        await ctx.step("release", order.book, "release", 15.0)
        await ctx.sleep(15.0)
        await (await ctx.submit("part", {"what": "mail", "seconds": 1.0}))
        await ctx.once("refund", order.book, "refund")


@pytest.mark.parametrize("outage", ["none", "stop before", "kill before", "stop during", "kill during"])
def test_the_clean_up_outlasts_the_end_and_an_outage(world: World, outage: str) -> None:
    order = Order(world, slow_refund, keep=5.0 if outage == "stop before" else None)
    how, _, when = outage.partition(" ")
    if when == "before":
        getattr(order.worker, how)()
    order.cancel()
    events = world.run(events_of(order.task))
    assert order.task.is_cleaning_up and "clean-up" in order.task.reason and events[-1].state == "canceled"
    assert [task.id for task in world.run(order.desk.node.tasks(state="canceled"))] == [order.task.id]
    for refused in (order.task.cancel(), order.task.retry(), order.task.signal("shipped")):
        with pytest.raises(TaskOver):
            world.run(refused)
    if when == "during":
        world.run_for(10.0)
        getattr(order.worker, how)()
    if when:
        world.run_for(20.0)
        order.worker.restart()
    order.finish()
    assert order.ledger == ["release", "mail", "refund"]
    assert (order.task.state, order.task.known.seq, order.task.known.is_final) == ("canceled", len(events), True)


@pytest.mark.parametrize("when", ["at once", "later", "without a worker"])
def test_a_forced_cancel_skips_the_clean_up(world: World, when: str) -> None:
    order = Order(world, slow_refund)
    if when == "without a worker":
        order.worker.stop()
    if when != "at once":
        order.cancel()
    order.cancel(force=True)
    world.run_until(lambda: not order.task.is_cleaning_up, within=3.0)
    world.run_for(20.0)
    assert not order.ledger and "clean-up was skipped" in order.task.known.error


@pytest.mark.parametrize(("is_in_step", "limit_s"), [(False, 10.0), (True, 3600.0)])
def test_a_clean_up_has_its_limits(is_in_step: bool, limit_s: float) -> None:
    async def job(ctx: TaskContext, order: Order) -> None:
        try:
            await ctx.receive("shipped")
        finally:
            await (ctx.step("hang", asyncio.sleep, 9999.0) if is_in_step else asyncio.sleep(9999.0))

    with World(1, skip_idle=True) as world:
        order = Order(world, job)
        began = world.now
        order.cancel()
        world.run_for(began + limit_s - 1.0 - world.now if is_in_step else 0.0)
        assert order.task.is_cleaning_up == is_in_step
        world.run_for(3.0)
        assert not order.task.is_cleaning_up and "did not end" in order.task.known.error


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("form", ["except", "finally", "beside a step"])
def test_a_running_once_finishes_and_is_undone(world: World, form: str, is_paused: bool) -> None:
    async def pay(ctx: TaskContext, order: Order) -> None:
        payment = None
        try:
            payment = await ctx.once("charge", order.book, "charge", 3.0)
            if form in ("except", "beside a step"):
                await ctx.once("ship", order.book, "ship")
        except asyncio.CancelledError:
            if payment and form != "finally":
                await ctx.once("refund", order.book, "refund")
            raise
        finally:
            if form == "finally":
                await ctx.once("refund", order.book, "refund")

    async def pack(ctx: TaskContext, order: Order) -> None:
        try:
            await ctx.step("pack", asyncio.sleep, 2.0)
        finally:
            await ctx.once("unpack", order.book, "unpack")

    async def job(ctx: TaskContext, order: Order) -> None:
        if form != "beside a step":
            await pay(ctx, order)
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(pay(ctx, order))
            group.create_task(pack(ctx, order))

    order = Order(world, job)
    if is_paused:
        world.run(order.task.pause())
        world.run_for(4.0)
    assert "may have" not in order.cancel()
    assert sorted(order.ledger) == ["charge", "refund", *["unpack"] * (form == "beside a step")]


@pytest.mark.parametrize("fault", ["none", "kill before", "kill after"])
@pytest.mark.parametrize("cancel_s", [1.0, 5.0, 9.0])
@pytest.mark.parametrize("block", ["finally", "except all", "except ValueError"])
def test_a_cancel_amid_the_handling_of_an_error_is_never_silent(world: World, block, cancel_s, fault) -> None:
    only_errors = ValueError if block == "except ValueError" else ()
    also_cancels = BaseException if block == "except all" else ()

    async def ship() -> None:
        raise ValueError("no stock")

    async def undo(ctx: TaskContext, order: Order) -> None:
        async def mail() -> None:
            await ctx.step("mail", order.book, "mail", 4.0)

        await ctx.step("release", order.book, "release", 4.0)
        await asyncio.wait_for(mail(), 60.0)
        await ctx.sleep(4.0)
        await ctx.once("refund", order.book, "refund")

    async def job(ctx: TaskContext, order: Order) -> None:
        await ctx.once("pay", order.book, "pay")
        try:
            await ctx.options(retries=0).step("ship", ship)
        except only_errors:
            await undo(ctx, order)
        except also_cancels:
            await undo(ctx, order)
            raise
        finally:
            if block == "finally":
                await undo(ctx, order)

    order = Order(world, job)
    world.run_for(cancel_s)
    if fault == "kill before":
        order.worker.kill()
    world.run(order.task.cancel())
    world.run_for(1.0)
    if fault == "kill after":
        order.worker.kill()
    if not order.worker.alive:
        order.worker.restart()
    world.run_for(60.0)
    error = world.run(order.task.refresh()).error
    if block != "except ValueError":
        assert order.ledger == ["pay", "release", "mail", "refund"] and "interrupted" not in error
    else:
        # Python does not enter this block for a cancel, so it may as well be further work.
        assert "refund" not in order.ledger and "interrupted while handling" in error


def test_the_clean_up_after_a_timeout_has_time_for_its_steps(world: World) -> None:
    async def job(ctx: TaskContext, order: Order) -> None:
        try:
            await ctx.step("hang", asyncio.sleep, 999.0)
        finally:
            await ctx.step("release", order.book, "release", 15.0)

    order = Order(world, job, timeout=2.0, retries=0)

    world.run_until(lambda: order.task.state == "failed", within=20.0)
    assert order.ledger == ["release"]
