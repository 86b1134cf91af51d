"""Values on their way to the page and back."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from mesh.web.excerpts import excerpt
from mesh.web.json_values import dumps, loads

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
