"""A call of an imported server arrives as it was meant, and ends with its result or its cause."""

from __future__ import annotations

import asyncio
import base64
import sys
from collections.abc import AsyncIterator
from datetime import date
from itertools import permutations
from math import inf
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
import mcp_types as types
from a2a.client import ClientConfig, create_client
from a2a.client.errors import A2AClientError
from a2a.types import AgentCard, AgentInterface, GetTaskRequest, StreamResponse
from a2a.utils.errors import A2AError
from aiohttp import web
from google.protobuf.json_format import ParseDict

from gossamer import Agent, Conversation, HandlerFailed, Node, Part, TaskContext
from gossamer.mesh.extensions.agents.results import marked
from gossamer.mesh.integrations.a2a import exchange
from gossamer.mesh.integrations.a2a.client import _parts, value_of
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from gossamer.mesh.integrations.gateway.backends.http_errors import explain_response
from gossamer.mesh.integrations.mcp import transports
from gossamer.mesh.integrations.mcp.arguments import for_tool
from gossamer.mesh.integrations.mcp.client import _result
from gossamer.mesh.integrations.mcp.content import check_result, from_content, output_schema
from gossamer.mesh.integrations.mcp.open_requests import OpenRequests
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.gateway.agents import ANY
from tests.mesh.integrations.gateway.external_servers import PROCESS, web_server
from tests.mesh.integrations.gateway.test_imported_replies import (
    DONE,
    TEXT,
    Scripted,
    chunk,
    message,
    parts,
    result,
    status,
    task,
)


def node(name: str) -> Node:
    return Node(name, mesh=name, listen=ANY, discovery=False)


# -- A2A -------------------------------------------------------------------------------------------------------------

OPEN, PAUSE = "the stream stays open", "the agent works for longer than a settled stream is read"


def failure(cause: Exception) -> A2AClientError:
    made = A2AClientError(str(cause))
    made.__cause__ = cause
    return made


def refusal(code: int) -> A2AClientError:
    request = httpx.Request("POST", "http://127.0.0.1")
    return failure(httpx.HTTPStatusError(str(code), request=request, response=httpx.Response(code)))


class Faulty(Scripted):
    """Its events may be faults. The first requests for its task fail with ``outage``."""

    def __init__(self, events: list[Any], stored: Any = None, *outage: Exception) -> None:
        super().__init__(events, stored)
        self._outage = [*outage]

    async def send_message(self, _: Any) -> Any:
        for each in self._events:
            if each is OPEN:
                await asyncio.Event().wait()
            elif each is PAUSE:
                for _ in range(5):
                    await asyncio.sleep(0)
            elif isinstance(each, Exception):
                raise each
            else:
                yield (event := ParseDict(each, StreamResponse()))
                if event.HasField("message"):  # as the SDK's client does
                    return

    async def get_task(self, request: Any) -> Any:
        if self._outage:
            raise self._outage.pop(0)
        return await super().get_task(request)

    async def value(self, task_id: str = "", *, is_mesh: bool = False) -> Any:
        builder = ReplyBuilder(None, task_id, is_mesh=is_mesh)
        async with asyncio.timeout(NEVER_S):
            await exchange.exchange(self, None, builder)  # type: ignore[arg-type]
        return value_of(builder.reply())


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("POLL_S", "LINGER_S"):
        monkeypatch.setattr(exchange, name, 0.0)


def stored(**artifacts: list[str]) -> dict[str, Any]:
    listed = [{"artifactId": id, "parts": parts(*each)} for id, each in artifacts.items()]
    return {"task": task("COMPLETED")["task"] | {"artifacts": listed}}


BEGUN, WHOLE, CUT = task("WORKING"), stored(a=["4", "2"]), failure(httpx.ReadError("cut"))
TWO = {"artifactUpdate": {"taskId": "t", "artifact": {"artifactId": "a", "parts": parts("1", "2")}}}


