"""A value of a task comes back as its annotation says, or is refused with the name of the field."""

from __future__ import annotations

import functools
import gc
import itertools
import math
import os
import weakref
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from ipaddress import IPv4Address
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Protocol,
    Self,
    TypedDict,
    TypeVar,
)
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Meta

from gossamer.crdt.typed.converter import schema_of
from gossamer.crdt.typed.packing import DEPTH_MAX
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.tasks.journal.values import (
    ValueUnfit,
    answer_schema,
    check_answer,
    decode,
    encode,
    fingerprint,
    result_type,
)

T = TypeVar("T")
UserId = NewType("UserId", int)


@dataclass(frozen=True)
class Payment:
    cents: int


@dataclass(frozen=True)
class Declined(Payment):
    reason: str


@dataclass(frozen=True)
class Refund(Payment):
    pass


@dataclass
class Options:
    language: str = "en"
    copies: int = 1


@dataclass
class Add:
    left: Add | Multiply | int
    right: int
    op: Literal["+"] = "+"


@dataclass
class Multiply:
    left: Add | Multiply | int
    right: int
    op: Literal["*"] = "*"


@dataclass
class Tree:
    children: list[Tree]


@dataclass
class Box(Generic[T]):  # noqa: UP046 - users also write this form
    item: T
    note: object = None
    tags: list[str] = field(default_factory=list)


class Cat(msgspec.Struct, tag=True, rename="camel"):
    full_name: str


class Dog(msgspec.Struct, tag=True):
    paid: Payment | Options | None = None


class Bird(msgspec.Struct, tag=True):
    wings: int = 2


class Row(msgspec.Struct, array_like=True, tag="row"):
    paid: Payment | Options
    count: int = 0


class Point(NamedTuple):
    x: int
    y: Path | int = 0


class Page(TypedDict):
    number: int
    paid: NotRequired[Payment | Options]


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Size(Enum):
    SMALL = (1, 2)
    LARGE = 2.5


class Right(Flag):
    READ = 1
    WRITE = 2


class Sized(Protocol):
    def size(self) -> int: ...


class Opaque:
    pass


def nested(depth: int, wrap=lambda inner: [inner]) -> Any:
    return functools.reduce(lambda inner, _: wrap(inner), range(depth), 1)


def fits(check, *arguments: Any) -> bool:
    try:
        check(*arguments)
    except ValueUnfit:
        return False
    return True


integers = st.integers(-(2**63), 2**64 - 1)
scalars = st.none() | st.booleans() | integers | st.floats() | st.text(max_size=8) | st.binary(max_size=8)
keys = st.recursive(scalars.filter(lambda each: each == each), lambda inner: st.tuples(inner, inner), max_leaves=3)
plain_values = st.recursive(scalars, lambda inner: st.lists(inner) | st.dictionaries(keys, inner), max_leaves=15)
payments = st.builds(Payment, integers)
options = st.builds(Options, st.text(max_size=3), integers)
LEAVES = [
    (int, integers),
    (UserId, integers),
    (bool, st.booleans()),
    (float, st.floats(allow_nan=False)),
    (str, st.text(max_size=5)),
    (bytes, st.binary(max_size=5)),
    (datetime, st.datetimes(timezones=st.none() | st.just(UTC))),
    (date, st.dates()),
    (time, st.times()),
    (timedelta, st.timedeltas()),
    (UUID, st.uuids()),
    (Decimal, st.decimals(allow_nan=False)),
    (Path, st.just(Path("a/b.pdf"))),
    (IPv4Address, st.ip_addresses(v=4)),
    (Color, st.sampled_from(Color)),
    (Size, st.sampled_from(Size)),
    (Right, st.just(Right.READ | Right.WRITE)),
    (Literal["yes", 1], st.sampled_from(["yes", 1])),
    (Annotated[int, Meta(ge=0, le=100)], st.integers(0, 100)),
    (Annotated[float, Meta(gt=0)], st.floats(1, 2)),
    (Annotated[bytes, Meta(max_length=4)], st.binary(max_size=4)),
    (Annotated[datetime, Meta(tz=True)], st.datetimes(timezones=st.just(UTC))),
    (Annotated[str, Meta(pattern="^a")], st.just("ab")),
    (Payment, payments),
    (Options, options),
    (Payment | Declined | Options, payments | options | st.builds(Declined, integers, st.text(max_size=3))),
    (Cat | Dog, st.builds(Cat, st.text(max_size=3)) | st.builds(Dog, st.none() | payments | options)),
    (Cat | Bird, st.builds(Cat, st.text(max_size=3)) | st.builds(Bird, integers)),
    (Row, st.builds(Row, payments | options, integers)),
    (Point, st.builds(Point, integers, integers | st.just(Path("a")))),
    (Page, st.fixed_dictionaries({"number": integers}, optional={"paid": payments})),
    (Add | Multiply, st.just(Add(Multiply(Add(1, 2), 3), 4))),
    (Tree, st.just(Tree([Tree([])]))),
]


