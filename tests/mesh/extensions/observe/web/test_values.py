"""Values on their way to the page and back."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.excerpts import excerpt
from gossamer.mesh.extensions.observe.web.json_values import as_line, as_text, dumps
from gossamer.mesh.extensions.observe.web.typed_values import loads

floats = st.floats(allow_nan=False, allow_infinity=False)
values = st.recursive(
    st.none() | st.booleans() | st.integers() | floats | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text("ab"), inner),
    max_leaves=12,
)


def through_javascript(text: str) -> str:
    """It has only floats. The page sends the digits of a large integer as they were typed."""

    def tagged(fields: dict[str, Any]) -> Any:
        return {"$json": fields["$int"]} if "$int" in fields else fields

    return json.dumps(json.loads(text, parse_int=lambda digits: int(float(digits)), object_hook=tagged))


@settings(max_examples=30)
@given(values)
def test_a_value_returns_unchanged(value: Any) -> None:
    assert loads(through_javascript(dumps(value))) == value


@settings(max_examples=30)
@given(values)
def test_the_text_of_a_value_is_json_that_has_the_same_value(value: Any) -> None:
    for text in (as_line(value), as_text([value])[1:-1]):
        assert repr(loads(text)) == repr(value)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({1: 0, "1": 0, (1, 2): 0}, '{1: 0, "1": 0, [1, 2]: 0}'),
        ({"10": 1.0, "2": 1}, '{"10": 1.0, "2": 1}'),
        ({"$int": "5"}, '{"$int": "5"}'),
        ("42", '"42"'),
        ("[\n]", '"""\n[\n]\n"""'),
    ],
)
def test_values_that_javascript_confuses_are_shown_as_they_are(value: Any, text: str) -> None:
    assert as_text(value) == text


DECIMAL = {"anyOf": [{"type": "number"}, {"type": "string", "format": "decimal"}]}


@pytest.mark.parametrize(
    ("schema", "typed", "value"),
    [
        (DECIMAL, "19.90 ", "19.90"),
        ({"type": "array", "items": DECIMAL}, "[0.00000010, 2]", ["0.00000010", 2]),
        ({"type": "object", "properties": {"a": DECIMAL}}, '{"a": 1.10, "b": 1.10}', {"a": "1.10", "b": 1.1}),
        ({"anyOf": [{"type": "number"}, {"type": "string"}]}, "1.10", 1.1),
        ({"type": "object", "propertyNames": {"type": "integer"}}, '{"1": "2"}', {1: "2"}),
        (None, '{"1": 1.0}', {"1": 1.0}),
        ({"properties": 5}, '{"a": 1.5}', {"a": 1.5}),
    ],
)
def test_what_was_typed_is_read_by_its_schema(schema: Any, typed: str, value: Any) -> None:
    assert repr(loads(json.dumps({"$form": {"$json": typed}, "$schema": json.dumps(schema)}))) == repr(value)


def test_what_json_lacks_is_shown() -> None:
    assert json.loads(dumps({(1, 2): float("inf")})) == {"(1, 2)": {"$float": "inf"}}


@settings(max_examples=30)
@given(values, st.integers(1, 60))
def test_an_excerpt_is_whole_or_marked_as_cut(value: Any, size: int) -> None:
    shown, is_cut = excerpt(value, size)
    assert is_cut or shown == value


def test_an_excerpt_is_small_whatever_makes_the_value_large() -> None:
    for value in ("x" * 9999, b"x" * 9999, [[]] * 9999, dict.fromkeys(range(9999)), {"x" * 9999: 1}, [["x" * 99] * 99]):
        shown, is_cut = excerpt(value, 100)
        assert is_cut and len(dumps(shown)) < 400
