"""Conduits on real loopback sockets: what is promised holds, whatever one end does."""

from __future__ import annotations

import asyncio
import hashlib
import os
import socket
import ssl
import subprocess
import sys

import pytest

from gossamer.transport.base import MESSAGE_BYTES_MAX, SECOND, Conduit, DialFailed, DialFault
from gossamer.transport.network.certificate import client_context, server_context
from gossamer.transport.network.conduit import WebSocketConduit
from tests import inside
from tests.transport.sockets import WAIT_S, End, Net, Proxy


async def test_messages_arrive_in_order_both_ways_and_the_binding_is_the_certificate(net: Net) -> None:
    listener = await net.listen()
    one, other = await net.open(listener)
    sent = [bytes([n % 256]) * (n * 997) for n in range(40)]
    for message in sent:
        one.conduit.send(message)
        other.conduit.send(message)
    await one.until(lambda: len(one.messages) == len(sent))
    await other.until(lambda: len(other.messages) == len(sent))
    assert one.messages == other.messages == sent
    context = client_context()
    _, port = listener.addresses[0].split(":")
    der = await asyncio.to_thread(_certificate_at, int(port), context)
    assert one.conduit.binding == other.conduit.binding == hashlib.sha256(der).digest()
    assert one.conduit.remote == listener.addresses[0]


def _certificate_at(port: int, context: ssl.SSLContext) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=WAIT_S) as raw, context.wrap_socket(raw) as tls:
        assert tls.version() == "TLSv1.3"
        der = tls.getpeercert(binary_form=True)
        assert der
        return der


async def test_close_flushes_and_tells_each_end_once(net: Net) -> None:
    one, other = await net.open(await net.listen())
    sent = [os.urandom(50_000) for _ in range(40)]
    for message in sent:
        one.conduit.send(message)
    one.conduit.close("enough")
    one.conduit.close("again")
    one.conduit.send(b"too late")
    await one.until(lambda: one.closed)
    await other.until(lambda: other.closed)
    assert other.messages == sent
    assert one.closed == ["enough"]
    assert other.closed == ["closed by the other end: enough"]
    assert one.conduit.backlog == other.conduit.backlog == 0


async def test_each_end_is_told_if_its_transport_is_closed_twice(net: Net) -> None:
    one, other = await net.open(await net.listen())
    for each in one, other:
        inside.transport(each.conduit).close()
        inside.transport(each.conduit).close()
    await one.until(lambda: one.closed)
    await other.until(lambda: other.closed)


async def test_the_accepting_end_may_close_too(net: Net) -> None:
    one, other = await net.open(await net.listen())
    other.conduit.send(b"last words")
    other.conduit.close("bye")
    await one.until(lambda: one.closed)
    await other.until(lambda: other.closed)
    assert one.messages == [b"last words"]
    assert one.closed == ["closed by the other end: bye"]
    assert other.closed == ["bye"]


async def test_both_ends_closing_at_once_is_no_deadlock(net: Net) -> None:
    one, other = await net.open(await net.listen())
    one.conduit.close("a")
    other.conduit.close("b")
    await one.until(lambda: one.closed)
    await other.until(lambda: other.closed)
    assert (one.closed, other.closed) == (["a"], ["b"])


async def test_a_reader_that_stands_still_shows_as_backlog_and_drained_means_empty(net: Net) -> None:
    one, other = await net.open(await net.listen())
    await one.until(lambda: True)
    reader: WebSocketConduit = other.conduit  # type: ignore[assignment]
    inside.transport(reader).pause_reading()
    for _ in range(64):
        one.conduit.send(bytes(1 << 20))
    await asyncio.wait_for(_stalled(one), WAIT_S)
    assert one.conduit.backlog > 40 << 20  # kernels and asyncio took some; the rest is counted
    assert one.drained == 0
    inside.transport(reader).resume_reading()
    await one.until(lambda: one.drained)
    assert one.conduit.backlog == 0
    await other.until(lambda: len(other.messages) == 64)


@pytest.mark.parametrize("size", [1_000, 100_000], ids=["one TLS record", "several"])
async def test_the_parts_of_a_slow_message_are_reported(net: Net, size: int) -> None:
    listener = await net.listen()
    async with Proxy(listener.port) as proxy:
        receiver, sender = await net.open(listener, proxy.address)
        proxy.allow(0)
        sender.conduit.send(bytes(size))
        # Pieces that arrive together are one part, so this takes more of them on a busy machine.
        for _ in range(900):
            if receiver.parts < 3:
                await proxy.pass_on(1)
        await receiver.until(lambda: receiver.parts >= 3)
        assert not receiver.messages
        proxy.allow(None)
        await receiver.until(lambda: receiver.messages == [bytes(size)])
        assert receiver.drained == 0


