"""A `once` runs to its end, whatever becomes of the wait for it. No undo and no retry overtakes it."""

import asyncio
import time
from contextlib import suppress

import pytest

from gossamer import Agent, Fatal, TaskContext, TaskFailed, UsageError
from gossamer.mesh.extensions.tasks.journal.entries import Ended, Requested, Started, encode
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.scheduling.decisions import Finish, Situation, decide, open_head
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_undo import Trips

HOUR_S = 3600
GIVING_UP = ["asyncio.timeout", "task timeout", "group", "gather"]


@pytest.fixture
def trips():
    with World(seed=1, skip_idle=True) as world:
        yield Trips(world)


def start_giving_up(trips, how, function, *, has_undo=True):
    """Start a task that fails after 2 s, while ``function`` runs as its `once`."""

    async def fail(ctx):
        await ctx.step("hotel", trips.book, "hotel", 2)

    async def trip(ctx: TaskContext):
        if has_undo:
            await ctx.undo("flight", "release", {"item": "flight"})
        flight = ctx.once("flight", function, ctx)
        if how == "group":
            async with asyncio.TaskGroup() as group:
                booking = group.create_task(flight)
                group.create_task(fail(ctx))
            return booking.result()
        if how == "gather":
            return (await asyncio.gather(flight, fail(ctx)))[0]
        async with asyncio.timeout(2 if how == "asyncio.timeout" else None):
            return await flight

    trips.down = {"hotel"}
    return trips.start(trip, run_s=15, retries=0, timeout=2 if how == "task timeout" else None)


def flight_of(trips, seconds, kind="async"):
    async def fly(ctx):
        if kind == "with calls":
            await ctx.step("search", asyncio.sleep, seconds / 2)
            await ctx.sleep(seconds / 2)
            await ctx.once("seat", trips.book, "flight", 0)
        else:
            await trips.book("flight", seconds)
        return "seat 7"

    def fly_in_thread(ctx):
        trips.book_in_thread("flight", seconds)
        return "seat 7"

    return fly_in_thread if kind == "plain" else fly


def state_of(trips, task):
    return trips.world.run(task.refresh()).state


@pytest.mark.parametrize("kind", ["async", "plain", "with calls"])
@pytest.mark.parametrize("how", GIVING_UP)
def test_callers_see_the_failure_and_the_undo_waits_for_the_once(trips, how, kind):
    task = start_giving_up(trips, how, flight_of(trips, 40, kind))
    assert (state_of(trips, task), trips.ledger) == ("failed", [])
    assert trips.settle(task) == ("failed", ["flight", "-flight"])


@pytest.mark.parametrize("how", GIVING_UP)
def test_a_retry_waits_for_the_once_and_gets_its_result(trips, how):
    task = start_giving_up(trips, how, flight_of(trips, 40), has_undo=False)
    with pytest.raises(UsageError, match="still runs"):
        trips.world.run(task.retry())
    trips.settle(task)
    trips.down.clear()
    trips.world.run(task.retry())
    assert trips.world.run(task.result()) == "seat 7"
    assert trips.ledger.count("flight") == 1


@pytest.mark.parametrize("fault", ["kill", "stop", "crash"])
def test_the_undo_runs_when_the_node_of_the_once_is_known_to_have_ended(trips, fault):
    task = start_giving_up(trips, "group", flight_of(trips, 500))
    getattr(trips.worker, fault)()
    if fault == "crash":
        # From outside, a power cut looks like a partition.
        trips.world.run_for(100)
        assert trips.ledger == []
        trips.worker.restart()
    assert trips.settle(task) == ("failed", ["-flight"])


def test_a_failure_that_has_overtaken_a_cancel_is_finished_without_its_owner():
    status = Status("trip")
    apply_entry(status, Started(at_ms=1, epoch=1, node="owner"))
    apply_entry(status, Requested("cancel"))
    apply_entry(status, Ended("failed", 2, is_cleaning_up=True))
    decision = decide(open_head(encode(status.head())), Situation("closed", now_ms=7))
    assert decision == Finish(Ended("failed", 7))


@pytest.mark.parametrize("has_successor", [False, True])
@pytest.mark.parametrize("call", ["once", "step"])
def test_the_undo_waits_for_work_behind_a_partition(trips, call, has_successor):
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", "release", {"item": "flight"})
        if call == "once":
            await ctx.once("flight", trips.book, "flight", 150)
        else:
            await ctx.step("flight", trips.book_in_thread, "flight", 150)
        await ctx.receive("approved")

    task = trips.start(trip)
    if has_successor:
        trips.bank.node.add(Agent("trips")).task("trip")(trip)
    with trips.world.partition([trips.worker], [trips.bank, trips.desk]):
        trips.world.run(task.cancel())
        trips.world.run_for(100)
    assert trips.settle(task) == ("canceled", ["flight", "-flight"])


