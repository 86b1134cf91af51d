"""A member that stopped being honest: it speaks through ``transport`` like a node does, up to that point."""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from gossamer.crdt import Change, Document
from gossamer.mesh.base import messages as m
from gossamer.mesh.base.wire import decode, encode
from gossamer.transport.base import Conduit, Lane
from gossamer.transport.frame import GENESIS, SignedFrame, is_signed_frame, seal
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink
from gossamer.transport.system_env import SystemEnv
from tests import inside
from tests.lan.hostile.outsider import knock
from tests.lan.lan import Host, bound

_seeds = itertools.count(1)


class Liar:
    """An admitted member: it knows the secret, and what it says next is up to the test.

    ``frames`` are the signed frames it was sent, ``messages`` the link messages, ``said`` how it was thrown out.
    """

    def __init__(self, env: SystemEnv, mesh: Mesh, identity: Identity | None = None) -> None:
        self.env, self.mesh = env, mesh
        self.identity = identity or Identity(next(_seeds).to_bytes(32, "big"))
        self.log = os.urandom(8)
        self.doc = Document(actor="liar")
        self.frames: list[bytes] = []
        self.messages: deque[bytes] = deque(maxlen=4096)
        self.bytes = 0
        self.link: EstablishedLink | None = None
        self.ended: asyncio.Future[str] | None = None
        self._came = asyncio.Event()

    async def join(self, address: str) -> Liar:
        """Be a link of the node at ``address``."""
        link = await knock(self.env, address, self.identity, self.mesh)
        assert isinstance(link, EstablishedLink), link
        self.link, self.ended = link, asyncio.get_running_loop().create_future()
        link.on_frame, link.on_close = self._on_frame, self._on_close
        return self

    def _on_frame(self, lane: Lane, raw: bytes) -> None:
        assert self.link is not None
        self.link.consumed(lane, len(raw))
        self.bytes += len(raw)
        if is_signed_frame(raw):
            self.frames.append(raw)
        else:
            self.messages.append(raw)
        self._came.set()

    def _on_close(self, cause: str) -> None:
        assert self.ended is not None
        self.ended.set_result(cause)
        self._came.set()

    async def until(self, holds: Callable[[], Any], within_s: float = 5.0) -> None:
        """Wait until something that comes over the link, or its end, makes ``holds`` true."""
        async with asyncio.timeout(bound(within_s)):
            while not holds():
                self._came.clear()
                await self._came.wait()

    @property
    def is_linked(self) -> bool:
        return self.ended is not None and not self.ended.done()

    def say(self, raw: bytes | m.LinkMessage, lane: Lane = Lane.CONTROL) -> bool:
        """Send one frame. False: the lane is full."""
        assert self.link is not None
        return self.link.try_send(lane, raw if isinstance(raw, bytes) else encode(raw))

    async def flood(
        self, messages: Iterator[bytes], lane: Lane = Lane.CONTROL, seconds: float = 0.5, count_min: int = 0
    ) -> int:
        """Send as many as the link takes within ``seconds``, but at least ``count_min``. Return their number."""
        assert self.link is not None
        until, count = time.monotonic() + seconds, 0
        conduit: Conduit = inside.conduit(self.link)
        while self.is_linked and (count < count_min or time.monotonic() < until):
            if conduit.backlog + self.link.queued(lane) > 256 << 10:
                await asyncio.sleep(0.001)
                continue
            if not self.say(next(messages), lane):
                await asyncio.sleep(0.001)
                continue
            count += 1
            if not count % 16:
                await asyncio.sleep(0)
        return count

    def raw(self, message: bytes) -> None:
        """One conduit message, past all lanes and credits."""
        assert self.link is not None
        inside.conduit(self.link).send(message)

    async def thrown_out(self, within_s: float = 5.0) -> str:
        """Wait until the node has hung up."""
        assert self.ended is not None
        async with asyncio.timeout(bound(within_s)):
            return await self.ended

    def leave(self) -> None:
        if self.link is not None:
            self.link.close("closed")

    def vanish(self) -> None:
        """End the connection without a word."""
        if self.link is not None:
            conduit: Any = inside.conduit(self.link)
            conduit.abort("gone")

    def frame(self, first: int, previous: SignedFrame | None, key: str, value: Any, *, log: bytes | None = None,
              stream: str = "main", hlc: int | None = None) -> SignedFrame:  # fmt: skip
        """A frame of its log with one register write in it, whatever was signed before."""
        items = item_of(self.identity, log or self.log, first, key, value)
        return seal(
            self.identity, self.mesh, stream=stream, log=log or self.log, first=first, count=1,
            hlc=hlc if hlc is not None else (self.env.now() // 1_000_000) << 16,
            previous=GENESIS if previous is None else previous.digest, items=[items],
        )  # fmt: skip


def item_of(identity: Identity, log: bytes, first: int, key: str, value: Any) -> bytes:
    """The item of a write that is operation ``first`` of a log."""
    made: list[Change] = []
    document = Document(actor="x", on_change=made.append)
    document.register(key).set(value)
    return made[-1].item()


def vector_of(liar: Liar, host: Host) -> list[m.Have]:
    """All logs that the node named to the liar."""
    entries: list[m.Have] = []
    for raw in liar.messages:
        message = decode(NodeId(liar.identity.id), raw)
        if isinstance(message, m.Vector):
            entries += message.entries
    return entries
