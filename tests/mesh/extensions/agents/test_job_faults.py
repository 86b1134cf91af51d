"""Jobs and calls beside rate limits, other jobs and broken machines. The workers' own records are the oracle."""

from __future__ import annotations

import asyncio
import pickle
from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from gossamer import (
    Agent,
    AnswerLost,
    Fatal,
    HandlerFailed,
    ProvidersBusy,
    RequestTimeout,
    RetryAfter,
    TaskContext,
    UnexpectedResult,
)
from gossamer.mesh.base.retry_hints import is_fatal, rate_limit_s
from gossamer.mesh.messaging.content.failures import failure
from gossamer.sim import World
from gossamer.transport.codec import encode_value


def start(world: World, *agents: Agent):
    """Run each agent on a node of its own, and return a further node."""
    desk, *hosts = world.spawn(1 + len(agents))
    for host, agent in zip(hosts, agents, strict=True):
        host.node.add(agent)
    world.run_for(3)
    return desk.node


def offering(function, **options) -> Agent:
    agent = Agent("worker")
    agent.capability("work", **options)(function)
    return agent


async def sleep(seconds: float) -> float:
    return await asyncio.sleep(seconds, seconds)


def run_task(world: World, node, name: str):
    task = world.run(node.submit(name))
    return world.run(task.result(), within=100)