def containers(inner: tuple[Any, st.SearchStrategy[Any]]) -> st.SearchStrategy[tuple[Any, st.SearchStrategy[Any]]]:
    wanted, values = inner
    holder = make_dataclass("Holder", [("held", wanted)])
    return st.sampled_from(
        [
            (list[wanted], st.lists(values, max_size=2)),
            (tuple[wanted, int], st.tuples(values, integers)),
            (dict[str, wanted], st.dictionaries(st.text(max_size=2), values, max_size=2)),
            (dict[int, wanted], st.dictionaries(integers, values, max_size=2)),
            (dict[tuple[int, date], wanted], st.dictionaries(st.tuples(integers, st.dates()), values, max_size=2)),
            (wanted | None, st.none() | values),
            (holder, st.builds(holder, values)),
            (Box[wanted], st.builds(Box, values, st.none())),
        ]
    )


types = st.recursive(st.sampled_from(LEAVES), lambda inner: inner.flatmap(containers), max_leaves=3)


# -- encode and decode -----------------------------------------------------------------------------------------------


@given(plain_values)
def test_plain_values_come_back_and_keep_their_stored_form(value: Any) -> None:
    raw = encode(value)
    assert raw == msgspec.msgpack.encode(value)
    assert repr(decode(raw)) == repr(value)


@given(types, st.data())
def test_a_value_comes_back_as_its_type(typed, data) -> None:
    wanted, values = typed
    value = data.draw(values)
    raw = encode(value, wanted)
    assert decode(raw, wanted) == value
    assert raw == msgspec.msgpack.encode(plain(value))


class Raises:
    @property
    def model_dump(self) -> Any:
        raise KeyError("no")


unfit = st.sampled_from([2**70, -(2**63) - 1, "\udcff", object(), Raises(), msgspec.msgpack.Ext(1, b""), 1j, Payment])
anything = st.recursive(
    scalars | unfit | payments | st.dates(),
    lambda inner: (
        st.lists(inner) | st.dictionaries(keys | payments | st.frozensets(integers), inner) | st.builds(Box, inner)
    ),
    max_leaves=6,
)


@given(anything, st.just((Any, None)) | types)
def test_any_value_is_refused_or_can_be_read(value: Any, typed) -> None:
    if fits(encode, value, typed[0]):
        decode(encode(value), typed[0])
        fingerprint(value)


@given(st.binary(), types)
def test_any_bytes_are_read_or_refused(raw: bytes, typed) -> None:
    fits(decode, raw, typed[0])


def cycle() -> list[Any]:
    value: list[Any] = [1]
    value.append({"again": value})
    return value


@pytest.mark.parametrize(
    "value, text",
    [
        ({"n": [1, 2**70]}, r"64 bits - at `\$\.n\[1\]`; store it as a str"),
        (Box(os.fsdecode(b"\xff")), r"surrogate - at `\$\.item`"),
        ({"\udcff": 1}, "surrogate"),
        ({2025: Opaque()}, r"`Opaque` is not supported.* - at `\$\[2025\]`"),
        ({"by": {Payment(1): 2}}, r"a key is a dataclass.*`\$\.by`"),
        ([Raises()], r"KeyError.*`\$\[0\]`"),
        (cycle(), r"contains itself - at `\$\[1\]\.again`"),
        (nested(DEPTH_MAX + 1), "levels deep"),
        (nested(5000), "levels deep"),
        ({nested(DEPTH_MAX, lambda inner: (inner,)): 1}, "levels deep"),
    ],
    ids=itertools.count(),
)
def test_a_refusal_names_the_field_and_the_remedy(value: Any, text: str) -> None:
    with pytest.raises(ValueUnfit, match=text) as refused:
        encode(value)
    encode(str(refused.value))


