"""Parts come back from A2A as they were, whatever they carry, and A2A's parts from the mesh."""

from __future__ import annotations

from dataclasses import dataclass
from json import dumps, loads
from math import inf, nan
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.types import Part as OutsidePart
from google.protobuf.json_format import MessageToJson, Parse
from google.protobuf.struct_pb2 import Value

from gossamer import Part
from gossamer.crdt.typed.converter import schema_of
from gossamer.crdt.typed.plain import plain as as_plain
from gossamer.mesh.extensions.agents.large_values import VALUE_BYTES_MAX
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.agents.results import marked
from gossamer.mesh.extensions.http.numbers import may_be_rounded
from gossamer.mesh.integrations.a2a.parts import from_a2a, to_a2a
from gossamer.mesh.integrations.gateway.base.values import NoParameter, to_arguments, to_json, to_reply, with_parts

words = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
plain = st.one_of(
    st.none(), st.booleans(), st.integers(-(2**63), 2**63 - 1), st.floats(allow_nan=False), words, st.binary(max_size=8)
)
values = st.recursive(
    plain, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(words, inner, max_size=3), max_leaves=8
)
fields = {"media_type": words, "filename": words, "metadata": st.dictionaries(words, values, max_size=2)}
parts = st.one_of(
    st.builds(Part, text=words, **fields),
    st.builds(Part, raw=st.binary(max_size=20), **fields),
    st.builds(Part, url=words, **fields),
    st.builds(Part, data=values.filter(lambda value: value is not None), **fields),
)


def over_the_wire(part: Any) -> Any:
    """As the SDK sends and reads it."""
    return Parse(MessageToJson(part), OutsidePart())


def is_same(one: Any, other: Any) -> bool:
    """Equal, and of the same types: 1 is not 1.0."""
    if isinstance(one, Part):
        return is_same(*(msgspec.structs.asdict(each) for each in (one, other)))
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(is_same(one[key], other[key]) for key in one)
    if isinstance(one, list):
        return len(one) == len(other) and all(map(is_same, one, other))
    return type(one) is type(other) and repr(one) == repr(other)


@given(parts)
def test_a_part_comes_back_as_it_was(part: Part) -> None:
    assert is_same(from_a2a(over_the_wire(to_a2a(part))), part)


floats = st.floats(allow_nan=False, allow_infinity=False).filter(lambda each: not may_be_rounded(each))
json = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**40), 2**40) | floats | words,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(words, inner, max_size=3),
    max_leaves=8,
)


@given(st.sampled_from(["text", "url", "raw", "data"]), words, json, st.dictionaries(words, json, max_size=2))
def test_a_part_from_outside_goes_back_as_it_came(kind: str, word: str, value: Any, metadata: Any) -> None:
    came = OutsidePart(filename=word, media_type=word)
    if kind == "data":
        from google.protobuf.json_format import ParseDict

        ParseDict(value, came.data)
    else:
        setattr(came, kind, word.encode() if kind == "raw" else word)
    came.metadata.update(metadata)
    assert to_a2a(from_a2a(came)) == came


@given(st.dictionaries(st.integers() | words, values, max_size=3))
def test_json_takes_every_value(value: Any) -> None:
    loads(dumps(to_json(value), allow_nan=False))


def test_infinity_has_a_name_in_json_and_comes_in_by_grpc() -> None:
    assert to_json([inf, -inf, {"x": nan}]) == ["Infinity", "-Infinity", {"x": "NaN"}]
    came = OutsidePart(data=Value(number_value=inf))  # which no JSON carries, but protobuf's own format does
    assert from_a2a(came).data == inf


SCHEMA = {
    "properties": {"text": {"type": "string"}, "to": {"type": "string"}, "count": {"type": "integer"}},
    "required": ["text"],
}


def test_text_goes_where_text_is_taken_and_data_by_name() -> None:
    assert to_arguments([Part(text="tea")], SCHEMA, {}) == {"text": "tea"}
    assert to_arguments([Part(text="a"), Part(data={"to": "fr"}), Part(text="b")], SCHEMA, {}) == {
        "text": "a\nb", "to": "fr",
    }  # fmt: skip
    assert to_arguments([Part(text="tea")], {}, {}) == {}
    assert to_arguments([Part(text="tea")], SCHEMA, {"to": "m1", "other": "x"}) == {"text": "tea", "to": "m1"}
    with pytest.raises(NoParameter, match="text, to, count"):
        to_arguments([Part(raw=b"x")], SCHEMA, {})


