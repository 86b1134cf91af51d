"""What scout and mDNS tests share: announcements, and stories told inside a fresh network namespace."""

from __future__ import annotations

import asyncio
import importlib
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from gossamer.transport.base import Announcement, DialFailed, Hint
from gossamer.transport.discovery.lan_multicast import LanMulticast
from gossamer.transport.discovery.mdns import MulticastDns
from gossamer.transport.identity import ED25519, Identity, verify
from gossamer.transport.network.interfaces import Interface, system_interfaces
from gossamer.transport.system_env import SystemEnv
from tests.transport.sockets import WAIT_S

MESH_ID = b"i" * 16


def identity(number: int) -> Identity:
    return Identity(bytes([number]) * 32)


def announcement(number: int, *, tag: bytes = b"mesh-tag", loopback_only: bool = False) -> Announcement:
    me = identity(number)
    return Announcement(
        tag,
        me.id,
        5000 + number,
        lambda datagram: me.sign(b"scout", MESH_ID, datagram),
        lambda node, datagram, signature: verify(ED25519, node, b"scout", MESH_ID, datagram, signature),
        loopback_only,
    )


def in_namespace(story: str, setup: str = "", loop: str = "asyncio") -> None:
    """Run ``story`` of this module in a namespace of its own, where only lo is up. Fails as the story does."""
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("needs root on Linux, for a network namespace")
    command = f"ip link set lo up; {setup or ':'}; exec {sys.executable} -m tests.transport.discovery {story} {loop}"
    ended = subprocess.run(["unshare", "-n", "sh", "-ec", command], capture_output=True, text=True, timeout=100)
    if "Operation not permitted" in ended.stderr and "unshare" in ended.stderr:
        pytest.skip("this container may not make network namespaces")
    assert ended.returncode == 0, ended.stdout + ended.stderr


class Seeker:
    """One source of one node, and what it heard."""

    def __init__(self, source: LanMulticast | MulticastDns) -> None:
        self.source = source
        self.hints: list[Hint] = []
        self._news = asyncio.Event()

    async def start(self, number: int, **options: Any) -> Seeker:
        await self.source.start(announcement(number, **options), self._on_hint)
        return self

    def _on_hint(self, hint: Hint) -> None:
        self.hints.append(hint)
        self._news.set()

    async def until(self, question: Callable[[], object]) -> None:
        async with asyncio.timeout(WAIT_S):
            while not question():
                self._news.clear()
                await self._news.wait()

    def addresses_of(self, number: int) -> set[str]:
        return {a for hint in self.hints if hint.node == identity(number).id for a in hint.addresses}


def env(interfaces: Callable[[], Sequence[Interface]] = system_interfaces) -> SystemEnv:
    def no_storage(_: str | None) -> Any:
        raise AssertionError("discovery opens no storage")

    return SystemEnv(no_storage, interfaces=interfaces)


def only(name: str) -> Callable[[], Sequence[Interface]]:
    """The interfaces of a host that has only this one."""
    return lambda: [each for each in system_interfaces() if each.name == name]


async def run(*command: str) -> None:
    assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0


