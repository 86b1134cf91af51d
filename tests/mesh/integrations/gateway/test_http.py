"""The HTTP servers read a request in each form that a client may give it. The standard library reads the responses."""

from __future__ import annotations

import asyncio
import gc
import itertools
import json
import socket
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress
from http.client import HTTPResponse, IncompleteRead
from random import Random
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest

pytest.importorskip("uvicorn", reason="needs gossamer[a2a]")

from aiohttp import web
from uvicorn import Config, Server
from uvicorn.server import ServerState

from gossamer.mesh.extensions.http.request_checks import App
from gossamer.mesh.extensions.http.server import serving_app
from gossamer.mesh.integrations.gateway.http.protocol import HttpProtocol
from gossamer.mesh.integrations.gateway.http.server import listen, serving
from tests.lan.lan import NEVER_S

H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"  # Java, and curl --http2
HEADERS = [b"", H2C, H2C + b"Expect: 100-continue\r\n", b"Connection: Upgrade\r\nUpgrade: TLS/1.2\r\n", b"X: \xe4\r\n"]
TARGETS = {
    b"/a%20b?to=http://c/d": ["/a b", "to=http://c/d"],
    b"http://localhost/a%20b?to=http://c/d": ["/a b", "to=http://c/d"],
    b"HTTP://localhost:80/": ["/", ""],
}
SIZED = b"Content-Length: 3\r\n\r\ntea"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n1;name=value\r\nt\r\n2\r\nea\r\n0\r\nTrailing: field\r\n\r\n"
BODIES = {b"\r\n": "", SIZED: "tea", CHUNKED: "tea"}
POST = b"POST / HTTP/1.1\r\nHost: localhost\r\n"


async def read_body(receive: Any) -> str:
    message = await receive()
    rest = await read_body(receive) if message.get("more_body") else ""
    return bytes(message.get("body", b"")).decode() + rest


async def echo(scope: Any, receive: Any, send: Any) -> None:
    seen = [scope["path"], scope["query_string"].decode(), await read_body(receive)]
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": json.dumps(seen).encode()})


