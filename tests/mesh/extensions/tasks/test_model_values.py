"""pydantic's models as values, arguments and answers, and its error as a recorded failure."""

# ruff: noqa: RUF012 - pydantic copies the defaults of a model

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, TypeVar

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt.typed.converter import schema_of
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.cli.arguments import Input
from gossamer.mesh.extensions.agents.cli.schemas import Expected
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters
from gossamer.mesh.extensions.tasks.journal.failures import describe, rebuild
from gossamer.mesh.extensions.tasks.journal.values import (
    ValueUnfit,
    answer_schema,
    check_answer,
    decode,
    encode,
    fingerprint,
)

pydantic = pytest.importorskip("pydantic", minversion="2.11")
BaseModel, Field = pydantic.BaseModel, pydantic.Field

T = TypeVar("T")
NOW = datetime(2026, 1, 1, tzinfo=UTC)


class Cleanup(BaseModel):
    dry_run: bool = Field(False, alias="dryRun")


class Aliases(BaseModel):
    required: int = Field(alias="Required")
    both: int = Field(0, validation_alias="in", serialization_alias="out")
    choice: int = Field(0, validation_alias=pydantic.AliasChoices("one", "other"))
    deep: int = Field(0, validation_alias=pydantic.AliasPath("outer", 0))
    inner: list[Cleanup] = []


class WritesAliases(BaseModel, serialize_by_alias=True):
    both: int = Field(0, validation_alias="in", serialization_alias="out")


class Shifted(BaseModel):
    name: str = Field("", alias="title")
    title: str = Field("", alias="heading")


class Strict(BaseModel, strict=True):
    at: datetime
    pair: tuple[int, int]


class Rich(BaseModel):
    path: Path
    url: pydantic.HttpUrl
    data: bytes = b""
    tags: set[int] = {1}
    by_year: dict[int, float] = {2025: 1}


class Computed(BaseModel, extra="forbid"):
    side: int

    @pydantic.computed_field
    def area(self) -> int:
        return self.side**2


class Open(BaseModel, extra="allow"):
    pass


class Box(BaseModel, Generic[T]):  # noqa: UP046 - users also write this form
    item: T


class Payment(BaseModel):
    cents: int = Field(le=100)


class Declined(Payment):
    reason: str


class Order(BaseModel):
    paid: Payment
    parent: Order | None = None


class Login(BaseModel):
    token: pydantic.SecretStr


class Hides(BaseModel):
    cache: int | None = Field(None, exclude=True)


@dataclass
class Wrapper:
    order: Order
    cleanup: Cleanup | None = None


class Nested(BaseModel):
    shifted: dict[str, Shifted | None]
    others: tuple[WritesAliases, Computed | Cleanup]
    wrapper: Wrapper


Numbers = pydantic.RootModel[list[Payment]]
ALIASES = Aliases.model_validate({"Required": 1, "in": 2, "other": 3, "outer": [4], "inner": [{"dryRun": True}]})
VALUES = [
    (Cleanup(dryRun=True), Cleanup),
    (ALIASES, Aliases),
    (WritesAliases.model_validate({"in": 2}), WritesAliases),
    (Shifted(title="a", heading="b"), Shifted),
    (Strict(at=NOW, pair=(1, 2)), Strict),
    (Rich(path=Path("a"), url="https://example.org/a", data=b"\xff"), Rich),
    (Computed(side=2), Computed),
    (Open(more=[1]), Open),
    (Box[Payment](item=Payment(cents=1)), Box[Payment]),
    (Numbers([Payment(cents=1)]), Numbers),
    (Declined(cents=1, reason="x"), Payment | Declined),
    (Payment(cents=1), Declined | Payment),
    ([Cleanup(dryRun=True), "text"], list[Cleanup | str]),
    (Wrapper(Order(paid=Payment(cents=1), parent=Order(paid=Payment(cents=2))), Cleanup(dryRun=True)), Wrapper),
    (pydantic.HttpUrl("https://example.org/a"), pydantic.HttpUrl),
    (Hides(), Hides),
    (
        Nested(
            shifted={"a": Shifted(title="a", heading="b")},
            others=(WritesAliases.model_validate({"in": 2}), Computed(side=2)),
            wrapper=Wrapper(Order(paid=Payment(cents=1)), Cleanup(dryRun=True)),
        ),
        Nested,
    ),
]


