"""The shared waits and the retry helper, in virtual time."""

import asyncio
import math
from contextlib import nullcontext
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.waits import RECHECK_S, Progress, retry, wait_for_event, wait_until
from gossamer.mesh.protocol.joining import CATCH_UP_S, JOIN_S
from gossamer.sim import World
from gossamer.transport.upkeep import CURRENT, next_of
from tests import inside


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


SECONDS = st.integers(0, 60).map(lambda number: number / 200)
SAMPLE_S = 0.005
LATE_S = RECHECK_S + 2 * SAMPLE_S


@settings(max_examples=40)
@given(
    changes=st.lists(SECONDS, min_size=1, max_size=30).map(sorted),
    waiters=st.lists(st.tuples(SECONDS, st.integers(0, 29), SECONDS, st.none() | SECONDS), min_size=1, max_size=5),
)
def test_progress_wakes_each_waiter_for_a_change_a_due_time_or_its_timeout(changes, waiters) -> None:
    progress = Progress()
    happened = []

    async def wait(begins_s, number, not_before_s, timeout_s) -> None:
        number %= len(changes)

        def holds() -> bool:
            return len(happened) > number and world.now >= not_before_s

        await asyncio.sleep(begins_s)
        assert await progress.wait_until(holds, timeout_s, lambda: next_of([not_before_s - world.now])) == holds()
        ends_s = max(begins_s, changes[number], not_before_s)
        if timeout_s is not None:
            ends_s = min(ends_s, begins_s + timeout_s)
        assert -1e-3 < world.now - ends_s < RECHECK_S + 1e-3

    async def main() -> None:
        async with asyncio.TaskGroup() as group:
            for waiter in waiters:
                group.create_task(wait(*waiter))
            for at_s in changes:
                await asyncio.sleep(at_s - world.now)
                happened.append(at_s)
                progress.notify()

    with World(seed=0) as world:
        world.run(main())


@pytest.mark.parametrize("changes", [0, 5, 2000])
def test_a_waiter_checks_only_after_a_change_and_at_a_bounded_rate(changes) -> None:
    checks = []

    async def main() -> None:
        progress = Progress()
        for number in range(changes):
            asyncio.get_running_loop().call_later(number / changes, progress.notify)
        assert not await progress.wait_until(lambda: checks.append(world.now), 1)

    with World(seed=0) as world:
        world.run(main())
    assert len(checks) <= min(changes, 1 / RECHECK_S) + 4


@settings(max_examples=20)
@given(
    seed=st.integers(0, 1000),
    latency_s=st.sampled_from([0.001, 0.04, 0.2]),
    options=st.sampled_from([{}, {"alone": False}, {"alone": False, "data": None}]),
    servers_begin_s=st.sampled_from([None, 0.3, 3, JOIN_S + 1]),
    kill_s=st.sampled_from([None, 0.1, 1]),
)
def test_a_wait_for_the_joining_state_ends_when_a_poll_would(seed, latency_s, options, servers_begin_s, kill_s) -> None:
    async def check(what, begins_s) -> None:
        context = inside.context(machine.node)
        await asyncio.sleep(begins_s)
        waiting = asyncio.create_task(context.wait_for(what, "main", CATCH_UP_S))
        while not waiting.done():
            await wait_until(lambda: waiting.done() or not context.joining.awaits(what, "main"), SAMPLE_S)
            has_ended = await wait_until(
                lambda: waiting.done() or context.joining.awaits(what, "main"), SAMPLE_S, LATE_S
            )
            assert has_ended, what

    async def check_all() -> None:
        kinds = ("first member", "directory", "writes", "announcements", "required member", "known members")
        await asyncio.gather(*(check(*case) for case in product(kinds, (0, (servers_begin_s or 0) + 0.2))))
        finished.append(True)

    finished = []
    with World(seed=seed) as world:
        world.latency(0.001, least=latency_s)
        servers = world.spawn(2) if servers_begin_s is None else []
        (machine,) = world.spawn(1, **options)
        world.start_in(machine, check_all())
        world.run_for(servers_begin_s or 0)
        servers = servers or world.spawn(2)
        servers[0].node.counter("visits").increment()
        if kill_s is not None:
            world.run_for(kill_s)
            servers[0].kill()
        world.run_until(lambda: finished, within=60)


@settings(max_examples=15)
@given(works_s=st.lists(SECONDS, min_size=1, max_size=3), grace_s=SECONDS, is_durable=st.booleans())
def test_a_stop_continues_when_its_last_handler_or_its_grace_period_ends(works_s, grace_s, is_durable) -> None:
    ends = []

    async def handle(message) -> None:
        try:
            await asyncio.sleep(message.body)
        finally:
            ends.append(world.now)

    async def main() -> None:
        node = machine.node
        node.on_message(handle)
        for work_s in works_s:
            await node.send(node.id, 0.2 + work_s, durable=is_durable)
        await asyncio.sleep(0.1)
        grace_ends = world.now + 3 * grace_s
        await node.stop(grace=3 * grace_s)
        assert len(ends) == len(works_s) or world.now >= grace_ends
        assert world.now - min(max(ends), grace_ends) < 0.05

    with World(seed=0) as world:
        (machine,) = world.spawn(1)
        world.run_for(JOIN_S + 1)
        world.run_in(machine, main())