@pytest.mark.parametrize("wrap", [lambda inner: [inner], lambda inner: {"a": inner}])
def test_the_deepest_value_is_read_inside_a_record_by_a_deep_caller(wrap) -> None:
    value = nested(DEPTH_MAX, wrap)
    record = msgspec.msgpack.encode([[[msgspec.Raw(encode(value))]]])

    def read(frames: int) -> Any:
        return (
            read(frames - 1)
            if frames
            else decode(msgspec.msgpack.decode(record, type=list[list[list[msgspec.Raw]]])[0][0][0])
        )

    assert read(700) == value


@pytest.mark.parametrize(
    "value, wanted, back",
    [
        (3, float, 3.0),
        (None, None, None),
        ((1, 2), list, [1, 2]),
        ((1, 2), Sequence[int], [1, 2]),
        ([1, 1], set[int], {1}),
        ({"cents": 1}, Payment, Payment(1)),
        (Payment(1), dict, {"cents": 1}),
        (Payment(1), Mapping[str, Any], {"cents": 1}),
        (Color.RED, str, "red"),
        ("2026-01-01", date, date(2026, 1, 1)),
        ("2026-01-01", date | str, "2026-01-01"),
        ({"cents": 1}, Payment | dict[str, int], {"cents": 1}),
        (Counter("aa"), Counter[str], Counter("aa")),
        (OrderedDict(a=Payment(1)), OrderedDict[str, Payment], OrderedDict(a=Payment(1))),
        ([Payment(1)], Iterable[Payment], [Payment(1)]),
        ("ab", Iterable[str], "ab"),
        ({Payment(1), Declined(2, "x")}, set[Payment | Declined], {Payment(1), Declined(2, "x")}),
        (Payment(1), TypeVar("P", bound=Payment), Payment(1)),
        (Payment(1), Payment | Opaque, Payment(1)),
        (Box((1, date(2026, 1, 1))), Box, Box([1, "2026-01-01"])),
        (Path("a"), Any, "a"),
        *(([(1,)], each, [[1]]) for each in (object, T, Sized, Opaque, "Missing", list[object], list[Sized])),
    ],
)
def test_what_comes_back(value: Any, wanted: Any, back: Any) -> None:
    found = decode(encode(value, wanted), wanted)
    assert found == back and type(found) is type(back)


@dataclass
class Doubles:
    count: int

    def __post_init__(self) -> None:
        self.count *= 2


@pytest.mark.parametrize(
    "value, wanted, text",
    [
        (Declined(1, "no funds"), Payment, "`Declined` would come back as `Payment`"),
        (Refund(1), Payment, "`Refund` would come back as `Payment`"),
        ({"a": [Box(Refund(1))]}, dict[str, list[Box[Payment]]], r"`Refund`.*`\$\['a'\]\[0\]\.item`"),
        ({Refund(1)}, set[Payment], "`Refund`"),
        (Point(1, 2), Annotated[list[int], Meta(max_length=1)], "length"),
        ({"cents": 1, "reason": "x"}, Payment, "`reason` would be lost"),
        ({"number": 1, "extra": 2}, Page, "`extra` would be lost"),
        (Refund(1), Payment | Refund, "fits both `Payment` and `Refund`"),
        (date(2026, 1, 1), date | str, "`date` would come back as `str`"),
        (Payment(1), Payment | dict[str, int], "`Payment` would come back as `dict`"),
        (Doubles(1), Doubles, r"another value - at `\$\.count`"),
        ([{"cents": "1"}], list[Payment | Options | None], r"`cents` would be lost"),
        ([{"cents": "1"}], list[Payment | Declined | None], r"Expected `int`, got `str` - at `\$\[0\]\.cents`"),
        (None, str, "does not fit `str`"),
    ],
)
def test_nothing_is_lost_in_silence(value: Any, wanted: Any, text: str) -> None:
    with pytest.raises(ValueUnfit, match=text):
        encode(value, wanted)


def test_nan_is_no_loss() -> None:
    assert math.isnan(decode(encode(Box(math.nan), Box[float]), Box[float]).item)


def test_a_class_may_lose_a_field_but_not_gain_a_required_one() -> None:
    assert decode(encode(Declined(1, "x")), Payment) == Payment(1)
    with pytest.raises(ValueUnfit, match="`reason`"):
        decode(encode(Payment(1)), Declined)


def test_each_decode_gives_a_new_object() -> None:
    raw = encode({"files": ["a"]})
    decode(raw)["files"].clear()
    assert decode(raw) == {"files": ["a"]}


