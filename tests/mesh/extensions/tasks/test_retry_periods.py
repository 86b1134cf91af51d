"""`retry_for` and `RetryAfter`: a step outlasts an outage, and a restart changes neither period nor pause."""

import asyncio
from contextlib import nullcontext, suppress
from datetime import UTC, date, datetime, timedelta
from email.utils import format_datetime

import pytest

from gossamer import Agent, Fatal, HandlerFailed, RetryAfter, TaskContext
from gossamer.sim import World
from tests.test_docs import blocks


def tries_of(
    error, *, first_error=None, call="step", is_remote=False, kill_at=None, outage_s=9999, task_retries=0, **options
):
    """Return the times of all tries against a service that raises ``error``, and the state of the task."""
    agent = Agent("worker")
    times = []

    async def service() -> None:
        times.append(world.now)
        if world.now - times[0] < outage_s:
            raise first_error if first_error and len(times) == 1 else error

    async def call_service() -> None:
        await agent.node.call("service")

    agent.capability("service")(service)
    function = call_service if is_remote else service

    @agent.task("job", retries=task_retries)
    async def job(ctx: TaskContext) -> None:
        await (getattr(ctx.options(**options), call)("ask", function) if call else service())

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        id = world.run(host.node.submit("job")).id
        if kill_at is not None:
            world.run_for(kill_at)
            host.kill()
            host.restart()
            host.node.add(agent)
        world.run_for(2000)
        state = world.run(host.node.task(id).refresh()).state
    return pytest.approx([time - times[0] for time in times], abs=0.3), state


@pytest.mark.parametrize("kill_at", [None, 16, 40])
def test_a_step_is_tried_until_the_end_of_its_period(kill_at):
    assert tries_of(OSError(), retry_for=60, retries=99, kill_at=kill_at) == ([0, 1, 3, 7, 15, 31, 60], "failed")


@pytest.mark.parametrize("kill_at", [None, 16, 40])
def test_without_a_count_later_pauses_have_jitter_and_the_period_stays(kill_at):
    tries, state = tries_of(OSError(), retry_for=1500, kill_at=kill_at)
    times = tries.expected
    assert state == "failed"
    assert [*times[:5], times[-1]] == pytest.approx([0, 1, 3, 7, 15, 1500], abs=0.3)
    shares = [(times[number + 1] - times[number]) / min(2**number, 300) for number in range(4, len(times) - 2)]
    assert 0.5 <= min(shares) < 0.9 and max(shares) < 1.02


def test_jitter_shortens_no_pause_below_the_backoff():
    assert tries_of(OSError(), retry_for=1800, backoff=300) == ([*range(0, 1801, 300)], "failed")


def test_a_step_outlasts_an_outage_within_its_period():
    assert tries_of(OSError(), retry_for=600, outage_s=14) == ([0, 1, 3, 7, 15], "completed")


def test_a_count_and_a_fatal_error_end_the_period_early():
    assert tries_of(OSError(), retry_for=600, retries=1) == ([0, 1], "failed")
    assert tries_of(Fatal(), retry_for=600) == ([0], "failed")


@pytest.mark.parametrize("kill_at", [None, 100])
@pytest.mark.parametrize("call", ["step", None], ids=["in a step", "outside of steps"])
def test_retry_after_sets_the_pause_without_a_cap(call, kill_at):
    assert tries_of(RetryAfter(900), call=call, task_retries=2, kill_at=kill_at) == ([0, 900, 1800], "failed")


def test_the_longest_pause_of_a_group_counts_also_beyond_the_period():
    group = ExceptionGroup("limits", [RetryAfter(5), OSError(), RetryAfter(90)])
    assert tries_of(group, retry_for=60) == ([0, 90], "failed")