@pytest.mark.parametrize(
    ("agent", "value"),
    [
        (Faulty([BEGUN, status("INPUT_REQUIRED", "When?"), OPEN]), "When?"),
        (Faulty([task("INPUT_REQUIRED", "When?"), OPEN]), "When?"),
        (Faulty([BEGUN, chunk("42"), DONE, OPEN]), "42"),
        (Faulty([BEGUN, DONE, chunk("late")]), "late"),
        (Faulty([BEGUN, status("AUTH_REQUIRED"), PAUSE, chunk("42"), DONE]), "42"),
        (Faulty([BEGUN, {"message": message("Looking")}, chunk("42"), DONE]), "42"),
        (Faulty([BEGUN, {"message": message("Looking")}], WHOLE), "42"),
        (Faulty([BEGUN, {"message": message("answer")}], BEGUN), "answer"),
        (Faulty([BEGUN, TWO, chunk("3"), DONE]), "1\n23"),
        (Faulty([BEGUN, chunk("4"), CUT], WHOLE), "42"),
        (Faulty([BEGUN, chunk("4", ""), CUT], stored(**{"": ["4"]})), "4"),
        (Faulty([BEGUN, {"message": message("Looking")}, CUT], WHOLE), "42"),
        (Faulty([BEGUN, chunk("7"), DONE, CUT]), "7"),
        (Faulty([BEGUN], WHOLE, refusal(429), CUT, refusal(503)), "42"),
    ],
)
async def test_a_turn_ends_with_its_task_and_not_with_its_stream(agent: Faulty, value: Any) -> None:
    assert await agent.value() == value


@pytest.mark.parametrize(
    ("agent", "value"),
    [
        (Faulty([task("INPUT_REQUIRED", "old"), PAUSE, status("INPUT_REQUIRED", "new"), OPEN]), "new"),
        (Faulty([chunk("2"), DONE], WHOLE), "42"),
        (Faulty([chunk("new", "b"), DONE], stored(a=["old"], b=["new"])), "old\nnew"),
        (Faulty([TWO, DONE], stored(first=["old"], a=["1", "2"])), "old\n1\n2"),
        (Faulty([status("COMPLETED", "Done")], WHOLE), "42"),
        (Faulty([chunk("2"), DONE], WHOLE, refusal(404)), "2"),
    ],
)
async def test_the_turn_of_an_answer_has_the_artifacts_of_earlier_ones(agent: Faulty, value: Any) -> None:
    assert await agent.value("t") == value


async def test_what_does_not_pass_fails_the_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    silent = failure(httpx.ReadTimeout("silent"))
    for agent in (Faulty([CUT]), Faulty([BEGUN, silent], WHOLE), Faulty([BEGUN], WHOLE, refusal(401))):
        with pytest.raises(A2AClientError):
            await agent.value()
    omitted = {"task": task("COMPLETED")["task"] | {"metadata": {"omitted": "too long"}}}
    with pytest.raises(RuntimeError, match="too long"):
        await Faulty([BEGUN, chunk("4"), CUT], omitted).value(is_mesh=True)
    monkeypatch.setattr(exchange, "OUTAGE_S", 0.0)
    with pytest.raises(A2AClientError, match="503"):
        await Faulty([BEGUN], WHOLE, refusal(503)).value()


@pytest.mark.parametrize(("version", "tenant"), [("1.0", ""), ("1.0", "team"), ("0.3", "")])
async def test_an_error_keeps_its_data(version: str, tenant: str) -> None:
    body = {"jsonrpc": "2.0", "id": 1, "error": {"code": -32602, "message": "Invalid", "data": {"model": "unknown"}}}
    way = AgentInterface(url="http://127.0.0.1/", protocol_binding="JSONRPC", protocol_version=version, tenant=tenant)
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, json=body))) as http:
        client = await create_client(AgentCard(supported_interfaces=[way]), ClientConfig(httpx_client=http))
        exchange.keep_error_data(client)
        with pytest.raises(A2AError, match=r'Invalid: {"model": "unknown"}'):
            await client.get_task(GetTaskRequest(id="t"))


def test_an_http_error_has_its_body_without_secrets() -> None:
    request = httpx.Request("POST", "http://127.0.0.1/?key=hidden", headers={"authorization": "Bearer secret"})
    body = b"no quota\nfor secret at /?key=hidden " + b"x" * 1000
    text = explain_response(httpx.Response(429, request=request), body, has_token=True)
    assert "HTTP 429" in text and "no quota for … at /?… x" in text and len(text) < 400


