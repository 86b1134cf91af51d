"""One open WebSocket as a raw connection (``Conduit``) for a link. ``websocket.py`` opens and accepts them.

aiohttp parses and frames all messages. The conduit stands between it and the socket, as the socket's protocol, because
a link must know two things that aiohttp does not report: that a part of a message has arrived, and that the socket
is full.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, cast
from weakref import WeakKeyDictionary

from aiohttp import ClientError, ClientWebSocketResponse, WebSocketError, WSCloseCode, WSMessage, WSMsgType

from gossamer.transport.address import is_public
from gossamer.transport.base import CLOSED_BY_PEER, MESSAGE_BYTES_MAX, ignore
from gossamer.transport.network.aiohttp_internals import send_now
from gossamer.transport.system.socket_users import other_user
from gossamer.transport.tasks import resolve_if_pending, start_later

if TYPE_CHECKING:
    from aiohttp.web import WebSocketResponse

PATH = "/gossamer/1"
CLOSE_S = 1.0  # guess: how long an orderly close may take before the socket is aborted
STRANGER_CLOSE_S = 0.1  # guess: the same before the end of the handshake, since each connection holds 0.8 MB
OPENING_MESSAGES = 2  # that a dialer sends in the handshake; after the second it is authenticated, or was closed
# A peer that sends expensive messages gets at most half of the loop's time, in slices of this length. Bulk transfer
# stays far below that: 32 KiB of frames take 0.3 ms.
SLICE_S = 0.002
READ_BYTES = 256 << 10  # decrypted at a time; asyncio reads as much from the socket
_REASON_BYTES_MAX = 120  # RFC 6455 5.5: a control frame carries 125 bytes, two of them the code

# The conduits of a loop share one buffer, since the TLS layer fills it and hands it over in one step.
_read_buffers = WeakKeyDictionary[asyncio.AbstractEventLoop, memoryview]()


class WebSocketConduit(asyncio.BufferedProtocol):
    """A ``transport.base.Conduit`` over a WebSocket. ``on_opened`` is called once its owner has accepted the handshake.

    Bytes count as backlog until the TLS layer has passed them to the socket. Behind that, asyncio's buffer (64 KiB) and
    the kernel's (``sockets.UNSENT_BYTES``) keep the wire busy.
    """

    def __init__(
        self, socket: ClientWebSocketResponse | WebSocketResponse, transport: asyncio.Transport, *, remote: str,
        binding: bytes, on_opened: Callable[[], None] | None = None,
    ) -> None:  # fmt: skip
        self.remote = remote
        self.binding = binding
        self.is_linked = False
        self.is_far = is_public(transport.get_extra_info("peername"))
        self.on_message: Callable[[bytes], None] = ignore
        self.on_part: Callable[[], None] = ignore
        self.on_drained: Callable[[], None] = ignore
        self.on_close: Callable[[str], None] = ignore
        self._loop = asyncio.get_running_loop()
        self._socket = socket
        self._transport = transport
        if self._loop not in _read_buffers:
            _read_buffers[self._loop] = memoryview(bytearray(READ_BYTES))
        self._buffer = _read_buffers[self._loop]
        self._is_mid_message = False  # the bytes that arrived last have completed no message
        self._on_opened = on_opened
        self._opening_left = OPENING_MESSAGES
        self._context = copy_context()  # the socket's own is that of the code which last resumed it
        self._queue: deque[tuple[bytes, WSMsgType]] = deque()  # waits while the socket is full
        self._queued_bytes = 0
        self._is_full = False
        self._reason: str | None = None  # why its owner has closed it
        self._close_timer: asyncio.TimerHandle | None = None
        self._ended: asyncio.Future[str] = self._loop.create_future()
        if transport.is_closing():
            self._end("connection lost")
        else:
            self._aiohttp = cast(asyncio.Protocol, transport.get_protocol())
            transport.set_protocol(self)
            transport.set_write_buffer_limits(high=1, low=0)  # full from the first byte that TLS cannot pass on

    @property
    def is_closing(self) -> bool:
        """Whether the owner has closed the connection."""
        return self._reason is not None

    @property
    def backlog(self) -> int:
        """Bytes that ``send`` has taken, and the socket has not."""
        if not self._is_full or self._transport.is_closing():
            return self._queued_bytes
        return self._queued_bytes + self._transport.get_write_buffer_size()

    def other_user(self) -> int | None:
        """See ``HasUser``."""
        return other_user(self._transport.get_extra_info("sockname"), self._transport.get_extra_info("peername"))

    def send(self, message: bytes) -> None:
        """Queue one message. Raises ``ValueError`` beyond ``MESSAGE_BYTES_MAX``, for which the peer would hang up."""
        if len(message) > MESSAGE_BYTES_MAX:
            raise ValueError(f"a message must be at most {MESSAGE_BYTES_MAX} bytes, got {len(message)}")
        if self._reason is None:
            self._send(message, WSMsgType.BINARY)

    def close(self, reason: str = "closed") -> None:
        """End it once the peer has confirmed the close, or after ``CLOSE_S``. A second call does nothing."""
        if self._reason is None and not self._ended.done():
            self._reason = reason
            self._send_close(WSCloseCode.OK, reason)
            patience_s = CLOSE_S if self._on_opened is None else STRANGER_CLOSE_S
            self._close_timer = self._loop.call_later(patience_s, self.abort, reason)

    def abort(self, reason: str) -> None:
        """End the connection now, and lose what is queued. ``on_close`` still follows."""
        self._reason = reason
        self._end(reason)

    async def run(self) -> None:
        """Deliver messages until it ends, and then call ``on_close``. Cancelling this aborts the socket."""
        reason = "aborted"
        reader = start_later(self._read(), f"reader {self.remote}")
        try:
            reason = await self._ended
        finally:
            if not isinstance(sys.exception(), GeneratorExit):  # else the garbage collector has ended this coroutine
                self._end(reason)
                reader.cancel()
                self.on_close(self._reason or reason)
                self.on_message = self.on_part = self.on_drained = self.on_close = ignore
                await asyncio.wait([reader])
                if isinstance(self._socket, ClientWebSocketResponse):
                    await self._socket.close()  # else aiohttp warns of a leak

    def _end(self, reason: str) -> None:
        resolve_if_pending(self._ended, reason)
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._queue.clear()
        self._queued_bytes = 0
        self._transport.abort()

    def _as_owner(self, work: Callable[..., None], *arguments: object) -> None:
        """Run ``work``, which calls the owner. An exception there ends the conduit, and ``run`` raises it."""
        try:
            self._context.run(work, *arguments)
        except Exception as bug:
            if self._ended.done():
                raise
            self._ended.set_exception(bug)
            self.abort("a connection callback raised an exception")

    # -- reading -----------------------------------------------------------------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:
        # The TLS layer asks for a buffer whenever bytes arrive. It hands them over only as whole records of up to
        # 16 KiB, and on a slow network one of those can take longer than a peer may be silent.
        if self._is_mid_message and self._reason is None:
            self._as_owner(self.on_part)
        self._is_mid_message = True
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._aiohttp.data_received(self._buffer[:nbytes].tobytes())

    def connection_lost(self, error: Exception | None) -> None:
        self._aiohttp.connection_lost(error)  # that ends its queue, behind the messages that are still in it

    async def _read(self) -> None:
        """Pass each message to the owner. While this pauses, aiohttp fills its queue, and then stops reading."""
        rested_at = 0.0  # by then, other work has had as much time as this peer's messages
        while not self._ended.done():
            try:
                message = await self._socket.receive()
            except TimeoutError:  # a TCP timeout; aiohttp returns all other errors as messages
                self._end("connection lost")
            if self._ended.done():
                return
            self._is_mid_message = False
            began = self._loop.time()
            self._as_owner(self._on_parsed, message)
            now = self._loop.time()
            rested_at = max(rested_at, began) + 2 * (now - began)
            if rested_at - now > SLICE_S:
                await asyncio.sleep(rested_at - now)

    def _on_parsed(self, message: WSMessage) -> None:
        if message.type is WSMsgType.BINARY:
            if self._reason is None:
                self.on_message(message.data)
            if self._on_opened is not None and self._reason is None:
                self._opening_left -= 1
                if not self._opening_left:
                    self._on_opened()
                    self._on_opened = None
        elif message.type is WSMsgType.CLOSE:
            if self._reason is None:
                self._send_close(WSCloseCode.OK)
            self._end(CLOSED_BY_PEER + printable(message.extra or ""))
        elif isinstance(message.data, WebSocketError):
            self._end(f"broken: {printable(str(message.data))}")
        elif message.type in (WSMsgType.CLOSING, WSMsgType.CLOSED, WSMsgType.ERROR):
            self._end("connection lost")
        else:
            # No node sends text, ping or pong. To answer a ping would make reading depend on writing.
            self._end(f"protocol violation: unexpected {message.type.name.lower()} message")

    # -- writing -----------------------------------------------------------------------------------------------------

    def pause_writing(self) -> None:
        self._is_full = True  # aiohttp does not learn of it, and so never waits in a send

    def resume_writing(self) -> None:
        self._is_full = False
        self._loop.call_soon(self._as_owner, self._drain)  # the TLS layer may be inside a write

    def _drain(self) -> None:
        while self._queue and not self._is_full:
            payload, kind = self._queue.popleft()
            self._queued_bytes -= len(payload)
            self._write(payload, kind)
        if not self._is_full and self._reason is None:
            self.on_drained()

    def _send_close(self, code: int, reason: str = "") -> None:
        self._send(code.to_bytes(2) + reason.encode()[:_REASON_BYTES_MAX], WSMsgType.CLOSE)

    def _send(self, payload: bytes, kind: WSMsgType) -> None:
        if self._ended.done():
            return
        if self._is_full or self._queue:
            self._queue.append((payload, kind))
            self._queued_bytes += len(payload)
        else:
            self._write(payload, kind)

    def _write(self, payload: bytes, kind: WSMsgType) -> None:
        try:
            send_now(self._socket, payload, kind)
        except OSError, ClientError:
            self._transport.abort()  # ``connection_lost`` follows, and an unread message may have the reason


def printable(text: str) -> str:
    """Return an unauthenticated peer's text, shortened and without control characters."""
    return "".join(char if char.isprintable() else "?" for char in text[:120])