@pytest.mark.parametrize(
    ("options", "times"), [({}, [0, 1, 3]), ({"retries": 4}, [0, 1, 3, 7, 15]), ({"task_retries": 3}, [0, 1, 3, 7])]
)
def test_the_fatal_error_of_a_capability_leaves_only_the_ordinary_tries(options, times):
    assert tries_of(Fatal(), is_remote=True, retry_for=600, **options) == (times, "failed")


@pytest.mark.parametrize("kill_at", [None, 2])
def test_three_fatal_errors_in_a_row_end_the_period(kill_at):
    options = {"is_remote": True, "retry_for": 600, "outage_s": 14, "kill_at": kill_at}
    assert tries_of(Fatal(), **options) == ([0, 1, 3], "failed")
    assert tries_of(Fatal(), first_error=OSError(), **options) == ([0, 1, 3, 7], "failed")


@pytest.mark.slow
@pytest.mark.parametrize("recovers", [True, False])
@pytest.mark.parametrize("seed", range(3))
def test_one_provider_with_a_wrong_key_ends_no_period(seed, recovers):
    async def wrong_key() -> None:
        raise Fatal("wrong key")

    async def outage() -> None:
        if world.now < ends:
            raise OSError("503")

    async def job(ctx: TaskContext) -> None:
        await ctx.options(retry_for=600).step("ask", desk.node.call, "ask")

    with World(seed=seed, skip_idle=True) as world:
        desk, first, second = world.spawn(3)
        ends = world.now + 20
        first.node.add(Agent("model")).capability("ask")(wrong_key)
        second.node.add(Agent("model")).capability("ask")(outage if recovers else wrong_key)
        desk.node.add(Agent("desk")).task("job")(job)
        world.run_for(2)
        tasks = [world.run(desk.node.submit("job")) for _ in range(12)]
        world.run_for(70 if recovers else 5)
        assert [world.run(task.refresh()).state for task in tasks] == ["completed" if recovers else "failed"] * 12


@pytest.mark.parametrize(("count", "last_accepts"), [(2, False), (3, False), (5, False), (5, True)])
def test_a_period_outlasts_fatal_errors_until_each_provider_was_asked(count, last_accepts):
    asked = []

    def hotel(number):
        async def room() -> None:
            asked.append(number)
            if not last_accepts or len(set(asked)) < count:
                raise Fatal("no room is free")

        return room

    async def trip(ctx: TaskContext) -> None:
        await ctx.options(retry_for=600).step("room", desk.node.call, "room")

    with World(seed=1, skip_idle=True) as world:
        desk, *hotels = world.spawn(1 + count)
        for number, host in enumerate(hotels):
            host.node.add(Agent("hotel")).capability("room")(hotel(number))
        desk.node.add(Agent("desk")).task("trip")(trip)
        world.run_for(2)
        task = world.run(desk.node.submit("trip"))
        world.run_for(100)
        assert world.run(task.refresh()).state == ("completed" if last_accepts else "failed")
    assert set(asked) == set(range(count))
    assert len(asked) == max(3, count)


def hotel(has_key):
    agent = Agent("hotel")

    @agent.capability("room")
    async def room() -> None:
        if not has_key:
            raise Fatal("wrong API key")

    return agent


@pytest.mark.parametrize("obstacle", ["warms up", "is not ready", "is cut off"])
def test_a_period_outlasts_fatal_errors_while_another_provider_cannot_be_asked(obstacle):
    async def warm_up() -> None:
        await asyncio.sleep(40)

    async def is_ready() -> bool:
        return world.now > 40

    async def trip(ctx: TaskContext) -> None:
        await ctx.options(retry_for=600).step("room", desk.node.call, "room")

    with World(seed=1, skip_idle=True) as world:
        desk, broken, healthy = world.spawn(3)
        late = hotel(has_key=True)
        if obstacle == "warms up":
            late.warmup(warm_up)
        if obstacle == "is not ready":
            late.ready(is_ready)
        healthy.node.add(late)
        broken.node.add(hotel(has_key=False))
        desk.node.add(Agent("desk")).task("trip")(trip)
        world.run_for(2)
        with world.partition([desk, broken], [healthy]) if obstacle == "is cut off" else nullcontext():
            world.run_for(15)
            task = world.run(desk.node.submit("trip"))
            world.run_for(20)
        world.run_for(100)
        assert world.run(task.refresh()).state == "completed"


