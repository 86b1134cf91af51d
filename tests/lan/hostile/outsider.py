"""Who has no place in the mesh: raw sockets, conduits without a handshake, and knocks with the wrong word."""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from gossamer.transport.base import SECOND, Conduit, DialFailed
from gossamer.transport.identity import Identity, Mesh
from gossamer.transport.link import EstablishedLink
from gossamer.transport.mesh_keys import admission
from gossamer.transport.opening import Opening, Refusal
from gossamer.transport.system_env import SystemEnv
from tests.lan.lan import bound

BOMBS = [
    b"\x91" * 900, b"\x81\xa0" * 400, b"\xdd\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff",
    b"\xdb\xff\xff\xff\xff", b"\x97\x01" + b"\x91" * 500, b"\x98\x01\xdd\x7f\xff\xff\xff", b"\xc1", b"", b"\xc9",
    b"\x97\x01\x91\x01\xc4\x08" + bytes(8) + b"\xc3\xc4\x20", b"\x92\x06\xd9\x18" + b"a" * 24,
    b"\x92\x06\xdb\x00\x00\x04\x00" + b"(" * 900,
]  # fmt: skip


def no_storage(data: str | None) -> Any:
    raise AssertionError("those who mean harm keep nothing")


@contextlib.asynccontextmanager
async def world() -> AsyncIterator[SystemEnv]:
    """The real world, for one test."""
    env = SystemEnv(no_storage)
    try:
        yield env
    finally:
        await env.close()


def host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def careless() -> ssl.SSLContext:
    """TLS that believes everybody."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


UPGRADE = (
    b"GET /gossamer/1 HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


@dataclass
class Raw:
    """A socket to the door, with TLS or without, that says whatever it is told to."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    @classmethod
    async def connect(cls, address: str, *, tls: bool, upgrade: bool = False) -> Raw:
        raw = cls(*await asyncio.open_connection(*host_and_port(address), ssl=careless() if tls else None))
        if upgrade:
            raw.writer.write(UPGRADE)
            assert (await raw.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 ")
        return raw

    def say(self, what: bytes) -> None:
        if not self.writer.is_closing():
            self.writer.write(what)

    async def end(self, within_s: float) -> int:
        """Wait until the other side hangs up; how many bytes it said before. Raises ``TimeoutError``."""
        async with asyncio.timeout(bound(within_s)):
            size = 0
            with contextlib.suppress(OSError):
                while chunk := await self.reader.read(1 << 16):
                    size += len(chunk)
        self.writer.transport.abort()
        return size

    def abort(self) -> None:
        self.writer.transport.abort()


def websocket_frame(payload: bytes, *, opcode: int = 2, announced: int | None = None) -> bytes:
    """One masked frame (RFC 6455, the mask is zeros); ``announced``: a length that is not the payload's."""
    size = len(payload) if announced is None else announced
    head = bytes((0x80 | opcode, 0x80 | 127)) + size.to_bytes(8, "big")
    return head + bytes(4) + payload


class Stranger:
    """One conduit to a node, seen raw: everything the node says is kept."""

    def __init__(self, conduit: Conduit) -> None:
        self.conduit = conduit
        self.heard: list[bytes] = []
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._came = asyncio.Event()
        conduit.on_message, conduit.on_close = self._on_message, self.ended.set_result
        conduit.on_drained = lambda: None

    @classmethod
    async def dial(cls, env: SystemEnv, address: str) -> Stranger:
        return cls(await conduit_to(env, address))

    def _on_message(self, raw: bytes) -> None:
        self.heard.append(raw)
        self._came.set()

    async def next(self, number: int) -> bytes:
        """The message of this number, once it is there."""
        while len(self.heard) <= number:
            self._came.clear()
            await self._came.wait()
        return self.heard[number]


async def conduit_to(env: SystemEnv, address: str) -> Conduit:
    done: asyncio.Future[Conduit | DialFailed] = asyncio.get_running_loop().create_future()

    def on_done(outcome: Conduit | DialFailed) -> None:
        done.set_result(outcome)
        if not isinstance(outcome, DialFailed):
            outcome.on_message = outcome.on_close = lambda _: None
            outcome.on_drained = lambda: None

    env.transport.dial(address, on_done, int(bound(5.0) * SECOND))
    outcome = await done
    assert not isinstance(outcome, DialFailed), outcome
    return outcome


async def knock(env: SystemEnv, address: str, identity: Identity, mesh: Mesh) -> EstablishedLink | Refusal:
    """A proper handshake with the node at ``address``."""
    done: asyncio.Future[EstablishedLink | Refusal] = asyncio.get_running_loop().create_future()
    conduit = await conduit_to(env, address)
    Opening(
        env, conduit, identity, mesh, dialed=True, on_link=done.set_result, on_refused=done.set_result, insist=True,
        boot=os.urandom(16),
    )  # fmt: skip
    return await done


def secret_mesh(name: str, secret: str | None) -> Mesh:
    """The mesh as a member knows it. None: open."""
    return admission(name, secret=secret, open=secret is None)