@dataclass
class Engine:
    url: str


Engine.__name__ = "Part"
TEXT, FILE, LINK = Part(text="look"), Part(raw=b"png", media_type="image/png"), Part(url="/s/1")
LOOKALIKES = [{"url": "/s/1"}, {"text": "a"}, {"data": [1], "metadata": {"next": 2}}, [{"text": "a"}], {"raw": "cG5n"}]


@pytest.mark.parametrize(
    ("annotation", "value", "wanted"),
    [
        *((kind, each, [Part(data=each)]) for each in LOOKALIKES for kind in (Any, type(each))),
        (dict[str, str], {"url": "/s/1", "filename": "a"}, [Part(data={"url": "/s/1", "filename": "a"})]),
        (Engine, Engine("/s/1"), [Part(data={"url": "/s/1"})]),
        *((kind, LINK, [LINK]) for kind in (Part, Part | None, str | Part)),
        *((kind, [TEXT, LINK], [TEXT, LINK]) for kind in (list[Part], tuple[Part, Part], list[Part] | None)),
        (list[str | Part], ["look", LINK], [TEXT, LINK]),
        (str | Part, "look", [TEXT]),
        (Part, as_plain(LINK), [LINK]),
        (Part | dict[str, str], as_plain(LINK), [Part(data=as_plain(LINK))]),
        (Any, TEXT, [TEXT]),
        (Any, ["look", LINK], [TEXT, LINK]),
        (Any, FILE, [FILE]),
        (Any, [TEXT, FILE], [TEXT, FILE]),
        (Any, [TEXT, LINK], [TEXT, LINK]),
        (None, None, [Part(text="", metadata={"gossamer.none": True})]),
    ],
)
def test_the_type_says_what_a_result_is(annotation: Any, value: Any, wanted: list[Part]) -> None:
    assert to_reply(with_parts(*marked(value), schema_of(annotation))) == wanted


@pytest.mark.parametrize(
    ("annotation", "value", "wanted"),
    [
        *((kind, {"text": "look"}, [TEXT]) for kind in (Any, Part, Part | dict[str, str])),
        (Any, [{"text": "look"}, {"url": "/s/1"}], [TEXT, LINK]),
        (Any, ["look"], [Part(data=["look"])]),
        (Any, {"text": 1}, [Part(data={"text": 1})]),
        (dict[str, str], {"text": "look"}, [Part(data={"text": "look"})]),
    ],
)
def test_keys_decide_for_an_undeclared_value_of_an_older_node(annotation: Any, value: Any, wanted: list[Part]) -> None:
    assert to_reply(with_parts(value, None, schema_of(annotation))) == wanted


def one(file: Part) -> None: ...
def two(old: Part, new: Part) -> None: ...
def many(parts: list[Part], to: str = "en") -> None: ...
def with_text(file: Part, prompt: str) -> None: ...
def optional(text: str, files: list[Part] | None = None) -> None: ...
def with_note(file: Part, note: str = "") -> None: ...


@pytest.mark.parametrize(
    ("function", "sent", "wanted"),
    [
        (one, [FILE], {"file": FILE}),
        (one, [Part(data={"text": "a"})], {"file": Part(data={"text": "a"})}),
        (one, [TEXT, FILE], "takes one part"),
        (one, [Part(raw=bytes(VALUE_BYTES_MAX))], "limit of 4 MiB"),
        (two, [FILE, LINK], {"old": FILE, "new": LINK}),
        (two, [FILE] * 3, "old, new"),
        (many, [TEXT, FILE], {"parts": [TEXT, FILE]}),
        (with_text, [TEXT, FILE], {"file": FILE, "prompt": "look"}),
        (optional, [TEXT], {"text": "look"}),
        (optional, [FILE, TEXT, LINK], {"text": "look", "files": [FILE, LINK]}),
        (with_note, [TEXT], {"file": TEXT}),
        (with_note, [TEXT, FILE], {"file": FILE, "note": "look"}),
    ],
)
def test_files_go_to_the_parameters_that_take_parts(function: Any, sent: list[Part], wanted: Any) -> None:
    parameters = Parameters(function)
    if isinstance(wanted, str):
        with pytest.raises(NoParameter, match=wanted):
            to_arguments(sent, parameters.schema, {})
    else:
        assert parameters.read(as_plain(to_arguments(sent, parameters.schema, {})), None) == wanted