@asynccontextmanager
async def gateway_connection(app: App = echo) -> AsyncIterator[socket.socket]:
    async def only_requests(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            await app(scope, receive, send)

    listening = listen("127.0.0.1:0")
    async with serving(only_requests, listening):
        with socket.create_connection(listening.getsockname(), NEVER_S) as connection:
            yield connection


@asynccontextmanager
async def page_connection() -> AsyncIterator[socket.socket]:
    """The server of the live page, its API and the Yjs rooms."""

    async def answer(request: web.Request) -> web.Response:
        return web.json_response([request.path, request.query_string, await request.text()])

    app = web.Application()
    app.router.add_post("/{path:.*}", answer)
    async with serving_app(app, "127.0.0.1:0", None, cancels_handlers=True) as url:
        with socket.create_connection(("127.0.0.1", urlsplit(url).port or 0), NEVER_S) as connection:
            yield connection


async def exchange(connection: socket.socket, request: bytes) -> tuple[int, bytes]:
    def send_and_read() -> tuple[int, bytes]:
        connection.sendall(request)
        with HTTPResponse(connection) as response:
            response.begin()
            return response.status, response.read()

    return await asyncio.to_thread(send_and_read)


@pytest.mark.parametrize("connect", [gateway_connection, page_connection])
async def test_every_form_of_a_request_arrives_without_a_warning(
    connect: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with connect() as connection:
        for target, headers, body in itertools.product(TARGETS, HEADERS, BODIES):
            request = b"POST %b HTTP/1.1\r\nHost: localhost\r\n%b%b" % (target, headers, body)
            expected = json.dumps([*TARGETS[target], BODIES[body]]).encode()
            assert await exchange(connection, request) == (200, expected), request
    assert not [record for record in caplog.records if record.name.startswith(("uvicorn", "aiohttp"))]


async def test_a_gateway_reads_one_mebibyte_of_headers() -> None:
    head = POST + b"Cookie: groups="
    async with gateway_connection() as connection:
        within, _ = await exchange(connection, head.ljust(2**20 - 4, b"x") + b"\r\n\r\n")
        beyond, _ = await exchange(connection, head.ljust(2**20 + 1, b"x"))
    assert (within, beyond) == (200, 400)


async def test_a_gateway_refuses_a_request_with_two_lengths() -> None:
    async with gateway_connection() as connection:
        status, _ = await exchange(connection, POST + b"Content-Length: 3\r\n" + CHUNKED)
    assert status == 400


@pytest.mark.parametrize(
    "request_",
    [
        POST + b"Host: localhost\r\n\r\n",
        b"\r\n" + POST + b"host: localhost\r\n\r\n",
        b"GET / HTTP/1.1\r\n folded\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost : localhost\r\n\r\n",
        b"\r\n GET / HTTP/1.1\r\n\r\n",
        b"POST / HTTP/1.1\r\nContent-Length: 3\r\n" + CHUNKED,
        POST + b"Transfer-Encoding: chunked\r\n\r\n\r\n\r\n",
        b"\x16\x03\x01",
    ],
)
async def test_a_gateway_refuses_two_hosts_and_other_malformed_requests(request_: bytes) -> None:
    async with gateway_connection() as connection:
        status, _ = await exchange(connection, request_)
    assert status == 400


def served_in_packets(app: App, packets: list[bytes]) -> tuple[Mock, Awaitable[None]]:
    """Return a transport, and the delivery of ``packets`` to it. A socket would join them as it likes."""
    transport = Mock(is_closing=lambda: transport.close.called, get_extra_info=lambda name, default=None: default)
    protocol = HttpProtocol(Config(app, log_config=None, lifespan="off"), ServerState(), {})
    protocol.connection_made(transport)

    async def deliver() -> None:
        for packet in filter(None, packets):
            protocol.data_received(packet)
            for _ in range(20):
                await asyncio.sleep(0)
        protocol.connection_lost(None)
        await asyncio.gather(*protocol.tasks)

    return transport, deliver()


@pytest.mark.parametrize("seed", range(4))
async def test_empty_lines_and_a_missing_host_are_tolerated_in_any_packets(seed: int) -> None:
    async def record(scope: Any, receive: Any, send: Any) -> None:
        seen.append((scope["path"], dict(scope["headers"]).get(b"host", b""), await read_body(receive)))
        await send({"type": "http.response.start", "status": 204})
        await send({"type": "http.response.body"})

    rng = Random(seed)
    bodies = {**BODIES, b"Content-Length: 13\r\n\r\n\r\nHost: a\r\n\r\n": "\r\nHost: a\r\n\r\n"}
    for _ in range(50):
        stream, expected, seen = b"", [], []
        for number in range(rng.randint(1, 3)):
            host, body = rng.choice([b"", b"localhost"]), rng.choice([*bodies])
            stream += rng.choice([b"", b"\r\n", b"\n", b"\r\n\r\n"]) + b"POST /%d HTTP/1.1\r\n" % number
            stream += rng.choice([b"", b"X-Host: b\r\n"]) + (host and b"hOst: %b\r\n" % host) + body
            expected.append((f"/{number}", host, bodies[body]))
        share = rng.choice([0, 0.1, 1])
        cuts = [0, *(at for at in range(len(stream)) if rng.random() < share), len(stream)]
        transport, delivery = served_in_packets(record, [stream[start:end] for start, end in itertools.pairwise(cuts)])
        await delivery
        assert seen == expected and b" 400 " not in b"".join(call.args[0] for call in transport.write.mock_calls)


@pytest.mark.parametrize("header", [b"", b"Connection: close\r\n"])
async def test_an_empty_line_after_a_body_does_not_disturb_its_response(header: bytes) -> None:
    """The gateway must read on, or it would miss that the client leaves, which cancels its call."""

    async def wait(scope: Any, receive: Any, send: Any) -> None:
        await read_body(receive)
        await receive()

    transport, delivery = served_in_packets(wait, [POST + header + SIZED, b"\r", b"\n"])
    await delivery
    assert not transport.pause_reading.called and not transport.write.called


async def test_a_client_that_offered_an_upgrade_is_seen_to_leave() -> None:
    """That cancels its call. h11 stops reading after such a request."""
    seen = asyncio.Queue[str]()

    async def wait(scope: Any, receive: Any, send: Any) -> None:
        seen.put_nowait(await read_body(receive))
        seen.put_nowait((await receive())["type"])

    async with gateway_connection(wait) as connection, asyncio.timeout(NEVER_S):
        connection.sendall(POST + H2C + SIZED)
        assert await seen.get() == "tea"
        connection.close()
        assert await seen.get() == "http.disconnect"


async def test_a_proxy_that_sends_http_1_0_notices_a_broken_stream() -> None:
    async def break_off(scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b"t", "more_body": True})

    async with gateway_connection(break_off) as connection:
        with pytest.raises(IncompleteRead):
            await exchange(connection, b"GET / HTTP/1.0\r\n\r\n")


async def connect_and_wait(client, address, turns):
    client.connect(address)
    client.setblocking(False)
    for _ in range(turns):
        await asyncio.sleep(0)


async def assert_closed(client):
    with suppress(ConnectionError):
        assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 100), NEVER_S) == b""
    gc.collect()  # a transport that was made for a closed server would print a traceback


@pytest.mark.posix
@pytest.mark.parametrize("turns", range(5))
async def test_no_connection_outlasts_the_page(turns):
    with socket.socket() as client:
        async with serving_app(web.Application(), "127.0.0.1:0", None, cancels_handlers=True) as url:
            await connect_and_wait(client, ("127.0.0.1", urlsplit(url).port), turns)
        await assert_closed(client)


@pytest.mark.posix
@pytest.mark.parametrize("turns", range(5))
async def test_no_connection_outlasts_a_gateway(turns, monkeypatch):
    async def nothing(scope, receive, send):
        pass

    listening = listen("127.0.0.1:0")
    with socket.socket() as client:
        # uvicorn shuts down when this returns.
        monkeypatch.setattr(Server, "main_loop", lambda _: connect_and_wait(client, listening.getsockname(), turns))
        async with serving(nothing, listening):
            pass
        await assert_closed(client)
