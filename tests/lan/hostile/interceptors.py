"""Between two nodes: one who only listens, and one who speaks to both."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from gossamer.transport.base import Conduit
from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.outsider import conduit_to, host_and_port


class Tap:
    """A relay of TCP bytes in front of a node that keeps a copy of all of them."""

    def __init__(self, address: str) -> None:
        self._to = host_and_port(address)
        self.conversations: list[tuple[bytearray, bytearray]] = []  # to the node, from it
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> Tap:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return self

    @property
    def address(self) -> str:
        assert self._server is not None
        return "{}:{}".format(*self._server.sockets[0].getsockname())

    @property
    def bytes(self) -> bytes:
        return b"".join(bytes(way) for both in self.conversations for way in both)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inner_reader, inner_writer = await asyncio.open_connection(*self._to)
        copy = bytearray(), bytearray()
        self.conversations.append(copy)
        for source, sink, kept in ((reader, inner_writer, copy[0]), (inner_reader, writer, copy[1])):
            task = asyncio.create_task(self._pump(source, sink, kept))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _pump(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, kept: bytearray) -> None:
        with contextlib.suppress(OSError):
            while chunk := await source.read(1 << 16):
                kept += chunk
                sink.write(chunk)
                await sink.drain()
        sink.close()

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


class Middle:
    """A man in the middle with a certificate of his own: he reads every conduit message and passes it on."""

    def __init__(self, env: SystemEnv, address: str) -> None:
        self.env, self._to = env, address
        self.heard: list[bytes] = []
        self.tried = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def listen(self) -> str:
        listener = await self.env.transport.listen("127.0.0.1:0", self._on_conduit)
        return listener.addresses[0]

    def _on_conduit(self, outer: Conduit) -> None:
        self.tried += 1
        early: list[bytes] = []
        outer.on_message, outer.on_close, outer.on_drained = early.append, lambda _: None, lambda: None
        task = asyncio.get_running_loop().create_task(self._relay(outer, early))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, outer: Conduit, early: list[bytes]) -> None:
        inner = await conduit_to(self.env, self._to)

        def passing(to: Conduit) -> Callable[[bytes], None]:
            def on_message(raw: bytes) -> None:
                self.heard.append(raw)
                to.send(raw)

            return on_message

        outer.on_message, inner.on_message = passing(inner), passing(outer)
        outer.on_close, inner.on_close = lambda why: inner.close(why), lambda why: outer.close(why)
        for raw in early:
            inner.send(raw)
