"""Clients, and callers of gateways and of the page, have their own rights at a real node."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from gossamer import AccessDenied, Client, Node, Principal
from gossamer.mesh.control.server import responder
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.audit.control import ReadLog
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.statements import Grant, Revocation, Withdrawal, parse
from tests.mesh.extensions.audit.test_rights import clerk, lock, stream
from tests.mesh.extensions.observe.web.page_nodes import Served

TOKEN = "0123456789abcdef"
BEARER = {"authorization": f"Bearer {TOKEN}"}
ANN = Principal("ann", "reader", via="hall")


class Hall:
    def __init__(self) -> None:
        self.admin, self.seen = AdminKey.create("default", os.urandom)[0], []
        self.node = Node(invite=self.invite("hall", "writer"), listen="127.0.0.1:0", discovery=False)
        self.node.add(clerk(self.seen))

    def invite(self, name: str, role: Any) -> str:
        return self.admin.invite(name, role, int(time.time() * 1000), os.urandom).text

    def publish(self, statement: Any) -> bytes:
        AuditExtension.of(self.node).context.rights.trust.add([raw := self.admin.sign(statement)])
        return parse(raw).id

    def grant(self, kind: Any = "namespace", pattern: str = "default") -> bytes:
        return self.publish(Grant("ann", kind, pattern, "write", 0))


@pytest.fixture
async def hall() -> AsyncIterator[Hall]:
    async with (made := Hall()).node:
        yield made


async def test_a_client_has_the_rights_of_its_own_invitation(hall: Hall) -> None:
    other = await hall.node.submit("approve")
    async with Client(join=hall.node.addresses[0], invite=hall.invite("ann", "reader")) as client:
        assert [each.id for each in await client.tasks()] == [other.id]
        for action in (lambda: client.call("price"), lambda: stream(client), lambda: client.submit("report")):
            with pytest.raises(AccessDenied, match="gossamer grant give ann"):
                await action()
        hall.grant("capability", "pri*")
        hall.grant("task", "report")
        await hall.node.call("price", key="k")
        await client.call("price", key="k")
        await stream(client)
        await (await client.submit("report"))
        assert hall.seen == [Principal("hall", "writer"), ANN, ANN, ANN]
        for action in (
            lambda: client.task(other.id).cancel(),
            lambda: client.task(other.id).note("a", 1),
            lambda: client.blobs.put(b"a"),
            lambda: client.kv("settings").put("a", 1),
            lambda: lock(client),
        ):
            with pytest.raises(AccessDenied):
                await action()
    async with Client(join=hall.node.addresses[0], invite=hall.invite("boss", "admin")) as client:
        await (await client.submit("report"))
        await client.task(other.id).cancel()
    assert hall.seen[-1] == Principal("boss", "writer", via="hall")


async def test_reading_the_audit_log_needs_an_admin(hall: Hall) -> None:
    with pytest.raises(AccessDenied, match="role admin"):
        async with responder.authorized(AuditExtension.of(hall.node).context, ReadLog(), "hall"):
            pass


async def test_a_caller_of_the_page_has_the_rights_of_its_name(hall: Hall, tmp_path: Path) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} ann\n")
    control = ControlServer(hall.node, tmp_path, leave=lambda: None, version="0")
    await control.start()
    options = WebOptions(address="127.0.0.1:0", write=True, tokens=tokens)
    writes = {"call": {"capability": "price"}, "call-stream": {"capability": "prices"}}
    writes |= {"task-submit": {"name": "approve"}}
    writes |= {"task-wish": {"id": (await hall.node.submit("approve")).id, "want": "cancel"}}
    try:
        async with open_page(options, lambda: tmp_path) as opened, aiohttp.ClientSession(headers=BEARER) as http:
            page = Served([hall.node], control, opened.url, http)
            assert (await page.post("topology"))[1]["members"][0]["role"] == "writer"
            for status in (403, 200):
                for name, fields in writes.items():
                    assert (await page.post(name, {**fields, "acting_for": "hall"}))[0] == status
                hall.grant()
            hall.publish(Revocation("ann", 1, (), b""))
            assert (await page.post("topology"))[0] == 403
    finally:
        await control.stop()
    assert hall.seen == [ANN, ANN]


async def test_a_caller_of_a_gateway_has_the_rights_of_its_name(hall: Hall) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    import httpx
    from a2a.client import ClientConfig, create_client
    from a2a.types import CancelTaskRequest
    from a2a.utils.errors import A2AError

    from gossamer.a2a import A2AGateway
    from tests.mesh.integrations.a2a.test_a2a import answers, message

    async with (
        A2AGateway(hall.node, tokens={TOKEN: Caller("ann")}) as gateway,
        aclosing(httpx.AsyncClient(headers=BEARER)) as http,
    ):
        client = await create_client(gateway.url, ClientConfig(httpx_client=http, streaming=False))
        asked = [message(skill=each, id=each, data={}) for each in ("price", "prices", "report", "approve")]
        for each in asked:
            with pytest.raises(A2AError, match="gossamer grant give ann"):
                await answers(client, each)
        grant = hall.grant()
        *_, (task,) = [await answers(client, each) for each in asked]
        assert hall.seen == [ANN] * 3
        hall.publish(Withdrawal(grant, b""))
        with pytest.raises(A2AError, match="--task approve"):
            await answers(client, message("yes", task_id=task.id))
        with pytest.raises(A2AError, match="--task approve"):
            await client.cancel_task(CancelTaskRequest(id=task.id))


async def test_so_has_a_caller_of_tools(hall: Hall) -> None:
    mcp = pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from mcp.client.streamable_http import streamable_http_client
    from mcp.shared._httpx_utils import create_mcp_http_client

    from gossamer.mcp import MCPGateway

    async with (
        MCPGateway(hall.node, tokens={TOKEN: Caller("ann")}) as gateway,
        create_mcp_http_client(headers=BEARER) as http,
        mcp.Client(streamable_http_client(gateway.url, http_client=http)) as client,
    ):
        for tool in ("price", "prices", "report"):
            assert "gossamer grant give ann" in (await client.call_tool(tool)).content[0].text
            hall.grant("task" if tool == "report" else "capability", tool)
            assert not (await client.call_tool(tool)).is_error
    assert hall.seen == [ANN] * 3


async def test_a_revoked_gateway_says_why_it_has_no_agents(hall: Hall) -> None:
    mcp = pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from a2a.client import ClientConfig, create_client
    from a2a.utils.errors import A2AError

    from gossamer.a2a import A2AGateway
    from gossamer.mcp import MCPGateway
    from tests.mesh.integrations.a2a.test_a2a import answers, message

    async with MCPGateway(hall.node) as tools, mcp.Client(tools.url) as caller, A2AGateway(hall.node) as gateway:
        client = await create_client(gateway.url, ClientConfig(streaming=False))
        hall.publish(Revocation("hall", 1 << 45, (), b""))
        assert "was revoked" in (await caller.call_tool("remote")).content[0].text
        with pytest.raises(A2AError, match="was revoked"):
            await answers(client, message(skill="remote", id="one", data={}))
        await client.close()
