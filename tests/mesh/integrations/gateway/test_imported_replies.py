"""Nothing that an imported server says is dropped or glued in silence."""

from __future__ import annotations

import json
import sys
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import mcp_types as types
from a2a.types import StreamResponse, Task
from google.protobuf.json_format import ParseDict
from mcp import Client, MCPError

from gossamer import HandlerFailed, Node, Part
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.integrations.a2a.backend import card_urls
from gossamer.mesh.integrations.a2a.client import value_of
from gossamer.mesh.integrations.a2a.exchange import exchange
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.gateway.backends.imported import Failure
from gossamer.mesh.integrations.gateway.base.external_functions import as_words
from gossamer.mesh.integrations.gateway.base.mesh_access import offers_of
from gossamer.mesh.integrations.gateway.base.values import DECLARED
from gossamer.mesh.integrations.mcp.client import _result
from gossamer.mesh.integrations.mcp.content import (
    URI,
    from_content,
    from_error,
    from_result,
    remarks,
    to_content,
    to_result,
)
from gossamer.mesh.integrations.mcp.replies import all_tools, reply_in
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.gateway.agents import ANY
from tests.mesh.integrations.gateway.external_servers import HELLO

# -- A2A -------------------------------------------------------------------------------------------------------------


def parts(*given: Any) -> list[Any]:
    return [{"text": each} if isinstance(each, str) else each for each in given]


def message(*given: Any, role: str = "AGENT", id: str = "m") -> dict[str, Any]:
    return {"messageId": id, "role": f"ROLE_{role}", "parts": parts(*given)}


def status(state: str, *given: Any, id: str = "m") -> dict[str, Any]:
    reached = {"state": f"TASK_STATE_{state}", **({"message": message(*given, id=id)} if given else {})}
    return {"statusUpdate": {"taskId": "t", "status": reached}}


def task(state: str, *given: Any, has: Any = (), history: Any = ()) -> dict[str, Any]:
    artifacts = [{"artifactId": f"a{at}", "parts": parts(each)} for at, each in enumerate(has)]
    reached = status(state, *given)["statusUpdate"]["status"]
    return {"task": {"id": "t", "status": reached, "artifacts": artifacts, "history": list(history)}}


def chunk(text: Any, id: str = "a") -> dict[str, Any]:
    return {"artifactUpdate": {"taskId": "t", "artifact": {"artifactId": id, "parts": parts(text)}, "append": True}}


class Scripted:
    """An A2A client whose agent sends ``events``. Its task is ``stored``, or else a completed one."""

    def __init__(self, events: list[Any], stored: Any = None) -> None:
        self._events, self._stored = events, stored or task("COMPLETED")

    async def send_message(self, _: Any) -> Any:
        for each in self._events:
            yield ParseDict(each, StreamResponse())

    async def get_task(self, request: Any) -> Any:
        found = ParseDict(self._stored["task"], Task())
        if request.HasField("history_length"):
            del found.history[:]
        return found

    async def reply(self) -> Any:
        builder = ReplyBuilder(None, is_mesh=True)
        await exchange(self, None, builder)  # type: ignore[arg-type]
        return builder.reply()


DONE, CHART, ROWS = status("COMPLETED"), {"url": "chart:1"}, {"data": {"rows": 2}}
TURNS = [message("old", role="USER"), message("Which?"), message("this", role="USER"), message("answer")]
NAMED = [{"text": "A", "filename": "a.md"}, {"text": "B", "filename": "b.md"}]


