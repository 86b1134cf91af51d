"""With timers of asyncio a function takes the same path on replay, and waits for no timer that is gone."""

from __future__ import annotations

import asyncio
import contextlib
from itertools import count

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, Node, TaskContext, TaskFailed
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode, work

CALLS = {
    "step": lambda ctx, name, seconds: ctx.step(name, work, None, seconds),
    "named sleep": lambda ctx, name, seconds: ctx.sleep(seconds, name=name),
    "sleep": lambda ctx, name, seconds: ctx.sleep(seconds),
    "question": lambda ctx, name, seconds: ctx.ask(name, timeout=seconds),
}
ERRORS = {
    "error": ConnectionError,
    "timeout": TimeoutError,
    "group": lambda: ExceptionGroup("several", [ConnectionError()]),
}


async def nested(ctx: TaskContext, depth: int, function):
    """Call ``function`` inside that many steps."""
    return await (ctx.step(f"level {depth}", nested, ctx, depth - 1, function) if depth else function())


async def is_in_time(how: str, branch: asyncio.Task, seconds: float) -> bool:
    if how.startswith("wait,"):
        done, _ = await asyncio.wait([branch], timeout=seconds)
        if "cancel" in how and branch.cancel() and "join" in how:
            await asyncio.wait([branch])
        return bool(done)
    try:
        if how == "as_completed":
            await next(asyncio.as_completed([branch], timeout=seconds))
        else:
            await asyncio.wait_for(asyncio.shield(branch) if how == "shield" else branch, seconds)
    except TimeoutError:
        return False
    return True


@settings(max_examples=20, deadline=None)
@given(
    calls=st.lists(st.tuples(st.sampled_from([*CALLS]), st.sampled_from([1.0, 8.0, 20.0])), min_size=1, max_size=3),
    how=st.sampled_from(["wait,", "wait, cancel", "wait, cancel, join", "wait_for", "shield", "as_completed"]),
    seconds=st.sampled_from([0.5, 4.5, 25.5]),
    depth=st.integers(0, 2),
    then=st.sampled_from([None, *CALLS]),
    fault=st.sampled_from(["kill", *ERRORS]),
    seed=st.integers(0, 99),
)
@example([("step", 8.0)], "wait,", 4.5, 1, None, "kill", 0)
@example([("step", 8.0)], "wait, cancel", 4.5, 1, None, "error", 0)
@example([("step", 8.0)], "wait, cancel", 4.5, 0, None, "timeout", 0)
@example([("step", 20.0), ("step", 8.0)], "wait,", 25.5, 0, None, "kill", 0)  # the timer is older than the last outcome
@example([("step", 20.0), ("sleep", 8.0)], "wait,", 25.5, 1, "sleep", "error", 0)  # each try has its own sleeps
def test_a_time_limit_decides_the_same_on_replay(calls, how, seconds, depth, then, fault, seed) -> None:
    """A branch makes ``calls`` in a row. The function waits with a limit, perhaps calls again, and acts."""
    effects, runs = [], count()

    async def job(ctx: TaskContext) -> None:
        async def call(kind: str, name: str, seconds: float) -> None:
            with contextlib.suppress(TimeoutError):
                await CALLS[kind](ctx, name, seconds)

        async def prepare() -> None:
            for number, (kind, duration) in enumerate(calls):
                await call(kind, f"call {number}", duration)

        async def decide() -> None:
            action = "ship" if await is_in_time(how, asyncio.ensure_future(prepare()), seconds) else "refund"
            if then is not None:
                await call(then, "then", 70.0)
            await ctx.once(action, effects.append, action)
            if not next(runs):
                await asyncio.sleep(100.0)
                raise ERRORS[fault]()

        await nested(ctx, depth, decide)

    with World(seed) as world:
        one = OneNode(world, job)
        if fault == "kill":
            world.run_until(lambda: effects, within=200.0)
            world.run_for(90.0)
            one.restart()
        one.result()
    assert effects == ["ship" if sum(duration for _, duration in calls) < seconds else "refund"]
    assert next(runs) == 2