FILE, LINK, READ = Part(raw=b"%PDF", filename="a.pdf"), Part(url="doc:a"), Part(text="read")


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        *((each, [Part(data=each)]) for each in (False, 0, [], {}, ["a"], {"url": "doc:a"}, {"raw": b"a"})),
        *((each, [READ]) for each in ("read", {"text": "read"}, READ)),
        *((each, [each]) for each in (FILE, LINK, Part(data=0), Part(text="a", filename="a.md"))),
        *((each, [READ, FILE]) for each in (["read", FILE], {"text": "read", "parts": [FILE]})),
        ({"parts": [LINK], "to": "fr"}, [LINK, Part(data={"to": "fr"})]),
        ({"parts": ["a", "b"]}, [Part(data={"parts": ["a", "b"]})]),
    ],
)
def test_the_message_for_an_imported_agent(given: Any, sent: list[Part]) -> None:
    assert repr(_parts(*marked(given))) == repr(sent)


async def test_values_keep_their_types_between_meshes(caplog: pytest.LogCaptureFixture) -> None:
    agent = Agent("far")

    @agent.capability("same")
    async def same(value: Any = None) -> Any:
        return value

    @agent.capability("heard")
    async def heard(parts: list[Part]) -> str:
        return repr(parts)

    @agent.capability("items")
    async def items(values: list[Any]) -> AsyncIterator[Any]:
        for each in values:
            yield each

    @agent.capability("words")
    async def words(count: int) -> AsyncIterator[str]:
        for _ in range(count):
            yield "a"

    @agent.capability("days")
    async def days(count: int) -> AsyncIterator[date]:
        for _ in range(count):
            yield date(2020, 1, 1)

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> Any:
        answer = await ctx.ask("What?")
        if answer == "nothing":
            return None
        ctx.emit("checking")
        return answer

    async with node("far") as far, node("near") as near, A2AGateway(far) as gateway:
        await near.import_a2a(gateway.url, namespace="empty")
        assert "no skills" in caplog.text
        far.add(agent)
        await near.import_a2a(gateway.url, keys=str(far.id))
        for value in (None, "", []):
            assert await near.call("same", {"value": value}) == value
        for values in ([], [[1]], [None], [{"a": 1}, None, "", 0]):
            assert await near.call("items", {"values": values}) == values
        assert await near.call("items", {"values": ["a", "b"]}) == "ab"
        assert [await near.call("words", each) for each in (0, 2)] == ["", "aa"]
        assert await near.call("days", 2) == ["2020-01-01"] * 2
        talk = Conversation()
        talk.observe("read")
        talk.observe(FILE)
        assert await near.call("heard", LINK, conversation=talk) == repr([READ, FILE, LINK])
        for answer, value in ((False, False), ("", ""), ("nothing", None)):
            await near.call("ask", conversation=talk)
            assert repr(await near.call("ask", answer, conversation=talk)) == repr(value)
        with pytest.raises(NoEndpoint, match="read_text"):
            await near.import_a2a(gateway.url, token=Path("token"))  # type: ignore[arg-type]


# -- MCP -------------------------------------------------------------------------------------------------------------

ENCODED, NUMBER = {"type": "string", "contentEncoding": "base64"}, {"type": "number"}


@pytest.mark.parametrize(
    ("given", "properties", "required", "sent"),
    [
        ("tea", {"a": TEXT, "b": TEXT}, ["b"], {"b": "tea"}),
        ("tea", {"a": NUMBER, "b": TEXT}, [], {"b": "tea"}),
        (False, {"a": {}}, [], {"a": False}),
        ("tea", {"a": TEXT, "b": TEXT}, [], "by name"),
        ("tea", {"a": TEXT, "b": NUMBER}, ["a", "b"], "by name"),
        ({"a": b"abcd", "b": b"abcd"}, {"a": ENCODED, "b": TEXT}, [], {"a": "YWJjZA==", "b": "abcd"}),
        ({"a": [{"raw": b"\xff"}]}, {}, [], {"a": [{"raw": "/w=="}]}),
        ({"a": [b"\xff"]}, {"a": {"type": "array", "items": TEXT}}, [], r"\$\.a\[0\].*not UTF-8"),
        ({"a": inf}, {"a": NUMBER}, [], {"a": "Infinity"}),
    ],
)
def test_the_arguments_for_an_imported_tool(given: Any, properties: Any, required: Any, sent: Any) -> None:
    schema = {"type": "object", "properties": properties, "required": required}
    if isinstance(sent, dict):
        assert for_tool(given, schema) == sent
    else:
        with pytest.raises(ValueError, match=sent):
            for_tool(given, schema)