async def test_messages_that_arrive_whole_have_no_parts(net: Net) -> None:
    one, other = await net.open(await net.listen())
    for count in range(1, 20):
        one.conduit.send(b"small")
        await other.until(lambda count=count: len(other.messages) == count)
    assert other.parts == 0


async def _stalled(end: End) -> None:
    """Until the backlog stops falling."""
    last = -1
    while end.conduit.backlog != last:
        last = end.conduit.backlog
        await asyncio.sleep(0.05)


async def test_a_message_of_the_greatest_size_passes_and_one_byte_more_ends_the_conduit(net: Net) -> None:
    one, other = await net.open(await net.listen())
    one.conduit.send(bytes(MESSAGE_BYTES_MAX))
    await other.until(lambda: other.messages)
    with pytest.raises(ValueError, match="at most"):
        one.conduit.send(bytes(MESSAGE_BYTES_MAX + 1))
    raw: WebSocketConduit = one.conduit  # type: ignore[assignment]
    await inside.socket(raw).send_bytes(bytes(MESSAGE_BYTES_MAX + 1))
    await other.until(lambda: other.closed)
    assert "exceeds" in other.closed[0]
    assert len(other.messages) == 1


@pytest.mark.parametrize("kind", ["text", "ping", "pong"])
async def test_what_nodes_do_not_speak_ends_the_conduit(net: Net, kind: str) -> None:
    one, other = await net.open(await net.listen())
    raw: WebSocketConduit = one.conduit  # type: ignore[assignment]
    if kind == "text":
        await inside.socket(raw).send_str("hello")
    else:
        await getattr(inside.socket(raw), kind)(b"hello")
    await other.until(lambda: other.closed)
    assert other.closed == [f"protocol violation: unexpected {kind} message"]
    await one.until(lambda: one.closed)


async def test_a_compressed_frame_ends_the_conduit(net: Net) -> None:
    one, other = await net.open(await net.listen())
    raw: WebSocketConduit = one.conduit  # type: ignore[assignment]
    await inside.socket(raw).send_bytes(bytes(1000), compress=15)
    await other.until(lambda: other.closed)
    assert other.closed[0].startswith("broken: ")
    assert other.messages == []


async def test_a_cut_socket_is_noticed_by_both(net: Net) -> None:
    one, other = await net.open(await net.listen())
    raw: WebSocketConduit = one.conduit  # type: ignore[assignment]
    raw.abort("pulled")
    await one.until(lambda: one.closed)
    await other.until(lambda: other.closed)
    assert one.closed == ["pulled"]
    assert other.closed == ["connection lost"]


async def test_messages_pass_at_the_limits_of_each_encoding_of_their_size(net: Net) -> None:
    one, other = await net.open(await net.listen())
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
async def test_what_nodes_do_not_send_ends_the_dialers_conduit(
    net: Net, method: str, payload: object, reason: str
) -> None:
    one, other = await net.open(await net.listen())
    await getattr(inside.socket(other.conduit), method)(payload)
    await one.until(lambda: one.closed)
    assert reason in one.closed[0]
    assert not one.messages


async def test_the_dialer_notices_a_lost_connection(net: Net) -> None:
    one, other = await net.open(await net.listen())
    inside.transport(other.conduit).abort()
    await one.until(lambda: one.closed)
    assert one.closed == ["connection lost"]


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
async def test_a_failed_dial_is_classified(net: Net, has_tls: bool, answer: bytes | None, fault: DialFault) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1 << 16)
        writer.write(answer or b"")
        writer.close()

    context, _ = server_context()
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context if has_tls else None) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        if answer is None:
            server.close()
        failed = await net.dial(address)
    assert isinstance(failed, DialFailed)
    assert failed.fault == fault


async def test_an_abort_before_it_ran_still_tells(net: Net) -> None:
    listener = await net.listen()
    done: asyncio.Future[End] = asyncio.get_running_loop().create_future()

    def owner(outcome: Conduit | DialFailed) -> None:
        assert isinstance(outcome, WebSocketConduit)
        done.set_result(End(outcome))
        outcome.abort("no thanks")

    net.here.dial(listener.addresses[0], owner, int(WAIT_S * SECOND))
    end = await asyncio.wait_for(done, WAIT_S)
    await end.until(lambda: end.closed)
    assert end.closed == ["no thanks"]