@pytest.mark.parametrize("selector", [{}, {"agent": "hotel"}], ids=["by capability", "by agent"])
@pytest.mark.parametrize(
    ("has_disk", "returns", "state", "ends_within"),
    [
        (True, "with its key", "completed", 120),
        (True, "without its key", "failed", 240),
        (True, None, "failed", 720),
        (False, None, "failed", 20),
    ],
)
def test_a_period_outlasts_fatal_errors_while_another_provider_restarts(
    selector, has_disk, returns, state, ends_within
):
    async def trip(ctx: TaskContext) -> None:
        await ctx.options(retry_for=86_400).step("room", desk.node.call, "room", **selector)

    with World(seed=1, skip_idle=True) as world:
        desk, broken = world.spawn(2)
        (other,) = world.spawn(1) if has_disk else world.spawn(1, data=None)
        other.node.add(hotel(has_key=True))
        broken.node.add(hotel(has_key=False))
        desk.node.add(Agent("desk")).task("trip")(trip)
        world.run_for(2)
        other.stop()
        task = world.run(desk.node.submit("trip"))
        if returns:
            world.run_for(30)
            other.restart()
            other.node.add(hotel(has_key=returns == "with its key"))
        world.run_for(ends_within)
        assert world.run(task.refresh()).state == state


def test_other_errors_of_a_capability_keep_the_period():
    assert tries_of(OSError("Fatal"), is_remote=True, retry_for=600, outage_s=14) == ([0, 1, 3, 7, 15], "completed")


def test_retry_after_repeats_no_once():
    assert tries_of(RetryAfter(1), call="once", retry_for=60, task_retries=2) == ([0], "failed")


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("place", ["step", "once", "group", "capability", "outside of steps"])
def test_only_a_shared_pause_holds_back_new_tasks_and_only_of_its_function(place, shared):
    agent = Agent("worker")
    began = {}
    served = []

    @agent.capability("service")
    async def service(name: str) -> None:
        if name == "first" and world.now < began[name] + 1:
            limit = RetryAfter(30, shared=shared)
            raise ExceptionGroup("limits", [limit]) if place == "group" else limit
        served.append(name)

    async def job(ctx: TaskContext, name: str) -> None:
        began.setdefault(name, world.now)
        if place == "outside of steps":
            await service(name)
        elif place == "capability" and name != "other":
            await ctx.step("ask", agent.node.call, "service", name)
        else:
            await (ctx.once if place == "once" else ctx.step)("ask", service, name)

    agent.task("job")(job)
    agent.task("other")(job)
    with World(seed=1, skip_idle=True) as world:
        worker, desk = world.spawn(2)
        worker.node.add(agent)
        world.run_for(2)
        for function, name in [("job", "first"), ("job", "second"), ("other", "other")]:
            world.run(desk.node.submit(function, name))
            world.run_for(2)
        world.run_for(40)
    assert began["second"] - began["first"] == pytest.approx(30 if shared else 2, abs=1)
    assert began["other"] - began["first"] == pytest.approx(4, abs=1)
    if shared and place != "once":
        assert served == ["other", "first", "second"]


@pytest.mark.parametrize("retry_for", [None, 15])
def test_tasks_that_have_slept_wait_for_a_shared_pause(retry_for):
    windows = []

    async def service() -> None:
        await asyncio.sleep(0.1)
        window, elapsed_s = divmod(world.now, 10)
        if windows.count(window) == 2:
            raise RetryAfter(10 - elapsed_s, shared=True)
        windows.append(window)

    async def job(ctx: TaskContext) -> None:
        await ctx.sleep(2)
        await ctx.options(retry_for=retry_for).step("ask", service)

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(Agent("worker")).task("job", max_concurrency=2)(job)
        for _ in range(16):
            world.run(host.node.submit("job"))
        world.run_for(90)
    assert len(windows) == 16


