"""The `finally` blocks of a task run once after a cancel or a timeout, also under faults, or its error says so."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, Node, TaskContext, TaskFailed
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import SECRET, start, submit
from tests.mesh.extensions.tasks.test_deterministic_replay import work


class Bookings:
    """Three nodes, and a task that ``function`` runs on one of them."""

    def __init__(self, world: World, function, **options) -> None:
        def program(name: str, **settings) -> Node:
            async def job(ctx: TaskContext) -> None:
                self.owner = world.named(name)
                await function(ctx)

            node, agent = Node(name, secret=SECRET, **settings), Agent("worker")
            agent.task("job", **options)(job)
            node.add(agent)
            return node

        self.world, self.nodes = world, world.spawn(3, program=program)
        world.run_for(2.0)
        self.id = world.run(self.nodes[0].node.submit("job")).id

    @property
    def task(self):
        return next(each for each in self.nodes if each.alive and each is not self.owner).node.task(self.id)

    def error(self) -> str:
        with pytest.raises(TaskFailed) as raised:
            self.world.run(self.task.result(), within=300.0)
        return str(raised.value)


@settings(max_examples=6, deadline=None)
@given(
    how=st.sampled_from(["gather", "group"]),
    branches=st.integers(1, 3),
    end=st.sampled_from(["cancel", "timeout"]),
    fault=st.sampled_from(["none", "crash before", "kill", "cut", "stop all"]),
    seed=st.integers(0, 99),
)
@example("group", 2, "cancel", "crash before", 0)
@example("gather", 2, "cancel", "none", 0)
@example("gather", 2, "timeout", "cut", 0)
@example("group", 1, "cancel", "stop all", 0)
@example("gather", 1, "cancel", "cut", 10)
def test_each_branch_cleans_up_once(how: str, branches: int, end: str, fault: str, seed: int) -> None:
    effects = []

    async def job(ctx: TaskContext) -> None:
        async def book(number: int) -> None:
            try:
                for before in range(number):
                    await ctx.step(f"before {number}.{before}", work, None)
                await ctx.step(f"wait {number}", work, None, 999.0)
            finally:
                await ctx.step(f"look {number}", work, None, 2.0 + number)
                await ctx.once(f"refund {number}", effects.append, number)

        if how == "gather":
            await asyncio.gather(*map(book, range(branches)))
        async with asyncio.TaskGroup() as tasks:
            for number in range(branches):
                tasks.create_task(book(number))

    with World(seed) as world:
        bookings = Bookings(world, job, retries=0, timeout=3.0 if end == "timeout" else None)
        world.run_for(2.9)
        if fault == "crash before":
            bookings.owner.crash()
        if end == "cancel":
            world.run(bookings.task.cancel())
        world.run_for(1.0)
        if fault == "kill":
            bookings.owner.kill()
        elif fault == "cut":
            with world.partition(*([each] for each in bookings.nodes)):
                world.run_for(20.0)
        elif fault == "stop all":
            for each in bookings.nodes:
                each.begin_stop()
            world.run_until(lambda: not any(each.alive for each in bookings.nodes), within=100.0)
            for each in bookings.nodes:
                each.restart()
        # Callers see the end of a canceled task before a long clean-up is over.
        task = bookings.task
        world.run_until(lambda: task.status.is_over and not task.is_cleaning_up, within=300.0)
        assert "clean-up" not in bookings.error()
    assert sorted(effects) == [*range(branches)]


def test_a_replay_that_is_too_short_is_reported_also_if_an_outer_block_cleans_up(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        try:
            for _ in range(140):
                await asyncio.sleep(0.5)  # too short to be recorded
            await ctx.once("hold", work, None)
            await ctx.sleep(999.0)
        finally:
            await ctx.once("refund", work, None)

    bookings = Bookings(world, job)
    world.run_for(75.0)
    bookings.owner.crash()
    world.run(bookings.task.cancel())
    assert "clean-up may not have run" in bookings.error()


async def in_group(branch) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(branch)


async def in_gather(branch) -> None:
    await asyncio.gather(branch)


@settings(max_examples=5, deadline=None)
@given(layers=st.lists(st.sampled_from([in_group, in_gather]), max_size=4), seed=st.integers(0, 99))
@example([in_group, in_gather, in_group], 0)
def test_a_branch_that_wakes_with_the_cancel_is_cancelled_once(layers: list, seed: int) -> None:
    effects = []

    async def job(ctx: TaskContext) -> None:
        async def book() -> None:
            try:
                await ctx.step("first", work, None, 2.0)
                await ctx.step("second", work, None, 999.0)
            finally:
                await ctx.step("look", work, None, 0.5)
                await ctx.once("refund", effects.append, "refund")

        branch = book()
        for layer in layers:
            branch = layer(branch)
        await branch

    with World(seed) as world:
        bookings = Bookings(world, job)
        world.run_for(1.0)
        world.run(bookings.task.pause())
        world.run_for(2.0)
        world.run(bookings.task.cancel())
        assert "clean-up" not in bookings.error()
    assert effects == ["refund"]


LAST_CALLS = {
    "step": lambda ctx, name: ctx.step(name, work, None, 0.9),
    "failing step": lambda ctx, name: ctx.options(retries=0).step(name, fail, 0.9),
    "once": lambda ctx, name: ctx.once(name, work, None, 0.9),
    "short sleep": lambda ctx, name: ctx.sleep(0.9, name=name),
    "sleep": lambda ctx, name: ctx.sleep(1.5, name=name),
    "question": lambda ctx, name: ctx.ask(name, timeout=0.9),
}


async def fail(seconds: float) -> None:
    await asyncio.sleep(seconds)
    raise OSError("closed")


@settings(max_examples=15, deadline=None)
@given(
    calls=st.lists(st.sampled_from([*LAST_CALLS]), min_size=1, max_size=3),
    layers=st.lists(st.sampled_from([in_group, in_gather]), max_size=2),
    fault=st.sampled_from(["none", "kill", "crash", "stop", "kill after the cancel"]),
    seed=st.integers(0, 99),
)
@example(["once"], [], "none", 0)
@example(["step"], [], "stop", 0)
@example(["short sleep"], [], "kill", 0)
def test_a_task_that_is_paused_in_the_last_call_of_a_try_cleans_up(calls, layers, fault: str, seed: int) -> None:
    refunds = []

    async def job(ctx: TaskContext) -> None:
        async def book(number: int) -> None:
            try:
                await LAST_CALLS[calls[number]](ctx, f"book {number}")
            finally:
                await ctx.step(f"look {number}", work, None, 0.5)
                await ctx.once(f"refund {number}", refunds.append, number)

        await ctx.ask("begin?")
        branch = book(0) if len(calls) == 1 else in_branches(map(book, range(len(calls))))
        for layer in layers:
            branch = layer(branch)
        await branch

    with World(seed) as world:
        bookings = Bookings(world, job)
        world.run_for(1.0)
        world.run(bookings.task.answer(True))
        world.run_for(0.3)
        world.run(bookings.task.pause())
        world.run_for(3.0)
        if fault in ("kill", "crash", "stop"):
            getattr(bookings.owner, fault)()
        world.run(bookings.task.cancel())
        if fault == "kill after the cancel":
            bookings.owner.kill()
        assert "clean-up" not in bookings.error()
    assert sorted(refunds) == [*range(len(calls))]


async def in_branches(branches) -> None:
    async with asyncio.TaskGroup() as tasks:
        for each in branches:
            tasks.create_task(each)


def test_a_replay_for_the_clean_up_says_that_it_enters_no_step(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        await ctx.step("outer", ctx.sleep, 999.0)

    bookings = Bookings(world, job)
    world.run_for(1.0)
    world.run(bookings.task.pause())
    bookings.owner.kill()
    world.run(bookings.task.cancel())
    assert "unfinished step" in bookings.error()


@pytest.mark.parametrize("delay_s", [0.0, 0.008, 0.016, 1.0])
@pytest.mark.parametrize("where", ["pay", "refund"])
def test_a_cancel_names_each_once_that_a_kill_has_cut_short(world: World, where: str, delay_s: float) -> None:
    async def job(ctx: TaskContext) -> None:
        try:
            await (ctx.once("pay", work, None, 5.0) if where == "pay" else ctx.sleep(999.0))
        finally:
            await ctx.once("refund", work, None, 5.0)

    bookings = Bookings(world, job)
    world.run_for(1.0)
    if where == "refund":
        world.run(bookings.task.cancel())
        world.run_for(1.0)
    bookings.owner.kill()
    world.run_for(delay_s)
    if where == "pay":
        world.run(bookings.task.cancel())
    error = bookings.error()
    assert f"the `once` {where!r} may have had its effect" in error and "resolve" not in error


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_task_is_paused_when_its_node_fails_before_its_step_has_ended(world: World, fault: str) -> None:
    async def job(ctx: TaskContext) -> None:
        await ctx.step("long", work, None, 8.0)

    bookings = Bookings(world, job)
    world.run_for(1.0)
    owner, task = bookings.owner, bookings.task
    world.run(task.pause())
    getattr(owner, fault)()
    world.run_for(60.0)
    world.run(task.refresh())
    other = next(each for each in world.nodes if each is not owner)
    assert (task.state, [each.id for each in world.run(other.node.tasks(state="paused"))]) == ("paused", [task.id])


def test_a_clean_up_that_the_function_cancels_is_reported(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        try:
            await ctx.sleep(999.0)
        finally:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(ctx.step("refund", work, None, 5.0), 1.0)

    bookings = Bookings(world, job)
    world.run_for(1.0)
    world.run(bookings.task.cancel())
    assert "its clean-up was interrupted in 'refund'" in bookings.error()


def test_a_clean_up_that_waits_for_a_slot_says_so(world: World) -> None:
    owners = list[str]()

    def define(agent: Agent) -> None:
        @agent.task("job", max_concurrency=1)
        async def job(ctx: TaskContext, computes: bool) -> None:
            owners.append(agent.node.name)
            await (ctx.step("work", asyncio.sleep, 600.0) if computes else ctx.sleep(600.0))

    here, *_ = start(world, 3, define, workers=("n2", "n3"))
    task = submit(world, here, "job", computes=False)
    world.run_for(2.0)
    for _ in range(2):
        submit(world, here, "job", computes=True)
    world.run_for(2.0)
    world.named(owners[0]).stop()
    world.run_in(here, task.cancel())
    world.run_for(5.0)
    world.run_in(here, task.refresh())
    assert "free slot" in task.reason and "clean-up" in task.reason
