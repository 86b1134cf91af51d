"""A function gets the arguments that were meant, or does not run. No value changes in silence."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any, Literal

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from a2a.types import Message, SendMessageRequest
from a2a.types import Part as OutsidePart
from a2a.utils.errors import InvalidParamsError
from google.protobuf.json_format import MessageToDict, ParseDict
from jsonschema import Draft202012Validator

from gossamer import Agent, Part
from gossamer.crdt.typed.converter import schema_of
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.extensions.tasks.journal.values import answer_schema, check_answer
from gossamer.mesh.integrations.a2a.parts import EXACT, from_a2a, to_a2a
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.a2a.request_info import arguments_for
from gossamer.mesh.integrations.gateway.base.external_functions import add_function
from gossamer.mesh.integrations.gateway.base.mesh_access import offers_of
from gossamer.mesh.integrations.gateway.base.values import to_answer, to_arguments
from gossamer.mesh.integrations.mcp.content import (
    from_arguments,
    from_result,
    output_schema,
    to_content,
    to_result,
    to_task_result,
)
from tests.mesh.integrations.a2a.test_parts import is_same, json, values

ID = 1234567890123456789


@dataclass
class Line:
    count: int
    price: float = 0.0


@dataclass
class Order:
    lines: list[Line]


def purge(where: dict[str, Any], dry_run: bool = False) -> None: ...
def greet(user: dict[str, Any]) -> None: ...
def find(filters: dict[str, str] | None = None) -> None: ...
def mail(body: str, to: str = "me") -> None: ...
def send(to: str, text: str = "") -> None: ...
def rate(stars: int, note: str = "") -> None: ...
def scale(x: float = 1, y: float = 1) -> None: ...
def relay(text: str = "", parts: list[Part] | None = None, dry_run: bool = False) -> None: ...
def search(words: str = "", lang: str = "en") -> None: ...
def say(lang: str = "en", text: str = "") -> None: ...
def buy(line: Line) -> None: ...
def name(rows: dict[int, str], others: dict[str, str] | None = None) -> None: ...
def read(text: str, files: list[Part] | None = None) -> None: ...
def store(content: bytes, name: str = "") -> None: ...
def sign(text: str, key: bytes | None = None) -> None: ...
def clear(note: str | None) -> None: ...


def called(function: Any, parts: list[Any]) -> dict[str, Any]:
    """What ``function`` gets for a message with these parts of A2A."""
    parameters, request = Parameters(function), SendMessageRequest(message=Message(parts=parts))
    stored = msgspec.json.encode(Capability("f").described(function, parameters), order="deterministic")
    offer = offers_of([("a", (), msgspec.json.decode(stored, type=Capability))])["f"]  # the directory sorts keys too
    return parameters.read(plain(arguments_for(offer, request, None, "c")), None)


def from_json(sent: list[Any]) -> list[Any]:
    return [ParseDict({"text" if isinstance(each, str) else "data": each}, OutsidePart()) for each in sent]


@pytest.mark.parametrize(
    ("function", "sent", "wanted"),
    [
        (purge, [{"where": {}, "dry_run": True, "reason": "x"}], "no parameter 'reason'"),
        (purge, [{"where": {}, "dryrun": True}], "no parameter 'dryrun'"),
        (purge, [{"Where": {}, "dryRun": True}], "no parameter 'Where'"),
        (purge, [{"where": {}}, {"simulate": True}], "no parameter 'simulate'"),
        (purge, [{"where": {}}, True], "does not match"),
        (purge, [{"where": {}, "dry_run": True}, {"dry_run": False}], "two values for 'dry_run'"),
        (purge, [{"age": 30}], {"where": {"age": 30}}),
        (purge, [{"dry_run": True}, {"age": 30}], {"where": {"age": 30}, "dry_run": True}),
        (greet, [{"user": {}, "loud": True}], "no parameter 'loud'"),
        (greet, [{"user": "ada", "age": 36}], {"user": {"user": "ada", "age": 36}}),
        (greet, [{"users": 2}], {"user": {"users": 2}}),
        (find, [{"filter": "a"}], "no parameter 'filter'"),
        (find, [{"color": "red"}], {"filters": {"color": "red"}}),
        (find, [{"filters": {"filter": "a"}}], {"filters": {"filter": "a"}}),
        (buy, [{"count": 1, "cost": 2}], "no parameter 'cost'"),
        (mail, [{"message": "hi"}], "no parameter 'message'"),
        (mail, ["Please", {"body": "hi"}], "left for the text"),
        (mail, ["", {"body": "hi"}], {"body": "hi"}),
        (mail, ["hi", {"to": "ada"}], {"body": "hi", "to": "ada"}),
        (send, ["hi", {"to": "ada"}], {"to": "ada", "text": "hi"}),
        (rate, ["fine", {"stars": 4}], {"stars": 4, "note": "fine"}),
        (search, ["tea"], {"words": "tea"}),
        (search, ["Please", {"words": "tea"}], "left for the text"),
        (say, ["hi"], {"text": "hi"}),
        (say, ["Please", {"text": "hi"}], "left for the text"),
        (scale, [2], {"x": 2.0}),
        (scale, [{"x": 2}, 3], "does not match"),
        (relay, [{"text": "a", "lang": "en"}], {"parts": [Part(data={"text": "a", "lang": "en"})]}),
        (relay, ["a", {"dry_run": True, "why": "x"}], "no parameter 'why'"),
        (relay, ["a", {"dryrun": True}], "no parameter 'dryrun'"),
        (rate, [{"stars": 2**53 - 1}], {"stars": 2**53 - 1}),
        (rate, [{"stars": 2**53 + 1}], r"\$.stars` may have lost digits"),
        (rate, [{"stars": str(-ID), "note": str(ID)}], {"stars": -ID, "note": str(ID)}),
        (purge, [{"where": {"ids": [-ID]}}], {"where": {"ids": [-float(ID)]}}),
        (purge, [{"where": {"id": str(ID), "mass": 6e24}}], {"where": {"id": str(ID), "mass": 6e24}}),
        (relay, [{"id": ID}], {"parts": [Part(data={"id": float(ID)})]}),
        (name, [{"rows": {"-1": "a"}, "others": {"1": "b"}}], {"rows": {-1: "a"}, "others": {"1": "b"}}),
        (scale, [{"x": 1e18}], {"x": 1e18}),
    ],
)
def test_a_message_has_one_reading_or_is_refused(function: Any, sent: list[Any], wanted: Any) -> None:
    if isinstance(wanted, str):
        with pytest.raises(InvalidParamsError, match=wanted):
            called(function, from_json(sent))
    else:
        assert is_same(called(function, from_json(sent)), wanted)


TEXT, NULL = Part(text="test"), from_a2a(from_json([None])[0])
CSV, PNG = Part(text="1,2", filename="a.csv"), Part(raw=b"PNG")


@pytest.mark.parametrize(
    ("function", "sent", "wanted"),
    [
        (read, [TEXT, CSV, PNG], {"text": "test", "files": [CSV, PNG]}),
        (read, [CSV, PNG], {"text": "1,2", "files": [PNG]}),
        (relay, [CSV], {"parts": [CSV]}),
        (mail, [TEXT, CSV], {"body": "test\n1,2"}),
        (store, [Part(text="UE5H")], {"content": b"PNG"}),
        (store, [PNG], {"content": b"PNG"}),
        (store, [TEXT, CSV], {"content": b"1,2", "name": "test"}),
        (store, [Part(data={"content": "UE5H"})], {"content": b"PNG"}),
        (store, [PNG, PNG], "does not match"),
        (sign, [TEXT, PNG], "does not match"),
        (sign, [TEXT, Part(data={"text": "a"})], "left for the text"),
        (clear, [NULL], {"note": None}),
        (read, [TEXT, None], "none of"),
    ],
)
def test_files_bytes_and_null_arrive_as_what_they_are(function: Any, sent: list[Any], wanted: Any) -> None:
    parts = [OutsidePart() if each is None else to_a2a(each) for each in sent]
    if isinstance(wanted, str):
        with pytest.raises(InvalidParamsError, match=wanted):
            called(function, parts)
    else:
        assert called(function, parts) == wanted


@pytest.mark.parametrize(
    ("returns", "sent", "wanted"),
    [
        *((kind, [each], each) for kind in (Part, Part | None) for each in (PNG, CSV, TEXT, Part(data=[1]))),
        *((list[Part], each, each) for each in ([PNG], [TEXT], [TEXT, PNG])),
        (Part, [Part(data={"url": "/a"})], Part(url="/a")),
        (Part | str, [TEXT], "test"),
        (Part | str, [CSV], CSV),
        (bytes, [CSV], b"1,2"),
        (bytes | None, [PNG], b"PNG"),
        (str | None, [NULL], None),
        (str | None, [Part(text="")], ""),
        (str | None, [Part(text="5")], "5"),
        (int | None, [Part(text="5")], 5),
        (Any, [PNG], [PNG]),
    ],
)
def test_an_answer_has_the_type_of_its_question(returns: Any, sent: list[Part], wanted: Any) -> None:
    answer = to_answer(sent, schema := answer_schema(returns))
    check_answer(schema, answer)
    assert answer == wanted


def test_an_imported_tool_does_not_get_the_ids_of_the_message() -> None:
    def delete(message_id: str, context_id: str = "") -> None: ...

    agent, parameters = Agent("mail"), Parameters(delete)
    add_function(agent, "imported", asyncio.sleep, schema=parameters.schema)
    agent.capability("own")(delete)
    offers = offers_of(("mail", (), each.offer) for each in agent.functions.values())
    request = SendMessageRequest(message=Message(message_id="m", parts=from_json(["MAIL-17"])))
    assert arguments_for(offers["imported"], request, None, "c") == {"message_id": "MAIL-17"}
    request.message.ClearField("parts")
    assert arguments_for(offers["own"], request, None, "c") == {"message_id": "m", "context_id": "c"}


def test_a_text_keeps_its_file_name_over_mcp() -> None:
    assert (to_content(CSV).resource.uri, to_content(CSV).resource.text) == ("attachment:a.csv", "1,2")


@pytest.mark.parametrize(
    ("annotation", "value", "structured"),
    [
        (Line, {"count": 1}, {"count": 1}),
        (dict[str, int], {"result": 1}, {"result": 1}),
        (list[int], [1], {"result": [1]}),
        (Line | None, {"count": 1}, {"result": {"count": 1}}),
        (str, "a", None),
    ],
)
def test_a_task_has_structured_content_that_an_import_reads(annotation: Any, value: Any, structured: Any) -> None:
    result = to_task_result(value, schema_of(annotation))
    assert result.structured_content == structured and from_result(result, None) == value


@pytest.mark.parametrize("data", [{"city": "Oslo"}, {"text": "rain?", "city": "Oslo"}])
def test_a_schema_that_allows_other_keys_gets_them_by_name(data: Any) -> None:
    schema = {"properties": {"parts": {"type": "array"}, "text": {"type": "string"}}, "additionalProperties": True}
    assert to_arguments([Part(data=data)], schema, {}) == data


def test_large_numbers_are_exact_between_meshes_and_integers_are_texts_for_others(caplog: Any) -> None:
    where = {"id": ID, "joules": 1e18}
    part = to_a2a(Part(data={"where": where}))
    assert MessageToDict(part)["data"] == {"where": {"id": str(ID), "joules": 1e18}}
    assert is_same(called(purge, [part]), {"where": where})
    part.data.struct_value["where"]["id"] = float(ID)  # as release 0.2 sends it
    assert is_same(called(purge, [part]), {"where": where})
    part.data.struct_value["where"]["id"] = float(2 * ID)
    assert not caplog.text
    assert (
        called(purge, [part])["where"]["id"] == float(2 * ID)
        and "$.where.id`" in caplog.text
        and "lost digits" in caplog.text
    )


def test_a_rounded_number_of_an_imported_agent_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    ReplyBuilder(None).take(Message(parts=[to_a2a(Part(data=ID))]))
    assert not caplog.text
    ReplyBuilder(None).take(Message(parts=from_json([ID])))
    assert "lost digits" in caplog.text


@given(values, json)
def test_what_a_client_changes_counts_and_the_rest_keeps_its_type(old: Any, new: Any) -> None:
    sent = MessageToDict(to_a2a(Part(data={"kept": b"x", "changed": old, "gone": 1.0}, metadata={"a": old})))
    sent["data"] = {"kept": sent["data"]["kept"], "changed": new, "added": 1}
    sent["metadata"]["a"] = new
    found = from_a2a(ParseDict(sent, OutsidePart()))
    again = MessageToDict(to_a2a(found))
    assert found.data["kept"] == b"x" and again["data"] == sent["data"] and again["metadata"]["a"] == new


@pytest.mark.parametrize("forged", ["", "?", "kgEC", "ktQBAMA=", 7, None])
def test_a_hidden_copy_of_another_program_has_no_effect(forged: Any) -> None:
    part = ParseDict({"data": {"a": 1}, "metadata": {EXACT: forged}}, OutsidePart())
    assert from_a2a(part) == Part(data={"a": 1})


@pytest.mark.parametrize(
    ("annotation", "sent", "wanted"),
    [
        *((kind, 5.0, 5) for kind in (int, int | None, int | str, Literal[5, 6])),
        *((kind, 5.0, 5.0) for kind in (float, int | float, Any)),
        *((int, each, each) for each in (5.5, 2.0**53, "5", True)),
        (list[int] | None, [5.0], [5]),
        (tuple[float, int], [5.0, 5.0], [5.0, 5]),
        (dict[str, list[int]], {"a": [5.0]}, {"a": [5]}),
        (Order | None, {"lines": [{"count": 5.0, "price": 5.0}]}, {"lines": [{"count": 5, "price": 5.0}]}),
    ],
)
def test_a_whole_float_is_an_integer_where_one_is_wanted(annotation: Any, sent: Any, wanted: Any) -> None:
    def function(value: Any, other: str = "") -> None: ...

    function.__annotations__["value"] = annotation
    assert is_same(from_arguments({"value": sent}, Parameters(function).schema), {"value": wanted})


RESULTS = [(str, "a"), (int, 1), (Line, {"count": 1}), (Order, {"lines": [{"count": 1}]}), (list[Line], []), (Any, 1.5)]


@given(st.lists(st.sampled_from(RESULTS), min_size=2, max_size=3))
def test_a_shared_tool_allows_the_result_of_each_agent(results: list[Any]) -> None:
    described = [(f"a{at}", (), Capability("f", result=schema_of(kind))) for at, (kind, _) in enumerate(results)]
    shared = offers_of(described)["f"].result
    assert shared == offers_of(described[::-1])["f"].result
    assert not any(to_result(value, shared, False).is_error for _, value in results)
    if (schema := output_schema(shared, False)) is not None:
        for _, value in results:
            Draft202012Validator(schema).validate(to_result(value, shared, False).structured_content)
        assert to_result({"lines": [{}]}, shared, False).is_error
