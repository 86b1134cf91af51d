"""Dials a node on this machine without aiohttp, whose import would take more than a third of a short command's time.

The node sees the same TLS and WebSocket as from any other client. This module reads only what a node sends: whole
binary messages, and a close frame. If the server does not accept the upgrade, the caller dials again with aiohttp,
which finds the reason.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from typing import NamedTuple

from gossamer.transport.address import join_address
from gossamer.transport.base import MESSAGE_BYTES_MAX, DialFault
from gossamer.transport.network.certificate import binding_of, client_context
from gossamer.transport.network.conduit import BINARY, CLOSE, PATH, READ_BYTES, WebSocketConduit
from gossamer.transport.network.dial_errors import NOT_LISTENING, DialError
from gossamer.transport.network.sockets import SocketFactory, abort, tune_socket

# From RFC 6455, section 5.2.
_FINAL = 0x80
_MASKED = 0x80
_SIZE_IN_2_BYTES = 126
_SIZE_IN_8_BYTES = 127

# A random key and random masks protect proxies that read the stream (section 10.3), and none can read this one. So the
# key and its answer are the example of section 1.3, and the mask changes no byte.
_KEY = "dGhlIHNhbXBsZSBub25jZQ=="
_ACCEPT = b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
_MASK = bytes(4)


def can_dial(host: str) -> bool:
    """Whether ``open_loopback`` can dial ``host``. Other loops than asyncio's need the care of ``Connector``."""
    try:
        is_loopback = ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False  # a name
    return is_loopback and isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop)


async def open_loopback(address: str, host: str, port: int, socket_for: SocketFactory) -> LoopbackConduit | None:
    """Return a conduit to a node. Raises ``DialError`` if nothing listens, and returns None for any other failure."""
    try:
        transport, stream = await _connect(host, port, socket_for)
    except ConnectionRefusedError:
        raise DialError(DialFault.REFUSED, NOT_LISTENING) from None
    except OSError:
        return None
    conduit = None
    try:
        certificate = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        tune_socket(transport.get_extra_info("socket"))
        if await _upgrade(transport, stream, join_address(host, port)):
            conduit = LoopbackConduit(stream, transport, remote=address, binding=binding_of(certificate))
    finally:
        if conduit is None:
            abort(transport)
    return conduit


async def _connect(host: str, port: int, socket_for: SocketFactory) -> tuple[asyncio.Transport, asyncio.StreamReader]:
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    created = socket_for((family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (host, port)))
    try:
        created.setblocking(False)
        await loop.sock_connect(created, (host, port))
    except BaseException:
        created.close()
        raise
    # From here on, asyncio closes the socket after a failure.
    transport, feeder = await loop.create_connection(_Feeder, sock=created, ssl=client_context(), server_hostname="")
    return transport, feeder.stream


async def _upgrade(transport: asyncio.Transport, stream: asyncio.StreamReader, authority: str) -> bool:
    """Ask for a WebSocket, and return whether the server has agreed."""
    lines = (
        f"GET {PATH} HTTP/1.1",
        f"Host: {authority}",
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {_KEY}",
    )
    transport.write("\r\n".join(lines).encode() + b"\r\n\r\n")
    try:
        head = await stream.readuntil(b"\r\n\r\n")
    except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        return False
    return head.startswith(b"HTTP/1.1 101 ") and _ACCEPT in head


class _Feeder(asyncio.Protocol):
    """Passes the bytes of a connection to ``stream``. Unlike in asyncio's streams, an error discards none of them."""

    def __init__(self) -> None:
        self.stream = asyncio.StreamReader(READ_BYTES)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.stream.set_transport(transport)

    def data_received(self, data: bytes) -> None:
        self.stream.feed_data(data)

    def connection_lost(self, error: Exception | None) -> None:
        self.stream.feed_eof()


class _Frame(NamedTuple):
    opcode: int
    payload: bytes


class LoopbackConduit(WebSocketConduit[_Frame | str]):
    """The dialer's end of a WebSocket. Its parser returns a frame, or the reason why there are no more."""

    def __init__(
        self, stream: asyncio.StreamReader, transport: asyncio.Transport, *, remote: str, binding: bytes
    ) -> None:
        self._stream = stream
        super().__init__(transport, remote=remote, binding=binding)

    async def _receive(self) -> _Frame | str:
        read = self._stream.readexactly
        try:
            first, size = await read(2)
            if first not in (_FINAL | BINARY, _FINAL | CLOSE) or size & _MASKED:
                return "protocol violation: unexpected frame"
            if size == _SIZE_IN_2_BYTES:
                size = int.from_bytes(await read(2))
            elif size == _SIZE_IN_8_BYTES:
                size = int.from_bytes(await read(8))
            if size > MESSAGE_BYTES_MAX:
                return f"broken: a message of {size} bytes exceeds the limit"
            return _Frame(first & ~_FINAL, await read(size))
        except asyncio.IncompleteReadError:
            return "connection lost"

    def _on_parsed(self, message: _Frame | str) -> None:
        if isinstance(message, str):
            self._end(message)
        elif message.opcode == BINARY:
            self._on_binary(message.payload)
        else:
            reason = message.payload[2:]  # after the code
            self._on_close_frame(reason.decode(errors="replace"))

    def _write(self, payload: bytes, opcode: int) -> None:
        if self._transport.is_closing():
            abort(self._transport)  # ``connection_lost`` follows, and an unread message may have the reason
            return
        size = len(payload)
        if size < _SIZE_IN_2_BYTES:
            head = bytes([_FINAL | opcode, _MASKED | size])
        elif size < 1 << 16:
            head = bytes([_FINAL | opcode, _MASKED | _SIZE_IN_2_BYTES]) + size.to_bytes(2)
        else:
            head = bytes([_FINAL | opcode, _MASKED | _SIZE_IN_8_BYTES]) + size.to_bytes(8)
        self._transport.write(head + _MASK + payload)
