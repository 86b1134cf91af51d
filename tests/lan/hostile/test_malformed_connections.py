"""At the door: nonsense of every layer, giants, bombs, and hundreds that begin and do not go on."""

from __future__ import annotations

import asyncio
import contextlib
import random
import struct

import pytest

from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.byzantine_member import Liar
from tests.lan.hostile.outsider import BOMBS, UPGRADE, Raw, Stranger, secret_mesh, websocket_frame
from tests.lan.hostile.victim import unmoved
from tests.lan.lan import SECRET, Loopback, bound


@pytest.mark.slow
async def test_random_bytes_garbage_tls_and_garbage_http(shared: Loopback) -> None:
    """Nonsense of every layer, and no layer but the first sees it."""
    rng, address = random.Random(1), shared.hosts[0].address
    nonsense = [rng.randbytes(rng.choice([1, 5, 100, 5000])) for _ in range(40)]
    nonsense += [b"\x16\x03\x01" + struct.pack(">H", size) + rng.randbytes(size) for size in (10, 500, 8000)]
    nonsense += [b"\x16\x03\x01\xff\xff" + bytes(100), b"GET / HTTP/1.1\r\n\r\n", b"\x16", b"\x16\x03"]
    pages = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"POST /gossamer/1 HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999\r\n\r\n" + bytes(1 << 16),
        b"POST /gossamer/1 HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nfffffff\r\n" + bytes(1 << 16),
        b"GET /gossamer/1 HTTP/1.1\r\n" + b"".join(b"X-%d: y\r\n" % n for n in range(20_000)) + b"\r\n",
        b"GET /" + b"a" * (1 << 18) + b" HTTP/1.1\r\n\r\n",
        b"GET /gossamer/1 HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n\r\n",
        UPGRADE.replace(b"Host: x", b"Host: x\r\nOrigin: https://evil.example"),
        UPGRADE.replace(b"Version: 13", b"Version: 12"),
        *(rng.randbytes(3000) for _ in range(10)),
        b"\r\n" * 50_000,
    ]

    async def said(what: bytes, *, tls: bool) -> int:
        raw = await Raw.connect(address, tls=tls)
        raw.say(what)
        if not tls:
            with contextlib.suppress(OSError):  # hung up on already
                raw.writer.write_eof()
        return await raw.end(7.0)

    async with unmoved(shared):
        answers = await asyncio.gather(
            *(said(each, tls=False) for each in nonsense), *(said(each, tls=True) for each in pages)
        )  # fmt: skip
        assert max(answers[: len(nonsense)]) == 0
        assert max(answers) < 16 << 10  # aiohttp's 400 repeats the bad line, nothing else


@pytest.mark.slow
async def test_websocket_nonsense_and_giant_frames(shared: Loopback) -> None:
    """After the upgrade: random frames, texts, pings, fragments without end, lengths that nobody means."""
    rng, address = random.Random(2), shared.hosts[0].address
    nonsense = [
        *(rng.randbytes(rng.choice([2, 20, 2000])) for _ in range(15)),
        websocket_frame(b"x", announced=1 << 62),
        websocket_frame(bytes(1 << 16), announced=(1 << 20) + (64 << 10) - 1),
        websocket_frame(b"x", announced=1 << 31),
        websocket_frame(b"hello", opcode=1),
        websocket_frame(b"ping", opcode=9) * 100,
        websocket_frame(bytes(2000), opcode=9),
        websocket_frame(b"?", opcode=3),
        (b"\x02\xff" + (1000).to_bytes(8, "big") + bytes(4) + bytes(1000)) + (b"\x00\xfe\x03\xe8" + bytes(1004)) * 500,
        websocket_frame(bytes(1 << 20)),
        websocket_frame(b"") * 10_000,
    ]
    async with unmoved(shared):
        raws = [await Raw.connect(address, tls=True, upgrade=True) for _ in nonsense]
        for raw, what in zip(raws, nonsense, strict=True):
            raw.say(what)
        assert max(await asyncio.gather(*(raw.end(7.0) for raw in raws))) < 1024


@pytest.mark.slow
async def test_messagepack_bombs_as_the_first_message(shared: Loopback, env: SystemEnv) -> None:
    """Of 1 KiB and of 1 MiB, instead of a hello."""

    async def thrown(bomb: bytes) -> None:
        stranger = await Stranger.dial(env, shared.hosts[0].address)
        stranger.conduit.send(bomb)
        await asyncio.wait_for(stranger.ended, bound(7.0))
        assert sum(map(len, stranger.heard)) < 1024

    async with unmoved(shared):
        giants = [(each * (1 << 20))[: 1 << 20] for each in BOMBS if each]  # read no further than 64 KiB
        await asyncio.gather(*(thrown(bomb) for bomb in [*filter(None, BOMBS), *giants]))


@pytest.mark.slow
async def test_slow_ones_and_three_hundred_half_open(shared: Loopback, env: SystemEnv) -> None:
    """Hundreds that begin and do not go on, at every stage, some a byte at a time: an honest one gets in meanwhile,
    nobody is kept waiting, and all of them are gone within the handshake's patience."""
    address = shared.hosts[0].address
    mesh = secret_mesh(shared.mesh, SECRET)
    async with unmoved(shared):
        raws = [await Raw.connect(address, tls=False) for _ in range(300)]
        opened = await asyncio.gather(
            *(Raw.connect(address, tls=True) for _ in range(60)), return_exceptions=True
        )  # fmt: skip
        tls = [each for each in opened if isinstance(each, Raw)]
        strangers = []
        for number in range(40):
            with contextlib.suppress(AssertionError):  # the door is full: that one was turned away
                strangers.append(await Stranger.dial(env, address))
                if number % 2:
                    strangers[-1].conduit.send(b"\x97\x01")

        async def drip(raw: Raw, text: bytes) -> None:
            for byte in text:
                raw.say(bytes((byte,)))
                await asyncio.sleep(0.05)

        drips = [asyncio.create_task(drip(raw, UPGRADE)) for raw in tls[:20]]
        drips += [asyncio.create_task(drip(raw, b"\x16\x03\x01\x02\x00\x01" + bytes(400))) for raw in raws[-20:]]
        began = asyncio.get_running_loop().time()
        for _ in range(5):
            liar = await asyncio.wait_for(Liar(env, mesh).join(address), bound(3.0))
            liar.leave()
        took = asyncio.get_running_loop().time() - began
        print(f"five honest handshakes among them: {took:.2f} s")
        ends = [each.end(12.0) for each in (*raws, *tls)]
        await asyncio.gather(*ends, *(asyncio.wait_for(asyncio.shield(each.ended), bound(12.0)) for each in strangers))
        for each in drips:
            each.cancel()
