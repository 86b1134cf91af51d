"""A value arrives as it was sent and is the same in each run, or it is refused."""

import dataclasses
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from enum import Enum, IntEnum
from functools import partial
from itertools import count
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import Field, Json, SecretStr
from typing_extensions import TypedDict

from gossamer import TaskContext, UnfitValue
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode

numbers = count(1)


def new_id() -> int:
    return next(numbers)


class Order(pydantic.BaseModel):
    n: int = 0
    id: int = Field(default_factory=new_id)


class Cents(Order):
    @pydantic.field_validator("n")
    @classmethod
    def in_cents(cls, n: int) -> int:
        return n * 100


class Secret(Order):
    token: SecretStr = Field(default_factory=lambda: SecretStr("the same"))


class Excluded(Order):
    note: str = Field("", exclude=True)


class WithJson(Order):
    data: Json[list[int]]


class Aliased(pydantic.BaseModel):
    order_id: int = Field(default_factory=new_id, alias="orderId")
    user_id: int = Field(alias="userId")


class Nested(pydantic.BaseModel):
    secret: Secret = Field(default_factory=Secret)
    cents: dict[int, Cents] = {}


class Constant(Cents):
    n: int = Field(default_factory=lambda: 5)


@dataclasses.dataclass(frozen=True)
class Frozen:
    id: int = dataclasses.field(default_factory=new_id)


class Row(msgspec.Struct, array_like=True):
    n: int
    id: int = msgspec.field(default_factory=new_id)


class Renamed(msgspec.Struct, rename="camel"):
    order_id: int = msgspec.field(default_factory=new_id)


@pytest.mark.parametrize(
    ("wanted", "given", "shown"),
    [
        (Cents, {"n": 1}, "n=100,"), (Secret, {"token": "t"}, "***"), (Secret, {}, "***"),
        (Excluded, {"note": "x"}, "note='x'"), (WithJson, {"data": "[1]"}, "data=[1]"),
        (Aliased, {"userId": 7}, "user_id=7"), (Nested, {"cents": {1: {"n": 2}}}, "n=200,"), (Constant, {}, "n=5,"),
        (frozenset[Frozen], [{}], "id="), (list[Row], [[1]], "n=1,"), (Renamed | None, {}, "order_id="),
    ],
)  # fmt: skip
def test_only_what_a_factory_made_is_added(wanted: Any, given: Any, shown: str) -> None:
    build = partial(values.decode, wanted=wanted)
    for raw in (values.with_defaults(values.encode(given), build), values.encode(given, wanted)):
        assert build(raw) == build(raw) and shown in repr(build(raw))
        assert values.with_defaults(raw, build) is raw


def test_a_new_value_that_cannot_be_stored_is_refused() -> None:
    class Token(pydantic.BaseModel):
        token: SecretStr = Field(default_factory=lambda: SecretStr(str(new_id())))

    with pytest.raises(values.ValueUnfit, match=r"differ.*`\$\[0\].token`"):
        values.encode([{}], list[Token])


def test_a_replay_has_the_ids_of_an_argument_and_an_answer(world: World) -> None:
    seen = []

    async def job(ctx: TaskContext, order: Secret) -> None:
        seen.append((order, await ctx.ask("Which?", returns=Cents)))
        await ctx.sleep(20.0)

    one = OneNode(world, job, {"token": "t"})
    world.run_for(1.0)
    world.run(one.task.answer({"n": 1}))
    world.run_for(1.0)
    one.restart()
    one.result()
    assert len(seen) == 2 and seen[0] == seen[1] and seen[0][1].n == 100


def test_a_replay_has_the_ids_of_a_child_and_of_a_step_whose_type_is_new(world: World) -> None:
    seen = []

    async def fetch():
        return {"n": 1}

    async def job(ctx: TaskContext, is_child: bool = False) -> Any:
        if is_child:
            return {"n": 1}
        child = await ctx.submit("job", {"is_child": True}, returns=Order)
        seen.append((await child, await ctx.step("fetch", fetch)))
        for _ in range(12):  # a task that only waits is replayed when it wakes
            await ctx.sleep(5.0)
        return None

    one = OneNode(world, job)
    for _ in range(2):
        world.run_for(12.0)
        fetch.__annotations__ = {"return": Order}
        one.restart()
    one.result()
    assert len(seen) == 3 and seen[0][0] == seen[1][0] and seen[1] == seen[2] and isinstance(seen[1][1], Order)


