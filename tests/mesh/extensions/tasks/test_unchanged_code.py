"""What a replay does although the task's own module is the same, and what it does behind the task's position."""

import asyncio
import time
from datetime import date
from functools import partial
from itertools import count
from pathlib import Path

import anyio
import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.agents.fingerprints import code_fingerprint
from gossamer.mesh.extensions.tasks.cli.task_check import check_task
from gossamer.mesh.extensions.tasks.journal.call_records import CallRecords
from gossamer.sim import World, survives
from tests.mesh.extensions.tasks.test_checked_replay import Shop
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode, work


@pytest.fixture
def shop(world: World) -> Shop:
    return Shop(world)


@pytest.fixture
def helper() -> type:
    """Stands for another module: the fingerprint does not look into a class."""
    return type("helper", (), {})


def test_a_fingerprint_has_no_comment_and_no_setting(tmp_path: Path) -> None:
    def tree(source: str, *bound: object) -> bytes:
        file = tmp_path / f"{len([*tmp_path.iterdir()])}.py"
        file.write_text(source)
        module: dict = {}
        exec(compile(source, file, "exec"), module)
        return code_fingerprint(module["make"](*bound)).tree

    source = "def make(a, b):\n    def order(folder=a): return f'{b!r:>{9}}', b\n    return order\n"
    plain = tree(source, "/srv/a", {"relay": "a", "port": 1})
    assert plain.hex() == "1627c341806c33ef"  # the same in each version of Python
    assert tree(f"import os\nfrom os import path\n{source}", "/srv/a", 1).hex() == "21fd24ddda842512"
    assert plain == tree(f"# a comment\n\n{source}", Path("/srv/b"), {"relay": None, "port": 1})
    assert plain != tree(source, "/srv/a", {"relay": "a", "port": 2})
    assert plain != tree(source.replace("9", "8"), "/srv/a", {"relay": "a", "port": 1})


def test_a_record_of_0_4_is_compared_by_its_own_fingerprint() -> None:
    records = CallRecords()
    records.start(b"text", b"")
    assert records.identify(b"other text", b"tree") != records.code
    records.start(b"text", b"tree")
    assert records.identify(b"other text", b"tree") == records.code and not records.has_deploy


@pytest.mark.parametrize("amounts", [[100], [120], [120, 130], [120, 100]])
def test_a_yes_counts_only_for_the_data_that_were_shown(shop: Shop, helper: type, amounts: list[int]) -> None:
    async def order(ctx: TaskContext) -> None:
        await ctx.ask("go", {"amount": helper.amount})
        await ctx.once("charge", shop.do, helper.amount)

    helper.amount = 100
    shop.start(order)
    for helper.amount in amounts:
        assert shop.check(order) == ("fits" if helper.amount == 100 else "held")
        shop.deploy(order)
        if shop.task.known.answer_to("go") is None:
            shop.answer()
    assert shop.effects == ([100] if amounts[-1] == 100 else [])
    assert ("in data.amount" in shop.task.reason) == (amounts[-1] != 100)


@pytest.mark.parametrize("shown_in", ["data", "text"])
@pytest.mark.parametrize(
    "value",
    [
        lambda run: 100 + run,
        lambda run: str(date(2026, 1, 1 + run)),
        lambda run: ["ann", "bob"] if run == 0 else ["bob", "ann"],
    ],
    ids=["a price that keeps moving", "a date", "an order"],
)
def test_no_effect_follows_an_answer_for_a_value_that_varies(shop: Shop, shown_in: str, value) -> None:
    runs = count()

    async def order(ctx: TaskContext) -> None:
        shown = value(next(runs))
        await (ctx.ask("go", shown) if shown_in == "data" else ctx.ask(f"Is {shown} right?", name="go"))
        await ctx.once("charge", shop.do, shown)

    shop.start(order)
    assert shop.check(order) == "held"
    shop.deploy(order)
    shop.answer()
    assert shop.effects == []
    assert f"differs from the recorded call in {shown_in}" in shop.task.reason


