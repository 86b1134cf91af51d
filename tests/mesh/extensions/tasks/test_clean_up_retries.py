"""Functions without undos: a clean-up that fell short can be continued, and no error hides half-done work."""

import asyncio
from contextlib import suppress

import pytest

from gossamer import Agent, Fatal, TaskContext, TaskFailed, TaskOver, UsageError
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import start, submit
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


def refunding_order(trips, form):
    async def refund(ctx):
        if form == "child":
            await (await ctx.submit("release", {"item": "charge"}))
        else:
            await ctx.once("refund", trips.book, "-charge")

    async def order(ctx: TaskContext):
        await ctx.once("charge", trips.book, "charge")
        try:
            await (trips.book("ship") if form == "outside of steps" else ctx.step("ship", trips.book, "ship"))
        except ConnectionError:
            await (asyncio.gather(refund(ctx)) if form == "branch" else refund(ctx))
            raise

    trips.down = {"ship"}
    return order


@pytest.mark.parametrize("form", ["once", "child", "branch", "outside of steps"])
def test_a_refunded_order_is_not_continued(trips, form):
    task = trips.start(refunding_order(trips, form), run_s=0)
    trips.world.run_until(lambda: "-charge" in trips.ledger)
    trips.down.clear()
    assert "cannot be retried" in str(error_of(trips, task))
    for command in (task.retry, lambda: task.retry(from_step="ship")):
        with pytest.raises(UsageError, match="Submit a new task"):
            trips.world.run(command())
    assert trips.settle(task) == ("failed", ["charge", "-charge"])


def test_the_retry_of_a_parent_does_not_continue_a_refunded_child(trips):
    async def parent(ctx: TaskContext):
        await (await ctx.submit("order"))

    trips.agent.task("order")(refunding_order(trips, "once"))
    task = trips.start(parent, run_s=20)
    trips.down.clear()
    trips.world.run(task.retry())
    assert trips.settle(task) == ("failed", ["charge", "-charge"])
    assert "Submit a new task" in task.status.error


def test_a_refund_that_has_failed_can_only_be_declared_as_not_made(trips):
    order = refunding_order(trips, "once")
    trips.down.add("-charge")
    task = trips.start(order, run_s=20)
    trips.down.clear()
    with pytest.raises(UsageError, match="Submit a new task"):
        trips.world.run(task.resolve("refund"))
    trips.world.run(task.resolve("refund", run_again=True))
    assert trips.settle(task) == ("completed", ["charge", "ship"])


@pytest.mark.parametrize("place", ["step", "outside of steps"])
def test_a_fallback_for_an_earlier_error_prevents_no_retry(trips, place):
    async def order(ctx: TaskContext):
        await ctx.once("charge", trips.book, "charge")
        try:
            await ctx.step("mail", trips.book, "mail")
        except ConnectionError:
            await ctx.once("letter", trips.book, "letter")
        await ctx.step("pack", asyncio.sleep, 0)
        try:
            await (ctx.step("ship", trips.book, "ship") if place == "step" else trips.book("ship"))
        finally:
            await ctx.step("log", asyncio.sleep, 0)

    trips.down = {"mail", "ship"}
    task = trips.start(order, run_s=10, retries=0)
    trips.down.clear()
    trips.world.run(task.retry())
    assert trips.settle(task) == ("completed", ["charge", "letter", "ship"])


@pytest.mark.parametrize("how", ["attempt", "retry"])
@pytest.mark.parametrize("moves", [False, True])
def test_a_finally_step_runs_again_after_continued_work_and_only_then(trips, how, moves):
    errors = [Fatal if how == "retry" else ConnectionError] * 2

    async def trip(ctx: TaskContext):
        await ctx.step("open", trips.book, "open")
        try:
            if errors:
                raise errors.pop()()
            await ctx.step("use", trips.book, "use")
            await ctx.sleep(30, "in use")
        finally:
            await ctx.step("close", trips.book, "close")
        await ctx.sleep(30, "closed")

    task = trips.start(trip)
    while errors:
        trips.world.run_for(1)
        if how == "retry":
            trips.world.run(task.retry())
            trips.world.run_for(1)
    if how == "retry":
        trips.world.run(task.retry())
    for _ in range(2 * moves):
        trips.world.run_for(22)
        trips.worker.crash()
        trips.worker.restart()
        trips.worker.node.add(Agent("trips")).task("trip")(trip)
    assert trips.settle(task) == ("completed", ["open", "close", "use", "close"])


@pytest.mark.parametrize("wait", ["ask", "sleep", "receive"])
@pytest.mark.parametrize("deploy", ["adds a step", "branches on it", "removes the wait"])
def test_a_cancel_after_a_deploy_runs_added_steps_only_on_the_way_to_its_wait(wait, deploy):
    ledger = []
    deployed = []

    async def do(name: str) -> str:
        ledger.append(name)
        return name

    def define(agent):
        # The fingerprint of the code includes this flag, but no strings.
        is_deployed = bool(deployed)

        @agent.task("order")
        async def order(ctx: TaskContext):
            await ctx.step("open", do, "open")
            if is_deployed and deploy == "removes the wait":
                await ctx.step("publish", do, "publish")
                return
            if is_deployed:
                audit = await ctx.step("audit", do, "audit")
                if deploy == "branches on it" and not audit:
                    return
            try:
                await (ctx.sleep(999, "wait") if wait == "sleep" else getattr(ctx, wait)("go"))
            finally:
                await ctx.step("close", do, "close")

    with World(seed=1, skip_idle=True) as world:
        (host,) = start(world, 1, define)
        id = submit(world, host).id
        world.run_for(100)
        host.stop()
        deployed.append(deploy)
        host.restart()
        world.run_for(100)
        task = host.node.task(id)
        world.run_in(host, task.cancel())
        world.run_for(100)
        if deploy != "adds a step":
            assert ledger == ["open"]
            world.run_in(host, task.retry())
            world.run_for(100)
    assert ledger == (["open"] if deploy == "removes the wait" else ["open", "audit", "close"])