# -- rate limits -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(8))
def test_jobs_pass_a_rate_limit_and_pay_once_for_each_item(seed: int) -> None:
    rng = Random(seed)
    window_s, workers = rng.choice([3, 20]), rng.randint(1, 3)
    requests, paid = Counter[float](), []

    async def work(item: int) -> int:
        requests[world.now // window_s] += 1
        if requests[world.now // window_s] > 10:
            limit = RetryAfter(window_s - world.now % window_s + 0.1, shared=True)
            raise ExceptionGroup("requests", [limit]) if seed % 4 == 3 else limit
        paid.append(item)
        return item

    front = Agent("front")

    @front.capability("forward", max_concurrency=2)
    async def forward(item: int) -> int:
        return await front.node.call("work", item)

    async def job(items: range, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        name = "forward" if seed % 2 else "work"
        assert await desk.call_each(name, items, timeout=5, retries=0, concurrency=4) == [*items]

    async def both() -> None:
        await asyncio.gather(job(range(25), 0), job(range(25, 40), 1))

    with World(seed) as world:
        desk = start(world, front, *[offering(work)] * workers)
        world.run(both(), within=5 * window_s)
    assert sorted(paid) == [*range(40)]
    assert max(requests.values()) <= 10 + workers


@pytest.mark.parametrize(("workers", "slots"), [(1, None), (1, 4), (3, 2)])
def test_batches_that_make_several_requests_pass_a_rate_limit(world: World, workers: int, slots: int | None) -> None:
    requests = Counter[float]()

    async def work(items: list[int]) -> list[int]:
        for _ in items:
            requests[world.now // 10] += 1
            if requests[world.now // 10] > 10:
                raise RetryAfter(10.1 - world.now % 10, shared=True)
            await asyncio.sleep(0.5)
        return items

    desk = start(world, *[offering(work, max_concurrency=slots)] * workers)
    assert world.run(desk.call_each("work", range(40), batch=5), within=100) == [*range(40)]


@pytest.mark.parametrize("has_healthy_worker", [False, True])
def test_a_job_uses_all_slots_after_a_pause_or_beside_it(world: World, has_healthy_worker: bool) -> None:
    async def work(seconds: float) -> float:
        if has_healthy_worker or world.now < began + 1:
            raise RetryAfter(2, shared=True)
        return await sleep(seconds)

    functions = [work, sleep] if has_healthy_worker else [work]
    desk = start(world, *(offering(function, max_concurrency=8) for function in functions))
    began = world.now
    assert world.run(desk.call_each("work", [2] * 40), within=13 if has_healthy_worker else 20) == [2] * 40


def test_only_items_that_never_ran_end_as_refused(world: World) -> None:
    ran = set()

    async def work(item: int) -> None:
        ran.add(item)
        raise RetryAfter(20, shared=True)

    errors = world.run(start(world, offering(work)).call_each("work", range(5), timeout=5, return_exceptions=True))
    assert [*map(type, errors)] == [HandlerFailed if item in ran else ProvidersBusy for item in range(5)]


@pytest.mark.parametrize("seed", range(8))
def test_items_that_always_meet_the_limit_fail_alone(seed: int) -> None:
    rng = Random(seed)
    first = rng.randrange(40)
    oversized = {*range(first, first + rng.randint(1, 3)), *rng.sample(range(60), rng.randint(0, 2))}

    async def work(item: int) -> int:
        await asyncio.sleep(0.2)
        if item in oversized:
            raise RetryAfter(20, shared=True)
        return item

    with World(seed) as world:
        desk = start(world, *[offering(work, max_concurrency=rng.choice([1, 4]))] * rng.randint(1, 2))
        results = world.run(desk.call_each("work", range(60), return_exceptions=True), within=400)
    assert {item for item, result in enumerate(results) if result != item} == oversized
    assert {type(results[item]) for item in oversized} == {HandlerFailed}


def test_the_error_of_an_item_that_always_meets_the_limit_has_all_other_results(world: World) -> None:
    async def work(item: int) -> int:
        if item == 2:
            raise RetryAfter(20, shared=True)
        return item

    with pytest.raises(HandlerFailed, match=r"items\[2\]") as raised:
        world.run(start(world, offering(work, max_concurrency=1)).call_each("work", range(9)), within=100)
    assert [*raised.value.results] == [0, 1, 3, 4, 5, 6, 7, 8]


def test_a_second_limited_item_without_a_result_ends_the_job(world: World) -> None:
    async def work(item: int) -> None:
        raise RetryAfter(20, shared=True)

    desk = start(world, offering(work, max_concurrency=1))
    began = world.now
    errors = world.run(desk.call_each("work", range(50), timeout=5, return_exceptions=True), within=100)
    assert world.now - began == pytest.approx(2 * 25, abs=4)
    assert Counter(map(type, errors)) == {HandlerFailed: 3, ProvidersBusy: 47}


def test_an_endless_limit_ends_the_job_and_pauses_only_its_function(world: World) -> None:
    async def work(item: int) -> None:
        raise RetryAfter(20, shared=True)

    agent = offering(work)
    agent.capability("sleep")(sleep)
    desk = start(world, agent)
    began = world.now
    with pytest.raises(HandlerFailed, match="RetryAfter"):
        world.run(desk.call_each("work", range(3), timeout=5))
    assert 25 <= world.now - began <= 27
    with pytest.raises(ProvidersBusy) as refused:
        world.run(desk.call("work", 1))
    assert rate_limit_s(refused.value) == pytest.approx(15, abs=2)
    assert world.run(desk.call("sleep", 0)) == 0


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("error", [Fatal("declined"), ValueError("Fatal"), RetryAfter(7), RetryAfter(7, shared=True)])
def test_a_step_learns_what_a_capability_has_raised(world: World, error: Exception, is_stream: bool) -> None:
    async def work() -> None:
        raise pickle.loads(pickle.dumps(error))

    async def stream():
        yield await work()

    boss = Agent("boss")

    async def use() -> list:
        with pytest.raises(RetryAfter if isinstance(error, RetryAfter) else HandlerFailed) as raised:
            await (anext(boss.node.call("work", stream=True)) if is_stream else boss.node.call("work"))
        return [is_fatal(raised.value), rate_limit_s(raised.value)]

    @boss.task("order")
    async def order(ctx: TaskContext) -> list:
        return await ctx.step("use", use)

    desk = start(world, boss, offering(stream if is_stream else work))
    assert run_task(world, desk, "order") == [isinstance(error, Fatal), 7 if getattr(error, "shared", False) else None]


@pytest.mark.parametrize("code", ["limited:", "limited:nan", "limited:soon", "unknown"])
def test_a_malformed_hint_is_an_ordinary_failure_and_frames_stay_text(world: World, code: str) -> None:
    error = failure(start(world).id, "work", code, encode_value(["no", ["\x1b[2J"]]))
    assert (error.error, rate_limit_s(error)) == ("no", None)
    assert error.__notes__[0].endswith("\\x1b[2J")


# -- shared workers ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_step", [False, True])
@pytest.mark.parametrize("is_same_node", [False, True])
@pytest.mark.parametrize("limited", ["function", "agent", "agent with two functions"])
@pytest.mark.parametrize(("workers", "slots", "item_s"), [(1, 2, 0.3), (1, 2, 5), (1, 4, 5), (2, 1, 5), (2, 3, 2)])
def test_small_work_gets_a_slot_beside_a_large_job(
    world: World, workers: int, slots: int, item_s: float, limited: str, is_same_node: bool, is_step: bool
) -> None:
    worker = Agent("worker", max_concurrency=None if limited == "function" else slots)
    worker.capability("work", max_concurrency=slots if limited == "function" else None)(sleep)
    worker.capability("other")(sleep)
    name = "other" if "two" in limited else "work"
    boss = Agent("boss")

    @boss.task("small")
    async def small(ctx: TaskContext) -> None:
        await ctx.step("call", boss.node.call, name, 0.2)

    (laptop,) = world.spawn(names=["laptop"])
    laptop.node.add(boss)
    desk = start(world, *[worker] * workers)

    async def both() -> None:
        items = [item_s] * int(workers * slots * 30 / item_s)
        large = asyncio.create_task((laptop.node if is_same_node else desk).call_each("work", items))
        await asyncio.sleep(2.1)
        async with asyncio.timeout(item_s + 4):
            if is_step:
                await (await laptop.node.submit("small")).result()
            else:
                await laptop.node.call_each(name, [0.2] * 3)
        assert await large == items

    world.run(both(), within=33 + item_s)  # so the large job gets the slot back


@pytest.mark.parametrize("step_s", [None, 31])
@pytest.mark.parametrize(
    ("obstacle", "free_s", "work_s", "outcome", "ends_s"),
    [
        ("job", 27, 20, "done", 47),
        ("pause", 27, 20, "done", 47),
        ("job", 27, 99, "RequestTimeout", 57),
        ("job", 40, 20, "ProvidersBusy", 30),
        ("pause", 40, 20, "ProvidersBusy", 30),
        ("calls", 27, 20, "RequestTimeout", 30),
    ],
)
def test_a_call_has_its_whole_timeout_after_a_reservation_or_pause(
    world: World, obstacle: str, free_s: int, work_s: int, outcome: str, ends_s: int, step_s: int | None
) -> None:
    async def work(seconds: int) -> str:
        if obstacle == "pause" and seconds == free_s:
            raise RetryAfter(seconds, shared=True)
        return await asyncio.sleep(seconds, "done")

    boss = Agent("boss")

    @boss.task("order")
    async def order(ctx: TaskContext) -> str:
        try:
            return await ctx.options(timeout=step_s).once("call", boss.node.call, "work", work_s, timeout=30)
        except (ProvidersBusy, RequestTimeout) as error:
            return type(error).__name__

    async def obstruct() -> None:
        if obstacle == "job":
            await desk.call_each("work", [free_s] * 6, timeout=None)
        else:
            await asyncio.gather(*(desk.call("work", free_s) for _ in range(2)), return_exceptions=True)

    async def both() -> None:
        others = asyncio.create_task(obstruct())
        await asyncio.sleep(0.1)
        began = world.now
        assert await (await desk.submit("order")).result() == outcome
        assert world.now - began == pytest.approx(ends_s, abs=1.5)
        await others

    desk = start(world, boss, offering(work, max_concurrency=2))
    world.run(both(), within=200)


@pytest.mark.parametrize("seed", range(6))
def test_no_job_loses_its_last_slot(seed: int) -> None:
    workers, slots = [(1, 1), (1, 2), (2, 1)][seed % 3]
    worker = Agent("worker", max_concurrency=slots)
    worker.capability("work")(sleep)

    async def compete() -> None:
        short = asyncio.create_task(desk.call_each("work", [2] * 12, timeout=5))
        await asyncio.sleep(1)
        others = [desk.call_each("work", [40], timeout=600) for _ in range(3)]
        assert await asyncio.gather(short, *others) == [[2] * 12, [40], [40], [40]]

    with World(seed) as world:
        desk = start(world, *[worker] * workers)
        world.run(compete(), within=200)


# -- errors ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("event", ["kill", "crash"])
@pytest.mark.parametrize(("idempotent", "retries"), [(False, None), (False, 3), (True, None)])
def test_a_lost_call_is_repeated_only_if_that_is_allowed(world: World, idempotent, retries, event: str) -> None:
    runs = Counter[int]()

    async def work(item: int) -> int:
        runs[item] += 1
        return await asyncio.sleep(1, item)

    desk, *workers = world.spawn(3)
    for worker in workers:
        worker.node.add(offering(work, max_concurrency=4, idempotent=idempotent))
    world.run_for(3)
    job = world.start_in(desk, desk.node.call_each("work", range(200), retries=retries, return_exceptions=True))
    world.run_for(2.5)
    getattr(workers[0], event)()
    world.run_until(job.done, within=100)
    errors = [result for item, result in enumerate(job.result()) if result != item]
    if idempotent or retries:
        assert (errors, max(runs.values())) == ([], 2)
    else:
        assert runs == dict.fromkeys(range(200), 1)
        assert [*map(type, errors)] == [AnswerLost] * 4
        assert "idempotent=True" in errors[0].__notes__[0]


def test_fatal_is_not_repeated_elsewhere_and_opens_no_breaker(world: World) -> None:
    runs = []

    async def decline(card: int) -> None:
        runs.append(card)
        raise Fatal("the card is declined")

    desk = start(world, *[offering(decline, idempotent=True)] * 2)
    for card in range(4):
        with pytest.raises(HandlerFailed, match="declined"):
            world.run(desk.call("work", card, retries=2))
    assert runs == [0, 1, 2, 3]
    assert [row["performance"] for row in desk.explain_call("work")] == [1, 1]


class MissingExtra(ImportError):
    pass


async def lack_package(seconds: float) -> None:
    raise MissingExtra("install openpyxl")


@pytest.mark.parametrize("broken", [1, 5])
def test_a_job_avoids_the_machines_without_a_package(world: World, broken: int) -> None:
    options = {"idempotent": True, "max_concurrency": 2}
    desk = start(world, offering(sleep, **options), *[offering(lack_package, **options)] * broken)
    assert world.run(desk.call_each("work", [2] * 30, timeout=5), within=35) == [2] * 30


@pytest.mark.parametrize("slots", [1, 8])
@pytest.mark.parametrize("seed", range(2))
def test_an_import_error_waits_one_timeout_for_a_busy_provider(seed: int, slots: int) -> None:
    with World(seed) as world:
        desk, busy, broken = world.spawn(3)
        busy.node.add(offering(sleep, idempotent=True, max_concurrency=1))
        world.run_for(3)
        world.start_in(broken, broken.node.call("work", 250, timeout=None))
        world.run_for(1)
        broken.node.add(offering(lack_package, idempotent=True, max_concurrency=slots))
        world.run_for(3)
        with pytest.raises(HandlerFailed, match="install openpyxl"):
            world.run(desk.node.call_each("work", [1] * 400, timeout=30), within=35)


@pytest.mark.parametrize(
    ("error", "idempotent", "retries", "expected"),
    [(ImportError, True, 9, 3), (ImportError, True, 1, 2), (ImportError, False, 9, 1), (KeyError, True, 9, 1)],
)
def test_only_an_idempotent_import_error_is_repeated(world: World, error, idempotent, retries, expected) -> None:
    runs = []

    async def work(item: int) -> None:
        runs.append(item)
        raise error("ImportError")

    desk = start(world, *[offering(work, idempotent=idempotent)] * 3)
    with pytest.raises(HandlerFailed):
        world.run(desk.call_each("work", [1], retries=retries, timeout=None), within=2)
    assert len(runs) == expected


def test_the_time_limit_of_a_capability_names_its_option(world: World) -> None:
    desk = start(world, offering(sleep, timeout=1))
    with pytest.raises(HandlerFailed, match=r"capability\(timeout=…\)"):
        world.run(desk.call_each("work", [2]))


def read_age(depth: int) -> None:
    if depth:
        read_age(depth - 1)
    raise KeyError("age") from ValueError("secret")


@pytest.mark.parametrize("depth", [0, 100])
def test_the_error_of_a_job_has_the_remote_frames_only(world: World, depth: int) -> None:
    desk = start(world, offering(read_age))
    (error,) = world.run(desk.call_each("work", [depth], return_exceptions=True))
    assert error.error == "KeyError: 'age'"
    (note,) = error.__notes__
    assert note.endswith(f'File "{__file__}", line {read_age.__code__.co_firstlineno + 3}, in read_age')
    assert "secret" not in note
    assert "runner.py" not in note
    assert note.count("\n") <= 40
    with pytest.raises(HandlerFailed) as raised:
        world.run(desk.call_each("work", [depth]))
    assert raised.value.__notes__[0].startswith("The call was for items[0]")
    assert raised.value.__notes__[2] == note
    with pytest.raises(HandlerFailed) as single:
        world.run(desk.call("work", 0))
    assert not hasattr(single.value, "__notes__")


def test_a_task_gets_no_remote_frames(world: World) -> None:
    boss = Agent("boss")

    def in_thread() -> list[str]:
        (error,) = boss.node.call_each("work", [0], return_exceptions=True)
        return getattr(error, "__notes__", [])

    @boss.task("notes")
    async def notes(ctx: TaskContext) -> list[str]:
        (error,) = await boss.node.call_each("work", [0], return_exceptions=True)
        return getattr(error, "__notes__", []) + await ctx.step("job", in_thread)

    assert run_task(world, start(world, boss, offering(read_age)), "notes") == []


# -- types of results --------------------------------------------------------------------------------------------------


@dataclass
class Point:
    x: int


@pytest.mark.parametrize("batch", [None, 2])
def test_returns_is_the_type_of_one_result(world: World, batch: int | None) -> None:
    async def work(given: int | list[int]):
        return [*map(Point, given)] if batch else Point(given)

    desk = start(world, offering(work))
    assert world.run(desk.call_each("work", range(3), batch=batch, returns=Point)) == [*map(Point, range(3))]
    with pytest.raises(UnexpectedResult):
        world.run(desk.call_each("work", range(3), batch=batch, returns=int))


def test_a_result_of_another_type_spares_the_rest_of_its_batch(world: World) -> None:
    async def work(items: list) -> list:
        return items

    desk = start(world, offering(work))
    first, error, last = world.run(desk.call_each("work", [1, "x", 3], batch=3, returns=int, return_exceptions=True))
    assert (first, error.value, last) == (1, "x", 3)
    with pytest.raises(UnexpectedResult, match=r"items\[1\]") as raised:
        world.run(desk.call_each("work", [1, "x", 3], batch=3, returns=int))
    assert raised.value.results == {0: 1, 2: 3}


def test_a_batch_may_return_an_array(world: World) -> None:
    np = pytest.importorskip("numpy")

    async def work(items: list):
        return np.array(items[:2], np.float32)

    desk = start(world, offering(work))
    items = [[1, 2], [3, 4], [5, 6]]
    rows = world.run(desk.call_each("work", items, batch=2, returns=np.ndarray))
    assert [(row.dtype, row.tolist()) for row in rows] == [(np.float32, item) for item in items]
    for returns in (None, list[float]):
        assert world.run(desk.call_each("work", items, batch=2, returns=returns)) == items
    assert world.run(desk.call_each("work", [1, 2, 3], batch=2, returns=float)) == [1, 2, 3]
    with pytest.raises(ValueError, match="was given 3 items"):
        world.run(desk.call_each("work", items, batch=3, returns=np.ndarray))