def test_a_local_class_with_undefined_names_comes_back() -> None:
    @dataclass
    class Local:
        paid: Payment
        next: Local | None
        other: list[Missing]  # noqa: F821

    value = Local(Payment(1), Local(Payment(2), None, []), [1])
    assert decode(encode(value, Local), Local) == value


def test_a_recursive_union_takes_no_exponential_time() -> None:
    value = nested(60, lambda inner: Add(inner, 1))
    assert decode(encode(value, Add | Multiply), Add | Multiply) == value
    check_answer(answer_schema(Add | Multiply), plain(value))
    assert not fits(check_answer, answer_schema(Add | Multiply), plain(nested(60, lambda inner: Add(inner, "x"))))


def test_an_answer_that_fits_two_members_of_a_union_is_refused() -> None:
    with pytest.raises(ValueUnfit, match="several members"):
        check_answer(answer_schema(Add | Multiply), {"left": 1, "right": 2})


type Many[T] = T | list[Many[T]]


def test_type_aliases_may_be_generic_and_recursive() -> None:
    wanted, value = Many[Payment], [Payment(1), [[Payment(2)]]]
    assert decode(encode(value, wanted), wanted) == value
    check_answer(answer_schema(wanted), plain(value))
    assert not fits(check_answer, answer_schema(wanted), [[["x"]]])


# -- result types ----------------------------------------------------------------------------------------------------


def pay(cents: int, other: Missing = None) -> Payment: ...  # noqa: F821
def later() -> Awaitable[list[Payment]]: ...
def coroutine() -> Coroutine[Any, Any, Payment]: ...
def either() -> Payment | Awaitable[Payment]: ...
def quoted() -> list["Payment"]: ...  # noqa: UP037
def undefined() -> missing.Thing: ...  # noqa: F821


class Till:
    async def __call__(self) -> Payment: ...
    def total(self) -> int: ...
    def others(self) -> dict[str, list[Self] | None]: ...
    @classmethod
    async def find(cls) -> Self | None: ...


@pytest.mark.parametrize(
    "function, wanted",
    [
        (pay, Payment),
        (functools.partial(functools.partial(pay), 1), Payment),
        (functools.wraps(pay)(functools.partial(print, pay)), Payment),  # a method of a blocking node
        (functools.cache(pay), Payment),
        (functools.wraps(pay)(lambda: None), Payment),
        (later, list[Payment]),
        (coroutine, Payment),
        (either, Payment),
        (quoted, list[Payment]),
        (Till(), Payment),
        (Till().total, int),
        (Till().others, dict[str, list[Till] | None]),
        (Till.find, Till | None),
        (Payment, Payment),
        (lambda: 1, Any),
        (len, Any),
        ("".join, Any),
    ],
)
def test_the_result_type_of_any_callable(function, wanted: Any) -> None:
    assert result_type(function) == wanted


def test_an_undefined_result_type_checks_nothing() -> None:
    assert decode(encode([1], result_type(undefined)), result_type(undefined)) == [1]


def test_the_result_type_keeps_no_closure() -> None:
    def closure(held: Opaque):
        def step() -> list[Payment]:
            return [held]

        return step

    held = Opaque()
    reference = weakref.ref(held)
    assert result_type(closure(held)) == list[Payment]
    del held
    gc.collect()
    assert reference() is None


# -- fingerprints ----------------------------------------------------------------------------------------------------


def reordered(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: reordered(each) for key, each in reversed(value.items())}
    return [reordered(each) for each in value] if isinstance(value, list) else value


@given(plain_values)
def test_the_order_of_keys_does_not_change_a_fingerprint(value: Any) -> None:
    assert fingerprint(value) == fingerprint(reordered(value)) and len(fingerprint(value)) == 16


@given(plain_values, plain_values)
def test_different_values_have_different_fingerprints(one: Any, other: Any) -> None:
    if one != other and "nan" not in repr(one):
        assert fingerprint([one]) != fingerprint([other])


@given(types, st.data())
def test_a_value_has_the_fingerprint_of_its_stored_form(typed, data) -> None:
    value = data.draw(typed[1])
    assert fingerprint(value) == fingerprint(decode(encode(value)))


def test_fingerprints_of_equal_and_different_arguments() -> None:
    assert list({0, 8}) != list({8, 0})
    assert fingerprint(Box({0, 8})) == fingerprint(Box({8, 0}))
    assert fingerprint(None) == fingerprint({})
    assert fingerprint({"n": 1}) == fingerprint({"n": 1.0})
    different = [1, True, "1", b"1", [1], [[1]], [1, 2], [2, 1], {1: 2}, {"a": None}, {"a": {}}, [], None]
    assert len(set(map(fingerprint, different))) == len(different)


