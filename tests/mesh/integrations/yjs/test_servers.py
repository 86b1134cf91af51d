"""Rooms behind real WebSockets: the apps of the guide, and the server of ``--yjs``."""

from __future__ import annotations

import ast
import asyncio
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp.test_utils import TestServer
from pycrdt import Doc, create_sync_message, create_update_message, handle_sync_message

from gossamer import Node
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.integrations.yjs.cli import server as yjs_server
from gossamer.mesh.integrations.yjs.cli.rooms import YjsOptions, prepare_rooms
from gossamer.yjs import Permit, RoomLimits, RoomRequest, Rooms
from tests.lan.lan import NEVER_S
from tests.mesh.extensions.audit.test_callers import Hall
from tests.mesh.integrations.gateway.certificates import Authority
from tests.mesh.integrations.yjs.editor import splice, text_of
from tests.test_docs import blocks

TOKEN = "a-token-of-ann-for-this-test"
SETUP, AIOHTTP, ASGI, PYTHON = (code for _, code in blocks("docs/integrations/yjs.md"))


async def visit(url: str, typed: str = "", **options) -> str | int:
    """Type, and return the text that the server then has, or the status or close code of its refusal."""
    async with aiohttp.ClientSession() as http:
        try:
            connection = await http.ws_connect(url, **options)
        except aiohttp.WSServerHandshakeError as refused:
            return refused.status
        async with connection:
            first = await connection.receive(NEVER_S)
            if first.type is aiohttp.WSMsgType.CLOSE:
                return first.data
            doc = Doc()
            await connection.send_bytes(create_update_message(splice(Doc(), 0, 0, typed)))
            await connection.send_bytes(create_sync_message(doc))
            answer = await anext(frame.data async for frame in connection if frame.data[:2] == b"\0\1")
            handle_sync_message(answer[1:], doc)
            return str(text_of(doc))


@asynccontextmanager
async def on_aiohttp(app) -> AsyncIterator[int]:
    async with TestServer(app) as server:
        yield server.port


@asynccontextmanager
async def on_uvicorn(app) -> AsyncIterator[int]:
    import uvicorn

    pytest.importorskip("wsproto")
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="wsproto"))
    with socket.create_server(("127.0.0.1", 0)) as listening:
        serving = asyncio.create_task(server.serve([listening]))
        try:
            yield listening.getsockname()[1]
        finally:
            server.should_exit = True
            await serving


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("ann", listen="127.0.0.1:0", discovery=False) as node:
        yield node