def test_a_time_in_a_question_holds_no_task_that_has_no_further_effect(shop: Shop) -> None:
    async def order(ctx: TaskContext) -> None:
        await ctx.ask("go", {"at": time.time()})
        await ctx.step("note", shop.do, 5)

    shop.start(order)
    shop.deploy(order)
    shop.answer()
    assert (shop.task.state, shop.effects) == ("completed", [5])


@pytest.mark.parametrize("again", ["restart", "next try"])
@pytest.mark.parametrize("amounts", [(30, 30), (30, 40)])
def test_a_once_under_a_new_name_does_not_repeat_its_effect(shop: Shop, again: str, amounts: tuple[int, int]) -> None:
    ids = count()

    async def order(ctx: TaskContext) -> None:
        async def tool_loop() -> None:
            id = next(ids)
            await ctx.once(f"refund-{id}", shop.do, amounts[min(id, 1)])
            if again == "next try" and not id:
                raise ConnectionError
            await ctx.ask("go")

        await ctx.options(retries=1).step("assistant", tool_loop)

    shop.start(order)
    if again == "restart":
        shop.deploy(order)
        shop.answer()
    assert shop.effects == [30]
    assert "skipped the `once` 'refund-0'" in shop.task.reason


def test_a_step_that_succeeds_without_the_once_of_its_first_try_holds_nothing(shop: Shop) -> None:
    tries = count()

    async def order(ctx: TaskContext) -> None:
        async def prepare() -> None:
            if not next(tries):
                await ctx.once("open", shop.do, "open")
                raise ConnectionError

        await ctx.options(retries=1).step("prepare", prepare)
        await ctx.once("charge", shop.do, "charge")

    shop.start(order)
    assert (shop.task.state, shop.effects) == ("completed", ["open", "charge"])


def test_a_branch_that_another_module_has_changed_does_not_pay_again(shop: Shop, helper: type) -> None:
    async def order(ctx: TaskContext) -> None:
        await ctx.once(f"pay by {helper.method}", shop.do, helper.method)
        await ctx.ask("go")

    helper.method = "card"
    shop.start(order)
    helper.method = "transfer"
    assert shop.check(order) == "held"
    shop.deploy(order)
    shop.answer()
    assert shop.effects == ["card"]
    helper.method = "card"
    shop.deploy(order)
    shop.world.run_for(60)
    shop.result()
    assert shop.effects == ["card"]


def refunding(effects: list[str], is_down: list[bool]):
    """A task whose handler reads what a recorded error lacks."""

    class Reply:
        def code(self) -> str:
            return "sold out"

    async def reserve() -> None:
        if is_down[0]:
            raise LookupError(Reply())

    async def job(ctx: TaskContext) -> None:
        try:
            await ctx.options(retries=0).step("reserve", reserve)
        except LookupError as error:
            await ctx.once("refund", effects.append, error.args[0].code())
            await ctx.sleep(3.0)
        else:
            await ctx.once("ship", effects.append, "ship")

    return job


def test_a_new_attempt_keeps_a_failure_that_the_task_has_acted_on(world: World) -> None:
    effects, is_down = [], [True]
    one = OneNode(world, refunding(effects, is_down))
    world.run_until(lambda: effects)
    world.run_for(1.0)
    is_down[0] = False
    one.restart()
    world.run_for(20.0)
    assert (world.run(one.task.refresh()).state, effects) == ("failed", ["sold out"])


def test_survives_finds_a_replay_that_raises_early() -> None:
    @Agent("shop").task("order")
    async def order(ctx: TaskContext) -> None:
        if ctx.epoch > 1 and ctx.attempt == 1:
            raise AttributeError
        await ctx.step("reserve", work, None)
        await ctx.sleep(1)

    with pytest.raises(AssertionError, match=r"replay.*AttributeError before 'reserve'"):
        survives(order, faults=["kill"])


@pytest.mark.parametrize("how", ["sleep", "jitter", "timeout", "move_on_after", "fail_after"])
def test_a_timer_that_has_fired_does_not_wait_again(world: World, how: str) -> None:
    passed = []

    async def job(ctx: TaskContext) -> None:
        await ctx.step("first", work, None)
        try:
            if how == "timeout":
                await asyncio.wait_for(asyncio.Event().wait(), 20.0)
            elif how in ("sleep", "jitter"):
                await asyncio.sleep(20.0 + ctx.epoch * (how == "jitter"))
            else:
                with getattr(anyio, how)(20.0):
                    await ctx.ask("late")
            passed.append("went on")
        except TimeoutError:
            passed.append("timed out")
        await ctx.step("second", work, None)
        await asyncio.sleep(20.0)
        passed.append("end")

    one = OneNode(world, job)
    world.run_for(25.0)
    one.restart()
    world.run_for(10.0)
    assert passed == 2 * ["timed out" if how in ("timeout", "fail_after") else "went on"]


