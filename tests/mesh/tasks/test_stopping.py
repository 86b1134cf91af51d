"""What an orderly stop or a pause does to a running `once`, and to a clean-up."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import TaskContext
from gossamer.sim import World
from tests.mesh.tasks.test_clean_up import Bookings
from tests.mesh.tasks.test_same_path import work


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


@pytest.mark.parametrize("end", ["stop", "timeout", "cancel"])
@pytest.mark.parametrize("raises", [False, True])
def test_a_once_that_catches_the_end_of_its_attempt_has_no_outcome(world: World, end: str, raises: bool) -> None:
    async def pay() -> str:
        try:
            return await work("all", 999.0)
        except asyncio.CancelledError:
            if raises:
                raise OSError("closed") from None
            return "a part"

    bookings = Bookings(world, lambda ctx: ctx.once("pay", pay), timeout=2.0 if end == "timeout" else None)
    world.run_for(1.0)
    if end == "stop":
        bookings.owner.begin_stop()
    elif end == "cancel":
        world.run(bookings.task.cancel())
    assert "may have had its effect" in bookings.error()
