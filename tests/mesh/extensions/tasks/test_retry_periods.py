"""`retry_for` and `RetryAfter`: a step outlasts an outage, and a restart changes neither period nor pause."""

import asyncio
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


@pytest.mark.parametrize("options", [{"task_retries": 3}, {"retries": 4}, {"retry_for": 600}])
def test_a_fatal_error_of_a_capability_ends_the_step_at_once(options):
    assert tries_of(Fatal(), is_remote=True, **options) == ([0], "failed")
    assert tries_of(Fatal(), first_error=OSError(), is_remote=True, **options) == ([0, 1], "failed")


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


def test_a_request_that_always_meets_the_limit_holds_back_other_tasks_only_once():
    began = {}

    async def service(name: str) -> None:
        began.setdefault(name, world.now)
        if name == "oversized":
            raise RetryAfter(30, shared=True)

    async def job(ctx: TaskContext, name: str) -> None:
        await ctx.options(retry_for=600).step("ask", service, name)

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(Agent("worker")).task("job")(job)
        for name in ("oversized", "in the first pause", "in the second pause"):
            world.run(host.node.submit("job", name))
            world.run_for(20)
    assert [time - began["oversized"] for time in began.values()] == pytest.approx([0, 30, 40], abs=1)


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


@pytest.mark.parametrize("header", ["0", "Wed, 21 Oct 2015 07:28:00 GMT"])
@pytest.mark.parametrize("call", ["step", None], ids=["in a step", "outside of steps"])
def test_a_pause_of_zero_or_in_the_past_uses_the_ordinary_backoff(header, call):
    assert tries_of(RetryAfter(header), call=call, task_retries=1) == ([0, 1], "failed")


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
