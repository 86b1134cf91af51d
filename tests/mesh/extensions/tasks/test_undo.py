"""`ctx.undo`: one example for each rule of `docs/guides/sagas.md`. `test_sagas.py` has the property."""

import asyncio
import time
from contextlib import ExitStack
from itertools import count

import pytest

from gossamer import Agent, Fatal, TaskContext, TaskFailed, TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.cli.task_check import check_task
from gossamer.sim import World, survives
from tests.mesh.extensions.tasks.support import start
from tests.test_docs import Reader, blocks


class Trips:
    """The undos run on a node of their own, and write into ``ledger`` like the effects."""

    def __init__(self, world, names=("worker", "bank", "desk")):
        self.world = world
        self.worker, self.bank, self.desk = world.spawn(names=list(names))
        self.agent = Agent("trips")
        self.ledger = []
        self.down = set()
        bank = Agent("bank")

        @bank.task("release", retries=0, keep=60)
        async def release(ctx: TaskContext, item: str, seconds: float = 1) -> None:
            await ctx.options(retries=0).step("release", self.book, f"-{item}", seconds)

        self.bank_agent = bank
        self.bank.node.add(bank)

    async def book(self, item, seconds=1):
        await asyncio.sleep(seconds)
        if item in self.down:
            raise ConnectionError(item)
        self.ledger.append(item)

    def book_in_thread(self, item, seconds):
        time.sleep(seconds)
        self.ledger.append(item)

    async def leg(self, ctx, item, seconds=1, undo_s=1):
        await ctx.undo(item, "release", {"item": item, "seconds": undo_s})
        await ctx.once(item, self.book, item, seconds)

    def start(self, function, run_s=5, **options):
        self.agent.task("trip", **options)(function)
        self.worker.node.add(self.agent)
        self.world.run_for(1)
        task = self.world.run(self.desk.node.submit("trip"))
        self.world.run_for(run_s)
        return task

    def settle(self, task):
        self.world.run(task.refresh())
        self.world.run_until(lambda: task.status.is_over and not task.is_cleaning_up, within=200)
        return task.state, self.ledger


@pytest.fixture
def trips():
    with World(seed=1, skip_idle=True) as world:
        yield Trips(world)


def test_a_failed_undo_stops_no_other_and_only_it_can_be_retried(trips):
    async def trip(ctx: TaskContext):
        for item in ("flight", "hotel", "pay"):
            await trips.leg(ctx, item)

    trips.down = {"pay", "-hotel"}
    task = trips.start(trip, run_s=0)
    with pytest.raises(TaskFailed) as failed:
        trips.world.run(task.result())
    assert task.is_cleaning_up and "retry" not in str(failed.value) and "resolve" not in str(failed.value)
    for _ in ("during the undos", "after them"):
        for command in (task.retry(), task.retry(from_step="pay"), task.resolve("pay", run_again=True)):
            with pytest.raises(TaskOver, match="has undos"):
                trips.world.run(command)
        assert trips.settle(task) == ("failed", ["flight", "hotel", "-pay", "-flight"])
    (undo,) = [line for line in task.status.timeline if (line.kind, line.outcome) == ("undo", "failed")]
    assert f"retry {undo.task}" in task.status.error
    trips.down.clear()
    trips.world.run_for(3600)
    trips.world.run(trips.desk.node.task(undo.task).retry())
    trips.world.run_until(lambda: trips.ledger[-1] == "-hotel", within=5)


@pytest.mark.parametrize("ship_s", [6, 60])
def test_a_cancel_in_the_last_once_comes_too_late(trips, ship_s):
    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "pay")
        await ctx.once("ship", trips.book, "ship", ship_s)

    task = trips.start(trip)
    trips.world.run(task.cancel())
    assert trips.settle(task) == ("completed", ["pay", "ship"])