@pytest.mark.parametrize(
    ("events", "value", "remark"),
    [
        ([chunk("12"), chunk("34"), DONE], "1234", ""),
        ([task("COMPLETED", has=["12", "34"])], "12\n34", ""),
        ([task("COMPLETED", has=["Hello, ", "you"])], "Hello, you", ""),
        ([chunk("4", "output"), chunk("2", "output"), chunk("42", "result"), DONE], "42", ""),
        ([chunk("step 1", "output"), chunk(ROWS, "result"), DONE], {"rows": 2}, "step 1"),
        ([chunk("42", "output"), chunk("", "result"), DONE], "", "42"),
        ([chunk("42", "output"), DONE], "42", ""),
        ([chunk(CHART, "output-3"), chunk("42", "result"), DONE], [Part(**CHART), Part(text="42")], ""),
        ([{"message": message("12", "34")}], "12\n34", ""),
        ([task("INPUT_REQUIRED", "Approve?", has=["draft"])], "draft\nApprove?", ""),
        ([status("WORKING", "Which?"), status("INPUT_REQUIRED")], "Which?", ""),
        ([status("WORKING", "one"), status("WORKING", "two"), DONE], "one\ntwo", ""),
        ([status("WORKING", "busy"), status("COMPLETED", "answer")], "answer", ""),
        ([status("WORKING", "busy"), chunk("answer"), DONE], "answer", ""),
        ([status("WORKING", "progress of a mesh", id="t-3"), DONE], None, ""),
        ([task("COMPLETED", history=TURNS)], "answer", ""),
        ([task("COMPLETED", history=TURNS[:3])], None, ""),
        ([task("COMPLETED", "answer", has=[CHART])], [Part(**CHART), Part(text="answer")], ""),
        ([task("COMPLETED", CHART, has=["answer"])], [Part(text="answer"), Part(**CHART)], ""),
        ([task("COMPLETED", has=NAMED)], [Part(**each) for each in NAMED], ""),
        ([task("COMPLETED", "Done", has=["42"])], "42", "Done"),
        ([task("COMPLETED", "Done", has=[ROWS])], {"rows": 2}, "Done"),
        ([task("COMPLETED", ROWS, has=[ROWS])], {"rows": 2}, ""),
        ([chunk("4"), chunk("2"), status("COMPLETED", "42")], "42", ""),
    ],
)
async def test_the_value_of_an_agents_events(events: list[Any], value: Any, remark: str) -> None:
    reply = await Scripted(events).reply()
    assert (value_of(reply), reply.remark) == (value, remark)


@pytest.mark.parametrize("events", [[DONE], [task("SUBMITTED")], [task("WORKING", "answer")]])
async def test_an_answer_that_only_the_stored_task_has(events: list[Any]) -> None:
    assert value_of(await Scripted(events, task("COMPLETED", history=TURNS)).reply()) == "answer"


@pytest.mark.parametrize(
    ("events", "error"),
    [
        ([status("AUTH_REQUIRED")], "AUTH_REQUIRED"),
        ([status("AUTH_REQUIRED", "log in", {"url": "login:1"})], "AUTH_REQUIRED.*log in\nlogin:1"),
        ([status("INPUT_REQUIRED")], "INPUT_REQUIRED"),
        ([status("FAILED", "no", ROWS)], 'no\n{"rows": 2}'),
        ([status("WORKING", "no quota"), status("FAILED")], "FAILED.*no quota"),
        ([chunk("no "), chunk("quota"), status("FAILED")], "FAILED\n.*no quota"),
        ([task("FAILED", "sorry", has=[ROWS])], 'sorry\n.*{"rows": 2}'),
        ([], "sent no response"),
    ],
)
async def test_what_is_no_answer_raises_with_its_cause(events: list[Any], error: str) -> None:
    with pytest.raises(RuntimeError, match=error):
        value_of(await Scripted(events).reply())


def test_where_a_card_is_looked_for() -> None:
    card = "/.well-known/agent-card.json"
    for given, found in {
        "": [card], "/a/": [f"/a{card}"], "/a?key=1": [f"/a{card}?key=1"], f"/a{card}": [f"/a{card}"],
        "/.well-known/agent.json": ["/.well-known/agent.json"], "/a.json": [f"/a.json{card}", "/a.json"],
    }.items():  # fmt: skip
        assert card_urls(f"http://127.0.0.1{given}") == [f"http://127.0.0.1{each}" for each in found]


# -- MCP -------------------------------------------------------------------------------------------------------------


def result(*content: Any, data: Any = None) -> types.CallToolResult:
    blocks = [types.TextContent(text=each) if isinstance(each, str) else each for each in content]
    return types.CallToolResult(content=blocks, structured_content=data)


def wrapper(field: Any, **more: Any) -> dict[str, Any]:
    return {"type": "object", "properties": {"result": field}, "required": ["result"], **more}


def declared(data: Any) -> Part:
    return Part(data=data, metadata={DECLARED: True})


FILE = types.EmbeddedResource(resource=types.TextResourceContents(uri="doc:a", text="A"))
FILE_PART, OBJECT, TEXT = Part(text="A", metadata={URI: "doc:a"}), {"type": "object"}, {"type": "string"}