@settings(max_examples=15, deadline=None)
@given(
    branches=st.lists(
        st.tuples(
            st.sampled_from([*CALLS]), st.sampled_from([0.498, 0.499, 0.5, 2.0, 9.0]), st.sampled_from([1.0, 4.0, 30.0])
        ),
        min_size=2,
        max_size=3,
    ),
    depth=st.integers(0, 1),
    fault=st.sampled_from(["kill", "error"]),
    seed=st.integers(0, 99),
)
@example([("step", 9.0, 1.0), ("step", 2.0, 30.0)], 0, "kill", 0)  # a timeout comes before an outcome
@example([("question", 9.0, 4.0), ("step", 9.0, 30.0), ("sleep", 9.0, 1.0)], 1, "error", 0)
@example([("named sleep", 0.5, 30.0), ("step", 0.499, 30.0)], 0, "kill", 0)  # a short sleep ends during a write
@example([("sleep", 0.498, 1.0), ("step", 0.499, 1.0)], 1, "error", 0)  # a sleep has won in the first try
def test_branches_with_time_limits_end_in_the_same_order_on_replay(branches, depth, fault, seed) -> None:
    orders, effects = [], []

    async def job(ctx: TaskContext) -> None:
        async def branch(number: int, kind: str, seconds: float, limit: float, order: list[int]) -> None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(CALLS[kind](ctx, f"call {number}", seconds + (kind == "sleep") * number), limit)
            order.append(number)

        async def decide() -> None:
            order = []
            await asyncio.gather(*(branch(number, *each, order) for number, each in enumerate(branches)))
            orders.append([each for each in order if is_distinct(each)])
            await ctx.once("act", effects.append, orders[-1])
            if len(orders) == 1:
                await asyncio.sleep(5.0)
                raise ConnectionError

        await nested(ctx, depth, decide)

    def is_distinct(number: int) -> bool:
        """Timers of asyncio that are due together have no order."""
        _, seconds, limit = branches[number]
        return limit > seconds or [each[2] for each in branches].count(limit) == 1

    with World(seed) as world:
        one = OneNode(world, job)
        if fault == "kill":
            world.run_until(lambda: effects, within=60.0)
            world.run_for(1.0)
            one.restart()
        one.result()
    assert len(effects) == 1 and orders == [orders[0]] * 2


waits = st.tuples(
    st.sampled_from([1.0, 5.0, 8.0, 50.0]), st.sampled_from([2.0, 6.0, 30.0]), st.sampled_from(["wait_for", "wait,"])
)


@settings(max_examples=20, deadline=None)
@given(
    branches=st.lists(st.lists(waits, min_size=1, max_size=3), min_size=1, max_size=3),
    outer=st.sampled_from([3.55, 9.55, 86_400.0]),
    depth=st.integers(0, 1),
    checkpoint=st.sampled_from([None, "before", "after"]),
    seed=st.integers(0, 99),
)
@example([[(8.0, 2.0, "wait,")], [(5.0, 30.0, "wait_for"), (50.0, 2.0, "wait_for")]], 86_400.0, 0, "after", 0)
@example([[(8.0, 30.0, "wait_for"), (50.0, 2.0, "wait_for")]], 9.55, 0, "before", 0)
@example([[(8.0, 30.0, "wait_for"), (50.0, 2.0, "wait_for")]], 9.55, 0, None, 0)  # the older timer fires first
@example([[(50.0, 6.0, "wait_for")], [(5.0, 30.0, "wait_for"), (1.0, 2.0, "wait,")]], 86_400.0, 0, None, 0)
@example([[(50.0, 6.0, "wait_for")], [(5.0, 30.0, "wait_for"), (50.0, 2.0, "wait_for")]], 86_400.0, 1, None, 0)
def test_timers_that_began_at_different_times_fire_in_the_same_order_on_replay(
    branches, outer, depth, checkpoint, seed
) -> None:
    """Each branch waits for steps in turn, each with a limit; all have one more together."""
    runs, effects = [], []

    async def job(ctx: TaskContext) -> None:
        async def branch(number: int, seen: list) -> None:
            await ctx.step(f"offset {number}", work, None, 0.13 * number)  # no two timers are due together
            for at, (seconds, limit, how) in enumerate(branches[number]):
                step = asyncio.ensure_future(ctx.step(f"{number}.{at}", work, None, seconds + 0.03))
                seen.append((number, await is_in_time(how, step, limit)))
                await ctx.step(f"after {number}.{at}", work, None)

        async def decide() -> None:
            seen = []
            if checkpoint == "before" and ctx.restored is None:
                await is_in_time("wait_for", asyncio.ensure_future(ctx.step("skipped", work, None, 9.0)), 2.0)
                await ctx.checkpoint(1)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(outer), asyncio.TaskGroup() as tasks:
                    for number in range(len(branches)):
                        tasks.create_task(branch(number, seen))
            await ctx.once("act", effects.append, seen)
            if checkpoint == "after":
                await ctx.checkpoint(1)
            runs.append(seen)
            await ctx.sleep(60.0, name="pause")

        await nested(ctx, depth, decide)

    with World(seed) as world:
        one = OneNode(world, job)
        world.run_until(lambda: runs, within=200.0)
        one.restart()
        world.run_until(lambda: len(runs) == 2, within=3.0)
    assert runs == effects * 2