@pytest.mark.parametrize("durations", [[900], [700, 2]])
def test_a_finished_sleep_does_not_begin_again_after_a_deploy(shop: Shop, durations: list[int]) -> None:
    async def order(durations: list[int], ctx: TaskContext) -> None:
        for seconds in durations:
            await ctx.sleep(seconds)
        await ctx.ask("go")
        await shop.do("answered")
        await ctx.sleep(800)

    shop.start(partial(order, [2]))
    shop.deploy(partial(order, durations))
    shop.answer()
    assert (shop.task.state, shop.effects) == ("scheduled", ["answered"])


def test_patched_is_false_only_where_the_task_has_passed(shop: Shop) -> None:
    async def order(build: int, ctx: TaskContext) -> list[bool]:
        patches = []

        async def patch(name: str, since: int) -> None:
            if build >= since:
                await ctx.step(f"added {name}", work, None)
                patches.append(await ctx.patched(name))

        await patch("first", 2)
        await patch("second", 3)
        await ctx.once("charge", shop.do, 1)
        await patch("before the wait", 2)
        await ctx.ask("go")
        await patch("ahead", 2)
        await ctx.ask("end")
        return [*patches, await ctx.patched("first")]

    shop.start(partial(order, 1))
    shop.deploy(partial(order, 2))
    shop.answer()
    shop.deploy(partial(order, 3))
    shop.world.run(shop.task.answer(True, question="end"))
    assert shop.result() == [False, False, False, True, False]


def test_patched_is_true_behind_a_retried_step(shop: Shop, helper: type) -> None:
    async def order(ctx: TaskContext) -> bool:
        try:
            await ctx.step("divide", lambda: 1 / helper.divisor)
        except ZeroDivisionError:
            await ctx.step("alert", work, None)
            raise
        return await ctx.patched("tax")

    helper.divisor = 0
    shop.start(order)
    helper.divisor = 1
    shop.world.run(shop.task.retry())
    assert shop.result() is True


@pytest.mark.parametrize(
    ("added", "amount", "result"),
    [("note", 1, "fits"), ("note", 2, "held"), ("fetch", 1, "fits"), ("fetch", 2, "unknown")],
)
def test_a_check_looks_behind_an_added_step(shop: Shop, added: str, amount: int, result: str) -> None:
    async def note() -> None:
        shop.effects.append("note")

    async def order(is_new: bool, ctx: TaskContext) -> None:
        if is_new:
            await ctx.step(added, note if added == "note" else int)
        await ctx.once("charge", shop.do, amount if is_new else 1)
        await ctx.ask("go")

    shop.start(partial(order, False))
    check = check_task(shop.desk.node.task(shop.task.id), [shop.agent_of(partial(order, True))])
    verdict = shop.world.run_in(shop.desk, check)
    assert (verdict.result, shop.effects) == (result, [1])
    assert (f"step {added!r}" in verdict.reason) == (result != "held")


@pytest.mark.parametrize("names", ["aaab", "abab", "cbaabc"])
def test_open_receives_return_in_the_order_of_arrival(world: World, names: str) -> None:
    async def job(ctx: TaskContext) -> list[int]:
        await ctx.sleep(2.0)
        values = []
        while len(values) < len(names):
            calls = [asyncio.create_task(ctx.receive(name)) for name in "cba"]
            done, pending = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
            for call in pending:
                call.cancel()
            values += [call.result() for call in done]
        await ctx.sleep(2.0)
        return values

    one = OneNode(world, job)
    task = one.task
    for number, name in enumerate(names):
        world.run(task.signal(name, number))
    world.run_for(3.0)
    one.restart()
    world.run_for(1.0)
    assert one.result() == [*range(len(names))]