@pytest.mark.parametrize(
    ("sent", "schema", "value", "remark"),
    [
        (result("12", "34"), None, "12\n34", ""),
        (result(FILE), None, "A", ""),
        (result(FILE, FILE), None, [FILE_PART, FILE_PART], ""),
        (result("Saved", FILE), None, [Part(text="Saved"), FILE_PART], ""),
        (result(FILE, data={"n": 1}), OBJECT, [FILE_PART, declared({"n": 1})], ""),
        (result("Ada", data={"n": 1}), None, [Part(text="Ada"), declared({"n": 1})], ""),
        (result("Ada", data={"n": 1}), OBJECT, {"n": 1}, "Ada"),
        (result("hello", data={}), None, "hello", ""),
        (result("{}", data={}), None, {}, ""),
        (result('{\n "b": 1.0, "a": "é"}', data={"a": "é", "b": 1}), None, {"a": "é", "b": 1}, ""),
        (result("Ada", data={"name": "Ada"}), None, {"name": "Ada"}, ""),
        (result("a", "2", data={"result": ["a", 2]}), wrapper({}), ["a", 2], ""),
        (result(data={"result": "x", "took": 3}), wrapper({}), {"result": "x", "took": 3}, ""),
        (result("5", data=5), wrapper({}), 5, ""),
    ],
)
def test_the_value_of_a_tools_result(sent: Any, schema: Any, value: Any, remark: str) -> None:
    found = from_result(sent, schema)
    assert (found, remarks(sent, found)) == (value, remark)


def test_files_and_links_are_offered_again_as_they_came() -> None:
    blob = types.BlobResourceContents(uri="doc:b", blob="cG5n", mime_type="application/pdf")
    link = types.ResourceLink(uri="doc:c", name="c", title="C", description="The third")
    for each in (FILE, types.EmbeddedResource(resource=blob), link):
        assert to_content(from_content(each)).model_dump() == each.model_dump()


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        (result("no", "quota"), "no\nquota"),
        (result(FILE), "A"),
        (result("no", data={"why": "quota"}), 'no\n{"why": "quota"}'),
        (result('{"why":"quota"}', data={"why": "quota"}), '{"why":"quota"}'),
        (result(types.ImageContent(data="cG5n", mime_type="image/png")), "(a file: image/png)"),
        (result(), "the tool has failed, and gives no reason"),
    ],
)
def test_the_text_of_a_tools_error(sent: Any, text: str) -> None:
    assert from_error(sent) == text


PAIR = {"type": "object", "properties": {"a": TEXT, "b": {"$ref": "#/properties/result/properties/a"}}}


@pytest.mark.parametrize("required", [["result"], []])
@pytest.mark.parametrize("more", [{}, {"took": 3}])
@pytest.mark.parametrize(
    ("schema", "fits", "misfit"),
    [
        (wrapper(TEXT), "x", 1),
        (wrapper({"type": "array", "items": {"$ref": "#/definitions/A"}}, definitions={"A": TEXT}), ["x"], [1]),
        (wrapper(PAIR | {"required": ["b"]}), {"b": "x"}, {"b": 1}),
    ],
)
def test_a_result_that_fits_its_schema_is_a_success_when_offered_again(
    schema: Any, fits: Any, misfit: Any, more: Any, required: Any
) -> None:
    schema = schema | {"required": required}
    for field, is_error in ((fits, False), (misfit, True)):
        value = from_result(result(data={"result": field, **more}), schema)
        assert to_result(value, _result(schema)).is_error == is_error
    if not required and not isinstance(fits, dict):
        assert not to_result(from_result(result(data=more), schema), _result(schema)).is_error


@pytest.mark.parametrize(
    ("pages", "names"),
    [
        ({None: ("a", "2"), "2": ("b", None)}, "ab"),
        ({None: ("a", ""), "": ("b", None)}, "ab"),
        ({None: ("a", ""), "": ("a", "")}, "a"),
        ({None: ("a", "2"), "2": ("b", ""), "": ("a", "2")}, "ab"),
        ({None: ("a", "")}, "a"),
        ({None: ("a", "2")}, MCPError),
        ({None: ("a", "2"), "2": ("", "2")}, Failure),
    ],
)
async def test_all_pages_of_tools(pages: Any, names: Any) -> None:
    async def fetch(cursor: str | None) -> types.ListToolsResult:
        if cursor not in pages:
            raise MCPError(types.INVALID_PARAMS, "no such cursor")
        tools = [types.Tool(name=each, input_schema=OBJECT) for each in pages[cursor][0]]
        return types.ListToolsResult(tools=tools, next_cursor=pages[cursor][1])

    if isinstance(names, str):
        assert "".join(each.name for each in await all_tools(fetch)) == names
    else:
        with pytest.raises(names):
            await all_tools(fetch)