@pytest.mark.parametrize(("code", "server"), [(AIOHTTP, on_aiohttp), (ASGI, on_uvicorn)], ids=["aiohttp", "asgi"])
async def test_the_apps_of_the_guide(code: str, server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ANN_TOKEN", TOKEN)
    program: dict = {}
    exec(SETUP.replace('Node("web",', 'Node("web", listen="127.0.0.1:0", discovery=False,') + code, program)
    async with server(program["app"]) as port:
        site = f"http://127.0.0.1:{port}"
        note = f"{site}/yjs/notes/café?token={TOKEN}"
        assert await visit(note, "hello", origin=site) == "hello"
        assert await visit(note, origin="https://app.example.com") == "hello"
        assert await visit(f"{site}/yjs/archive/old?token={TOKEN}", "no") == ""
        assert await visit(f"{site}/yjs/other?token=wrong") == 4403
        assert await visit(f"{site}/yjs/{'x' * 300}?token={TOKEN}") == 4400
        for origin in ("https://other.example", "http://127.0.0.1:1", "null"):
            assert await visit(note, origin=origin) == 403
        assert await visit(note, origin="http://other.example", headers={"Host": "other.example"}) == 403
        assert program["rooms"].names() == ["notes/café"]
        assert list(program["rooms"].authors("notes/café").values()) == ["ann"]


async def test_python_edits_as_the_guide_shows(node: Node) -> None:
    await eval(compile(PYTHON, "yjs.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), {"node": node, "Rooms": Rooms})
    async with Rooms(node) as rooms:
        assert str(text_of(await rooms.open("menu"))) == "Café Luna menu"


async def by_cookie(request: RoomRequest, room: str) -> bool:
    return request.cookies["session"] == "a=b"


@pytest.mark.parametrize(("authorize", "outcome"), [(by_cookie, "x"), (None, 4403), (lambda *_: "read", 500)])
async def test_only_a_permit_or_true_admits(node: Node, authorize, outcome: str | int) -> None:
    rooms = Rooms(node, authorize=authorize)
    app = aiohttp.web.Application()
    app.router.add_get("/{room}", rooms.aiohttp)
    async with on_aiohttp(app) as port, rooms:
        assert await visit(f"ws://127.0.0.1:{port}/note", "x", headers={"Cookie": "theme={; session=a=b"}) == outcome


async def test_loopback_needs_no_token_but_checks_host_and_origin(node: Node) -> None:
    async with prepare_rooms(YjsOptions(address="127.0.0.1:0", origin=("https://App.example:443/",)))(node) as url:
        assert await visit(f"{url}note", "hello") == await visit(f"{url}note", origin="https://app.example") == "hello"
        assert await visit(f"{url}note", origin="http://127.0.0.1:1") == 403
        assert await visit(f"{url}note", origin="http://other.example", headers={"Host": "other.example"}) == 421


async def test_edits_count_that_a_client_sends_just_before_it_leaves(node: Node) -> None:
    doc = Doc()
    async with prepare_rooms(YjsOptions(address="127.0.0.1:0"))(node) as url, aiohttp.ClientSession() as http:
        async with http.ws_connect(f"{url}note") as connection:
            for _ in range(100):
                await connection.send_bytes(create_update_message(splice(doc, 0, 0, "x")))
        assert await visit(f"{url}note") == "x" * 100


async def test_a_token_counts_until_it_is_removed(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yjs_server, "RECHECK_S", 0.01)
    tokens = tmp_path / "tokens"
    tokens.write_text(f"{TOKEN} ann\n")
    async with prepare_rooms(YjsOptions(address="127.0.0.1:0", tokens=tokens))(node) as url:
        assert await visit(f"{url}note") == await visit(f"{url}note?token=wrong%ff") == 4403
        assert await visit(f"{url}note", "hello", headers={"Authorization": f"Bearer {TOKEN}"}) == "hello"
        async with aiohttp.ClientSession() as http, http.ws_connect(f"{url}note?token={TOKEN}") as connection:
            await connection.receive_bytes()
            tokens.write_text("the-token-of-another-user\n")
            async for _ in connection:
                pass
            assert connection.close_code == 1013
        assert await visit(f"{url}note?token={TOKEN}") == 4403


async def test_in_a_mesh_by_invitation_a_caller_needs_a_grant_to_edit(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens"
    tokens.write_text(f"{TOKEN} ann\n")
    hall = Hall()
    async with hall.node, prepare_rooms(YjsOptions(address="127.0.0.1:0", tokens=tokens))(hall.node) as url:
        assert await visit(f"{url}note?token={TOKEN}", "no") == ""
        hall.grant("space", "yjs")
        assert await visit(f"{url}note?token={TOKEN}", "yes") == "yes"


async def test_a_client_certificate_names_the_author(node: Node, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    tls = ssl.create_default_context(cafile=authority.path)
    options = YjsOptions(address="127.0.0.1:0", tls_cert=authority.sign("server"), client_ca=authority.path)
    async with prepare_rooms(options)(node) as url:
        assert url.startswith("wss://")
        with pytest.raises(aiohttp.ClientError):
            await visit(f"{url}note", ssl=tls)
        tls.load_cert_chain(authority.sign("kim"))
        assert await visit(f"{url}note", "hello", ssl=tls) == "hello"
    assert list(Rooms(node).authors("note").values()) == ["kim"]


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"yjs": "0.0.0.0:0"}, "--yjs-tokens"),
        ({"yjs_tokens": Path("tokens")}, "add --yjs HOST:PORT"),
        ({"yjs": "127.0.0.1:0", "yjs_origin": ("*",)}, "the site"),
    ],
)
def test_wrong_options_are_refused_before_anything_listens(options: dict, remedy: str) -> None:
    with pytest.raises(ControlError) as raised:
        prepare_rooms(YjsOptions.read(options))
    assert remedy in raised.value.remedy


def test_the_option_names_its_missing_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pycrdt", None)
    with pytest.raises(ControlError) as raised:
        prepare_rooms(YjsOptions(address="127.0.0.1:0"))
    assert "pip install '.[yjs]'" in raised.value.remedy


@pytest.mark.parametrize(("root", "prefix"), [("", ""), ("/api", ""), ("/api", "/api")])
async def test_a_room_has_one_name_behind_any_proxy(root: str, prefix: str) -> None:
    names = []
    app = pytest.importorskip("starlette.applications").Starlette()
    app.mount("/yjs", Rooms(Node(), authorize=lambda request, room: names.append(room)).asgi)
    scope = {"type": "websocket", "path": f"{prefix}/yjs/old/a", "root_path": root, "headers": [], "query_string": b""}
    await app(scope, AsyncMock(), AsyncMock())
    assert names == ["old/a"]


@pytest.mark.parametrize("size", [2_000, 8_000_000])
async def test_an_edit_that_cannot_fit_is_refused_unread_and_for_good(size: int, monkeypatch, caplog) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.yjs.room.Outline", None)
    async with (
        Node(listen="127.0.0.1:0", discovery=False) as node,
        Rooms(node, authorize=lambda *_: Permit(), limits=RoomLimits(room_bytes_max=1000)) as rooms,
    ):
        app = aiohttp.web.Application()
        app.router.add_get("/{room:.+}", rooms.aiohttp)
        async with on_aiohttp(app) as port, aiohttp.ClientSession() as http:
            connection = await http.ws_connect(f"ws://127.0.0.1:{port}/note")
            await connection.receive(NEVER_S)
            await connection.send_bytes(create_update_message(splice(Doc(), 0, 0, "a" * size)))
            assert (await connection.receive(NEVER_S)).data == 4413
    assert "not saved" in caplog.text
