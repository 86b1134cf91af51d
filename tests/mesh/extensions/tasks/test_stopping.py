"""What an orderly stop or a pause does to a running `once`, and to a clean-up."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import TaskContext
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_clean_up import Bookings
from tests.mesh.extensions.tasks.test_deterministic_replay import work


@settings(max_examples=3, deadline=None)
@given(cancel_at=st.floats(7.5, 9.8), branches=st.integers(1, 2), seed=st.integers(0, 99))
def test_the_next_owner_continues_a_clean_up_that_outlasts_the_grace(
    cancel_at: float, branches: int, seed: int
) -> None:
    refunds = []

    async def job(ctx: TaskContext) -> None:
        async def book(number: int) -> None:
            try:
                await ctx.step(f"wait {number}", work, None, 999.0)
            finally:
                await ctx.step(f"look {number}", work, None, 3.0 - 2 * number)
                await ctx.step(f"look again {number}", work, None, 2.0)
                await ctx.once(f"refund {number}", refunds.append, number)

        await asyncio.gather(*map(book, range(branches)))

    with World(seed) as world:
        bookings = Bookings(world, job)
        world.run_for(1.0)
        bookings.owner.begin_stop()
        world.run_for(cancel_at)
        world.run(bookings.task.cancel())
        assert "clean-up" not in bookings.error()
    assert sorted(refunds) == [*range(branches)]


@pytest.mark.parametrize("end", ["stop", "forced cancel"])
@pytest.mark.parametrize("raises", [False, True])
def test_a_once_that_catches_the_end_of_its_attempt_has_no_outcome(world: World, end: str, raises: bool) -> None:
    async def pay() -> str:
        try:
            return await work("all", 999.0)
        except asyncio.CancelledError:
            if raises:
                raise OSError("closed") from None
            return "a part"

    bookings = Bookings(world, lambda ctx: ctx.once("pay", pay))
    world.run_for(1.0)
    if end == "stop":
        bookings.owner.begin_stop()
    else:
        world.run(bookings.task.cancel(force=True))
    assert "its effect" in bookings.error()


@settings(max_examples=5, deadline=None)
@given(
    timer=st.sampled_from(["wait_for", "wait"]),
    when_late=st.sampled_from(["call", "return"]),
    resume_at=st.sampled_from([None, 5.0, 12.0]),  # None: the owner stops
    seed=st.integers(0, 99),
)
@example("wait_for", "call", None, 0)
@example("wait_for", "return", 5.0, 0)
@example("wait", "call", 5.0, 0)
@example("wait", "return", 12.0, 0)
def test_a_pause_or_a_stop_changes_neither_a_timeout_nor_the_once_beside_it(
    timer: str, when_late: str, resume_at: float | None, seed: int
) -> None:
    effects = []

    async def job(ctx: TaskContext) -> None:
        async def pay() -> None:
            await asyncio.sleep(7.0)
            await ctx.step("inside", effects.append, "paid")

        async def look() -> None:
            for name in "ab":
                await ctx.step(name, work, None, 1.0)

        paying = asyncio.create_task(ctx.once("pay", pay))
        try:
            if timer == "wait_for":
                await asyncio.wait_for(look(), 4.0)
            elif (await asyncio.wait([asyncio.create_task(look())], timeout=4.0))[1]:
                raise TimeoutError
        except TimeoutError:
            if when_late == "call":
                await ctx.once("late", effects.append, "late")
            return
        await paying
        await ctx.once("ship", effects.append, "shipped")

    with World(seed) as world:
        bookings = Bookings(world, job)
        world.run_for(0.5)
        if resume_at is None:
            bookings.owner.begin_stop()
        else:
            world.run(bookings.task.pause())
            world.run_for(resume_at)
            world.run(bookings.task.resume())
        world.run(bookings.task.result(), within=60.0)
    assert effects == ["paid", "shipped"]