@pytest.mark.parametrize("ending", ["cancel", "timeout"])
def test_a_shared_pause_holds_no_clean_up(ending):
    released = []

    async def job(ctx: TaskContext, meets_limit: bool) -> None:
        if meets_limit:
            raise RetryAfter(600, shared=True)
        try:
            await (ctx.sleep(3) if ending == "cancel" else ctx.receive("go", timeout=3))
        finally:
            await ctx.sleep(1, "settle")
            await ctx.step("release", released.append, ending)

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(Agent("worker")).task("job")(job)
        task = world.run(host.node.submit("job", False))
        world.run_for(1)
        world.run(host.node.submit("job", True))
        world.run_for(5)
        if ending == "cancel":
            assert not released
            world.run(task.cancel())
        world.run_for(3)
        assert released == [ending]


@pytest.mark.parametrize("kill_at", [None, 60, 102])
@pytest.mark.parametrize("limit_ends", [True, False])
def test_the_period_begins_after_a_shared_pause_that_has_refused_the_step(limit_ends, kill_at):
    agent = Agent("worker")
    tries = []

    async def service(is_other: bool) -> None:
        if is_other:
            raise RetryAfter(100, shared=True)
        if len(tries) < 6:
            raise OSError("502")

    async def ask() -> None:
        tries.append(world.now)
        if len(tries) == 1 or not limit_ends:
            with suppress(RetryAfter):
                await agent.node.call("service", True)
        await agent.node.call("service", False)

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        await ctx.options(retry_for=20).step("ask", ask)

    with World(seed=1, skip_idle=True) as world:
        worker, provider = world.spawn(2)
        worker.node.add(agent)
        provider.node.add(Agent("model")).capability("service")(service)
        world.run_for(2)
        task = world.run(provider.node.submit("job"))
        if kill_at is not None:
            world.run_for(kill_at)
            worker.kill()
            worker.restart()
            worker.node.add(agent)
        world.run_for(300)
        assert world.run(task.refresh()).state == ("completed" if limit_ends else "failed")


def test_a_task_that_has_lost_its_worker_between_two_tries_goes_before_the_backlog():
    tried = []

    async def service(name: str) -> None:
        tried.append(name)
        if len(tried) == 1:
            raise RetryAfter(2)
        await asyncio.sleep(1)

    async def job(ctx: TaskContext, name: str) -> None:
        await ctx.options(retry_for=60).step("ask", service, name)

    with World(seed=1, skip_idle=True) as world:
        first, second, desk = world.spawn(3)
        first.node.add(Agent("worker")).task("retried")(job)
        world.run_for(2)
        for name in ["older"] * 10 + ["retried"]:
            world.run(desk.node.submit(name, name))
        world.run_for(1)
        first.kill()
        world.run_for(5)
        agent = Agent("worker", max_concurrency=1)
        agent.task("older")(job)
        agent.task("retried")(job)
        second.node.add(agent)
        world.run_for(20)
    # The offer of another coordinator may reach the idle worker first.
    assert "retried" in tried[1:3]


def test_a_pause_of_zero_does_not_spin():
    times, _ = tries_of(RetryAfter(0), retry_for=1)
    assert len(times.expected) <= 11


def test_retry_after_takes_the_text_of_the_header():
    assert RetryAfter(" 30").seconds == 30
    assert RetryAfter("Wed, 21 Oct 2015 07:28:00 GMT").seconds == 0
    in_a_day = format_datetime(datetime.now(UTC) + timedelta(days=1), usegmt=True)
    assert RetryAfter(in_a_day).seconds == pytest.approx(86_400, abs=3600)
    with pytest.raises(ValueError, match="a number of seconds or a date, got 'soon'"):
        RetryAfter("soon")


