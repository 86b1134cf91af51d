"""The listening door: what is no node is cut early and cheaply, and crowds keep nobody out."""

from __future__ import annotations

import asyncio
import errno
import gc
import socket
import ssl

import aiohttp
import pytest

from gossamer.transport.base import DialFailed, DialFault
from gossamer.transport.network import connection_limits
from gossamer.transport.network.certificate import client_context
from gossamer.transport.network.conduit import PATH, WebSocketConduit
from gossamer.transport.network.interfaces import Interface, system_interfaces
from tests import inside
from tests.transport.sockets import WAIT_S, End, Net


@pytest.mark.parametrize("everywhere", ["*:0", ":0"])
async def test_all_interfaces_is_ipv4_and_ipv6_on_one_port_and_spelled_out(net: Net, everywhere: str) -> None:
    listener = await net.listen(everywhere)
    hosts = [address.rpartition(":")[0] for address in listener.addresses]
    assert {address.rpartition(":")[2] for address in listener.addresses} == {str(listener.port)}
    assert "127.0.0.1" in hosts
    assert hosts.index("127.0.0.1") >= len(hosts) - 2
    assert isinstance(await net.dial(f"127.0.0.1:{listener.port}"), End)
    if "[::1]" in hosts:
        assert isinstance(await net.dial(f"[::1]:{listener.port}"), End)


async def test_addresses_outlast_a_moment_in_which_the_system_does_not_say_them(net: Net) -> None:
    """``getifaddrs`` needs a descriptor. A node that had none for a moment no longer looked at its addresses at all:
    the question was raised in the task that looks, and ended it."""
    answers = iter([system_interfaces(), OSError(errno.EMFILE, "too many open files")])

    def ask() -> list[Interface]:
        if isinstance(answer := next(answers), OSError):
            raise answer
        return answer

    net.there.interfaces = ask
    listener = await net.listen("*:0")
    known = listener.addresses
    assert known
    assert listener.addresses == known


@pytest.mark.posix  # Windows lets a user listen at all addresses beside a listener at one
async def test_a_taken_port_raises(net: Net) -> None:
    listener = await net.listen()
    with pytest.raises(OSError, match="in use"):
        await net.listen(f"127.0.0.1:{listener.port}")
    with pytest.raises(OSError, match="in use"):
        await net.listen(f"*:{listener.port}")
    with pytest.raises(OSError, match="assign"):
        await net.listen("192.0.2.77:0")
    with pytest.raises(ValueError, match="HOST:PORT"):
        await net.listen("7946")


async def test_a_closed_door_leaves_conduits_open(net: Net) -> None:
    listener = await net.listen()
    address = listener.addresses[0]
    one, other = await net.open(listener)
    await listener.close()
    failed = await net.dial(address)
    assert isinstance(failed, DialFailed)
    assert failed.fault is DialFault.REFUSED
    one.conduit.send(b"still here")
    await other.until(lambda: other.messages)


async def test_somebody_who_comes_as_the_door_closes_is_no_error(net: Net) -> None:
    """asyncio accepted for a task that was called off already, and printed an ``InvalidStateError``."""
    errors: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    for _ in range(3):
        listener = await net.listen()
        for _ in range(3):
            await asyncio.sleep(0)  # it waits for somebody
        with socket.create_connection(("127.0.0.1", listener.port)):
            await asyncio.sleep(0)  # now the loop has seen that, and looks at it after this step
            await listener.close()
    assert errors == []


async def test_web_pages_and_wrong_paths_are_turned_away(net: Net) -> None:
    listener = await net.listen()
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=client_context())) as session:
        url = f"https://127.0.0.1:{listener.port}"
        for path, headers in (("/", {}), (PATH, {}), ("/../etc/passwd", {})):
            async with session.get(url + path, headers=headers) as answer:
                assert answer.status == 404
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await session.ws_connect(url + PATH, headers={"Origin": "https://evil.example"})
        for bad in ({"Sec-WebSocket-Version": "7"}, {"X": "y" * 5000}):
            async with session.get(url + PATH, headers={"Upgrade": "websocket", **bad}) as answer:
                assert answer.status in (400, 404)
    assert net.accepted.empty()
    assert listener.explain()["open"] == 0


async def test_garbage_instead_of_tls_or_http_is_cut(net: Net) -> None:
    listener = await net.listen()
    for context in (None, client_context()):
        reader, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=context)
        writer.write(b"\x00\xff" * 4096 + b"\r\n\r\n")
        try:
            await asyncio.wait_for(reader.read(), WAIT_S)
        except OSError:
            pass  # reset is as good an end
        writer.close()
    assert isinstance(await net.dial(listener.addresses[0]), End)


async def test_half_open_connections_are_cut_in_time(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_limits, "UPGRADE_S", 0.2)
    listener = await net.listen()
    kinds = (
        (None, b""),  # never starts TLS
        (client_context(), b""),  # never asks
        (client_context(), b"GET /gossamer/1 HTTP/1.1\r\nHost: x\r\nX-"),  # never ends its request
    )
    kept = []  # a writer that is dropped closes its connection
    for context, said in kinds:
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=context)
            kept.append(writer)
            writer.write(said)
            assert await asyncio.wait_for(reader.read(), WAIT_S) == b""
        except OSError:
            pass  # cut is cut: on a machine that stood still, amid its TLS handshake
    assert listener.explain()["pending"] == 0
    assert listener.explain()["slow"] == 3, listener.explain()
    for writer in kept:
        writer.close()