def arguments_of(wanted: Any) -> Parameters:
    def function(value: wanted, other: int = 0) -> None: ...

    return Parameters(function)


@pytest.mark.parametrize("value, wanted", VALUES)
def test_a_model_comes_back_as_a_result_an_argument_and_an_answer(value: Any, wanted: Any) -> None:
    raw = encode(value, wanted)
    assert decode(raw, wanted) == value
    assert arguments_of(wanted).read({"value": decode(raw)}, None) == {"value": value}
    check_answer(answer_schema(wanted), plain(value))
    assert fingerprint(value) == fingerprint(decode(raw))


@given(st.integers(0, 9), st.integers(0, 9), st.booleans(), st.booleans())
def test_a_model_is_read_by_name_and_by_alias(required: int, both: int, is_dry: bool, by_alias: bool) -> None:
    names = ("Required", "in", "dryRun") if by_alias else ("required", "both", "dry_run")
    sent = {names[0]: required, names[1]: both, "inner": [{names[2]: is_dry}]}
    found = decode(encode(sent, Aliases), Aliases)
    assert (found.required, found.both, found.inner[0].dry_run) == (required, both, is_dry)
    check_answer(answer_schema(Aliases), sent)


def test_an_alias_that_is_the_name_of_another_field_stays_an_alias() -> None:
    assert decode(encode({"title": "a", "heading": "b"}), Shifted) == Shifted(title="a", heading="b")
    assert decode(encode({"title": "a"}), Shifted) == Shifted(title="a")


def test_a_model_that_converts_a_field_itself_comes_back() -> None:
    numpy = pytest.importorskip("numpy")
    array = Annotated[Any, pydantic.PlainValidator(numpy.array), pydantic.PlainSerializer(numpy.ndarray.tolist)]
    model = pydantic.create_model("Embedding", vector=(array, ...))
    assert decode(encode(model(vector=[1, 2]), model), model).vector.tolist() == [1, 2]


def test_a_generic_model_may_be_created_without_its_argument() -> None:
    assert decode(encode(Box(item=1), Box[int]), Box[int]).item == 1


@pytest.mark.parametrize(
    "value, wanted, text",
    [
        (Login(token="hunter2"), Any, r"get_secret_value.*`\$\.token`"),
        (Declined(cents=1, reason="x"), Payment, "`Declined` would come back as `Payment`"),
        (Order(paid=Declined(cents=1, reason="x")), Order, r"`Declined`.*`\$\.paid`"),
        (Hides(cache=3), Hides, r"`\$\.cache`"),
        ({"dryrun": True}, Cleanup, "`dryrun` would be lost"),
        ({"at": NOW, "pair": ["1", 2]}, Strict, "does not fit"),
    ],
)
def test_what_a_model_would_lose_is_refused(value: Any, wanted: Any, text: str) -> None:
    with pytest.raises(ValueUnfit, match=text) as refused:
        encode(value, wanted)
    assert "hunter2" not in str(refused.value)


def test_a_subclass_is_refused_as_an_argument_but_an_unknown_key_is_not() -> None:
    with pytest.raises(ArgumentsRefused, match=r"annotate `Payment \| Declined`"):
        arguments_of(Payment).read(plain({"value": Declined(cents=1, reason="x")}), None)
    assert arguments_of(Payment).read({"value": {"cents": 1, "new": 2}}, None) == {"value": Payment(cents=1)}


class Review(BaseModel):
    verdict: Literal["yes", "no"] = "no"
    paid: list[Payment] = []
    due: datetime | None = None


ANSWERS = [
    ({"verdict": "yes", "paid": [{"cents": 100}], "due": "2026-01-01"}, True),
    ({"verdit": "yes"}, False),
    ({"verdict": "maybe"}, False),
    ({"paid": [{"cents": 5000}]}, False),
    ({"paid": [{"cents": "5000"}]}, False),
    ({"paid": [{"cents": 1, "cent": 2}]}, False),
    ({"due": "tomorrow"}, False),
]


