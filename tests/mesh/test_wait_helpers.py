"""The shared waits and the retry helper, in virtual time."""

import asyncio
import math
from contextlib import nullcontext

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mesh.base.waits import retry, wait_for_event, wait_until
from mesh.transport.upkeep import CURRENT
from sim import World


@settings(max_examples=25)
@given(goals=st.lists(st.integers(0, 6), min_size=1, max_size=4), timeout_s=st.sampled_from([None, 0.5, 3.5]))
def test_each_waiter_returns_when_its_condition_holds_or_at_its_timeout(goals, timeout_s) -> None:
    async def check(wait, due_s) -> None:
        ends_s = min(due_s, timeout_s or math.inf)
        assert await wait == (ends_s == due_s)
        assert world.now == pytest.approx(ends_s, abs=0.02)

    async def main() -> None:
        count = 0
        changed = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(check(wait_for_event(changed, timeout_s), 1))
            for goal in goals:
                for wake in (changed, 0.01):
                    group.create_task(check(wait_until(lambda goal=goal: count >= goal, wake, timeout_s), goal))
            for _ in range(6):
                await asyncio.sleep(1)
                count += 1
                changed.set()

    with World(seed=0) as world:
        world.run(main())


@given(failures=st.integers(0, 3), attempts_max=st.integers(1, 4))
def test_a_retry_pauses_between_attempts_until_it_succeeds_or_gives_up(failures, attempts_max) -> None:
    times = []

    async def attempt() -> str:
        assert CURRENT.get() is None or not CURRENT.get().is_open, "only pauses are upkeep"
        times.append(world.now)
        if len(times) <= failures:
            raise KeyError
        return "done"

    async def main() -> None:
        with pytest.raises(KeyError) if failures >= attempts_max else nullcontext():
            assert await retry(attempt, KeyError, 1, gives_up=lambda: len(times) == attempts_max, is_upkeep=True)

    with World(seed=0) as world:
        world.run(main())
    assert times == pytest.approx(range(min(failures + 1, attempts_max)), abs=0.01)