@pytest.mark.parametrize("worker", ["runs", "kill", "stop"])
def test_undos_survive_a_checkpoint_and_need_no_agent_of_the_parent_or_its_child(trips, worker):
    @trips.agent.task("wait")
    async def wait(ctx: TaskContext):
        await ctx.receive("never")

    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "flight")
        await ctx.checkpoint(1)
        await (await ctx.submit(wait))

    task = trips.start(trip)
    if worker != "runs":
        getattr(trips.worker, worker)()
    trips.world.run(task.cancel())
    assert trips.settle(task) == ("canceled", ["flight", "-flight"])


@pytest.mark.parametrize("is_undoing", [False, True])
def test_a_forced_cancel_discards_the_undos(trips, is_undoing):
    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "flight")
        await trips.leg(ctx, "hotel", undo_s=20)
        await ctx.receive("approved", timeout=0 if is_undoing else None)

    task = trips.start(trip, retries=0)
    trips.world.run(task.cancel(force=True))
    trips.world.run_for(30)
    assert trips.settle(task) == ("failed" if is_undoing else "canceled", ["flight", "hotel"])


@pytest.mark.parametrize("end", ["timeout", "cancel"])
@pytest.mark.parametrize("depth", [0, 1, 2])
def test_an_undo_waits_for_a_thread_but_the_caller_does_not(trips, end, depth):
    @trips.agent.task("book")
    def book(ctx: TaskContext, depth: int):
        if depth:
            ctx.submit(book, {"depth": depth - 1}).result()
        else:
            ctx.options(timeout=2 if end == "timeout" else None, retries=0).step("a", trips.book_in_thread, "a", 40)

    def trip(ctx: TaskContext):
        ctx.undo("a", "release", {"item": "a"})
        book(ctx, depth)

    task = trips.start(trip)
    if end == "cancel":
        trips.world.run(task.cancel())
    with pytest.raises(TaskFailed):
        trips.world.run(task.result(timeout=15))
    assert trips.settle(task) == ("failed" if end == "timeout" else "canceled", ["a", "-a"])


@pytest.mark.parametrize("end", ["cancel", "gather", "group", "step timeout", "task timeout"])
@pytest.mark.parametrize("way", ["to_thread", "capability"])
def test_an_undo_waits_for_a_thread_that_a_coroutine_has_started(trips, end, way):
    trips.agent.capability("book")(trips.book_in_thread)

    async def book():
        if way == "to_thread":
            await asyncio.to_thread(trips.book_in_thread, "a", 25)
        else:
            await trips.agent.node.call("book", {"item": "a", "seconds": 25})

    assert ledger_after(trips, end, book) == ["a", "-a"]


@pytest.mark.parametrize("end", ["cancel", "gather"])
@pytest.mark.parametrize("seconds", [8, 9999])
def test_an_undo_waits_for_a_request_of_a_step_within_the_grace_period(trips, end, seconds, caplog):
    trips.bank.node.add(Agent("hotel")).capability("book")(trips.book_in_thread)

    async def book():
        await (trips.agent.node.call("book", {"item": "a", "seconds": 8}) if seconds == 8 else asyncio.sleep(seconds))

    assert ledger_after(trips, end, book) == (["a", "-a"] if seconds == 8 else ["-a"])
    assert ("the step 'a' of the task" in caplog.text) == (seconds > 8)


def ledger_after(trips, end, book):
    """Run ``book`` as a step behind its undo, and ``end`` the task after 2 s."""

    async def trip(ctx: TaskContext):
        await ctx.undo("a", "release", {"item": "a"})
        booking = ctx.options(timeout=2 if end == "step timeout" else None).step("a", book)
        if end == "gather":
            await asyncio.gather(booking, ctx.step("b", trips.book, "b", 2))
        elif end == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(booking)
                group.create_task(ctx.step("b", trips.book, "b", 2))
        else:
            await booking
        await ctx.step("next", trips.book, "next", 0)

    trips.down = {"b"}
    task = trips.start(trip, run_s=2, retries=0, timeout=2 if end == "task timeout" else None)
    if end == "cancel":
        trips.world.run(task.cancel())
    trips.world.run_for(30)
    assert trips.world.run(task.refresh()).state == ("canceled" if end == "cancel" else "failed")
    return trips.ledger