GOOD = '{"jsonrpc":"2.0","id":7,"result":{"a":1}}'


@pytest.mark.parametrize(
    ("line", "outcome"),
    [
        (f"working {{1}}...{GOOD}", "result"),
        (f"{GOOD}done", "result"),
        ('{"jsonrpc":"2.0","id":7,"result":null}', "error"),
        ('{"jsonrpc":"2.0","id":7}', "error"),
        ('{"jsonrpc":"2.0","id":7,"error":"no"}', "error"),
        ('{"jsonrpc":"1.0","id":7,"result":{}}', "error"),
        (GOOD[:-4], "error"),
        ('{"result":{oops},"jsonrpc":"2.0","id":7}', "error"),
        (f"sending {GOOD[:-4]}", None),
        ('received {"jsonrpc":"2.0","id":7,"method":"tools/call"}', None),
        ('{"level":1,"id":7}', None),
        ("started", None),
        ("[1]", None),
    ],
)
def test_an_unreadable_line_ends_the_call_that_it_answers(line: str, outcome: str | None) -> None:
    with pytest.raises(ValueError, match="validation error") as raised:
        types.jsonrpc_message_adapter.validate_json(line, by_name=False)
    reply = reply_in(raised.value)
    assert reply is None if outcome is None else reply is not None and reply.id == 7 and hasattr(reply, outcome)


def test_tools_with_similar_names_stay_apart() -> None:
    words = as_words(["a/b", "a.b", "a\nb", "c/d"])
    assert (words["a.b"], words["c/d"], len({*words.values()})) == ("a.b", "c.d", 4)


def test_a_hint_counts_only_if_all_providers_give_it() -> None:
    hints = [{"read_only": True, "open_world": False}, {"open_world": False}]
    assert offers_of(("a", (), Capability("f", hints=each)) for each in hints)["f"].hints == {"open_world": False}


TOOLS = [
    {"name": "wipe", "inputSchema": {}, "title": "Wipe all", "annotations": {"destructiveHint": True}},
    {"name": "rows", "outputSchema": OBJECT},
    {"name": "null", "inputSchema": OBJECT},
    {"name": "null", "inputSchema": OBJECT},
    {"name": "odd", "inputSchema": TEXT},
]
ANSWERS = {
    "initialize": HELLO, "tools/list": {"tools": TOOLS}, "null": None, "wipe": {"content": []},
    "rows": {"content": [{"type": "text", "text": "Ada"}], "structuredContent": {"n": 1}},
}  # fmt: skip
SLOPPY = f"""
import json, sys

answers = json.loads({json.dumps(ANSWERS)!r})
for asked in map(json.loads, sys.stdin):
    key = asked.get("params", dict()).get("name", asked["method"])
    answer = dict(result=answers[key]) if key in answers else dict(error=dict(code=-32601, message="no"))
    if "id" in asked:
        print("working..." * (key != "null") + json.dumps(dict(jsonrpc="2.0", id=asked["id"], **answer)), flush=True)
"""


async def test_a_sloppy_server_is_imported_and_offered_again(caplog: pytest.LogCaptureFixture) -> None:
    async with Node("here", mesh="imports", listen=ANY, discovery=False) as node, MCPGateway(node) as gateway:
        await node.import_mcp([sys.executable, "-SIc", SLOPPY])
        assert await node.call("rows", timeout=NEVER_S) == {"n": 1}
        with pytest.raises(HandlerFailed, match=r"valid MCP.*null"):
            await node.call("null", timeout=NEVER_S)
        async with Client(gateway.url) as client:
            tools = {each.name: each for each in (await client.list_tools()).tools}
    assert {*tools} == {"wipe", "rows", "null"} and tools["wipe"].title == "Wipe all"
    assert tools["wipe"].annotations == types.ToolAnnotations(destructive_hint=True, idempotent_hint=False)
    logged = "\n".join(each.getMessage() for each in caplog.records if each.name == "gossamer.gateway")
    assert [logged.count(each) for each in ("'Ada'", "'odd' is left out: inputSchema", "2 tools named")] == [1, 1, 1]
