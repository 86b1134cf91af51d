"""What callers may send is what the annotations say."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

import msgspec
import pytest

from gossamer import Call
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters

CALL = Call(None, 0.0)  # type: ignore[arg-type]


@dataclass
class Order:
    item: str
    count: int = 1


class Price(msgspec.Struct):
    cents: int


class Model:
    """As pydantic's models are used, without pydantic."""

    def __init__(self, name: str) -> None:
        self.name = name

    @classmethod
    def model_validate(cls, value: Any) -> Model:
        if not isinstance(value, dict) or not isinstance(value.get("name"), str):
            raise ValueError("name: a string is wanted")
        return cls(value["name"])

    @classmethod
    def model_json_schema(cls) -> dict[str, Any]:
        return {"type": "object", "properties": {"name": {"type": "string"}}}

    def model_dump(self) -> dict[str, Any]:
        return {"name": self.name}


def translate(text: str, to: str = "en") -> str: ...
def order(order: Order) -> Price: ...
def orders(orders: list[Order], call: Call) -> dict[str, int]: ...
def model(one: Model) -> Model: ...
def anything(x, y=3): ...
async def tokens(n: int) -> AsyncIterator[str]:
    yield ""


@pytest.mark.parametrize(
    "function, sent, given",
    [
        (translate, {"text": "a"}, {"text": "a"}),
        (translate, {"text": "a", "to": "fr"}, {"text": "a", "to": "fr"}),
        (order, {"item": "tea"}, {"order": Order("tea")}),
        (orders, {"orders": [{"item": "tea", "count": 2}]}, {"orders": [Order("tea", 2)], "call": CALL}),
        (orders, [{"item": "tea"}], {"orders": [Order("tea")], "call": CALL}),
        (anything, {"x": [1]}, {"x": [1]}),
        (tokens, 3, {"n": 3}),
    ],
)
def test_arguments_are_read(function, sent, given) -> None:
    assert Parameters(function).read(sent, CALL) == given


def test_models_are_made_by_their_own_rules() -> None:
    parameters = Parameters(model)
    assert parameters.read({"name": "ann"}, CALL)["one"].name == "ann"
    with pytest.raises(ArgumentsRefused, match=r"string.*wanted"):
        parameters.read({"name": 3}, CALL)
    assert parameters.schema["properties"] == {"name": {"type": "string"}}
    assert plain([Model("ann")]) == [{"name": "ann"}]


@pytest.mark.parametrize(
    "function, sent, field",
    [
        (translate, {}, "`text`"),
        (translate, {"text": 3}, r"\$\.text"),
        (translate, {"text": "a", "tto": "fr"}, "`tto`"),
        (order, {"item": "tea", "count": "many"}, r"\$\.count"),
        (orders, [{"item": 1}], r"\$\.orders\[0\]\.item"),
    ],
)
def test_a_refusal_names_the_field(function, sent, field) -> None:
    with pytest.raises(ArgumentsRefused, match=field):
        Parameters(function).read(sent, CALL)


def test_schemas_describe_arguments_and_results() -> None:
    found = Parameters(translate)
    assert found.schema["type"] == "object" and found.schema["required"] == ["text"]
    assert found.result == {"type": "string"}
    assert Parameters(order).result["properties"] == {"cents": {"type": "integer"}}
    assert Parameters(tokens).result == {"type": "string"}, "of each item"
    assert "call" not in Parameters(orders).schema["properties"]


def test_functions_that_cannot_be_called_by_name_are_refused_at_once() -> None:
    def many(*texts: str) -> None: ...
    def unknown(x: complex) -> None: ...

    with pytest.raises(TypeError, match="by name"):
        Parameters(many)
    with pytest.raises(TypeError, match="annotations of"):
        Parameters(unknown)


def test_results_become_plain_values() -> None:
    assert plain([Order("tea"), Price(3), b"x", None]) == [{"item": "tea", "count": 1}, {"cents": 3}, b"x", None]
    with pytest.raises(TypeError, match="return plain"):
        plain(object())


@dataclass
class Gift(Order):
    note: str = ""


@dataclass
class Category:
    children: list[Category]


def either(sent: Order | Price | None = None, items: list[object] | None = None) -> Order | Price: ...
def categories(top: Category) -> None: ...


def test_unions_of_structures_and_object_are_accepted() -> None:
    parameters = Parameters(either)
    assert parameters.read({"sent": {"cents": 3}, "items": [1]}, CALL) == {"sent": Price(3), "items": [1]}
    assert parameters.read({"sent": {"item": "tea"}}, CALL) == {"sent": Order("tea")}
    assert parameters.read({}, CALL) == {}
    assert len(parameters.result["anyOf"]) == 2 and parameters.schema["additionalProperties"] is False
    with pytest.raises(ArgumentsRefused, match=r"\$\.sent\.cents"):
        parameters.read({"sent": {"cents": "3"}}, CALL)
    with pytest.raises(ArgumentsRefused, match="`snet`"):
        parameters.read({"snet": None}, CALL)


def test_a_subclass_does_not_arrive_as_its_base() -> None:
    with pytest.raises(ArgumentsRefused, match=r"without `note`: annotate `Order \| Gift`"):
        Parameters(order).read(plain(Gift("tea")), CALL)
    with pytest.raises(ArgumentsRefused, match=r"\$\.orders\[1\]"):
        Parameters(orders).read(plain([Order("tea"), Gift("tea")]), CALL)
    assert Parameters(order).read({"item": "tea", "from_a_newer_caller": 1}, CALL) == {"order": Order("tea")}


def test_the_schema_of_a_recursive_type_has_its_definition() -> None:
    schema = Parameters(categories).schema
    assert schema["type"] == "object" and schema["properties"]["children"]["items"] == {"$ref": "#/$defs/Category"}
    assert "Category" in schema["$defs"]


def test_a_lone_structure_is_taken_by_its_fields_or_by_its_name() -> None:
    @dataclass
    class Options:
        dry_run: bool = False

    @dataclass
    class Nested:
        options: dict

    def clean(options) -> None: ...

    clean.__annotations__["options"] = Options
    for given in ({"dry_run": True}, {"options": {"dry_run": True}}):
        assert Parameters(clean).read(given, None) == {"options": Options(dry_run=True)}
    clean.__annotations__["options"] = Nested
    assert Parameters(clean).read({"options": {"a": 1}}, None) == {"options": Nested({"a": 1})}


def test_the_schema_has_the_defaults_of_parameters_that_cannot_be_secrets() -> None:
    def function(needed: int, count: int = 3, size: Literal["s", "m"] = "m", key: str = "hunter2") -> None: ...

    defaults = {name: each.get("default") for name, each in Parameters(function).schema["properties"].items()}
    assert defaults == {"needed": None, "count": 3, "size": "m", "key": None}


def test_a_partial_takes_the_arguments_that_are_not_bound() -> None:
    def sell(shop: object, count: int, price: int) -> None:
        """Sell some."""

    parameters = Parameters(partial(sell, object(), price=3))
    assert (parameters.read({"count": 2}, CALL), parameters.description) == ({"count": 2}, "Sell some.")
    for wrong in {"count": "two"}, {"count": 2, "price": 0}:
        with pytest.raises(ArgumentsRefused):
            parameters.read(wrong, CALL)