# -- answers ---------------------------------------------------------------------------------------------------------


def spoiled(value: Any, data) -> Any:
    """``value`` with one part replaced, added or removed."""
    if not isinstance(value, list | dict) or not value or data.draw(st.integers(0, 4)) == 0:
        return data.draw(scalars | st.sampled_from([1.0, "no", "YQ==", "2026-01-01", "2026-01-01T00:00:00", [], {}]))
    value = value.copy()
    key = data.draw(st.sampled_from(list(value) if isinstance(value, dict) else range(len(value))))
    match data.draw(st.sampled_from(["replace", "replace", "remove", "move"])):
        case "replace":
            value[key] = spoiled(value[key], data)
        case "move" if isinstance(value, dict):
            value[data.draw(keys)] = value.pop(key)
        case _:
            del value[key]
    return value


def is_readable(answer: Any, wanted: Any) -> bool:
    try:
        encode(answer, wanted)
    except ValueUnfit as unfit:
        # A program must not pass text for bytes, but an answer in JSON has no other way.
        return "by way of base64" in str(unfit) and fits(decode, encode(answer), wanted)
    return True


@given(types, st.data())
def test_an_answer_is_accepted_if_and_only_if_the_task_can_read_it(typed, data) -> None:
    wanted, values = typed
    schema, value = decode(encode(answer_schema(wanted))), decode(encode(data.draw(values)))
    check_answer(schema, value)
    value = spoiled(value, data)
    assert fits(check_answer, schema, value) == is_readable(value, wanted)


def test_an_answer_may_give_bytes_in_base64() -> None:
    wanted = Annotated[bytes, Meta(max_length=4)]
    for text, expected in (("0000", True), ("MTIzNDU=", False)):
        assert fits(check_answer, answer_schema(wanted), text) == is_readable(text, wanted) == expected


@pytest.mark.parametrize("schema_for", [answer_schema, msgspec.json.schema, schema_of])
@pytest.mark.parametrize(
    "wanted, right, wrong",
    [
        (bool | None, None, "no"),
        (int, 1, True),
        (int, 1, 1.0),
        (Literal["yes", "no"], "no", "yse"),
        (Literal[1], 1, True),
        (Color, "red", "green"),
        (list[int], (1,), ["a"]),
        (Annotated[int, Meta(le=100)], 100, 5000),
        (Options, {}, {"langauge": "fr"}),
        (list[Options], [{"copies": 2}], [{"copys": 2}]),
        (Tree, {"children": [{"children": []}]}, {"children": [{"children": [1]}]}),
        (bytes, b"\xff", "no"),
        (date, "2026-02-28", "2026-02-30"),
    ],
)
def test_answers_are_checked(schema_for, wanted: Any, right: Any, wrong: Any) -> None:
    check_answer(schema_for(wanted), right)
    assert not fits(check_answer, schema_for(wanted), wrong)


def test_a_wrong_answer_names_the_field() -> None:
    with pytest.raises(ValueUnfit, match=r"'two'.*'integer'.*`\$\[0\]\.copies`"):
        check_answer(answer_schema(list[Options]), [{"copies": "two"}])
    with pytest.raises(ValueUnfit, match=r"'copys'.*\['language', 'copies'\]"):
        check_answer(answer_schema(Options | None), {"copys": 2})


def test_a_recursive_schema_of_the_last_release_is_checked() -> None:
    children = {"type": "array", "items": {"$ref": "#/$defs/Tree"}}
    stored = {"title": "Tree", "type": "object", "properties": {"children": children}, "required": ["children"]}
    check_answer(stored, {"children": [{"children": []}]})
    assert not fits(check_answer, stored, {"children": [{"children": 1}]})


@given(types)
def test_a_schema_keeps_its_type_at_the_top(typed) -> None:
    if "type" in (published := schema_of(typed[0])):
        assert answer_schema(typed[0])["type"] == published["type"]


def test_a_type_without_a_schema_is_refused() -> None:
    with pytest.raises(ValueUnfit, match="Opaque"):
        answer_schema(list[Opaque])


def test_a_reference_to_another_document_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "other.json").write_text('{"type": "string"}')
    check_answer({"$ref": (tmp_path / "other.json").as_uri()}, 1)