def test_a_cancel_interrupts_a_step_at_once_in_a_task_without_undos(trips):
    async def trip(ctx: TaskContext):
        await ctx.step("a", trips.book, "a", 3)

    task = trips.start(trip, run_s=2)
    trips.world.run(task.cancel())
    assert trips.settle(task) == ("canceled", [])


def test_keep_counts_from_the_end_of_the_undos(trips):
    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "flight", undo_s=7200)
        raise Fatal("no hotel")

    task = trips.start(trip, run_s=7250, keep=100)
    assert trips.settle(task) == ("failed", ["flight", "-flight"])
    trips.world.run_for(600)
    with pytest.raises(UnknownTask):
        trips.world.run(trips.desk.node.task(task.id).refresh())


@pytest.mark.parametrize("child_fails", [True, False])
def test_the_retry_of_a_parent_does_not_continue_an_undone_child(trips, child_fails):
    @trips.agent.task("fly", retries=0)
    async def fly(ctx: TaskContext):
        await ctx.undo("flight", "release", {"item": "flight"})
        await ctx.step("flight", trips.book, "flight", 3)

    async def trip(ctx: TaskContext):
        child = await ctx.submit(fly)
        await ctx.step("hotel", trips.book, "hotel")
        await child

    trips.down = {"flight" if child_fails else "hotel"}
    task = trips.start(trip, retries=0)
    trips.down.clear()
    trips.world.run(task.retry())
    assert trips.settle(task)[0] == "failed"
    flight = ["-flight"] if child_fails else ["flight", "-flight"]
    assert [item for item in trips.ledger if item != "hotel"] == flight
    assert trips.ledger.count("hotel") == 1 and "undone" in task.status.error


def test_an_effect_that_is_repeated_with_another_key_gets_another_undo(trips):
    keys = map(str, count())

    async def trip(ctx: TaskContext):
        async def book():
            key = next(keys)
            await ctx.undo("flight", "release", {"item": key})
            await trips.book(key)
            raise ConnectionError

        await ctx.options(retries=1).step("flight", book)

    assert trips.settle(trips.start(trip)) == ("failed", ["0", "1", "-1", "-0"])


@pytest.mark.parametrize(("fault", "text"), [("", ""), ("not repeatable", "KeyError"), ("misspelt", "no agent offers")])
def test_survives_checks_the_undos(fault, text):
    agent = Agent("trips")
    booked = set()

    @agent.task("release", retries=0)
    async def release(ctx: TaskContext):
        (booked.remove if fault == "not repeatable" else booked.discard)("flight")

    @agent.task("trip")
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", "relaese" if fault == "misspelt" else release)
        await ctx.step("flight", asyncio.sleep, 0)

    with pytest.raises(AssertionError, match=text) if fault else ExitStack():
        assert survives(trip, faults=[] if fault else ["kill"], nodes=2, setup=lambda: booked.add("flight")).kills


@pytest.mark.parametrize("place", ["step", "function"])
def test_survives_names_the_error_of_an_undo_that_keeps_failing(place):
    agent = Agent("trips")

    async def free():
        raise KeyError("flight")

    @agent.task("release")
    async def release(ctx: TaskContext):
        await (ctx.step("free", free) if place == "step" else free())

    @agent.task("trip")
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", release)
        await ctx.step("flight", asyncio.sleep, 0)

    with pytest.raises(AssertionError, match="keeps failing with KeyError"):
        survives(trip, faults=[], nodes=2)


def test_survives_does_not_use_an_undone_id_again():
    agent = Agent("trips")
    released = []

    @agent.task("release")
    async def release(ctx: TaskContext, key: str):
        released.append(key)

    async def book(key):
        await asyncio.sleep(0.2)
        assert key not in released
        return key

    @agent.task("trip")
    async def trip(ctx: TaskContext):
        await ctx.undo("flight", release, {"key": ctx.id})
        return await ctx.once("flight", book, ctx.id)

    assert survives(trip, faults=["kill"], nodes=2).result in released


