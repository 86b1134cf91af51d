"""The schemas of tools are valid, their references resolve, and every result fits. ``jsonschema`` is the oracle."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, Union
from uuid import UUID

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from jsonschema import Draft7Validator, Draft202012Validator

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import pydantic
from referencing import Registry
from referencing.jsonschema import DRAFT202012

from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.large_values import pack
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.integrations.mcp.content import input_schema, output_schema, to_result


class Size(Enum):
    SMALL, LARGE = 1, 2


class Access(Flag):
    READ, WRITE = 1, 2


@dataclass
class Folder:
    folders: list[Folder]


class Post(pydantic.BaseModel):
    written_at: datetime = pydantic.Field(alias="writtenAt")
    replies: list[Post] = []
    hidden: int = pydantic.Field(0, exclude=True)
    digest: bytes = pydantic.Field(b"ab", max_length=2)

    @pydantic.computed_field(alias="replyCount")
    def reply_count(self) -> int:
        return len(self.replies)

    @pydantic.field_serializer("written_at", when_used="json")
    def _as_number(self, value: datetime) -> float:
        return value.timestamp()


Typed = tuple[Any, Any]  # an annotation, and a value of it
NOON = datetime(2026, 1, 1, 12)
POST = Post(writtenAt=NOON, replies=[Post(writtenAt=NOON)])
KEYS: list[Typed] = [
    (str, "result"), (int, 3), (bool, True), (float, 0.5), (bytes, b"\xff"), (Size, Size.LARGE), (Literal["a", 1], 1),
    (date, NOON.date()), (UUID, UUID(int=1)), (tuple[int, str], (1, "a")),
]  # fmt: skip
LEAVES: list[Typed] = [
    *KEYS, (type(None), None), (Any, {"result": [1]}), (datetime, NOON), (time, NOON.time()),
    (timedelta, timedelta(seconds=-0.5)), (Decimal, Decimal("1E+3")), (PurePosixPath, PurePosixPath("a/b")),
    (Access, Access.READ | Access.WRITE), (Folder, Folder([Folder([])])), (Post, POST), (tuple[()], ()),
]  # fmt: skip


def structure(kind: str, name: str, field: Typed) -> Typed:
    """A class with one field. All classes have the same name, as those of several modules may."""
    annotation, value = field
    if kind == "dataclass":
        cls: Any = make_dataclass("Item", [(name, annotation)])
    elif kind == "tuple":
        cls = NamedTuple("Item", [(name, annotation)])
    elif kind in ("struct", "array"):
        cls = msgspec.defstruct("Item", [(name, annotation)], rename="upper", array_like=kind == "array")
    else:
        config = pydantic.ConfigDict(serialize_by_alias=kind == "model by alias", arbitrary_types_allowed=False)
        aliased = Annotated[annotation, pydantic.Field(validation_alias="in", serialization_alias="out")]
        try:
            cls = pydantic.create_model("Item", __config__=config, **{name: (aliased, ...)})
        except pydantic.PydanticSchemaGenerationError:  # it does not know structs
            return field
        return cls, cls.model_construct(**{name: value})
    return cls, cls(value)


def containers(inner: st.SearchStrategy[Typed]) -> st.SearchStrategy[Typed]:
    kinds = st.sampled_from(["dataclass", "tuple", "struct", "array", "model", "model by alias"])
    return st.one_of(
        inner.map(lambda one: (list[one[0]], [one[1]])),
        st.builds(lambda key, one: (dict[key[0], one[0]], {key[1]: one[1]}), st.sampled_from(KEYS), inner),
        st.builds(lambda one, other: (tuple[one[0], other[0]], (one[1], other[1])), inner, inner),
        st.builds(lambda one, other: (Union[other[0], one[0]], one[1]), inner, inner),  # noqa: UP007
        st.builds(structure, kinds, st.sampled_from(["result", "url", "items", "properties"]), inner),
    )


typed = st.recursive(
    st.sampled_from(LEAVES) | st.sampled_from(KEYS).map(lambda key: (set[key[0]], {key[1]})), containers, max_leaves=4
)


def references(part: Any) -> Iterator[str]:
    if isinstance(part, dict):
        yield from [part["$ref"]] if "$ref" in part else []
        part = list(part.values())
    for each in part if isinstance(part, list) else ():
        yield from references(each)


def checked(schema: Any) -> Any:
    """``schema`` as a client receives it."""
    schema = json.loads(json.dumps(schema, allow_nan=False))
    assert schema["type"] == "object"
    Draft202012Validator.check_schema(schema)
    resolver = Registry().resolver_with_root(DRAFT202012.create_resource(schema))
    for each in references(schema):
        resolver.lookup(each)
    return schema


def check_result(value: Any, result: dict[str, Any], streams: bool) -> None:
    answer = to_result(value, result, streams)
    assert not answer.is_error, answer.content[0].text
    if (schema := output_schema(result, streams)) is not None:
        data, schema = json.loads(answer.model_dump_json())["structured_content"], checked(schema)
        for validator in (Draft202012Validator, Draft7Validator):  # some clients still read draft 7
            validator(schema, format_checker=validator.FORMAT_CHECKER).validate(data)


@settings(max_examples=settings().max_examples // 2)  # each creates classes
@given(typed, st.booleans(), st.booleans())
@example((list[Post], [POST]), False, False)
@example((dict[str, int] | None, {"result": 1}), False, True)
@example(structure("array", "url", (Access, Access.READ | Access.WRITE)), True, True)
def test_schemas_are_valid_and_results_fit(case: Typed, streams: bool, is_alone: bool) -> None:
    annotation, value = case

    def alone(one: annotation) -> annotation: ...
    def beside(one: annotation, other: Post | None = None) -> annotation: ...

    parameters = Parameters(alone if is_alone else beside)
    checked(input_schema(parameters.schema))
    sent = msgspec.msgpack.decode(pack(plain(value), "the result"))
    check_result([sent] if streams else sent, parameters.result, streams)


NODE = {"title": "Node", "type": "object", "properties": {"next": {"type": "array", "items": {"$ref": "#/$defs/Node"}}}}
FOREIGN = [
    NODE,  # of an earlier release, like the next
    {"type": "array", "items": {"$defs": {"Node": NODE}, "$ref": "#/$defs/Node"}},
    {"type": "array", "items": {"$ref": "#/definitions/a~1b"}, "definitions": {"a/b": {"type": "object"}}},
    {"type": "array", "items": {"anyOf": [{"$ref": "#"}, {"type": "object"}]}},
]


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("schema", FOREIGN)
def test_references_that_others_wrote_keep_their_meaning(schema: dict[str, Any], streams: bool) -> None:
    good, bad = ({"next": [{}]}, {"next": [1]}) if schema is NODE else ([{}], [1])
    check_result([good] if streams else good, schema, streams)
    assert to_result([bad] if streams else bad, schema, streams).is_error


def test_a_reference_to_nowhere_allows_any_value() -> None:
    check_result([1], {"type": "array", "items": {"$ref": "other.json"}}, streams=False)


def test_a_result_of_another_type_is_an_error_that_keeps_it() -> None:
    answer = to_result("tea", {"type": "integer"})
    assert answer.is_error and answer.structured_content is None
    assert "'integer' at $.result" in answer.content[0].text and answer.content[1].text == "tea"