@pytest.mark.parametrize("calls_again", [False, True])
def test_a_pause_does_not_make_a_step_late(world: World, calls_again: bool) -> None:
    async def job(ctx: TaskContext) -> bool:
        in_time = await is_in_time("wait,", asyncio.ensure_future(ctx.step("pack", work, None, 2.0)), 5.0)
        return await ctx.once("act", work, in_time) if calls_again else in_time

    one = OneNode(world, job)
    world.run_for(1.0)
    world.run(one.task.pause())
    world.run_for(30.0)
    world.run(one.task.resume())
    assert one.result() is True


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
def test_an_outcome_passes_many_levels_of_asyncio_before_the_next_one_comes(module: str) -> None:
    """The simulator cannot show this: it runs all ready tasks before time moves."""
    orders, agent = [], Agent("worker")

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        order, first_is_done = [], asyncio.Event()

        async def first(levels: int) -> None:
            await (asyncio.gather(first(levels - 1)) if levels else ctx.step("first", work, None))
            if levels == 20:
                order.append("first")
                first_is_done.set()

        async def second() -> None:
            await ctx.step("second", first_is_done.wait)
            order.append("second")

        await asyncio.gather(first(20), second())
        orders.append(order)
        if len(orders) == 1:
            raise ConnectionError

    async def main() -> None:
        async with Node("alone", listen="127.0.0.1:0", discovery=False) as node:
            node.add(agent)
            await (await node.submit("job"))

    pytest.importorskip(module).run(main())
    assert orders == [["first", "second"]] * 2


@pytest.mark.parametrize("killed_at", [5.5, 7.0, None])
@pytest.mark.parametrize("limit", ["timeout", "stalled"])
def test_a_task_that_took_too_long_stays_so_when_its_node_fails_in_the_clean_up(world: World, limit, killed_at) -> None:
    effects, runs = [], count()

    async def job(ctx: TaskContext) -> None:
        try:
            await ctx.step("pack", work, None, 1.0 if next(runs) else 100.0)
        except asyncio.CancelledError:
            await ctx.step("undo", work, None, 1.0)
            await ctx.once("refund", effects.append, "refund")
            await ctx.step("mail", work, None, 3.0)
            raise
        await ctx.once("ship", effects.append, "ship")

    one = OneNode(world, job, retries=0, **{limit: 5.0})
    if killed_at is not None:
        world.run_for(killed_at)
        one.restart()
    with pytest.raises(TaskFailed, match="TookTooLong"):
        one.result()
    assert effects == ["refund"]
    world.run(one.task.retry())
    one.result()
    assert effects == ["refund", "ship"]