def test_a_scheduled_run_does_not_overlap_the_undos_of_the_last(trips):
    @trips.agent.task("publish", cron="* * * * *")
    async def publish(ctx: TaskContext):
        await trips.leg(ctx, "page", undo_s=150)
        raise Fatal("not verified")

    trips.worker.node.add(trips.agent)
    trips.world.run_for(300)
    assert trips.ledger[:3] == ["page", "-page", "page"]


@pytest.mark.parametrize("undo_s", [1, 99])
def test_the_last_node_finishes_due_undos_at_its_stop_or_warns(trips, undo_s, caplog):
    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "flight", undo_s=undo_s)
        raise Fatal("no hotel")

    trips.world.run_for(1)
    trips.worker.stop()
    trips.desk.stop()
    trips.worker = trips.desk = trips.bank
    with pytest.raises(TaskFailed):
        trips.world.run(trips.start(trip, run_s=0).result())
    trips.bank.stop()
    assert ("-flight" in trips.ledger) == (undo_s == 1) == ("not undone yet" not in caplog.text)


@pytest.mark.parametrize("deploy", ["unchanged", "in another file", "renamed", "other parameter"])
def test_a_check_of_new_code_covers_the_recorded_undos(trips, deploy):
    async def trip(ctx: TaskContext):
        await trips.leg(ctx, "flight")
        await ctx.receive("approved")

    async def release(thing: str): ...

    task = trips.start(trip)
    bank = Agent("bank")
    bank.task("release" if deploy == "other parameter" else "free")(release)
    agents = [trips.agent, trips.bank_agent if deploy == "unchanged" else bank]
    elsewhere = {("default", "release")} if deploy == "in another file" else ()
    verdict = trips.world.run_in(trips.desk, check_task(task, agents, elsewhere))
    assert verdict.result == ("fits" if deploy in ("unchanged", "in another file") else "no undo")


@pytest.mark.slow
@pytest.mark.posix
def test_the_guide_runs_as_typed(tmp_path):
    with ExitStack() as cleanup:
        Reader(tmp_path, cleanup).follow(blocks("docs/guides/sagas.md"))


def fail_with_undo(world, undo, define=lambda agent: None):
    """Return the only node of a mesh, after its task with ``undo`` has failed."""

    def define_all(agent):
        define(agent)
        agent.task("back")(undo)

        @agent.task("order")
        async def order(ctx: TaskContext):
            await ctx.undo("payment", "back")
            raise Fatal("sold out")

    (host,) = start(world, 1, define_all)
    world.run_in(host, host.node.submit("order"))
    world.run_for(120)
    return host


@pytest.mark.parametrize("in_child", [False, True])
def test_an_undo_and_its_child_are_tried_again_after_eight_days_without_power(in_child):
    refunds = []
    is_down = True

    async def refund():
        if is_down:
            raise ConnectionError
        refunds.append("refund")

    async def work(ctx: TaskContext):
        await ctx.step("refund", refund)

    async def delegate(ctx: TaskContext):
        await (await ctx.submit("work"))

    with World(seed=1, skip_idle=True) as world:
        host = fail_with_undo(world, delegate if in_child else work, lambda agent: agent.task("work")(work))
        host.stop()
        world.run_for(8 * 86_400)
        host.restart()
        world.run_for(600)
        is_down = False
        world.run_for(600)
    assert refunds == ["refund"]


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("raises", [False, True])
def test_a_once_in_an_undo_waits_for_its_agent_and_calls_it_once(crashes, raises):
    refunds = []
    agents = []
    bank = Agent("bank")

    @bank.capability("refund")
    async def refund():
        refunds.append("refund")
        if raises:
            await bank.node.call("absent")

    async def back(ctx: TaskContext):
        await ctx.once("refund", agents[-1].node.call, "refund")

    with World(seed=1, skip_idle=True) as world:
        host = fail_with_undo(world, back, agents.append)
        if crashes:
            host.crash()
            host.restart()
            world.run_for(600)
        host.node.add(bank)
        world.run_for(1200)
    assert refunds == ["refund"]