CALLS = {
    "step": lambda ctx: ctx.step("approve", bool, 1),
    "failed step": lambda ctx: ctx.once("approve", int, "x"),
    "question": lambda ctx: ctx.ask("approve"),
    "expired question": lambda ctx: ctx.ask("approve", timeout=0.1),
    "child": lambda ctx: ctx.submit("other", name="approve"),
}


@pytest.mark.parametrize(
    ("old", "new"), [(old, new) for old in CALLS for new in ("step", "question", "child") if new not in old]
)
def test_steps_questions_and_children_do_not_take_each_others_outcome(world: World, old: str, new: str) -> None:
    passed, kind = [], old

    async def job(ctx: TaskContext) -> None:
        with suppress(ValueError, TimeoutError):
            await CALLS[kind](ctx)
        passed.append(kind)
        await ctx.sleep(20.0)

    one = OneNode(world, job)
    world.run_for(1.0)
    if old == "question":
        world.run(one.task.answer(True))
    world.run_for(1.0)
    kind = new
    one.restart()
    with pytest.raises(TimeoutError, match=f"'approve' is recorded as a {old.split()[-1]}, and is a {new}"):
        world.run(one.task.result(timeout=30.0), 100.0)
    assert passed == [old]


def test_the_only_model_is_not_made_of_defaults_if_another_argument_is_beside_it() -> None:
    with pytest.raises(ArgumentsRefused, match="unknown field `note`"):
        parameters_of(x=Cat).read({"x": {"name": "a"}, "note": 1}, None)


def test_an_answer_that_would_change_is_refused_and_such_a_result_is_reported(world: World, caplog) -> None:
    async def job(ctx: TaskContext) -> Excluded:
        await ctx.ask("Which?", returns=Excluded)
        return Excluded(note="lost")

    one = OneNode(world, job)
    world.run_for(1.0)
    with pytest.raises(UnfitValue, match="the answer"):
        world.run(one.task.answer(Excluded(note="lost")))
    world.run(one.task.answer(Excluded()))
    one.result()
    assert "the result of the task 'job' does not match" in caplog.text


@dataclasses.dataclass
class Cat:
    name: str = ""


@dataclasses.dataclass
class Dog:
    name: str = ""


@dataclasses.dataclass
class File:
    content: bytes


class Keys(TypedDict):
    a: int


def parameters_of(**hints: Any) -> Parameters:
    def one(x): ...
    def two(x, y=0): ...

    function = two if "y" in hints else one
    function.__annotations__ = hints
    return Parameters(function)


def check(arguments: Any, **hints: Any) -> None:
    values.check_arguments(arguments, values.encode(arguments), parameters_of(**hints))


DAY = date(2026, 1, 2)
Low, High = IntEnum("Low", "A"), IntEnum("High", "B")


@pytest.mark.parametrize(
    ("wanted", "value"),
    [
        (bytes, "abcd"), (bytes | None, "abcd"), (list[bytes], ["abcd"]), (dict[str, bytes], {"a": "abcd"}),
        (File, File("abcd")), (str, bytearray(b"a")), (Low | High, High.B), (list[Low | High], [High.B]),
    ],
)  # fmt: skip
def test_a_result_that_would_come_back_changed_is_refused(wanted: Any, value: Any) -> None:
    with pytest.raises(values.ValueUnfit, match="come back"):
        values.encode(value, wanted)


def test_a_result_may_be_json_with_base64() -> None:
    assert values.decode(values.encode({"content": "YQ=="}, File), File) == File(b"a")


@pytest.mark.parametrize(
    ("wanted", "value"),
    [
        (Cat, {"nmae": "x"}), (Cat, Dog()), (Keys, {"a": 1, "b": 2}), (str | date, DAY), (bytes, "abcd"),
        (str, bytearray(b"a")), (File, {"content": "abcd"}),
    ],
)  # fmt: skip
def test_an_argument_that_would_arrive_changed_is_refused(wanted: Any, value: Any) -> None:
    for call in (
        partial(check, value, x=wanted),
        partial(check, {"x": value}, x=wanted),
        partial(check, {"x": value}, x=wanted, y=Any),
        partial(check, [value], x=list[wanted]),
        partial(check, {"x": {"key": value}}, x=dict[str, wanted] | None),
    ):
        with pytest.raises(values.ValueUnfit, match="would"):
            call()


