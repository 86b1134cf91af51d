"""A client's connection to a Yjs room: its permissions and its send queue, independent of the WebSocket library."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from gossamer.mesh.integrations.yjs.wire import CloseCode, MessageTooLarge
from gossamer.transport.tasks import resolve_if_pending, start_later

REASON_BYTES_MAX = 123  # limit for the reason in a close frame (RFC 6455, section 5.5)
CLOSE_S = 2.0  # for a client to confirm the close (a guess)
MESSAGE_BYTES = 64  # the memory of a queued message, beside its content


@dataclass(frozen=True, slots=True)
class Permit:
    """What ``authorize`` returns to admit a client. ``user`` is recorded as the author of its edits."""

    user: str = ""
    read_only: bool = False


class Socket(Protocol):
    """An accepted WebSocket, or another channel that keeps messages in order."""

    async def receive(self) -> bytes | None:
        """Return the next message, or None if the client has left."""

    async def send(self, message: bytes) -> None:
        """Send a message. May raise ``OSError`` if the client has left."""

    async def close(self, code: int, reason: str) -> None:
        """Close with a status code of WebSocket. It is also called if the client has left."""


class Connection:
    """One client. If it reads too slowly it is closed, so it delays no other, and it catches up when it reconnects."""

    def __init__(self, permit: Permit, queue_bytes_max: int) -> None:
        self.permit = permit
        self.client: int | None = None  # its Yjs client id, once it has announced its presence
        self.closed: asyncio.Future[tuple[CloseCode, str]] = asyncio.get_running_loop().create_future()
        self._queue: deque[bytes] = deque()
        self._free_bytes = queue_bytes_max
        self._filled = asyncio.Event()

    def send(self, message: bytes) -> None:
        if self._free_bytes <= 0:
            self.close(CloseCode.TRY_AGAIN, "this client reads too slowly")
            return
        self._queue.append(message)
        self._free_bytes -= len(message) + MESSAGE_BYTES
        self._filled.set()

    def close(self, code: CloseCode, reason: str) -> None:
        resolve_if_pending(self.closed, (code, reason))

    async def run(self, socket: Socket, on_message: Callable[[bytes], None]) -> tuple[CloseCode, str]:
        """Pass messages both ways until either side closes, and return why."""
        reader = start_later(self._read(socket, on_message), "yjs read")
        writer = start_later(self._write(socket), "yjs write")
        reader.add_done_callback(lambda _: self.close(CloseCode.GOING_AWAY, ""))
        try:
            await asyncio.wait([self.closed])
        finally:
            reader.cancel()
            writer.cancel()
        for outcome in await asyncio.gather(reader, writer, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome
        return self.closed.result()

    async def _read(self, socket: Socket, on_message: Callable[[bytes], None]) -> None:
        try:
            while (message := await socket.receive()) is not None and not self.closed.done():
                on_message(message)
                await asyncio.sleep(0)  # a buffer full of messages must not stall the node
        except MessageTooLarge:
            self.close(CloseCode.TOO_LARGE, "the edit was not saved: its message is larger than the server accepts")

    async def _write(self, socket: Socket) -> None:
        # After a failure the reader continues: the client's last edits may still be in its buffer.
        with suppress(OSError):
            while await self._filled.wait():
                self._filled.clear()
                while self._queue:
                    message = self._queue.popleft()
                    await socket.send(message)
                    self._free_bytes += len(message) + MESSAGE_BYTES


async def close_socket(socket: Socket, code: CloseCode, reason: str) -> None:
    """Close it, also if its client does not answer."""
    short_reason = reason.encode(errors="replace")[:REASON_BYTES_MAX].decode(errors="ignore")
    with suppress(OSError, TimeoutError):
        async with asyncio.timeout(CLOSE_S):
            await socket.close(int(code), short_reason)