@pytest.mark.parametrize("answer, is_right", ANSWERS)
@pytest.mark.parametrize(
    "schema",
    [answer_schema(list[Review]), schema_of(list[Review]), {"type": "array", "items": Review.model_json_schema()}],
    ids=["for answers", "published", "of the last release"],
)
def test_an_answer_is_checked_against_nested_models(schema: dict[str, Any], answer: Any, is_right: bool) -> None:
    if is_right:
        check_answer(schema, [answer])
    else:
        with pytest.raises(ValueUnfit):
            check_answer(schema, [answer])


def test_an_answer_may_give_a_number_as_text_where_the_model_converts_it() -> None:
    check_answer(answer_schema(Payment), {"cents": "5"})


def test_classes_of_one_name_keep_their_own_definitions() -> None:
    other = pydantic.create_model("Other", paid=(pydantic.create_model("Payment", euros=(str, ...)), ...))
    for schema in (answer_schema(tuple[Order, other]), schema_of(tuple[Order, other])):
        check_answer(schema, [{"paid": {"cents": 1}}, {"paid": {"euros": "1"}}])
        with pytest.raises(ValueUnfit):
            check_answer(schema, [{"paid": {"cents": 1}}, {"paid": {"cents": 1}}])


class Validated(BaseModel):
    even: int = 0
    custom: int = 0

    @pydantic.field_validator("even")
    def is_even(cls, value: int) -> int:
        raise ValueError("must be even")

    @pydantic.field_validator("custom")
    def is_custom(cls, value: int) -> int:
        from pydantic_core import PydanticCustomError

        raise PydanticCustomError("too_odd", "{value} is too odd", {"value": value})


class HidesInput(BaseModel, hide_input_in_errors=True):
    pin: int


@pytest.mark.parametrize(
    "fail",
    [
        lambda: Order(paid={"cents": 500}, parent={}),
        lambda: Order.model_validate_json('{"paid": []}'),
        lambda: Order.model_validate_json("{"),
        lambda: Validated(even=1, custom=3),
        lambda: HidesInput(pin="hunter2"),
    ],
)
def test_a_validation_error_is_rebuilt(fail) -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        fail()
    failure = describe(raised.value)
    again = rebuild(failure)
    assert type(again) is pydantic.ValidationError and str(again) == str(raised.value)
    assert [each["loc"] for each in again.errors()] == [each["loc"] for each in raised.value.errors()]
    assert b"hunter2" not in failure.details


def test_a_large_validation_error_keeps_its_class() -> None:
    with pytest.raises(pydantic.ValidationError) as raised:
        Numbers([{"cents": "x" * 5000, "other": list(range(500))}] * 500)
    assert type(rebuild(describe(raised.value))) is pydantic.ValidationError


@pytest.mark.parametrize(("kind", "extra"), [(bytes, b"\xff"), (float, float("inf")), (dict[int, str], {1: "a"})])
def test_a_strict_model_stays_strict_with_what_json_lacks(kind: Any, extra: Any) -> None:
    inner = pydantic.create_model("Inner", __base__=Strict, extra=(kind, ...), aware=(pydantic.AwareDatetime, ...))
    outer = pydantic.create_model("Outer", __base__=Strict, items=(tuple[inner, ...], ...))
    one = inner(at=NOW, pair=(1, 2), extra=extra, aware=NOW)
    for value in (one, outer(at=NOW, pair=(3, 4), items=(one,))):
        assert decode(encode(value, type(value)), type(value)) == value
    for wrong in ({"pair": ["1", 2]}, {"at": 5}):
        with pytest.raises(ValueUnfit, match="not fit"):
            encode(plain(one) | wrong, inner)


def test_a_decimal_of_a_model_keeps_the_digits_that_were_typed() -> None:
    model = pydantic.create_model("Price", amount=(Decimal, ...))
    reading = Input(['{"amount": 12345678901234567.89}']).as_arguments(Expected.of(schema_of(model)), "it")
    assert decode(encode(reading.value), model).amount == Decimal("12345678901234567.89")
