"""What a deploy does to an open task, and what ``task check`` predicts. ``promises/test_deploys`` generates more."""

import asyncio
import time
import uuid
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any

import pydantic
import pytest

from gossamer import Agent, Fatal, Node, TaskCanceled, TaskContext, TaskOver, UsageError
from gossamer.mesh.extensions.agents.cli.arguments import Input
from gossamer.mesh.extensions.agents.cli.schemas import Expected
from gossamer.mesh.extensions.agents.digests import OPAQUE, digest
from gossamer.mesh.extensions.agents.fingerprints import code_fingerprint
from gossamer.mesh.extensions.tasks.api.handle import signal_untyped
from gossamer.mesh.extensions.tasks.cli.task_check import check_task
from gossamer.mesh.extensions.tasks.execution.call_digests import digests_of, once_call
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.call_records import differing
from gossamer.sim import World, survives
from tests.mesh.extensions.tasks.support import SECRET


class Shop:
    """One task on one worker. ``deploy`` restarts that with another function."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.effects: list[Any] = []

    async def do(self, value: Any, *_: Any) -> Any:
        self.effects.append(value)
        return value

    def agent_of(self, function: Any) -> Agent:
        async def part(amount: int) -> int:
            return await self.do(amount)

        self.agent = Agent("shop")
        self.agent.task("order", retries=0)(function)
        self.agent.task("part")(part)
        return self.agent

    def program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        if name == "worker":
            node.add(self.agent_of(self.function))
        return node

    def start(self, function: Any, arguments: Any = None, *, has_voter: bool = False) -> None:
        self.function = function
        self.desk, self.worker, _ = self.world.spawn(names=["desk", "worker", "keeper"], program=self.program)
        self.world.run_for(1)
        if has_voter:
            self.world.run_in(self.desk, self.desk.node.voters.found("desk"))
            self.world.run_for(1)
        self.task = self.world.run(self.desk.node.submit("order", arguments))
        self.settle()

    def settle(self) -> None:
        self.world.run_for(8)
        self.world.run(self.task.refresh())

    def deploy(self, function: Any) -> None:
        self.function = function
        self.worker.stop()
        self.world.run_until(lambda: not self.worker.alive)
        self.worker.restart()
        self.settle()

    def answer(self) -> None:
        self.world.run(self.task.answer(True, question="go"))
        self.settle()

    def result(self) -> Any:
        return self.world.run(self.task.result(timeout=10))

    def check(self, function: Any) -> str:
        before = (self.task.known.count, list(self.effects))
        check = check_task(self.desk.node.task(self.task.id), [self.agent_of(function)])
        verdict = self.world.run_in(self.desk, check)
        assert (self.world.run(self.task.refresh()).count, self.effects) == before
        return verdict.result


@pytest.fixture
def shop(world: World) -> Shop:
    return Shop(world)


def release(shop: Shop, **changes: Any) -> Any:
    async def order(ctx: TaskContext) -> None:
        amount = changes.get("amount", 100)
        if "tax" in changes:
            amount = await ctx.step("tax", lambda: 120)
        await ctx.once(changes.get("once", "charge"), shop.do, amount, int(time.time()), ctx.epoch, object())
        child = await ctx.submit("part", {"amount": changes.get("part", 5)}, name=changes.get("child"))
        await child
        await child.cancel()
        await ctx.ask(changes.get("text", "Refund 100?"), name="go")
        await ctx.once("refund", shop.do, -amount)

    changes["build"] = len(changes)  # a text in a closure is no other code
    return order


@pytest.mark.parametrize(
    ("changes", "predicted", "reason"),
    [
        ({"amount": 120}, "held", "the `once` 'charge' differs from the recorded call in argument 1."),
        ({"tax": True}, "unknown", "the `once` 'charge' differs"),
        ({"once": "pay"}, "held", "'pay' would begin, although the code here has skipped the `once` 'charge'"),
        ({"text": "Refund 120?"}, "held", "the question 'go' differs from the recorded call in text"),
        ({"part": 6}, "held", "the child 'part' differs from the recorded call in arguments.amount"),
        ({"child": "piece"}, "held", "skipped the child 'part'"),
    ],
)
def test_a_task_is_held_until_the_old_code_returns(shop: Shop, changes: dict, predicted: str, reason: str) -> None:
    shop.start(release(shop))
    assert shop.check(release(shop, **changes)) == predicted
    shop.deploy(release(shop, **changes))
    shop.answer()
    assert shop.task.state == "pending" and reason in shop.task.reason
    assert f"gossamer task resolve {shop.task.id} --accept" in shop.task.reason
    shop.deploy(release(shop))
    assert (shop.task.state, shop.effects) == ("completed", [100, 5, -100])


def test_arguments_that_vary_between_runs_are_only_reported(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    shop.start(release(shop))
    assert shop.check(release(shop, other="code")) == "fits"
    caplog.clear()
    shop.deploy(release(shop, other="code"))
    shop.answer()
    assert (shop.task.state, shop.effects) == ("completed", [100, 5, -100])
    assert "in argument 2, argument 3" in caplog.text and "held" not in caplog.text


@pytest.mark.parametrize(("third", "state"), [(120, "completed"), (130, "pending")])
def test_accepted_calls_are_the_measure_for_the_next_deploy(shop: Shop, third: int, state: str) -> None:
    async def order(amount: int, build: int, ctx: TaskContext) -> None:
        await ctx.once("charge", shop.do, amount)
        await ctx.ask("go")
        await ctx.ask("end")

    shop.start(partial(order, 100, 1))
    with pytest.raises(TaskOver) as raised:
        shop.world.run(shop.task.resolve(accept=True))
    assert raised.value.do == "accept"
    shop.deploy(partial(order, 120, 2))
    shop.answer()
    shop.world.run(shop.task.resolve(accept=True, by="ann"))
    shop.settle()
    assert any("accepted by ann" in line.text for line in shop.task.known.timeline)
    shop.deploy(partial(order, third, 3))
    shop.world.run(shop.task.answer(True, question="end"))
    shop.settle()
    assert (shop.task.state, shop.effects) == (state, [100])


@pytest.mark.parametrize(("amount", "effects"), [(100, [100, -100]), (120, [100])])
@pytest.mark.parametrize("has_timer", [False, True])
def test_a_clean_up_after_a_deploy_refunds_no_other_amount(
    shop: Shop, has_timer: bool, amount: int, effects: list[int]
) -> None:
    async def order(amount: int, build: int, ctx: TaskContext) -> None:
        await ctx.once("charge", shop.do, amount, time.time())
        try:
            await asyncio.wait_for(ctx.ask("go"), 3600 if has_timer else None)
        finally:
            await ctx.once("refund", shop.do, -amount)

    shop.start(partial(order, 100, 1))
    shop.deploy(partial(order, amount, 2))
    shop.world.run(shop.task.cancel())
    with pytest.raises(TaskCanceled):
        shop.result()
    assert shop.effects == effects


@pytest.mark.parametrize("is_held", [False, True])
def test_a_cancel_refunds_although_the_open_question_was_reworded(shop: Shop, is_held: bool) -> None:
    async def order(text: str, build: int, ctx: TaskContext) -> None:
        try:
            # With a timer, the task is replayed right after the deploy.
            await asyncio.wait_for(ctx.ask(text, name="go"), 3600 if is_held else None)
        finally:
            await ctx.once("refund", shop.do, -100)

    shop.start(partial(order, "Aprove?", 1))
    shop.deploy(partial(order, "Approve?", 2))
    assert ("it is held" in shop.task.reason) == is_held
    shop.world.run(shop.task.cancel())
    shop.settle()
    assert (shop.task.state, shop.effects) == ("canceled", [-100])


def test_the_reason_leads_to_the_fix_of_a_failed_once(shop: Shop) -> None:
    async def order(text: str, build: int, ctx: TaskContext) -> int:
        return await ctx.once("parse", int, text)

    shop.start(partial(order, "typo", 1))
    shop.deploy(partial(order, "7", 2))
    shop.world.run(shop.task.retry())
    shop.settle()
    assert f"resolve {shop.task.id} parse --run-again" in shop.task.reason
    shop.world.run(shop.task.resolve(accept=True))
    shop.settle()
    shop.world.run(shop.task.resolve("parse", run_again=True))
    assert shop.result() == 7


def test_an_argument_has_the_same_digest_by_position_and_by_keyword() -> None:
    def pay(person: str, amount: int) -> None: ...

    recorded = once_call(pay, ["ann", 5], {})
    assert once_call(pay, [], {"amount": 5, "person": "ann"}) == recorded
    assert once_call(partial(pay, amount=5), ["ann"], {}) == recorded
    assert once_call(pay, ["ann"], {"amount": 6}) != recorded


def test_a_loop_in_another_order_pays_no_person_twice(shop: Shop) -> None:
    async def order(ctx: TaskContext) -> None:
        for index, person in enumerate("abcd" if ctx.epoch == 1 else "cdab"):
            await ctx.once(f"pay-{index}", shop.do, person, time.time())
            if index == 1:
                await ctx.ask("go")

    shop.start(order)
    shop.deploy(order)
    shop.answer()
    assert shop.effects == ["a", "b"] and "'pay-2' would repeat the `once` 'pay-0'" in shop.task.reason


def test_a_once_that_handled_an_error_is_not_missed_after_the_fix(shop: Shop) -> None:
    async def order(divisor: int, ctx: TaskContext) -> None:
        try:
            await ctx.step("divide", lambda: 1 / divisor)
        except ZeroDivisionError:
            await ctx.once("alert", shop.do, "alert")
            raise
        await ctx.once("ship", shop.do, "ship")

    shop.start(partial(order, 0))
    shop.deploy(partial(order, 1))
    shop.world.run(shop.task.retry())
    shop.result()
    assert shop.effects == ["alert", "ship"]


def test_a_renamed_once_does_not_run_into_its_timeout(shop: Shop) -> None:
    async def order(name: str, ctx: TaskContext) -> None:
        try:
            await asyncio.wait_for(ctx.once(name, shop.do, 100), 3)
        except TimeoutError:
            await ctx.step("fallback", shop.do, "fallback")
        await ctx.ask("go")

    shop.start(partial(order, "charge"))
    shop.deploy(partial(order, "pay"))
    shop.answer()
    assert shop.effects == [100] and "skipped the `once` 'charge'" in shop.task.reason


def test_a_held_task_is_seldom_replayed_and_frees_its_lock(shop: Shop) -> None:
    async def order(name: str, ctx: TaskContext) -> None:
        async with shop.agent.node.lock("till", ttl=3600):
            await ctx.once(name, shop.do, 100)
            await ctx.ask("go")

    shop.start(partial(order, "charge"), has_voter=True)
    shop.deploy(partial(order, "pay"))
    shop.world.run_for(100)
    assert shop.world.run(shop.task.refresh()).starts <= 4 and "--accept" in shop.task.reason
    assert shop.world.run_in(shop.desk, shop.desk.node.lock("till").holder()) is None


def test_a_check_replays_locks_and_uses_no_node(shop: Shop) -> None:
    async def order(writes: bool, build: int, ctx: TaskContext) -> None:
        async with shop.agent.node.lock("till") as lease:
            await ctx.once("charge", shop.do, lease.token)
        await ctx.step("greet", shop.agent.node.publish, "news", "paid")
        if writes:
            shop.agent.node.counter("runs").increment()
        await ctx.ask("go")

    shop.start(partial(order, False, 1), has_voter=True)
    assert shop.task.question == "go"
    assert (shop.check(partial(order, False, 2)), shop.check(partial(order, True, 2))) == ("fits", "unknown")


@pytest.mark.parametrize("form", ["parameter", "required", "removed", "dataclass", "model", "list"])
def test_a_task_keeps_the_defaults_that_it_began_with(shop: Shop, form: str) -> None:
    def build(default: int) -> Any:
        item_class = make_dataclass("Item", [("name", str), ("count", int, field(default=default))])
        if form == "model":
            item_class = pydantic.create_model("Item", name=(str, ...), count=(int, default))

        async def ship(ctx: TaskContext, count: int) -> int:
            await ctx.ask("go")
            return count

        async def parameter(ctx: TaskContext, name: str, count: int = default, link: Any = shop) -> int:
            return await ship(ctx, count)

        async def required(ctx: TaskContext, name: str, count: int) -> int:
            return await ship(ctx, count)

        async def removed(ctx: TaskContext, name: str) -> int:
            return await ship(ctx, 1)

        async def single(ctx: TaskContext, item: item_class) -> int:
            return await ship(ctx, item.count)

        async def several(ctx: TaskContext, items: list[item_class]) -> int:
            return await ship(ctx, items[0].count)

        later = {} if default == 1 else {"required": required, "removed": removed}
        return {"dataclass": single, "model": single, "list": several, **later}.get(form, parameter)

    shop.start(build(1), [{"name": "tea"}] if form == "list" else {"name": "tea"})
    shop.deploy(build(6))
    shop.answer()
    assert shop.result() == 1


def test_times_and_ids_are_new_for_each_call_and_the_same_on_replay(shop: Shop) -> None:
    async def order(build: int, ctx: TaskContext) -> None:
        seen = [await ctx.uuid(), await ctx.now()]
        for index in range(ctx.restored or 0, 3):
            shop.effects.append((*seen, index, await ctx.uuid(), await ctx.now()))
            await ctx.once(f"pay-{index}", str, seen[0])
            if index == 1:
                await ctx.ask("go")
            await ctx.checkpoint(index + 1)

    shop.start(partial(order, 1))
    shop.deploy(partial(order, 2))
    shop.answer()
    first, second, replayed, third = shop.effects
    assert second == replayed and first[:2] == third[:2] and shop.task.state == "completed"
    assert len({first[0], first[3], second[3], third[3]}) == 4 and first[0].version == 4
    assert (third[4] - second[4]).total_seconds() > 8 and third[4].tzinfo is UTC


def test_a_retry_from_a_step_repeats_what_followed_it_except_a_once(shop: Shop) -> None:
    drafts = iter(["bad", "good"])

    async def order(ctx: TaskContext) -> str:
        await ctx.step("search", shop.do, "search")
        draft = await ctx.step("write", lambda: ctx.step("model", next, drafts))
        await asyncio.gather(ctx.once("charge", shop.do, "charge"), ctx.step("edit", shop.do, draft))
        await asyncio.sleep(1)
        await ctx.ask(draft, name="go")
        if draft == "bad":
            raise Fatal("unusable")
        return draft

    shop.start(order)
    with pytest.raises(TaskOver):
        shop.world.run(shop.task.retry(from_step="write"))
    shop.answer()
    for step, text in (("charge", "is a `once`"), ("wirte", "its last steps are 'search', 'model', 'write'")):
        with pytest.raises(UsageError, match=text):
            shop.world.run(shop.task.retry(from_step=step))
    shop.world.run(shop.task.retry(from_step="write"))
    shop.settle()
    assert shop.task.known.question.text == "good"
    shop.answer()
    assert (shop.result(), sorted(shop.effects)) == ("good", ["bad", "charge", "good", "search"])


@dataclass
class Parcel:
    code: str
    count: int


@pytest.mark.parametrize(
    ("words", "value"), [("1.50", "1.50"), ("17", 17), ("yes", True), ("code=12345 count=2", Parcel("12345", 2))]
)
def test_the_words_of_an_early_signal_get_its_type_in_every_run(shop: Shop, words: str, value: Any) -> None:
    async def order(ctx: TaskContext) -> None:
        await ctx.sleep(10)
        shop.effects.append(await ctx.receive("shipped", returns=type(value)))
        await ctx.ask("go")

    shop.start(order)
    given = Input(words.split())
    readings = (given.as_answer(Expected(), "").value, *given.other_readings())
    shop.world.run(signal_untyped(shop.task, "shipped", readings, "", None))
    shop.settle()
    shop.deploy(order)
    shop.answer()
    assert shop.effects == [value, value]


@pytest.mark.parametrize("kind", ["step", "once"])
def test_survives_warns_of_an_id_that_is_made_outside_of_steps(kind: str, recwarn: pytest.WarningsRecorder) -> None:
    @Agent("shop").task("order")
    async def order(ctx: TaskContext, is_recorded: bool) -> None:
        await getattr(ctx, kind)("reserve", str, await ctx.uuid() if is_recorded else uuid.uuid4())
        await ctx.sleep(1)

    survives(order, True, faults=["kill"])
    assert not [warning for warning in recwarn if warning.category is UserWarning]
    with pytest.warns(UserWarning, match=rf"{kind}\('reserve'\) other arguments"):
        survives(order, False, faults=["kill"])


@dataclass
class Basket:
    tags: set[str]
    count: int = 1


def test_digests_are_the_same_in_every_process_and_version() -> None:
    value = [Basket({*"abcdef"}), {2: None, "a": b"x"}, 0.1, 2**70, Decimal("1.50"), datetime(2026, 1, 1, tzinfo=UTC)]
    assert digest(value).hex() == "63ae4d8dbb01202c"
    assert digest(digests_of({"data": value})).hex() == "e33db1a62a91df6b"


def test_a_digest_has_all_data_and_nothing_else() -> None:
    decoded = values.decode(values.encode({"tags": ["a"]}), Basket)
    assert digest(decoded) == digest({"count": 1.0, "tags": ("a",)}) != digest(Basket({"a"}, 2))
    cycle: list[Any] = []
    cycle += [cycle, cycle]
    assert digest(cycle) == digest(pydantic.SecretStr("key")) == digest(iter("ab")) == OPAQUE
    wider = make_dataclass("Basket", ["tags", "count", "note"])({"a"}, 1, "")
    assert not differing(digests_of({"data": [decoded]}), digests_of({"data": [wider]}))
    assert differing(digests_of({"data": {"a": 1}}), digests_of({"data": {"a": 1, "b": 2}}))


@pytest.mark.parametrize("has_source", [True, False])
def test_a_fingerprint_covers_the_module(tmp_path: Any, has_source: bool) -> None:
    def fingerprint(price: int, file: str) -> bytes:
        source = f"PRICE = {price}\ndef order(): return PRICE"
        (tmp_path / file).write_text(source)
        module: dict[str, Any] = {}
        exec(compile(source, str(tmp_path / file) if has_source else "<string>", "exec"), module)
        return code_fingerprint(module["order"]).tree

    assert fingerprint(1, "a.py") == fingerprint(1, "b.py") != fingerprint(20, "a.py")


def test_a_once_that_runs_again_does_not_count_as_skipped_by_an_equal_one():
    paid = []

    async def pay(amount: int) -> None:
        await asyncio.sleep(2)
        paid.append(amount)

    async def order(ctx: TaskContext) -> None:
        await ctx.once("first", pay, 50)
        await ctx.once("second", pay, 50)

    with World(seed=1) as world:
        (worker,) = world.spawn(1)
        worker.node.add(Agent("shop")).task("order")(order)
        task = world.run(worker.node.submit("order"))
        world.run_for(1)
        worker.kill()
        worker.restart()
        worker.node.add(Agent("shop")).task("order")(order)
        world.run_for(10)

        task = worker.node.task(task.id)
        world.run(task.resolve("first", run_again=True))
        world.run_for(10)
        assert (paid, world.run(task.refresh()).state) == ([50, 50], "completed")