@settings(max_examples=15, deadline=None)
@given(
    kind=st.sampled_from([*CALLS]),
    how=st.sampled_from(["group", "group, sibling", "finally", "finally, join"]),
    cleanup=st.sampled_from([None, "in the branch", "around"]),
    depth=st.integers(0, 1),
    is_killed=st.booleans(),
    seed=st.integers(0, 99),
)
@example("step", "group", "in the branch", 0, False, 0)
@example("step", "finally", None, 0, False, 0)
@example("question", "finally, join", "around", 1, True, 0)
def test_a_call_that_a_transient_error_cancelled_soon_runs_again(kind, how, cleanup, depth, is_killed, seed) -> None:
    """The attempt, and the try of the step, are five minutes old by then. The kill comes during the clean-up."""
    runs = count()

    async def job(ctx: TaskContext) -> str:
        @contextlib.asynccontextmanager
        async def released(place: str):
            try:
                yield
            except asyncio.CancelledError, ConnectionError, ExceptionGroup:
                if place == cleanup:
                    await ctx.step("release", work, None, 2.0)
                raise

        async def branch() -> None:
            async with released("in the branch"):
                with contextlib.suppress(TimeoutError):
                    await CALLS[kind](ctx, "book", 2.0)

        async def glitch() -> None:
            await asyncio.sleep(1.0)
            if not next(runs):
                raise ConnectionError

        async def beside() -> None:
            if how.startswith("group"):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(branch())
                    await (tasks.create_task(glitch()) if "sibling" in how else glitch())
                return
            task = asyncio.create_task(branch())
            try:
                await glitch()
                await task
            finally:
                if task.cancel() and "join" in how:
                    await asyncio.wait([task])

        async def main() -> str:
            await ctx.sleep(300.0, name="age")
            async with released("around"):
                await beside()
            return "done"

        return await nested(ctx, depth, main)

    with World(seed) as world:
        one = OneNode(world, job)
        world.run_for(301.5)
        if is_killed:
            one.restart()
        assert world.run(one.task.result(), within=30.0) == "done"


@pytest.mark.parametrize("depth", [0, 1])
def test_a_call_that_is_not_made_again_delays_an_old_task_only_for_a_moment(world: World, caplog, depth: int) -> None:
    runs = count()

    async def job(ctx: TaskContext) -> str:
        async def main() -> str:
            await ctx.sleep(300.0, name="age")
            is_first = not next(runs)
            removed = [ctx.step("removed", work, None)] if is_first else []
            *_, kept = await asyncio.gather(*removed, ctx.step("kept", work, "result", 1.0))
            if is_first:
                raise ConnectionError
            return kept

        async with asyncio.timeout(86_400):  # too far away to matter
            return await nested(ctx, depth, main)

    assert OneNode(world, job).result() == "result" and world.now < 315.0
    assert "'removed' again" in caplog.text


@pytest.mark.parametrize("depth", [0, 1])
def test_an_error_during_the_replay_of_a_time_limit_does_not_change_the_path(world: World, depth: int) -> None:
    effects, runs = [], count()

    async def job(ctx: TaskContext) -> None:
        async def decide() -> None:
            run = next(runs)
            async with asyncio.TaskGroup() as tasks:
                branch = tasks.create_task(ctx.step("pack", work, None, 8.0))
                await asyncio.sleep(1.0)
                if run == 1:
                    raise ConnectionError
                action = "ship" if await is_in_time("wait,", branch, 3.0) else "refund"
                await ctx.once(action, effects.append, action)
            if run == 0:
                raise ConnectionError

        await nested(ctx, depth, decide)

    OneNode(world, job).result()
    assert effects == ["refund"]


def test_a_long_wait_for_a_second_cancel_is_logged_and_ends(world: World, caplog) -> None:
    """The function always has a timer, so the next attempt cannot know that no cancel is still to come."""
    runs = count()

    async def tick() -> None:
        while True:  # noqa: ASYNC110
            await asyncio.sleep(10.0)

    async def job(ctx: TaskContext) -> str:
        async def book() -> str:
            try:
                return await ctx.step("book", work, "booked", 1.0)
            finally:
                await ctx.step("release", work, None)

        await ctx.sleep(100.0)
        async with asyncio.TaskGroup() as tasks:
            ticking, booking = tasks.create_task(tick()), tasks.create_task(book())
            await asyncio.sleep(0.5)
            if not next(runs):
                raise ConnectionError
            await booking
            ticking.cancel()
        return booking.result()

    node = OneNode(world, job)
    world.run_for(175.0)
    assert "cancel 'book'" in caplog.text
    assert world.run(node.task.result(), within=45.0) == "booked"