async def test_a_close_towards_one_who_does_not_read_ends_in_bounded_time(net: Net) -> None:
    one, other = await net.open(await net.listen())
    reader: WebSocketConduit = other.conduit  # type: ignore[assignment]
    inside.transport(reader).pause_reading()
    for _ in range(32):
        one.conduit.send(bytes(1 << 20))
    one.conduit.close("enough")
    await one.until(lambda: one.closed)
    assert one.closed == ["enough"]
    reader.abort("over")


async def test_an_owner_that_raises_ends_its_conduit_and_is_reported(net: Net) -> None:
    one, other = await net.open(await net.listen())

    def broken(_: bytes) -> None:
        raise ZeroDivisionError("a bug of the owner")

    other.conduit.on_message = broken
    one.conduit.send(b"x")
    await other.until(lambda: other.closed)
    await one.until(lambda: one.closed)
    assert [type(each["exception"]) for each in net.failures] == [ZeroDivisionError]
    net.failures.clear()


async def test_a_stranger_cannot_fill_memory_before_its_handshake(net: Net) -> None:
    listener = await net.listen()
    dialled = await net.dial(listener.addresses[0])
    assert isinstance(dialled, End)
    accepted = await asyncio.wait_for(net.accepted.get(), WAIT_S)
    # Otherwise the sender's own kernel takes up to 4 MiB of the backlog.
    inside.transport(dialled.conduit).get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
    for _ in range(8):
        dialled.conduit.send(bytes(MESSAGE_BYTES_MAX))
    await asyncio.wait_for(_stalled(dialled), WAIT_S)
    assert dialled.conduit.backlog > 2 * MESSAGE_BYTES_MAX  # it waits on their side, not on ours
    assert accepted.messages == []
    accepted.conduit.close("too slow")
    await accepted.until(lambda: accepted.closed)


async def test_frames_right_behind_the_handshake_are_read_once_it_is_over(net: Net) -> None:
    listener = await net.listen()
    dialled = await net.dial(listener.addresses[0])
    assert isinstance(dialled, End)
    sent = [b"hello", b"proof", *(os.urandom(300_000) for _ in range(12))]
    for message in sent:
        dialled.conduit.send(message)
    accepted = await asyncio.wait_for(net.accepted.get(), WAIT_S)
    await accepted.until(lambda: len(accepted.messages) == len(sent))
    assert accepted.messages == sent


async def test_closing_the_transport_ends_everything_at_both_ends(net: Net) -> None:
    listener = await net.listen()
    pairs = [await net.open(listener) for _ in range(3)]
    await net.there.close()
    for one, other in pairs:
        await one.until(lambda one=one: one.closed)
        assert one.closed == ["closed by the other end: shutting down"]
        assert other.closed == ["shutting down"]


def test_the_package_alone_imports_no_aiohttp() -> None:
    heavy = "{'aiohttp', 'zeroconf', 'cryptography', 'ifaddr'}"
    imports = "import sys; from gossamer.transport import base, discovery, system"
    code = f"{imports}; assert not {heavy} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=WAIT_S)


async def test_whoever_is_dear_to_handle_gets_half_of_the_loop(net: Net) -> None:
    """A member that flooded its link with small dear messages had the users of the node wait for seconds."""
    listener = await net.listen()
    one, other = await net.open(listener)
    loop = asyncio.get_running_loop()
    busy_s, left_s, ended, turns = 0.0, 0.0, 0.0, 0
    turns_before = []  # each message

    def dear(message: bytes) -> None:
        nonlocal busy_s, left_s, ended
        began = loop.time()
        if ended:
            left_s += began - ended
            assert left_s > 0.99 * busy_s  # by the clock, however long a machine makes us stand still in here
        turns_before.append(turns)
        while loop.time() < began + 0.004:
            pass
        inside.on_message(other)(message)
        ended = loop.time()
        busy_s += ended - began

    other.conduit.on_message = dear
    for _ in range(30):
        one.conduit.send(b"x")
    while len(other.messages) < 30:
        await asyncio.sleep(0)
        turns += 1
    assert len({*turns_before}) == 30, "nobody else had a turn"
