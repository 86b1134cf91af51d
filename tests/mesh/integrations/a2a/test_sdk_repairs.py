"""Requests that ``a2a-sdk`` would misread, and the end of a stream of 0.3, in each binding."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx

from gossamer import Agent, Node, Part, TaskContext
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a_requests import CURRENT, INVALID, body
from tests.mesh.integrations.gateway.agents import ANY

FILE = b"\xfb\xff\xbfabc"
PLAIN, URL_SAFE = "+/+/\nYWJj", "-_-_YWJj"
BROKEN = ("data:image/jpeg;base64,YWJjZGVm", "YQ==YQ==")


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    agent = Agent("desk")

    @agent.capability("hex")
    async def as_hex(files: list[Part]) -> str:
        return (files[0].raw or b"").hex()

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> None:
        await ctx.ask("When?")

    async with Node("host", mesh="gateway-tests", listen=ANY, discovery=False) as node:
        node.add(agent)
        await eventually(lambda: any(each.ready for each in node.agents()))
        yield node


def message(skill: str, role: str = "ROLE_USER", **fields: Any) -> dict[str, Any]:
    return {"messageId": "m", "role": role, "metadata": {"skill": skill}, **fields}


async def test_over_http(node: Node) -> None:
    async with A2AGateway(node) as gateway, httpx.AsyncClient(base_url=gateway.url, timeout=None) as http:
        for text in (PLAIN, URL_SAFE, *BROKEN):
            new = message("hex", parts=[{"raw": text}])
            old = message("hex", "user", parts=[{"kind": "file", "file": {"bytes": text}}])
            rest = message("hex", content=[{"file": {"fileWithBytes": b64encode(text.encode()).decode()}}])
            for path, request, headers in (
                ("/", body("SendMessage", message=new), CURRENT),
                ("/message:send", {"message": new}, CURRENT),
                ("/", body("message/send", message=old), {}),
                ("/v1/message:send", {"message": rest}, {}),
            ):
                is_read = text == PLAIN or (text == URL_SAFE and headers)
                reply = (await http.post(path, json=request, headers=headers)).text
                assert (FILE.hex() if is_read else "not plain base64") in reply, (text, path)

        old = message("ask", "user", parts=[{"kind": "text", "text": "go"}])
        for path, request in (
            ("/", body("message/stream", message=old)),
            ("/v1/message:stream", {"message": message("ask", content=[{"text": "start"}])}),
        ):
            lines = (await http.post(path, json=request)).text.splitlines()
            events = [[*json.loads(each[5:]).items()] for each in lines if each.startswith("data:")]
            *before, last = [value for each in events for key, value in each if key in ("result", "statusUpdate")]
            assert last["final"] and "When?" in str(last) and not any(each.get("final") for each in before)

        for query, total in (("", 2), ("context_id=no", 0), ("status=TASK_STATE_INPUT_REQUIRED", 2), ("status=", 2)):
            assert (await http.get(f"/tasks?{query}", headers=CURRENT)).json().get("totalSize", 0) == total, query
        assert "TASK_STATE_FAILED" in (await http.get("/tasks?status=failed", headers=CURRENT)).text
        refused = await http.post("/", json=body("ListTasks", status="TASK_STATE_CANCELLED"), headers=CURRENT)
        assert refused.json()["error"]["code"] == INVALID


async def test_over_grpc(node: Node) -> None:
    grpc = pytest.importorskip("grpc", reason="needs gossamer[a2a-grpc]")
    from a2a.compat.v0_3 import a2a_v0_3_pb2, a2a_v0_3_pb2_grpc
    from google.protobuf.json_format import ParseDict

    def request(skill: str, part: Any) -> Any:
        return ParseDict({"message": message(skill, content=[part])}, a2a_v0_3_pb2.SendMessageRequest())

    plain, url_safe = ({"file": {"fileWithBytes": b64encode(each.encode()).decode()}} for each in (PLAIN, URL_SAFE))
    async with A2AGateway(node, grpc=ANY) as gateway, grpc.aio.insecure_channel(gateway.grpc_address) as channel:
        stub = a2a_v0_3_pb2_grpc.A2AServiceStub(channel)
        assert FILE.hex() in str(await stub.SendMessage(request("hex", plain)))
        with pytest.raises(grpc.aio.AioRpcError, match="not plain base64"):
            await stub.SendMessage(request("hex", url_safe))
        *before, last = [each async for each in stub.SendStreamingMessage(request("ask", {"text": "go"}))]
        assert last.status_update.final and not any(each.status_update.final for each in before)
