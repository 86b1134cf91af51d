"""The conduit whose messages aiohttp parses and frames. All links of a node use it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import ClientError, ClientWebSocketResponse, WebSocketError, WSMessage, WSMsgType

from gossamer.transport.network.aiohttp_internals import send_now
from gossamer.transport.network.conduit import BINARY, CLOSE, WebSocketConduit, printable
from gossamer.transport.network.sockets import abort

if TYPE_CHECKING:
    from aiohttp.web import WebSocketResponse

_KINDS = {BINARY: WSMsgType.BINARY, CLOSE: WSMsgType.CLOSE}


class AiohttpConduit(WebSocketConduit[WSMessage]):
    """Either end of a WebSocket that aiohttp has opened."""

    def __init__(
        self, socket: ClientWebSocketResponse | WebSocketResponse, transport: asyncio.Transport, *, remote: str,
        binding: bytes, on_opened: Callable[[], None] | None = None,
    ) -> None:  # fmt: skip
        self._socket = socket
        super().__init__(transport, remote=remote, binding=binding, on_opened=on_opened)

    async def _receive(self) -> WSMessage:
        return await self._socket.receive()

    def _on_parsed(self, message: WSMessage) -> None:
        if message.type is WSMsgType.BINARY:
            self._on_binary(message.data)
        elif message.type is WSMsgType.CLOSE:
            self._on_close_frame(message.extra or "")
        elif isinstance(message.data, WebSocketError):
            self._end(f"broken: {printable(str(message.data))}")
        elif message.type in (WSMsgType.CLOSING, WSMsgType.CLOSED, WSMsgType.ERROR):
            self._end("connection lost")
        else:
            # No node sends text, ping or pong. To answer a ping would make reading depend on writing.
            self._end(f"protocol violation: unexpected {message.type.name.lower()} message")

    def _write(self, payload: bytes, opcode: int) -> None:
        try:
            send_now(self._socket, payload, _KINDS[opcode])
        except (OSError, ClientError):
            abort(self._transport)  # ``connection_lost`` follows, and an unread message may have the reason

    async def _release(self) -> None:
        if isinstance(self._socket, ClientWebSocketResponse):
            await self._socket.close()  # else aiohttp warns of a leak