def client_hello() -> bytes:
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = client_context().wrap_bio(incoming, outgoing)
    with pytest.raises(ssl.SSLWantReadError):
        tls.do_handshake()
    return outgoing.read()


async def test_a_hello_in_pieces_is_understood(net: Net) -> None:
    listener = await net.listen()
    hello = client_hello()
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
    tail = len(hello) // 2
    for piece in (hello[:1], hello[1:4], hello[4:tail], hello[tail:]):
        writer.write(piece)
        await asyncio.sleep(0.02)
    answer = await asyncio.wait_for(reader.readexactly(3), WAIT_S)
    assert answer == b"\x16\x03\x03"  # the server's hello
    writer.close()


@pytest.mark.parametrize("opening", [b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\xff\xff", b"\x16\x02", b""])
async def test_what_is_no_hello_is_cut_at_once_and_costs_no_tls(net: Net, opening: bytes) -> None:
    listener = await net.listen()
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
    writer.write(opening)
    writer.write_eof()
    try:
        assert await asyncio.wait_for(reader.read(), WAIT_S) == b""
    except ConnectionResetError:
        pass  # cut is cut
    assert listener.explain()["tls"] == 1
    assert listener.explain()["pending"] == 0
    writer.close()


async def test_a_crowd_of_half_open_connections_does_not_keep_nodes_out(net: Net) -> None:
    listener = await net.listen()
    crowd: list[socket.socket] = []
    try:
        for _ in range(connection_limits.SILENT_MAX + 20):
            each = socket.socket()
            each.setblocking(False)
            crowd.append(each)
            await asyncio.get_running_loop().sock_connect(each, ("127.0.0.1", listener.port))
        one, other = await net.open(listener)
        one.conduit.send(b"through")
        await other.until(lambda: other.messages)
        assert listener.explain()["pending"] <= connection_limits.SILENT_MAX
        assert listener.explain()["crowded"] > 0
    finally:
        for each in crowd:
            each.close()


async def test_a_full_house_makes_room_by_cutting_goodbyes_short_and_else_says_so(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.transport.network.listener.CONDUITS_MAX", 2)
    listener = await net.listen()
    (one, other), _ = await net.open(listener), await net.open(listener)
    refused = await net.dial(listener.addresses[0])
    assert isinstance(refused, DialFailed)
    assert (refused.fault, refused.detail) == (DialFault.UNREACHABLE, "the node is at its connection limit")
    raw: WebSocketConduit = one.conduit  # type: ignore[assignment]
    inside.transport(raw).pause_reading()  # it will not answer the goodbye
    other.conduit.close("leave")
    await net.open(listener)
    await other.until(lambda: other.closed)


@pytest.mark.slow
async def test_who_comes_after_one_that_was_pushed_out_is_heard(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its descriptor has the same number. The socket was closed under a TLS handshake that still watched that number,
    and whoever got it next was not heard until it was cut, 5 s later."""
    monkeypatch.setattr(connection_limits, "UPGRADING_MAX", 12)
    monkeypatch.setattr(connection_limits, "GRACE_S", 0.02)
    monkeypatch.setattr(connection_limits, "UPGRADE_S", 3600.0)  # nobody is cut for being slow: who is deaf stays so
    listener = await net.listen()
    for _ in range(5):
        stalled = [await asyncio.open_connection("127.0.0.1", listener.port) for _ in range(12)]
        for reader, writer in stalled:  # they take all places, however fast the machine is
            writer.write(client_hello())
            await asyncio.wait_for(reader.readexactly(3), WAIT_S)
        outcomes = await asyncio.gather(*(net.dial(listener.addresses[0]) for _ in range(24)))
        assert DialFault.TIMEOUT not in {each.fault for each in outcomes if isinstance(each, DialFailed)}
        for _, writer in stalled:
            writer.close()
    assert listener.explain()["crowded"] >= 5


async def test_who_is_pushed_out_before_anybody_looked_is_hung_up_on(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy loop accepts many in one turn."""
    monkeypatch.setattr(connection_limits, "SILENT_MAX", 1)
    monkeypatch.setattr(connection_limits, "GRACE_S", 0.0)
    listener = await net.listen()
    gc.disable()  # it would close the socket some time
    try:
        async with asyncio.timeout(WAIT_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
            assert await reader.read() == b""
            writer.close()
    finally:
        gc.enable()


@pytest.mark.parametrize("turns", range(6))
async def test_an_eviction_while_the_peer_gives_up_logs_nothing(net: Net, turns: int) -> None:
    """An overloaded node reads the end of TLS, the request and the peer's close at once, in any turn of an eviction."""
    listener = await net.listen()
    loop = asyncio.get_running_loop()
    errors = []
    loop.set_exception_handler(lambda _, error: errors.append(error))
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = client_context().wrap_bio(incoming, outgoing)
    with socket.create_connection(("127.0.0.1", listener.port)) as peer:
        peer.setblocking(False)
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                peer.sendall(outgoing.read())
                incoming.write(await loop.sock_recv(peer, 1 << 16))
        tls.write(f"GET {PATH} HTTP/1.1\r\nHost: node\r\n\r\n".encode())
        with pytest.raises(ssl.SSLWantReadError):
            tls.unwrap()
        peer.sendall(outgoing.read())
        for _ in range(turns):
            await asyncio.sleep(0)
        await listener.finish()
    gc.collect()  # asyncio logs a failed task when it is collected
    assert errors == []