@pytest.mark.parametrize("route", ["call", "stream", "call call", "call stream", "stream call"])
def test_retry_after_reaches_the_step_through_capabilities(route):
    agent = Agent("worker")
    times = []

    async def follow(hops: list[str]) -> None:
        if not hops:
            times.append(world.now)
            raise RetryAfter(30)
        if hops[0] == "call":
            await agent.node.call("call", {"hops": hops[1:]})
        else:
            async for _ in agent.node.call("stream", {"hops": hops[1:]}, stream=True):
                pass

    agent.capability("call")(follow)

    @agent.capability("stream")
    async def stream(hops: list[str]):
        yield 1
        await follow(hops)

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        await ctx.options(retry_for=20).step("ask", follow, route.split())

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        world.run(host.node.submit("job"))
        world.run_for(60)
        assert [time - times[0] for time in times] == pytest.approx([0, 30], abs=0.3)
        with pytest.raises(HandlerFailed):
            world.run(host.node.call("call", {"hops": route.split()}))


@pytest.mark.parametrize("wrong", ["first", "second"])
@pytest.mark.parametrize("is_step", [True, False])
def test_a_wrong_clock_at_a_takeover_shortens_neither_period_nor_pause(wrong, is_step):
    times = []

    async def service() -> None:
        times.append(world.now)
        if len(times) < 3:
            raise RetryAfter(60)

    async def job(ctx: TaskContext) -> None:
        await (ctx.options(retry_for=600).step("ask", service) if is_step else service())

    with World(seed=1) as world:
        first, second, _ = world.spawn(3)
        host = first if wrong == "first" else second
        host.crash()
        host.skew(-7200 if wrong == "first" else 7200)
        host.restart()
        world.run_for(10)
        first.node.add(Agent("worker")).task("job", retries=5)(job)
        world.run(first.node.submit("job"))
        world.run_for(2)
        second.node.add(Agent("worker")).task("job", retries=5)(job)
        first.crash()
        world.run_for(125)
    assert [time - times[0] for time in times] == pytest.approx([0, 60, 120], abs=1)


@pytest.mark.parametrize("fault", ["stop", "kill"])
def test_the_numbered_calls_of_the_guide_outlast_a_restart(fault):
    shop, bank = Agent("shop"), Agent("bank")
    charges = []
    (code,) = (text for _, text in blocks("docs/guides/retries.md") if "ctx.once" in text)
    exec(code, {"agent": shop})

    @bank.capability("charge")
    async def charge(amount: int) -> str:
        charges.append(amount)
        return "paid"

    with World(seed=1, skip_idle=True) as world:
        first, second, _ = world.spawn(3)
        first.node.add(shop)
        second.node.add(bank)
        world.run_for(2)
        getattr(second, fault)()
        task = world.run(first.node.submit("pay", 5))
        world.run_for(45)
        second.restart()
        second.node.add(bank)
        assert (world.run(task.result()), charges) == ("paid", [5])


@pytest.mark.parametrize("days", [[1, 2], [1, 99, 2]], ids=["results", "results and an error"])
def test_the_next_attempt_gets_the_items_of_call_each_with_their_type(days):
    agent = Agent("worker")
    seen = []

    @agent.capability("date")
    async def date_of(day: int) -> date:
        return date(2026, 1, day)

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        dates = await ctx.step("dates", agent.node.call_each, "date", days, returns=date, return_exceptions=True)
        seen.append([item for item in dates if not isinstance(item, HandlerFailed)])
        if ctx.attempt == 1:
            raise OSError

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        world.run(world.run(host.node.submit("job")).result())
    assert seen == [[date(2026, 1, 1), date(2026, 1, 2)]] * 2
