"""Names are looked up, and a name server that is silent holds up nobody. No name is really asked for here."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections import Counter
from typing import Any

import pytest

from gossamer import Node
from gossamer.transport.network.host_names import THREADS_MAX, HostAddress, HostResolver
from tests.transport.sockets import WAIT_S

LOOPBACK = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]


class Server:
    """Stands in for ``socket.getaddrinfo``: silent until the gate is open, then it knows all names but "nobody"."""

    def __init__(self) -> None:
        self.gate = threading.Event()
        self.asked: Counter[str] = Counter()
        self.at_once: Counter[str] = Counter()
        self.most = 0

    def __call__(self, host: str, *_: Any, **__: Any) -> list[Any]:
        self.asked[host] += 1
        self.at_once[host] += 1
        self.most = max(self.most, self.at_once.total())
        assert self.at_once[host] == 1
        self.gate.wait(WAIT_S)
        self.at_once[host] -= 1
        if host == "nobody":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return LOOPBACK


@pytest.fixture
def server() -> Any:
    made = Server()
    yield made
    made.gate.set()


async def test_each_name_is_asked_for_once_at_a_time_on_two_threads(server: Server) -> None:
    names = HostResolver(server)
    hosts = ["a", "b", "c", "nobody", "d"]
    asking = [asyncio.ensure_future(names.find(host)) for host in hosts * 3]
    await asyncio.sleep(0)
    server.gate.set()
    found = await asyncio.wait_for(asyncio.gather(*asking, return_exceptions=True), WAIT_S)
    assert server.most <= THREADS_MAX and set(server.asked.values()) == {1}
    for host, outcome in zip(hosts * 3, found, strict=True):
        assert isinstance(outcome, socket.gaierror) if host == "nobody" else outcome == [HostAddress(2, "127.0.0.1")]
    assert await names.find("a") and server.asked["a"] == 2  # nothing is remembered: addresses change


async def test_who_gave_up_is_not_asked_for(server: Server) -> None:
    names = HostResolver(server)
    asking = [asyncio.ensure_future(names.find(f"host-{number}")) for number in range(10)]
    await asyncio.sleep(0)
    for each in asking:
        each.cancel()
    await asyncio.gather(*asking, return_exceptions=True)
    server.gate.set()
    assert await asyncio.wait_for(names.find("late"), WAIT_S)
    assert len(server.asked) <= THREADS_MAX + 1


async def test_an_address_is_no_name(server: Server) -> None:
    names = HostResolver(server)
    assert await names.find("127.0.0.1") == [HostAddress(socket.AF_INET, "127.0.0.1")]
    assert [each.host for each in await names.find("::1")] == ["::1"]
    assert not server.asked


def test_a_silent_name_server_holds_up_neither_the_program_nor_its_end(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With eight such names in ``bootstrap`` the program's own ``to_thread`` took 28 s, and so did its end."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest, **more: (
        LOOPBACK if host == "127.0.0.1" else server(host, *rest, **more)))  # fmt: skip

    async def live() -> int:
        names = [f"host-{number}:17470" for number in range(40)]
        async with Node("n", secret="s", listen="127.0.0.1:0", discovery=False, bootstrap=names):
            while not server.asked:  # noqa: ASYNC110 - a thread asks
                await asyncio.sleep(0)
            return await asyncio.to_thread(int, "7")

    assert asyncio.run(live()) == 7
    assert not server.gate.is_set()  # it is silent to the end


async def test_a_name_that_is_not_known_cannot_be_listened_at(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    server.gate.set()
    monkeypatch.setattr(socket, "getaddrinfo", server)
    with pytest.raises(OSError, match="nobody:0: no such host"):
        await Node("n", secret="s", listen="nobody:0", discovery=False).start()