def test_a_file_arrives_whole_or_not_at_all() -> None:
    def read(data: str) -> Any:
        return from_content(types.ImageContent(data=data, mime_type="image/png")).raw

    raw = bytes(range(256))
    for encode in (base64.b64encode, base64.urlsafe_b64encode, base64.encodebytes):
        text = encode(raw).decode()
        assert {read(each) for each in (text, text.rstrip("="), f"data:image/png;base64,{text}")} == {raw}
    for wrong in ("no picture!", "YQ==YQ==", "YWJjZ", "data:,abc", "äöüß"):
        with pytest.raises(ValueError, match="not base64"):
            read(wrong)


def test_only_a_result_that_does_not_fit_its_schema_is_refused() -> None:
    check_result(result(data={"a": "é"}), {"properties": {"a": {"pattern": r"^\p{L}+$"}}})
    for wrong in (result("why", data={"a": 1}), result("why")):
        with pytest.raises(ValueError, match=r"fit.*why"):
            check_result(wrong, {"type": "object", "properties": {"a": TEXT}})
    draft = "http://json-schema.org/draft-07/schema#"
    older = {"$schema": draft, "properties": {"result": {"type": "array", "items": [TEXT]}}}
    assert (output_schema(_result(older), streams=False) or {})["$schema"] == draft


def reply(id: Any) -> types.JSONRPCError:
    return types.JSONRPCError(jsonrpc="2.0", id=id, error=types.ErrorData(code=1, message=f"for {id}"))


def opened(*sent: int | str) -> OpenRequests:
    """A number is a request, and a text is the cancellation of one."""
    made = OpenRequests()
    for each in sent:
        if isinstance(each, int):
            made.note_sent(types.JSONRPCRequest(jsonrpc="2.0", id=each, method="tools/call"))
        else:
            params = {"requestId": int(each)}
            made.note_sent(types.JSONRPCNotification(jsonrpc="2.0", method="notifications/cancelled", params=params))
    return made


@pytest.mark.parametrize("stray", [None, 99])
def test_a_stray_reply_fails_only_the_request_that_gets_no_other(stray: Any) -> None:
    for order in permutations([1, "3", stray]):
        requests = opened(1, 2, 3)
        failed = [each for id in order for each in requests.receive(reply(id))]
        assert [(each.id, each.error.message) for each in failed] == [(2, f"for {stray}")]


def test_a_reply_to_a_cancelled_request_or_a_notification_fails_nothing() -> None:
    requests = opened(1, "1", 2)
    assert not requests.receive(reply(1)) and not requests.receive(reply(None))
    assert [each.id for each in requests.receive(reply(None))] == [2]


# Its child holds its pipes until the input is closed. It answers a call of "unit" without an id.
LEAVES_A_CHILD = PROCESS.replace('sys.exit("boiled dry")', "os.fork() or sys.stdin.read(); os._exit(3)").replace(
    'id=asked["id"]', 'id=None if asked.get("params", dict()).get("name") == "unit" else asked["id"]'
)


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
async def test_a_call_ends_when_no_reply_can_come(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("EXIT_CHECK_S", "EXIT_CAUSE_S"):
        monkeypatch.setattr(transports, name, 0.01)
    async with node("near") as near:
        await near.import_mcp([sys.executable, "-SIc", LEAVES_A_CHILD])
        for tool, cause in (("unit", "not valid MCP"), ("crash", "process has ended")):
            with pytest.raises(HandlerFailed, match=cause):
                await near.call(tool, timeout=NEVER_S)


async def test_the_error_of_a_server_has_its_cause_and_repeats_no_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transports, "REQUEST_BYTES_MAX", 1000)
    monkeypatch.setattr(transports, "EXIT_CAUSE_S", NEVER_S)
    async with web_server() as server, node("near") as near:
        await near.import_mcp(f"{server.url}/mcp")
        await near.import_mcp(f"{server.url}/sse", name="older", prefix="older ")
        for code in (400, 429):
            server.refusal = web.Response(status=code, text="the yoga session is full")
            with pytest.raises(HandlerFailed, match=f"{code}.*yoga"):
                await near.call("boil", timeout=NEVER_S)
        with pytest.raises(HandlerFailed, match="1000 byte limit"):
            await near.call("older boil", {"times": 1000}, timeout=NEVER_S)
