"""Dials on real loopback sockets: each ends in one outcome that says why, and only where it was meant to."""

from __future__ import annotations

import asyncio
import socket

from gossamer.transport.base import SECOND, DialFailed, DialFault
from tests.transport.sockets import WAIT_S, End, Net


async def test_dials_that_fail_say_why(net: Net) -> None:
    with socket.socket() as deaf:  # bound and not listening: it refuses, and nobody else can have its port meanwhile
        deaf.bind(("127.0.0.1", 0))
        port = deaf.getsockname()[1]
        faults = {
            f"127.0.0.1:{port}": DialFault.REFUSED,
            f"localhost:{port}": DialFault.REFUSED,
            "no port": DialFault.INVALID,
            "*:7946": DialFault.INVALID,
            "127.0.0.1:0": DialFault.INVALID,
            "::1:80": DialFault.INVALID,
            "[fe80::1%nosuch]:7": DialFault.UNREACHABLE,
        }
        for address, fault in faults.items():
            outcome = await net.dial(address)
            assert isinstance(outcome, DialFailed)
            assert (outcome.address, outcome.fault, bool(outcome.detail)) == (address, fault, True)


async def test_a_dial_to_something_else_says_what_it_found(net: Net) -> None:
    left = asyncio.Event()

    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()
        left.set()

    async def ssh(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SSH-2.0-OpenSSH_9.9\r\n")
        await writer.drain()
        writer.close()

    for behaviour, fault, timeout_s in ((silent, DialFault.TIMEOUT, 0.3), (ssh, DialFault.TLS, WAIT_S)):
        server = await asyncio.start_server(behaviour, "127.0.0.1", 0)
        outcome = await net.dial(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout_s=timeout_s)
        assert isinstance(outcome, DialFailed)
        assert outcome.fault is fault
        server.close()
        await server.wait_closed()
    await asyncio.wait_for(left.wait(), WAIT_S)  # a dial that gave up does not stay


async def test_a_cancelled_dial_is_silent(net: Net) -> None:
    listener = await net.listen()
    outcomes: list[object] = []
    dial = net.here.dial(listener.addresses[0], outcomes.append, SECOND)
    dial.cancel()
    dial.cancel()
    assert isinstance(await net.dial(listener.addresses[0]), End)
    assert outcomes == []


async def test_the_outcome_never_comes_inside_the_call(net: Net) -> None:
    outcomes: list[object] = []
    net.here.dial("nonsense", outcomes.append, SECOND)
    assert outcomes == []
    await net.dial("nonsense")
    assert len(outcomes) == 1


async def test_one_party_cannot_redirect_a_dial(net: Net) -> None:
    from gossamer.transport.network.certificate import server_context

    async def elsewhere(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:9/\r\nContent-Length: 0\r\n\r\n")
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(elsewhere, "127.0.0.1", 0, ssl=server_context()[0])
    outcome = await net.dial(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert isinstance(outcome, DialFailed)
    assert "redirect" in outcome.detail
    server.close()