async def eventually(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def meet_on_loopback() -> None:
    """Three scouts of one host hear each other over a lo without route or multicast flag; a fourth, of another mesh,
    and one that goes before, do not disturb."""
    worlds = [env() for _ in range(4)]
    one = await Seeker(LanMulticast(worlds[0], interfaces=worlds[0].interfaces)).start(1, loopback_only=True)
    two = await Seeker(LanMulticast(worlds[1], interfaces=worlds[1].interfaces)).start(2)
    other = await Seeker(LanMulticast(worlds[3], interfaces=worlds[3].interfaces)).start(4, tag=b"another!")
    await one.until(lambda: one.addresses_of(2))
    await two.until(lambda: two.addresses_of(1))
    three = await Seeker(LanMulticast(worlds[2], interfaces=worlds[2].interfaces)).start(3, loopback_only=True)
    await three.until(lambda: three.addresses_of(1) and three.addresses_of(2))
    assert one.addresses_of(2) == {"127.0.0.1:5002"}
    assert three.addresses_of(1) == {"127.0.0.1:5001"}
    assert other.hints == []
    assert other.source.explain()["other_mesh"] > 0
    assert one.source.explain()["errors"] == {}
    for each in (one, two, three, other):
        await each.source.stop()
    for world in worlds:
        await world.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def a_failing_interface_hurts_no_other() -> None:
    """An interface whose address is gone, listed first, is noted; lo still works. When it comes, it is used."""
    gone = Interface("ghost0", 999, "10.99.99.99", 4)
    ghost6 = Interface("ghost0", 999, "fe80::1%ghost0", 6)
    worlds = [env(lambda: [gone, ghost6, *system_interfaces()]), env()]
    one = await Seeker(LanMulticast(worlds[0], interfaces=worlds[0].interfaces)).start(1)
    two = await Seeker(LanMulticast(worlds[1], interfaces=worlds[1].interfaces)).start(2)
    await one.until(lambda: one.addresses_of(2))
    await two.until(lambda: two.addresses_of(1))
    errors = one.source.explain()["errors"]
    assert {"10.99.99.99 (ghost0)", "fe80::1%ghost0 (ghost0)"} <= set(errors), errors
    for each, world in zip((one, two), worlds, strict=True):
        await each.source.stop()
        await world.close()


async def the_reachable_address_is_named() -> None:
    """A wide scout is heard on a link by the address it has there, in IPv4 and link-local IPv6; a loopback-only one
    is not heard there. A new address is asked on after a rescan."""
    worlds = [env() for _ in range(3)]
    one = await Seeker(LanMulticast(worlds[0], interfaces=worlds[0].interfaces)).start(1)
    two = await Seeker(LanMulticast(worlds[1], interfaces=worlds[1].interfaces)).start(2)
    shy = await Seeker(LanMulticast(worlds[2], interfaces=worlds[2].interfaces)).start(3, loopback_only=True)
    await one.until(lambda: {"10.9.0.1:5002", "127.0.0.1:5002"} <= one.addresses_of(2))
    await one.until(lambda: any(a.startswith("[fe80:") and "%e" in a for a in one.addresses_of(2)))
    await shy.until(lambda: shy.addresses_of(1) and shy.addresses_of(2))
    assert one.addresses_of(3) == two.addresses_of(3) == {"127.0.0.1:5003"}
    assert shy.addresses_of(1) == {"127.0.0.1:5001"}
    await run("ip", "addr", "add", "10.8.0.1/24", "dev", "e1")
    one.source.rescan()
    two.source.rescan()
    await one.until(lambda: "10.8.0.1:5002" in one.addresses_of(2))
    for each, world in zip((one, two, shy), worlds, strict=True):
        await each.source.stop()
        await world.close()


async def a_firewall_is_noticed() -> None:
    """The rule drops what comes in on e0, and nothing on the others."""
    world = env()
    one = await Seeker(LanMulticast(world, interfaces=world.interfaces)).start(1)
    await eventually(lambda: "e0" in one.source.explain()["filtered"])
    assert one.source.explain()["filtered"] == ["e0"]
    await run("nft", "flush", "ruleset")
    await eventually(lambda: not one.source.explain()["filtered"])
    await one.source.stop()
    await world.close()


async def one_address_is_announced() -> None:
    """A node that listens on one address is found only there. It still finds the nodes of its other networks."""
    world = env()
    narrow = replace(announcement(1), listens_at=lambda host: host == "10.9.0.1")
    for kind in (LanMulticast, MulticastDns):
        one = Seeker(kind(world))
        await one.source.start(narrow, one.hints.append)
        near = await Seeker(kind(world, interfaces=only("e0"))).start(2)
        far = await Seeker(kind(world, interfaces=only("e2"))).start(3)
        await near.until(partial(near.addresses_of, 1))
        if kind is MulticastDns:
            await eventually(partial(one.addresses_of, 3))
        assert near.addresses_of(1) == {"10.9.0.1:5001"}
        assert far.addresses_of(1) == set()
        for each in (one, near, far):
            await each.source.stop()
    await world.close()


async def mdns_meets() -> None:
    """Two nodes find each other, also on a link with only link-local IPv6; one of another mesh finds no node."""
    world = env()
    one = await Seeker(MulticastDns(world)).start(1)
    two = await Seeker(MulticastDns(world, interfaces=only("e0"))).start(2)
    three = await Seeker(MulticastDns(world, interfaces=only("e3"))).start(3)
    other = await Seeker(MulticastDns(world)).start(4, tag=b"another!")
    await one.until(lambda: "10.9.0.1:5002" in one.addresses_of(2))
    await two.until(lambda: "10.9.0.1:5001" in two.addresses_of(1))
    await three.until(lambda: any(address.endswith("%e3]:5001") for address in three.addresses_of(1)))
    await eventually(lambda: other.source.explain()["other_mesh"])
    assert other.hints == [] and one.addresses_of(1) == set()
    assert (one.source.explain()["state"], one.source.explain()["errors"]) == ("announced", [])
    for each in (one, two, three, other):
        await each.source.stop()
    await world.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def mdns_meets_zeroconf() -> None:
    """The library's own browser and responder are the oracle. Its browser sees a node's goodbye too."""
    from zeroconf import ServiceInfo, ServiceStateChange
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncZeroconf

    service = "_gossamer._tcp.local."
    changes: dict[str, ServiceStateChange] = {}

    def on_change(name: str, state_change: ServiceStateChange, **_: Any) -> None:
        if name != f"old.{service}":
            changes[name] = state_change

    properties = {"v": "1", "m": b"mesh-tag".hex(), "n": str(identity(2).id)}
    old = ServiceInfo(service, f"old.{service}", 5002, properties=properties, server="old.local.")
    old.addresses = [socket.inet_aton("10.9.0.1")]
    world = env()
    async with AsyncZeroconf(["10.9.0.1"]) as library:
        await (await library.async_register_service(old, cooperating_responders=True))
        one = await Seeker(MulticastDns(world, interfaces=only("e0"))).start(1)
        await one.until(lambda: one.addresses_of(2) == {"10.9.0.1:5002"})
        browser = AsyncServiceBrowser(library.zeroconf, service, handlers=[on_change])
        await eventually(lambda: changes)
        (name,) = changes
        found = await library.async_get_service_info(service, name)
        assert found is not None and found.port == 5001 and "10.9.0.1" in found.parsed_addresses()
        assert found.properties[b"n"] == str(identity(1).id).encode()
        await one.source.stop()
        await eventually(lambda: changes[name] is ServiceStateChange.Removed)
        await browser.async_cancel()
    await world.close()


async def mdns_is_a_good_neighbour() -> None:
    """A plain DNS client learns only the address of its own network, and the system's responder keeps its queries."""
    loop = asyncio.get_running_loop()
    system = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    system.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    system.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    system.bind(("", 5353))
    client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    client.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("10.9.0.1"))
    for each in (system, client):
        each.setblocking(False)
    world = env()
    one = await Seeker(MulticastDns(world)).start(1)
    await eventually(lambda: not one.source.round_left_s())
    async with asyncio.timeout(WAIT_S):
        client.sendto(b"\x12\x34\0\0\0\1\0\0\0\0\0\0\x09_gossamer\x04_tcp\x05local\0\0\x0c\0\1", ("224.0.0.251", 5353))
        answer, source = await loop.sock_recvfrom(client, 2000)
        assert answer[:4] == b"\x12\x34\x84\0" and source[1] == 5353
        assert socket.inet_aton("10.9.0.1") in answer and socket.inet_aton("172.17.0.1") not in answer
        client.sendto(b"for the system", ("10.9.0.1", 5353))
        while await loop.sock_recv(system, 2000) != b"for the system":
            pass
    await one.source.stop()
    await world.close()


async def link_local_is_dialled() -> None:
    here, there = env(), env()
    listener = await there.transport.listen("[::]:0", lambda conduit: conduit.close())
    port = listener.addresses[0].rpartition(":")[2]
    outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    here.transport.dial(f"[fe80::1%lo]:{port}", outcome.set_result, int(WAIT_S * 1e9))
    assert not isinstance(await outcome, DialFailed), outcome.result()
    await here.close()
    await there.close()


if __name__ == "__main__":
    story, loop_module = sys.argv[1:]
    importlib.import_module(loop_module).run(globals()[story]())