@pytest.mark.parametrize(
    ("wanted", "value"),
    [
        (Cat, {}), (Cat, Cat("x")), (Cents, {"n": 1}), (date, "2026-01-02"), (float, 1), (bytes, bytearray(b"a")),
        (Any, bytearray(b"a")), (Any, Cat()), (Any, DAY), (list[int], (1, 2)), (set[date], {DAY}), (int | None, None),
    ],
)  # fmt: skip
def test_an_argument_may_take_the_type_of_its_annotation(wanted: Any, value: Any) -> None:
    check({"x": value}, x=wanted)
    check({"x": value, "y": "text"}, x=wanted, y=str | date)


@pytest.mark.parametrize(
    ("wanted", "value", "text"),
    [
        (int | None, None, "write {'x': None}"),
        (Cat | Dog, Dog(), "fits both `Cat` and `Dog`"),
        (Cat | None, Cat(), "by name"),
    ],
)
def test_a_value_that_was_read_as_all_arguments_gets_a_remedy(wanted: Any, value: Any, text: str) -> None:
    with pytest.raises(ArgumentsRefused, match=text):
        check(value, x=wanted)


class Size(Enum):
    SMALL = "small"


class Box(pydantic.BaseModel):
    content: Any


@pytest.mark.parametrize("key", [UUID(int=1), DAY, Size.SMALL, (1, DAY)])
@pytest.mark.parametrize("wrap", [lambda it: it, lambda it: [{"a": (it,)}], Cat, lambda it: Box(content=it)])
def test_keys_that_would_become_one_are_refused(key: Any, wrap: Any) -> None:
    (stored,) = values.decode(values.encode({key: 1}))
    values.encode(wrap({key: 1, "other": 2}))
    with pytest.raises(values.ValueUnfit, match="one key"):
        values.encode(wrap({key: 1, stored: 2}))


@pytest.mark.parametrize(
    "wrap",
    [lambda it: it, lambda it: [{"a": (it,)}], lambda it: {it}, lambda it: {it: 1}, Cat, lambda it: Box(content=it)],
)
def test_a_time_keeps_its_offset_or_is_refused(wrap: Any) -> None:
    berlin, odd = ZoneInfo("Europe/Berlin"), timezone(timedelta(seconds=20))
    for kept in (time(9), time(9, tzinfo=ZoneInfo("UTC")), datetime(2026, 7, 1, tzinfo=berlin)):
        values.encode(wrap(kept))
        back = values.decode(values.encode(kept), type(kept))
        assert (back, back.utcoffset()) == (kept, kept.utcoffset())
    for lost in (time(9, tzinfo=berlin), time(9, tzinfo=odd), datetime(1890, 1, 1, tzinfo=berlin)):
        with pytest.raises(values.ValueUnfit, match=r"its zone|whole minutes"):
            values.encode(wrap(lost))


@pytest.mark.parametrize("define", [dataclasses.make_dataclass, msgspec.defstruct])
def test_the_schema_of_an_answer_has_the_defaults(define: Any) -> None:
    fields = [("a", int), ("b", bool, False), ("c", Size, Size.SMALL), ("d", float, float("nan")), ("e", int, 1 << 70)]
    properties = values.answer_schema(define("Form", fields))["properties"]
    assert {name: each["default"] for name, each in properties.items() if "default" in each} == {
        "b": False,
        "c": "small",
    }


@pydantic.dataclasses.dataclass
class Payment:
    amount: int = Field(gt=0, le=10)
    id: int = Field(default_factory=new_id)
    is_dry: bool = Field(False, alias="isDry")


@pytest.mark.parametrize("wrap", [lambda it: it, lambda it: list[it] if isinstance(it, type) else [it]])
def test_a_dataclass_of_pydantic_is_validated(wrap: Any) -> None:
    for wrong in ({}, {"amount": 11}):
        with pytest.raises(values.ValueUnfit, match="amount"):
            values.decode(values.encode(wrap(wrong)), wrap(Payment))
    made = Payment(amount=1, id=7, isDry=True)
    assert values.decode(values.encode(wrap(made), wrap(Payment)), wrap(Payment)) == wrap(made)
    assert values.decode(values.encode(wrap({"amount": 1, "id": 7, "isDry": True})), wrap(Payment)) == wrap(made)
    raw = values.encode(wrap({"amount": 1}), wrap(Payment))
    assert values.decode(raw, wrap(Payment)) == values.decode(raw, wrap(Payment))
