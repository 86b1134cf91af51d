"""Captures, replays and relays of what honest nodes said: they show nothing, and open nothing."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.base import messages as m
from gossamer.mesh.base.wire import encode
from gossamer.transport.base import Lane
from gossamer.transport.errors import BadProof
from gossamer.transport.identity import Identity
from gossamer.transport.link import EstablishedLink
from gossamer.transport.opening import Opening
from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.byzantine_member import Liar, vector_of
from tests.lan.hostile.interceptors import Middle, Tap
from tests.lan.hostile.outsider import Raw, Stranger, secret_mesh
from tests.lan.hostile.victim import refused, unmoved
from tests.lan.lan import SECRET, Loopback, bound, eventually


@pytest.mark.slow
async def test_a_capture_shows_nothing_and_replayed_does_nothing(tmp_path: Path, env: SystemEnv) -> None:
    """All bytes between two nodes, copied on the way: no value, key or secret in clear; sent again they are noise."""
    with Loopback(2, tmp_path) as nodes:
        first, second = nodes.hosts
        first.start()
        async with Tap(first.address) as tap:
            second.always = ("--mesh", nodes.mesh, "--no-discovery", "--listen", "127.0.0.1:0", "--join", tap.address)
            await asyncio.to_thread(second.start)
            await asyncio.to_thread(nodes.all_alive, 5.0)
            for number, host in enumerate(nodes.hosts * 10):
                await asyncio.to_thread(host.ask, "put", key=f"secretkey{number}", value=f"marker-{number}" * 20)
            await asyncio.to_thread(nodes.equal, 5.0)
            seen = tap.bytes
            assert len(seen) > 2000
            assert len(tap.conversations[0][0]) > 1000, "they did not speak through the tap"
            for word in (b"marker", b"secretkey", SECRET.encode(), first.id.encode(), nodes.mesh.encode()):
                assert word not in seen
            async with unmoved(nodes):
                for whole in [bytes(way) for way in tap.conversations[0]]:
                    for part in (whole, whole[:600], whole[500:]):
                        raw = await Raw.connect(first.address, tls=False)
                        raw.say(part)
                        with contextlib.suppress(OSError):
                            raw.writer.write_eof()
                        await raw.end(7.0)


@pytest.mark.slow
async def test_a_man_in_the_middle_is_found_out(tmp_path: Path, env: SystemEnv) -> None:
    """He relays every message of the handshake under his own certificate: both ends see that it is not theirs."""
    with Loopback(2, tmp_path) as nodes:
        first, second = nodes.hosts
        first.start()
        middle = Middle(env, first.address)
        address = await middle.listen()
        second.always = ("--mesh", nodes.mesh, "--no-discovery", "--listen", "127.0.0.1:0", "--join", address)
        await asyncio.to_thread(second.start)
        await asyncio.to_thread(eventually, lambda: refused(second, "bad-proof"), 5.0)
        assert set(first.states()) == {"h0"}
        assert set(second.states()) == {"h1"}
        assert sum(map(len, middle.heard)) < 4096
        assert len(refused(second, "bad-proof")) == 1


@pytest.mark.slow
async def test_a_recorded_handshake_opens_nothing(shared: Loopback, env: SystemEnv) -> None:
    """Hello and proof of a member, taken down at one time and said again at another."""
    mesh = secret_mesh(shared.mesh, SECRET)
    said: list[bytes] = []
    stranger = await Stranger.dial(env, shared.hosts[0].address)
    send = stranger.conduit.send
    stranger.conduit.send = lambda raw: (said.append(raw), send(raw))[1]  # type: ignore[method-assign]
    done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    Opening(env, stranger.conduit, Identity(b"r" * 32), mesh, dialed=True, on_link=done.set_result,
              on_refused=done.set_result, boot=os.urandom(16))  # fmt: skip
    link = await asyncio.wait_for(done, bound(5.0))
    assert isinstance(link, EstablishedLink)
    link.close("closed")
    async with unmoved(shared):
        again = await Stranger.dial(env, shared.hosts[0].address)
        again.conduit.send(said[0])
        await asyncio.wait_for(again.next(0), bound(5.0))
        for raw in said[1:]:
            again.conduit.send(raw)
        await asyncio.wait_for(again.ended, bound(5.0))
        assert b"bad-proof" in b"".join(again.heard)
    assert BadProof.reason == "bad-proof"


async def test_a_whole_session_said_again(shared: Loopback, env: SystemEnv) -> None:
    """Every frame that an honest node ever sent to a member, sent back to it: each is known, and nothing happens."""
    mesh = secret_mesh(shared.mesh, SECRET)
    victim = shared.hosts[0]
    listener = await Liar(env, mesh).join(victim.address)
    listener.say(m.Digest(bytes(16), True))
    await listener.until(lambda: any(raw[:2] == b"\x93\x19" for raw in listener.messages))
    for entry in vector_of(listener, victim):
        listener.say(m.Want(entry.stream, entry.origin, 0))
    await listener.until(lambda: len(listener.frames) >= 20)
    async with unmoved(shared):
        again = await Liar(env, mesh).join(victim.address)
        for _ in range(20):
            for raw in listener.frames:
                again.say(raw, Lane.BROADCAST)
            for raw in list(listener.messages):
                again.say(raw)
            await asyncio.sleep(0)
        again.say(m.Probe(77))
        await again.until(lambda: encode(m.ProbeAck(77)) in again.messages or not again.is_linked)
    listener.leave()
    again.leave()
