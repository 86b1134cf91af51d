"""Isolates all uses of aiohttp's private API.

``pyproject.toml`` limits aiohttp to the versions with which this file was tested. Compare it with aiohttp's source
before you raise that limit.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import aiohttp

from gossamer.transport.tasks import cancel_and_wait, start_later

if TYPE_CHECKING:
    from aiohttp.web import RequestHandler, WebSocketResponse

LET_GO_S = 0.25  # how long a cancelled dial may continue to connect in the background (an estimate)
END_S = 0.1  # the same limit when the transport closes


def transport_of(websocket: aiohttp.ClientWebSocketResponse) -> asyncio.Transport:
    """Return the TLS transport under a client's WebSocket. Only that of a server is public."""
    return websocket._writer.transport


def has_paused_reading(handler: RequestHandler) -> bool:
    """Return whether aiohttp has stopped reading the socket, because its queue of messages is full."""
    return handler._reading_paused


def send_now(
    websocket: aiohttp.ClientWebSocketResponse | WebSocketResponse, payload: bytes, kind: aiohttp.WSMsgType
) -> None:
    """Send an uncompressed frame without a task, which would cost each message another turn of the loop.

    ``send_frame`` waits only after aiohttp's protocol has received ``pause_writing``, so the caller must withhold that.
    """
    try:
        websocket.send_frame(payload, kind).send(None)
    except StopIteration:
        return
    raise RuntimeError(f"aiohttp {aiohttp.__version__} is not supported: install the version that gossamer requires")


class Connector(aiohttp.TCPConnector):
    """A connector that lets the TLS handshake of a cancelled dial finish, and then closes the connection.

    If a handshake completes in the turn in which it is cancelled, uvloop 0.23 writes to the closed socket and logs a
    fatal error. The overridden method is private in aiohttp.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._let_go: set[asyncio.Task[Any]] = set()  # cancelled dials that are still connecting

    async def _wrap_create_connection(self, *args: Any, addr_infos: Sequence[tuple[Any, ...]], **options: Any) -> Any:
        places: list[Any] = [(*row, _scoped(address)) for *row, address in addr_infos]
        connecting = start_later(super()._wrap_create_connection(*args, addr_infos=places, **options), "connecting")
        try:
            await asyncio.wait([connecting])  # ``shield`` would log an unawaited failure
        except asyncio.CancelledError:
            self._let_go.add(connecting)
            patience = asyncio.get_running_loop().call_later(LET_GO_S, connecting.cancel)
            connecting.add_done_callback(lambda _: patience.cancel())
            connecting.add_done_callback(self._discard_connection)
            raise
        return connecting.result()

    def _discard_connection(self, connecting: asyncio.Task[Any]) -> None:
        self._let_go.discard(connecting)
        if not connecting.cancelled() and connecting.exception() is None:
            transport, _ = connecting.result()
            transport.abort()

    async def finish(self) -> None:
        """Give the cancelled dials ``END_S`` to finish their handshakes, and then abort them."""
        if self._let_go:
            await asyncio.wait(self._let_go, timeout=END_S)
        await cancel_and_wait(self._let_go)


def _scoped(address: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the address with a numeric scope, because asyncio resolves a host with a scope in its text like a name.

    Other loops keep the text, since uvloop discards the number.
    """
    host, _, scope = address[0].partition("%")
    if not scope or not isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop):
        return address
    return host, address[1], 0, int(scope) if scope.isdigit() else socket.if_nametoindex(scope)
