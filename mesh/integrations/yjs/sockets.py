"""Adapts aiohttp and ASGI WebSockets to one interface, and checks the ``Origin`` of their requests."""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl

from aiohttp import WebSocketError, WSCloseCode, WSMsgType, web

from gossamer.mesh.extensions.http.proxies import DEFAULT_PORTS, HOST, is_ip_address, without_port
from gossamer.mesh.extensions.http.request_checks import Receive, Scope, Send
from gossamer.mesh.integrations.yjs.wire import MessageTooLarge

HEARTBEAT_S = 60.0  # finds dead clients; their answer may queue behind a large document
LINGER_S = 1.0  # for a client that is still sending to read the close frame, which a reset would discard (a guess)


@dataclass(frozen=True, slots=True)
class RoomRequest:
    """The request of a client, as ``authorize`` receives it.

    ``headers`` has names in lower case. ``query`` has the ``params`` of y-websocket, since a browser cannot set headers
    of a WebSocket. ``native`` is the request of aiohttp or the ASGI scope, with what your middleware has added.
    """

    headers: Mapping[str, str] = field(repr=False)
    query: Mapping[str, str] = field(repr=False)
    native: Any = field(repr=False)

    @property
    def cookies(self) -> dict[str, str]:
        """The cookies by name."""
        pairs = (cookie.partition("=") for cookie in self.headers.get("cookie", "").split(";"))
        return {name.strip(): value.strip().strip('"') for name, equals, value in pairs if equals}


def read_origins(origins: Iterable[str]) -> frozenset[str]:
    """Normalise origins to the form that browsers send. Raises ``ValueError``."""
    found = set()
    for origin in [origins] if isinstance(origins, str) else origins:
        scheme, _, host = origin.lower().removesuffix("/").partition("://")
        if not HOST.fullmatch(host):
            raise ValueError(f"{origin!r} is not an origin such as https://app.example.com or http://localhost:5173")
        found.add(f"{scheme}://{host}".removesuffix(f":{DEFAULT_PORTS.get(scheme)}"))
    return frozenset(found)


def is_own_page(request: RoomRequest, origins: Collection[str]) -> bool:
    """Check the origin, which only browsers send: any site can open a WebSocket here with the user's cookies."""
    origin = request.headers.get("origin")
    if origin is None or origin in origins:
        return True
    host = request.headers.get("host", "")
    name = without_port(host)
    # Another name proves nothing, since a site can point its own name at this address.
    return origin.partition("://")[2] == host and (name == "localhost" or is_ip_address(name))


class _Response(web.WebSocketResponse):
    """At a message that is too large, aiohttp closes with a code after which clients retry. This leaves it open."""

    async def close(self, *, code: int = WSCloseCode.OK, message: bytes = b"", drain: bool = True) -> bool:
        if code == WSCloseCode.MESSAGE_TOO_BIG:
            return False
        return await super().close(code=code, message=message, drain=drain)


class AiohttpSocket:
    def __init__(self, request: web.Request, room_bytes_max: int) -> None:
        message_bytes_max = 4 * room_bytes_max  # what a room accepts in deletions
        headers = {name.lower(): value for name, value in request.headers.items()}
        self.request = RoomRequest(headers, dict(request.query), request)
        self.response = _Response(max_msg_size=message_bytes_max, heartbeat=HEARTBEAT_S, compress=False)
        self._has_overflowed = False

    async def accept(self) -> None:
        try:
            await self.response.prepare(self.request.native)
        except ConnectionError:
            raise web.HTTPBadRequest(text="the client has left") from None  # aiohttp logs any other error

    async def receive(self) -> bytes | None:
        frame = await self.response.receive()
        if isinstance(frame.data, WebSocketError) and frame.data.code == WSCloseCode.MESSAGE_TOO_BIG:
            self._has_overflowed = True
            raise MessageTooLarge
        if frame.type is WSMsgType.TEXT:
            return b""  # which is an invalid message
        return bytes(frame.data) if frame.type is WSMsgType.BINARY else None

    async def send(self, message: bytes) -> None:
        await self.response.send_bytes(message)

    async def close(self, code: int, reason: str) -> None:
        if self._has_overflowed:
            # aiohttp cannot read the client's answer any more, so its ``close`` would drop the connection at once.
            await self.response.send_frame(code.to_bytes(2, "big") + reason.encode(), WSMsgType.CLOSE)
            await asyncio.sleep(LINGER_S)
        await self.response.close(code=code, message=reason.encode())


class AsgiSocket:
    def __init__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}
        query = dict(parse_qsl(scope.get("query_string", b"").decode("latin-1"), keep_blank_values=True))
        self.request = RoomRequest(headers, query, scope)
        self._receive = receive
        self._send = send

    async def accept(self) -> None:
        await self._send({"type": "websocket.accept"})

    async def receive(self) -> bytes | None:
        event = await self._receive()
        if event.get("code") == WSCloseCode.MESSAGE_TOO_BIG:  # the server has closed already, so this is only logged
            raise MessageTooLarge
        if event["type"] != "websocket.receive":
            return None
        return event.get("bytes") or b""

    async def send(self, message: bytes) -> None:
        with suppress(RuntimeError):  # what servers before ASGI 2.4 raise once the client has left
            await self._send({"type": "websocket.send", "bytes": message})

    async def close(self, code: int, reason: str) -> None:
        with suppress(RuntimeError):
            await self._send({"type": "websocket.close", "code": code, "reason": reason})