@pytest.mark.parametrize("end", ["cancel", "timeout", "power cut"])
def test_the_undo_waits_for_an_hour_at_most(trips, end):
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", "release", {"item": "flight"})
        await ctx.once("flight", trips.book, "flight", 9 * HOUR_S)

    task = trips.start(trip, retries=0, timeout=2 if end == "timeout" else None)
    if end == "power cut":
        trips.worker.crash()
    if end != "timeout":
        trips.world.run(task.cancel())
    trips.world.run_for(HOUR_S - 30)
    assert trips.ledger == []
    assert trips.settle(task)[1] == ["-flight"]


@pytest.mark.parametrize("end", ["retire", "restart"])
def test_the_undo_waits_no_longer_for_a_silent_worker_that_is_retired_or_restarted(trips, end):
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", "release", {"item": "flight"})
        await ctx.once("flight", trips.book, "flight", HOUR_S)

    task = trips.start(trip)
    trips.worker.crash()
    trips.world.run(task.cancel())
    trips.world.run_for(300)
    assert trips.ledger == []
    if end == "retire":
        trips.desk.node.retire("worker")
    else:
        trips.worker.restart()
    assert trips.settle(task) == ("canceled", ["-flight"])


def test_an_owner_that_has_never_recorded_its_start_is_not_awaited():
    status = Status("trip")
    apply_entry(status, Started(at_ms=7, cause="timeout", epoch=1, node="successor"))
    assert status.owner.silent_at == ()


def test_a_forced_cancel_cuts_a_once_that_has_outlived_its_task(trips, caplog):
    task = start_giving_up(trips, "task timeout", flight_of(trips, 40), has_undo=False)
    trips.world.run(task.cancel(force=True))
    trips.world.run_for(60)
    assert trips.settle(task) == ("failed", [])
    assert f"the `once` 'flight' of the task {task.id} was interrupted" in caplog.text


@pytest.mark.parametrize("stops", [False, True])
def test_a_once_outlives_a_task_that_has_completed(trips, stops):
    async def trip(ctx: TaskContext):
        with suppress(TimeoutError):
            await asyncio.wait_for(ctx.once("flight", trips.book, "flight", 10), 1)

    task = trips.start(trip)
    assert (state_of(trips, task), trips.ledger) == ("completed", [])
    trips.worker.stop() if stops else trips.world.run_for(10)
    assert trips.ledger == ["flight"]


def test_the_undo_of_a_parent_waits_for_the_once_of_a_child_that_has_given_up(trips):
    @trips.agent.task("fly")
    async def fly(ctx: TaskContext):
        with suppress(TimeoutError):
            await asyncio.wait_for(ctx.once("flight", trips.book, "flight", 40), 1)

    async def trip(ctx: TaskContext):
        await ctx.undo("flight", "release", {"item": "flight"})
        await (await ctx.submit(fly))
        raise Fatal("no hotel")

    assert trips.settle(trips.start(trip)) == ("failed", ["flight", "-flight"])


def test_a_once_that_hangs_in_the_only_slot_lets_its_task_time_out(trips):
    async def trip(ctx: TaskContext):
        await ctx.once("flight", trips.book, "flight", 9 * HOUR_S)

    task = trips.start(trip, timeout=2, max_concurrency=1)
    with pytest.raises(TaskFailed, match="still runs"):
        trips.world.run(task.result(timeout=40))


@pytest.mark.parametrize("kind", ["async", "plain", "with calls"])
def test_a_task_that_returns_after_its_once_completes_in_spite_of_a_cancel(trips, kind):
    async def trip(ctx: TaskContext):
        return await ctx.once("flight", flight_of(trips, 40, kind), ctx)

    task = trips.start(trip)
    trips.world.run(task.cancel())
    assert trips.world.run(task.result()) == "seat 7"


@pytest.mark.parametrize("calls_again", [False, True])
@pytest.mark.parametrize("cancel_s", [1, 5])
def test_a_plain_function_gets_a_cancel_only_at_its_next_call(trips, cancel_s, calls_again):
    def trip(ctx: TaskContext):
        ctx.once("flight", trips.book, "flight", 3)
        time.sleep(6)
        if calls_again:
            ctx.step("hotel", trips.book, "hotel")

    task = trips.start(trip, run_s=cancel_s)
    trips.world.run(task.cancel())
    assert trips.settle(task) == ("canceled" if calls_again else "completed", ["flight"])


@pytest.mark.parametrize("place", ["step", "function"])
def test_an_undo_outlasts_an_outage_of_hours(trips, place):
    @trips.agent.task("refund")
    async def refund(ctx: TaskContext):
        await (ctx.step("refund", trips.book, "refund") if place == "step" else trips.book("refund"))

    async def trip(ctx: TaskContext):
        await ctx.undo("payment", refund)
        raise Fatal("no hotel")

    trips.down = {"refund"}
    task = trips.start(trip, run_s=2 * HOUR_S)
    trips.down.clear()
    trips.world.run_for(300)
    assert trips.settle(task) == ("failed", ["refund"])
