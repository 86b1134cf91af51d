"""Time limits grow for a peer that is slow, and not for one that is absent."""

from __future__ import annotations

import asyncio
import socket

import pytest

from gossamer.transport.base import SECOND, DialFailed, DialFault
from gossamer.transport.memory import MemoryNetwork
from gossamer.transport.network.websocket import WebSocketTransport
from tests.transport.memory_network import Net, Node


@pytest.mark.parametrize(("was_accepted", "limits_s"), [(True, [4, 8, 16, 16]), (False, [4, 4, 4, 4])])
def test_dials_get_longer_only_for_a_host_that_accepts_them(was_accepted: bool, limits_s: list[int]) -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    seen_s = []

    def dial(address, on_done, timeout_ns):
        seen_s.append(timeout_ns / SECOND)
        failure = DialFailed(address, DialFault.TIMEOUT, was_accepted=was_accepted)
        return net.env.call_at(net.env.mono() + timeout_ns, lambda: on_done(failure))

    a.env.transport.dial = dial
    a.wish(b)
    net.env.run_until(lambda: len(seen_s) == 4, within=60)
    assert seen_s == limits_s


def test_a_handshake_that_always_exceeds_the_first_limit_succeeds() -> None:
    net = Net()
    net.network = MemoryNetwork(net.env, delay_ns=lambda: round(1.8 * SECOND))
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b)
    net.env.run_until(net.linked, within=60)
    assert a.dialer.refused["handshake-timeout"]


@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_a_dial_reports_that_a_silent_host_has_accepted_it(library: str) -> None:
    async def main() -> None:
        transport = WebSocketTransport()
        outcomes = asyncio.Queue()
        with socket.create_server(("127.0.0.1", 0)) as server:
            for timeout_s in (0.2, 1, 5):  # a busy machine may need longer to connect
                transport.dial(f"127.0.0.1:{server.getsockname()[1]}", outcomes.put_nowait, round(timeout_s * SECOND))
                outcome = await outcomes.get()
                if outcome.was_accepted:
                    break
        await transport.close()
        assert outcome.fault is DialFault.TIMEOUT
        assert outcome.was_accepted

    pytest.importorskip(library).run(main())
