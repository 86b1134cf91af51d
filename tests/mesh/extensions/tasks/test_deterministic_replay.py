"""A function takes the same path in each run, whatever asyncio's timers, pauses and cancels do meanwhile."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections import Counter
from itertools import count

import msgspec
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, Node, TaskCanceled, TaskContext, TaskFailed
from gossamer.sim import World


class OneNode:
    """A node that runs ``function`` as a task, also after a restart."""

    def __init__(self, world: World, function, arguments=None, **options) -> None:
        def program(name: str, **settings) -> Node:
            node, agent = Node(name, secret="the secret of a world", **settings), Agent("worker")
            agent.task("job", **options)(function)
            node.add(agent)
            return node

        self.world = world
        (self.host,) = world.spawn(1, program=program)
        self.id = world.run(self.host.node.submit("job", arguments)).id

    @property
    def task(self):
        return self.host.node.task(self.id)

    def restart(self) -> None:
        self.host.kill()
        self.host.restart()

    def result(self):
        return self.world.run(self.task.result(), within=600.0)


async def work(value, seconds: float = 0.0):
    await asyncio.sleep(seconds)
    return value


branches = st.lists(
    st.tuples(st.sampled_from([0.0, 0.3, 1.1]), st.sampled_from([0.0, 0.5, 2.3]), st.sampled_from([1, 200_000])),
    min_size=1,
    max_size=3,
)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(branches, st.sampled_from([None, 0.2, 0.9]), st.booleans(), st.integers(0, 99))
@example([(0.0, 2.3, 1)], 0.2, True, 0)  # the wait gives up
@example([(0.3, 0.0, 200_000), (0.0, 0.5, 1)], None, False, 0)  # the winner is called last, and is large
@example([(0.0, 0.0, 1)] * 3, None, False, 37)  # all are written at once
@example([(0.0, 0.0, 1)] * 3, None, True, 125)
def test_a_race_has_the_same_winners_on_replay(branches, timeout, is_killed: bool, seed: int) -> None:
    """Each branch waits outside of steps, then makes a step of some duration and size."""
    seen = []

    async def race(ctx: TaskContext) -> None:
        async def branch(number: int, before: float, seconds: float, size: int) -> int:
            await asyncio.sleep(before)
            await ctx.step(f"step {number}", work, bytes(size), seconds)
            return number

        running = [asyncio.create_task(branch(number, *each)) for number, each in enumerate(branches)]
        done, _ = await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        seen.append(sorted(each.result() for each in done))
        await ctx.once(f"act on {seen[-1]}", work, None)
        await asyncio.gather(*running)
        await ctx.sleep(30.0)
        if not is_killed and ctx.attempt == 1:
            raise ConnectionError

    with World(seed) as world:
        one = OneNode(world, race)
        world.run_for(10.0)
        if is_killed:
            one.restart()
        one.result()
    assert len(seen) == 2 and seen[0] == seen[1]


def test_a_removed_call_delays_a_replay_only_for_a_moment(world: World) -> None:
    async def job(ctx: TaskContext) -> str:
        removed = [ctx.step("removed", work, None)] if ctx.attempt == 1 else []
        *_, kept = await asyncio.gather(*removed, ctx.step("kept", work, "result", 1.0))
        if ctx.attempt == 1:
            raise ConnectionError
        return kept

    assert OneNode(world, job).result() == "result" and world.now < 15.0


@pytest.mark.parametrize("pause_at", [0.5, 2.0], ids=["before the step", "in the step"])
def test_a_pause_does_not_use_up_a_timeout(world: World, pause_at: float) -> None:
    paid = []

    async def pay() -> str:
        paid.append(await work(1, 2.0))
        return "paid"

    async def job(ctx: TaskContext) -> str:
        await asyncio.sleep(1.0)
        return await asyncio.wait_for(ctx.once("pay", pay), 5.0)

    one = OneNode(world, job, retries=0)
    world.run_for(pause_at)
    world.run(one.task.pause())
    world.run_for(60.0)
    assert world.run(one.task.refresh()).state == "paused"
    world.run(one.task.resume())
    assert one.result() == "paid" and paid == [1]


async def expired_wait(ctx: TaskContext) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(ctx.ask("Hurry?"), 20.0)


@pytest.mark.parametrize("cancel_after", [0.0, 15.0], ids=["before the replay", "during it"])
@pytest.mark.parametrize("before", [lambda ctx: ctx.checkpoint(1), lambda _: asyncio.sleep(20.0), expired_wait])
def test_a_cancel_after_a_restart_cleans_up(world: World, before, cancel_after: float) -> None:
    effects = []

    async def job(ctx: TaskContext) -> None:
        await before(ctx)
        try:
            await ctx.step("rent", effects.append, "rent")
            await ctx.ask("Done?")
        finally:
            await ctx.step("release", effects.append, "release")

    one = OneNode(world, job)
    world.run_until(lambda: effects, within=60.0)
    world.run_for(1.0)
    one.restart()
    world.run_for(cancel_after)
    world.run(one.task.cancel())
    with pytest.raises(TaskCanceled):
        one.result()
    assert effects == ["rent", "release"]


@pytest.mark.parametrize(("slow_attempts", "wanted"), [(1, ["charge", "ship"]), (3, ["charge", "refund"])])
def test_a_timeout_cleans_up_only_if_no_attempt_follows(world: World, slow_attempts: int, wanted: list[str]) -> None:
    effects = []

    async def job(ctx: TaskContext) -> None:
        await ctx.once("charge", effects.append, "charge")
        try:
            await ctx.step("pack", work, None, 60.0 * (ctx.attempt <= slow_attempts))
        except BaseException:
            await ctx.once("refund", effects.append, "refund")
            raise
        await ctx.once("ship", effects.append, "ship")

    one = OneNode(world, job, timeout=5.0)
    world.run_for(60.0)
    assert world.run(one.task.refresh()).is_over and effects == wanted


@pytest.mark.parametrize("depths", [(0, 0), (1, 1), (3, 3), (2, 0), (0, 2)])
def test_a_retry_runs_the_failed_steps_again_at_any_depth(world: World, depths: tuple[int, int]) -> None:
    is_broken = [True]

    async def call() -> str:
        if is_broken:
            raise ConnectionError
        return "ok"

    async def job(ctx: TaskContext) -> list[str]:
        async def nested(name: str, level: int) -> str:
            return await (ctx.step(f"{name} {level}", nested, name, level - 1) if level else ctx.step(name, call))

        found = await asyncio.gather(*map(nested, ("one", "other"), depths), return_exceptions=True)
        if isinstance(found[0], Exception):
            raise found[0]
        return found

    one = OneNode(world, job)
    with pytest.raises(TaskFailed):
        one.result()
    is_broken.clear()
    world.run(one.task.retry())
    assert one.result() == ["ok", "ok"]


def test_a_retry_asks_again_after_a_timeout(world: World) -> None:
    async def job(ctx: TaskContext) -> bool:
        return await ctx.ask("Ship?", timeout=10.0)

    one = OneNode(world, job)
    with pytest.raises(TaskFailed):
        one.result()
    world.run(one.task.retry())
    world.run_for(2.0)
    world.run(one.task.answer(True))
    assert one.result() is True


def test_a_sleep_behind_a_checkpoint_is_not_taken_for_an_earlier_one(world: World) -> None:
    sent = Counter()

    async def job(ctx: TaskContext) -> None:
        for number in range(ctx.restored or 0, 4):
            sent[number] = world.now
            await ctx.checkpoint(number + 1)
            await ctx.sleep(60.0)

    one = OneNode(world, job)
    world.run_for(110.0)
    one.restart()
    one.result()
    assert sent[3] - sent[2] >= 60.0


def test_a_program_without_asyncio_steers_a_task() -> None:
    agent = Agent("worker")

    @agent.task("job")
    def job(ctx: TaskContext) -> int:
        return ctx.ask("How many?", returns=int)

    with Node("one", secret="only for this test", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        task = node.task(node.submit("job").id)
        assert next(each.question for each in task.events() if each.question) == "How many?"
        task.answer(3)
        assert task.result(timeout=60) == 3


# -- defaults ----------------------------------------------------------------------------------------------------------

new_id = count().__next__


class Model(pydantic.BaseModel):
    item: str = "tea"
    id: int = pydantic.Field(default_factory=lambda: new_id())


@dataclasses.dataclass
class Data:
    item: str = "tea"
    id: int = dataclasses.field(default_factory=new_id)


class Struct(msgspec.Struct):
    item: str = "tea"
    id: int = msgspec.field(default_factory=new_id)


@pytest.mark.parametrize("cls", [Model, Data, Struct])
@pytest.mark.parametrize("arguments", [None, {"item": "x"}, {"order": {}}, {"order": {}, "more": [{}, {"id": -1}]}])
def test_a_default_factory_is_called_for_one_run_only(world: World, cls: type, arguments) -> None:
    seen = []

    async def load():
        return {"item": "x"}

    async def alone(ctx: TaskContext, order) -> None:
        await beside(ctx, order, [])

    async def beside(ctx: TaskContext, order, more) -> None:
        seen.append([order, more, await ctx.step("load", load), await ctx.ask("Which?", returns=list[cls])])
        await ctx.sleep(20.0)

    job = beside if arguments and "more" in arguments else alone
    load.__annotations__["return"] = job.__annotations__["order"] = cls
    beside.__annotations__["more"] = list[cls]
    one = OneNode(world, job, arguments)
    world.run_for(1.0)
    world.run(one.task.answer([{}]))
    world.run_for(1.0)
    one.restart()
    one.result()
    assert len(seen) == 2 and seen[0] == seen[1]


# -- names -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_killed", [False, True])
def test_two_steps_cannot_call_one_name(world: World, is_killed: bool) -> None:
    async def job(ctx: TaskContext) -> None:
        async def bill(who: str) -> str:
            return await ctx.once("pay", work, who)

        await ctx.step("first", bill, "a")
        await ctx.sleep(10.0)
        await ctx.step("second", bill, "b")

    one = OneNode(world, job)
    world.run_for(2.0)
    if is_killed:
        one.restart()
    with pytest.raises(TaskFailed, match=r"'pay'.*already"):
        one.result()


def test_a_repeated_name_does_not_skip_items_of_a_loop(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        for number in range(ctx.restored or 0, 3):
            await ctx.once("mail", work, number)
            await ctx.checkpoint(number + 1)

    with pytest.raises(TaskFailed, match=r"'mail'.*already"):
        OneNode(world, job).result()


# -- steps that are cut short, or tried again --------------------------------------------------------------------------


def test_what_a_step_makes_of_a_timeout_is_not_recorded(world: World) -> None:
    async def job(ctx: TaskContext) -> str:
        async def fetch() -> str:
            try:
                return await work("full", 30.0 * (ctx.attempt == 1))
            except BaseException:  # noqa: BLE001
                return "fallback"

        return await ctx.step("fetch", fetch)

    assert OneNode(world, job, timeout=5.0).result() == "full"


@pytest.mark.parametrize("kind", ["step", "once"])
@pytest.mark.parametrize("how", ["gather", "group", "wait_for"])
def test_the_next_try_of_a_step_begins_when_the_calls_of_the_last_have_ended(world: World, kind: str, how: str) -> None:
    running, began, failures = [], [], [ConnectionError()]

    async def slow() -> None:
        assert not running
        running.append(began.append(world.now))
        try:
            await asyncio.sleep(5.0 if len(began) == 1 else 0.0)
        finally:
            running.clear()

    async def flaky() -> None:
        await asyncio.sleep(0.5)
        if failures:
            raise failures.pop()

    async def job(ctx: TaskContext) -> None:
        async def outer() -> None:
            inner = getattr(ctx, kind)("inner", slow)
            if how == "gather":
                await asyncio.gather(inner, flaky())
            elif how == "wait_for":
                await asyncio.wait_for(inner, 2.0)
            else:
                async with asyncio.TaskGroup() as group:
                    group.create_task(inner)
                    group.create_task(flaky())

        await ctx.sleep(60.0)
        await ctx.options(retries=2).step("outer", outer)

    one = OneNode(world, job, retries=0)
    one.result()
    assert len(began) == (1 if kind == "once" else 2) and world.now < 75.0


def test_one_retry_is_enough_for_a_group_whose_steps_fail_together(world: World) -> None:
    is_broken = [True]

    async def fetch() -> None:
        if is_broken:
            raise ConnectionError

    async def job(ctx: TaskContext) -> None:
        async with asyncio.TaskGroup() as group:
            for name in "abc":
                group.create_task(ctx.step(name, fetch))

    one = OneNode(world, job)
    with pytest.raises(TaskFailed):
        one.result()
    is_broken.clear()
    world.run(one.task.retry())
    one.result()


# -- what an error says ------------------------------------------------------------------------------------------------


async def decline() -> None:
    raise ConnectionError("declined")


@pytest.mark.parametrize(
    ("refund", "text"),
    [
        ((decline,), "its clean-up failed: ConnectionError: declined"),
        ((work, None, 9999.0), "the `once` 'refund' may have had its effect"),
    ],
)
def test_a_cancel_says_what_was_left_undone(world: World, refund: tuple, text: str) -> None:
    async def job(ctx: TaskContext) -> None:
        try:
            await ctx.sleep(60.0)
        finally:
            await ctx.once("refund", *refund)

    one = OneNode(world, job)
    world.run_for(2.0)
    world.run(one.task.cancel())
    task = one.task
    with pytest.raises(TaskCanceled):
        one.result()
    if refund[-1] == 9999.0:
        world.run(task.cancel(force=True))
    world.run_for(15.0)
    assert text in world.run(task.refresh()).error


def test_the_error_of_a_failed_once_names_resolve(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        await ctx.once("pay", decline)

    with pytest.raises(TaskFailed, match=r"task\.resolve\('pay', run_again=True\)"):
        OneNode(world, job).result()


def test_a_task_that_no_node_continues_does_not_seem_to_run(world: World) -> None:
    async def job(ctx: TaskContext) -> str:
        return await ctx.step("long", work, "done", 10.0)

    one = OneNode(world, job)
    world.run_for(2.0)
    world.run(one.task.pause())
    one.restart()
    world.run_for(10.0)
    assert world.run(one.task.refresh()).state == "recovering"
    world.run(one.task.resume())
    assert one.result() == "done"


@pytest.mark.parametrize("call", [lambda ctx: ctx.checkpoint(1), lambda ctx: ctx.ask("Delete all?") and 1 / 0])
def test_a_plain_step_of_an_async_task_cannot_forget_await(call) -> None:
    agent = Agent("worker")

    @agent.task("job")
    async def job(ctx: TaskContext) -> None:
        def plain() -> None:
            call(ctx)

        await ctx.step("plain", plain)

    with Node("one", secret="only for this test", listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        with pytest.raises(TaskFailed, match="without `await`"):
            node.submit("job").result(timeout=60)


CALLS = {
    "step": lambda ctx, name: ctx.step(name, work, name, 1.0),
    "question": lambda ctx, name: ctx.ask(name, timeout=1.0),
    "sleep": lambda ctx, name: ctx.sleep(1.0, name=name),
}


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(st.sampled_from([*CALLS]), st.sampled_from([*CALLS]), st.integers(0, 8), st.booleans(), st.integers(0, 99))
@example("question", "question", 3, False, 0)
@example("step", "step", 8, True, 0)
def test_what_a_failed_group_cancelled_runs_at_once_in_the_next_try(
    inside: str, beside: str, turns: int, is_in_step: bool, seed: int
) -> None:
    """The task is two minutes old when its group fails. Another branch makes a call ``turns`` of the loop later."""
    tries = count()

    async def job(ctx: TaskContext) -> str:
        async def call(kind: str, name: str) -> None:
            with contextlib.suppress(TimeoutError):
                await CALLS[kind](ctx, name)

        async def glitch() -> None:
            await asyncio.sleep(0.5)
            failing.set()
            if not next(tries):
                raise ConnectionError

        async def group() -> None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(call(inside, "inside"))
                tasks.create_task(glitch())

        async def other() -> None:
            await failing.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            await call(beside, "beside")

        failing = asyncio.Event()
        await ctx.sleep(120.0)
        await asyncio.gather(ctx.step("group", group) if is_in_step else group(), other())
        return "done"

    with World(seed=seed) as world:
        node = OneNode(world, job)
        world.run_for(120.0)
        assert world.run(node.task.result(), within=10.0) == "done"
    assert next(tries) == 2


@dataclasses.dataclass(frozen=True)
class Declined(Exception):
    code: int


def test_a_frozen_error_of_a_step_is_caught_in_each_run(world: World) -> None:
    async def charge() -> None:
        raise Declined(51)

    async def job(ctx: TaskContext) -> int:
        with pytest.raises(Declined) as raised:
            await ctx.once("charge", charge)
        await ctx.sleep(5.0)
        return raised.value.code

    one = OneNode(world, job, retries=0)
    world.run_for(3.0)
    one.restart()
    assert one.result() == 51
