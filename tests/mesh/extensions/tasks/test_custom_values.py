"""Registered types and numpy's come back as their annotation names them, wherever a value can stand."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, TaskContext, register_type
from gossamer.crdt.typed.converter import forget_converters, schema_of
from gossamer.crdt.typed.custom import REGISTERED
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters
from gossamer.mesh.extensions.blobs.blobs import BlobRef
from gossamer.mesh.extensions.tasks.journal.values import (
    ValueUnfit,
    answer_schema,
    check_answer,
    decode,
    encode,
    fingerprint,
)
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import start


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Money) and other.cents == self.cents

    def stored(self) -> dict[str, int]:
        return {"cents": self.cents}


@dataclass
class Bill:
    total: Money
    shares: dict[str, list[Fraction]]
    file: Path
    tip: Money | None = None


BILL = Bill(Money(300), {"anna": [Fraction(1, 3)]}, Path("bills/1"), Money(5))


@pytest.fixture(autouse=True)
def registered() -> Iterator[None]:
    register_type(Fraction, str, Fraction)
    register_type(Money, Money.stored, lambda stored: Money(stored["cents"]))
    yield
    REGISTERED.clear()
    forget_converters()


@pytest.mark.parametrize(
    ("value", "wanted"),
    [
        (Fraction(1, 3), Fraction),
        (BILL, Bill),
        ({Fraction(1, 2): (Money(1), 2)}, dict[Fraction, tuple[Money, int]]),
        ([Money(1), Fraction(2, 3), None, 4], list[Money | Fraction | int | None]),
    ],
)
def test_a_registered_type_comes_back_and_fits_its_schema(value: Any, wanted: Any) -> None:
    assert decode(encode(value, wanted), wanted) == value
    check_answer(answer_schema(wanted), value)
    with pytest.raises(ValueUnfit):
        check_answer(answer_schema(wanted), 1.5)


def test_the_schema_is_that_of_the_encoded_value_unless_one_is_given() -> None:
    assert schema_of(list[Fraction]) == {"type": "array", "items": {"type": "string"}}
    register_type(Fraction, str, Fraction, schema={"type": "string", "pattern": "/"})
    assert schema_of(list[Fraction])["items"] == {"type": "string", "pattern": "/"}


def test_what_decode_refuses_is_named_with_its_field() -> None:
    with pytest.raises(ValueUnfit, match=r"ZeroDivisionError.*\$\.shares\['anna'\]\[0\]"):
        decode(encode({"total": Money(1), "shares": {"anna": ["1/0"]}, "file": "x"}), Bill)
    with pytest.raises(ValueUnfit, match=r"`Fraction`.*back.*`str`"):
        encode(Fraction(1, 3), Fraction | str)


@pytest.mark.parametrize("cls", [Bill, int, Path, dict, type("Items", (list,), {})])
def test_a_class_with_a_stored_form_cannot_be_registered(cls: type) -> None:
    with pytest.raises(TypeError, match="stored form"):
        register_type(cls, repr, cls)


def test_an_only_parameter_is_taken_alone_and_by_name() -> None:
    def pay(amount: Money) -> None: ...

    for given in (Money(3), {"amount": Money(3)}):
        assert Parameters(pay).read(decode(encode(given)), None) == {"amount": Money(3)}


def test_they_pass_through_tasks_steps_and_calls(world: World) -> None:
    def define(agent: Agent) -> None:
        async def double(bill: Bill) -> Money:
            return Money(2 * bill.total.cents)

        @agent.task("pay")
        async def pay(ctx: TaskContext, bill: Bill) -> Fraction:
            return (await ctx.step("double", double, bill)).cents * bill.shares["anna"][0]

        agent.capability("double")(double)

    a, _ = start(world, 2, define, workers=["n2"])
    for arguments in (BILL, {"bill": BILL}, vars(BILL)):
        assert world.run(world.run_in(a, a.node.submit("pay", arguments)).result()) == "200"
        assert world.run_in(a, a.node.call("double", arguments)) == {"cents": 600}


def test_an_array_keeps_its_dtype_and_shape() -> None:
    numpy = pytest.importorskip("numpy")
    holder = make_dataclass("Holder", [("items", list[numpy.ndarray | list[float] | None])])
    for dtype in ("?", "u1", ">i4", "f2", "f8", "c16", "U3", "S2", "M8[s]", "m8[ms]"):
        whole = numpy.arange(12).astype(dtype).reshape(3, 4)
        for array in (whole, whole.T, whole[::2, 1], whole[:0], whole[1, 1, ...]):
            (back,) = decode(encode(holder([array]), holder), holder).items
            assert (back.dtype, back.shape, back.tolist()) == (array.dtype, array.shape, array.tolist())
            assert back.flags.writeable
    assert fingerprint(numpy.zeros(2)) == fingerprint(numpy.zeros(2)) != fingerprint(numpy.zeros((2, 1)))


def test_a_list_becomes_an_array_and_objects_are_refused() -> None:
    numpy, typing = pytest.importorskip("numpy"), pytest.importorskip("numpy.typing")
    assert decode(encode([[1, 2]]), typing.NDArray[numpy.float32]).dtype == numpy.float32
    with pytest.raises(ValueUnfit, match=r"tolist.*\$\.vector"):
        encode({"vector": numpy.array([object()])})
    for wrong in ({"dtype": "O", "shape": [1], "data": bytes(8)}, {"dtype": "f8", "shape": [2], "data": b""}, [{}]):
        with pytest.raises(ValueUnfit):
            decode(encode(wrong), numpy.ndarray)


def test_a_numpy_scalar_has_the_type_of_its_annotation() -> None:
    numpy = pytest.importorskip("numpy")
    for value in (numpy.float32(1.5), numpy.float64(2), numpy.uint8(3), numpy.bool_(True), numpy.str_("a")):
        back = decode(encode(value, type(value)), type(value))
        assert (type(back), back) == (type(value), value) and schema_of(type(value))
        assert type(decode(encode(value))) is type(value.item())
    assert decode(encode(1.5), numpy.floating) == 1.5
    for value, wanted in ((numpy.datetime64(1, "ns"), Any), (numpy.timedelta64(1, "ns"), Any), (1.5, numpy.int8)):
        with pytest.raises(ValueUnfit):
            encode(value, wanted)


def test_arrays_pass_through_tasks_steps_and_calls(world: World) -> None:
    numpy = pytest.importorskip("numpy")

    async def flip(matrix):
        return matrix.T

    async def job(ctx, matrix):
        return (await ctx.step("flip", flip, matrix)) * 2

    flip.__annotations__ = {"matrix": numpy.ndarray, "return": numpy.ndarray}
    job.__annotations__ = {"ctx": TaskContext, **flip.__annotations__}
    a, _ = start(world, 2, lambda agent: (agent.capability("flip")(flip), agent.task("job")(job)), workers=["n2"])
    matrix = numpy.ones((2, 3), "i2")
    called = world.run_in(a, a.node.call("flip", {"matrix": matrix}))
    result = world.run(world.run_in(a, a.node.submit("job", matrix)).result())
    for plain, item in ((called, 1), (result, 2)):
        back = decode(encode(plain), numpy.ndarray)
        assert (back.dtype, back.tolist()) == (matrix.dtype, [[item] * 2] * 3)


class Euro(Money):
    def __hash__(self) -> int:
        return self.cents


def test_a_subclass_never_comes_back_as_its_base() -> None:
    with pytest.raises(ValueUnfit, match=r"`Euro`.*back.*`Money`"):
        encode({"argument": Euro(1)})
    register_type(Euro, Money.stored, lambda stored: Euro(stored["cents"]))
    for value, wanted in (
        (Euro(1), Money), (Euro(1), Money | None), ([Euro(1)], list[Money]),
        ({"a": (Euro(1),)}, dict[str, tuple[Money]]), (Bill(Euro(1), {}, Path()), Bill),
    ):  # fmt: skip
        with pytest.raises(ValueUnfit, match=r"`Euro`.*back.*`Money`"):
            encode(value, wanted)
    assert type(decode(encode(Euro(1), Euro), Euro)) is Euro


def test_a_subclass_that_decode_restores_is_kept() -> None:
    register_type(Money, lambda each: isinstance(each, Euro), lambda is_euro: (Euro if is_euro else Money)(0))
    assert [*map(type, decode(encode([Euro(0), Money(0)], list[Money]), list[Money]))] == [Euro, Money]


def test_a_value_is_not_encoded_as_none() -> None:
    register_type(Money, lambda each: each.cents or None, Money)
    with pytest.raises(ValueUnfit, match="as None"):
        encode(Money(0), Money | None)


def test_an_array_has_the_dtype_of_its_annotation_and_no_item_changes() -> None:
    np, array = pytest.importorskip("numpy"), pytest.importorskip("numpy.typing").NDArray
    for value, item in (
        (np.array([1.0]), np.uint8), (np.array([1]), np.floating), (np.array([1]), np.uint8 | np.float32),
        ([1.7], np.uint8), ([[1.7]], np.integer), ([300], np.uint8), (["1"], np.int64), ([2], np.bool_),
        ([None], np.float64), ([1e300], np.float32), ([2**24 + 1], np.float32), ([1, "a"], Any),
    ):  # fmt: skip
        with pytest.raises(ValueUnfit, match="Invalid `ndarray`"):
            encode(value, array[item])
    for value, item, dtype in (
        (np.array([1], ">i4"), np.int32, ">i4"), (np.ones(1, "f4"), np.floating[Any], "f4"), ([2.0], np.uint8, "u1"),
        ([0.1, np.nan], np.float32, "f4"), ([1], np.floating, "f8"), ([1.5], np.uint8 | np.float32, "f4"),
    ):  # fmt: skip
        assert decode(encode(value, array[item]), array[item]).dtype == dtype
    with pytest.raises(ValueUnfit, match="inf"):
        encode(1e300, np.float32)


def test_a_blob_reference_for_a_text_names_its_remedy() -> None:
    def read(blob: str) -> None: ...

    ref = BlobRef("blob-0", 1, 2)
    for given in (ref, {"blob": ref}):
        with pytest.raises(ArgumentsRefused, match=r"str\(ref\)"):
            Parameters(read).read(decode(encode(given)), None)
