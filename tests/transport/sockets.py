"""Two transports on loopback, and the ends of their conduits as an owner keeps them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from gossamer.transport.base import SECOND, Conduit, DialFailed
from gossamer.transport.network.listener import WebSocketListener
from gossamer.transport.network.websocket import WebSocketTransport

WAIT_S = 60.0  # what has not come after a minute never will


class End:
    """One end of a conduit, as an owner keeps it."""

    def __init__(self, conduit: Conduit) -> None:
        self.conduit = conduit
        self.messages: list[bytes] = []
        self.closed: list[str] = []
        self.parts = 0
        self.drained = 0
        self._changed = asyncio.Event()
        conduit.on_message = self._on_message
        conduit.on_part = self._on_part
        conduit.on_drained = self._on_drained
        conduit.on_close = self._on_close

    def _on_message(self, message: bytes) -> None:
        assert not self.closed
        self.messages.append(message)
        self._changed.set()

    def _on_part(self) -> None:
        assert not self.closed
        self.parts += 1
        self._changed.set()

    def _on_drained(self) -> None:
        assert not self.closed
        self.drained += 1
        self._changed.set()

    def _on_close(self, reason: str) -> None:
        self.closed.append(reason)
        self._changed.set()

    async def until(self, question: Callable[[], object]) -> None:
        async with asyncio.timeout(WAIT_S):
            while not question():
                self._changed.clear()
                await self._changed.wait()


class Proxy:
    """A TCP proxy on loopback. It reads all that it gets, and can hold back what goes from ``port`` to the dialer."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._held = bytearray()
        self._allowed: int | None = None
        self._writers: list[asyncio.StreamWriter] = []  # to the dialer, and to ``port``

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for writer in self._writers:
            writer.close()
        await self._server.wait_closed()

    def allow(self, size: int | None) -> None:
        """Pass ``size`` more bytes on, or with None all."""
        self._allowed = size
        self._flush()

    async def pass_on(self, size: int) -> None:
        """Pass exactly ``size`` bytes on, and give the dialer a turn to read them."""
        self.allow(size)
        while True:
            await asyncio.sleep(0.001)
            if not self._allowed:
                return

    def _flush(self) -> None:
        data = self._held[: self._allowed]
        del self._held[: len(data)]
        if self._allowed is not None:
            self._allowed -= len(data)
        self._writers[0].write(data)

    def _hold(self, data: bytes) -> None:
        self._held += data
        self._flush()

    async def _serve(self, near: asyncio.StreamReader, to_near: asyncio.StreamWriter) -> None:
        far, to_far = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers += [to_near, to_far]
        await asyncio.gather(self._copy(near, to_far.write), self._copy(far, self._hold), return_exceptions=True)

    @staticmethod
    async def _copy(reader: asyncio.StreamReader, write: Callable[[bytes], None]) -> None:
        while data := await reader.read(1 << 16):
            write(data)


class Net:
    """Two transports; ``open`` gives both ends of a fresh conduit."""

    def __init__(self) -> None:
        self.here, self.there = WebSocketTransport(), WebSocketTransport()
        self.accepted: asyncio.Queue[End] = asyncio.Queue()
        self.failures: list[dict[str, object]] = []

    async def listen(self, address: str = "127.0.0.1:0") -> WebSocketListener:
        return await self.there.listen(address, lambda conduit: self.accepted.put_nowait(End(conduit)))

    async def dial(self, address: str, timeout_s: float = WAIT_S) -> End | DialFailed:
        done: asyncio.Future[End | DialFailed] = asyncio.get_running_loop().create_future()
        self.here.dial(
            address,
            lambda outcome: done.set_result(outcome if isinstance(outcome, DialFailed) else End(outcome)),
            int(timeout_s * SECOND),
        )
        return await asyncio.wait_for(done, WAIT_S + timeout_s)

    async def open(self, listener: WebSocketListener, address: str = "") -> tuple[End, End]:
        dialled = await self.dial(address or listener.addresses[0])
        assert isinstance(dialled, End), dialled
        accepted = await asyncio.wait_for(self.accepted.get(), WAIT_S)
        for each in b"12":  # the handshake's two: before them only ``OPENING_BYTES`` are read
            dialled.conduit.send(bytes([each]))
        await accepted.until(lambda: len(accepted.messages) == 2)
        assert dialled.conduit.backlog == 0
        accepted.messages.clear()
        dialled.drained = 0
        return dialled, accepted
