"""A local client's WebSocket, which does without aiohttp, keeps the promises of a conduit and fails alike."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator

import pytest

from gossamer.transport.base import MESSAGE_BYTES_MAX, DialFailed, DialFault
from gossamer.transport.network.aiohttp_conduit import AiohttpConduit
from gossamer.transport.network.certificate import server_context
from gossamer.transport.network.loopback import LoopbackConduit
from gossamer.transport.network.websocket import WebSocketTransport
from tests import inside
from tests.transport import test_websocket as promises
from tests.transport.sockets import End, Net


@pytest.fixture
async def local(net: Net) -> AsyncIterator[Net]:
    usual = net.here
    net.here = WebSocketTransport(is_local=True)
    yield net
    await usual.close()


@pytest.mark.parametrize(
    "promise",
    [
        promises.test_messages_arrive_in_order_both_ways_and_the_binding_is_the_certificate,
        promises.test_close_flushes_and_tells_each_end_once,
        promises.test_the_accepting_end_may_close_too,
        promises.test_both_ends_closing_at_once_is_no_deadlock,
        promises.test_a_reader_that_stands_still_shows_as_backlog_and_drained_means_empty,
        promises.test_a_cut_socket_is_noticed_by_both,
        promises.test_an_abort_before_it_ran_still_tells,
        promises.test_a_close_towards_one_who_does_not_read_ends_in_bounded_time,
        promises.test_closing_the_transport_ends_everything_at_both_ends,
    ],
)
async def test_it_keeps_the_promises_of_a_conduit(local: Net, promise) -> None:
    await promise(local)


async def test_messages_pass_at_the_limits_of_each_encoding_of_their_size(local: Net) -> None:
    one, other = await local.open(await local.listen())
    assert isinstance(one.conduit, LoopbackConduit)
    sent = [os.urandom(size) for size in (0, 125, 126, 127, 65_535, 65_536, MESSAGE_BYTES_MAX)]
    for message in sent:
        one.conduit.send(message)
        other.conduit.send(message)
    await one.until(lambda: len(one.messages) == len(sent))
    await other.until(lambda: len(other.messages) == len(sent))
    assert one.messages == other.messages == sent


@pytest.mark.parametrize(
    ("method", "payload", "reason"),
    [
        ("send_str", "hello", "violation"),
        ("ping", b"", "violation"),
        ("send_bytes", bytes(MESSAGE_BYTES_MAX + 1), "exceeds"),
    ],
    ids=["text", "ping", "too large"],
)
async def test_what_nodes_do_not_send_ends_the_conduit(local: Net, method: str, payload: object, reason: str) -> None:
    one, other = await local.open(await local.listen())
    await getattr(inside.socket(other.conduit), method)(payload)
    await one.until(lambda: one.closed)
    assert reason in one.closed[0]
    assert not one.messages


async def test_a_lost_connection_is_noticed(local: Net) -> None:
    one, other = await local.open(await local.listen())
    inside.transport(other.conduit).abort()
    await one.until(lambda: one.closed)
    assert one.closed == ["connection lost"]


async def test_a_name_is_left_to_aiohttp(local: Net) -> None:
    listener = await local.listen()
    dialled = await local.dial(f"localhost:{listener.port}")
    assert isinstance(dialled, End)
    assert isinstance(dialled.conduit, AiohttpConduit)


@pytest.mark.parametrize(
    ("has_tls", "answer", "fault"),
    [
        (False, None, DialFault.REFUSED),
        (False, b"HTTP/1.1 400 Bad Request\r\n\r\n", DialFault.TLS),
        (True, b"HTTP/1.1 503 Full\r\nContent-Length: 0\r\n\r\n", DialFault.UNREACHABLE),
        (True, b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", DialFault.REFUSED),
        (True, b"HTTP/1.1 101 Switching Protocols\r\n\r\n", DialFault.REFUSED),
        (True, b"", DialFault.UNREACHABLE),
    ],
    ids=["nothing listens", "no TLS", "full", "a web server", "no WebSocket", "hangs up"],
)
async def test_a_failed_dial_is_reported_as_by_aiohttp(
    local: Net, has_tls: bool, answer: bytes | None, fault: DialFault
) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1 << 16)
        writer.write(answer or b"")
        writer.close()

    context, _ = server_context()
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context if has_tls else None) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        if answer is None:
            server.close()
        failed = await local.dial(address)
        await local.here.close()
        local.here = WebSocketTransport()
        expected = await local.dial(address)
    assert isinstance(failed, DialFailed)
    assert isinstance(expected, DialFailed)
    assert failed.fault == expected.fault == fault
    if fault is not DialFault.TLS:  # that text has the address of an object
        assert failed.detail == expected.detail
