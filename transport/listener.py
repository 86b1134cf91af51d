"""Listens on a port for other nodes."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

# ``aiohttp.web`` would also load applications, routing and static files.
from aiohttp.web_protocol import RequestHandler
from aiohttp.web_request import BaseRequest
from aiohttp.web_response import Response, StreamResponse
from aiohttp.web_server import Server
from aiohttp.web_ws import WebSocketResponse

from .address import is_loopback, join_address
from .base import MESSAGE_BYTES_MAX
from .conduit import CLOSE_S, WebSocketConduit
from .connection_limits import UPGRADE_S, Acceptor
from .interfaces import Interface, Interfaces, reachable_hosts
from .sockets import clamp_window

PATH = "/gossamer/1"
CONDUITS_MAX = 96  # accepted ones: links (16), strangers in the handshake (64), and those that are just ending
# Links of clients do not count here: the node limits them.
OPENING_BYTES = 64 << 10  # taken from a stranger before the handshake is over; what it sends beyond waits in its kernel
_EVERYWHERE = {"0.0.0.0": 4, "::": 6}
WINDOW_BYTES = 4 << 20  # the receive window of who is proven: 1 Gbit/s over 30 ms


class WebSocketListener:
    """An open door at one port, on one address or all of them. Closing it leaves open conduits alone.

    ``serve`` sees an accepted conduit through; ``make_room`` ends one that is ending anyway, if there is one.
    """

    def __init__(
        self, listeners: list[socket.socket], context: ssl.SSLContext, binding: bytes, *, interfaces: Interfaces,
        serve: Callable[[WebSocketConduit], Awaitable[None]], make_room: Callable[[], bool],
    ) -> None:  # fmt: skip
        self._bound = [each.getsockname()[:2] for each in listeners]
        self._binding, self._interfaces = binding, interfaces
        self._known: Sequence[Interface] = ()
        self._serve_conduit, self._make_room = serve, make_room
        self._open: set[WebSocketConduit] = set()
        self._server = server = _Server(
            self._serve,
            access_log=None,
            logger=_silent,
            keepalive_timeout=UPGRADE_S,
            lingering_time=0.0,
            max_line_size=1024,
            max_field_size=2048,
        )
        self._acceptor = server.acceptor = Acceptor(listeners, context, server)

    @property
    def addresses(self) -> tuple[str, ...]:
        """Where others may dial, most useful first; "all interfaces" is spelled out as they are now, or were when the
        system last said them."""
        if any(host in _EVERYWHERE for host, _ in self._bound):
            try:
                self._known = self._interfaces()
            except OSError:  # no descriptor left, for one
                if not self._known:
                    raise
        found: list[str] = []
        for host, port in self._bound:
            hosts = reachable_hosts(self._known, _EVERYWHERE[host]) if host in _EVERYWHERE else [host]
            found += (join_address(each, port) for each in hosts)
        return tuple(sorted(dict.fromkeys(found), key=is_loopback))

    @property
    def port(self) -> int:
        """The one port of all its sockets."""
        return int(self._bound[0][1])

    def explain(self) -> Mapping[str, int]:
        """What came to this door: sockets accepted, and those cut before they were WebSockets, by reason."""
        return {**self._acceptor.counts, "pending": self._acceptor.pending, "open": len(self._open)}

    async def close(self) -> None:
        """Accept no more. Conduits that are open live on."""
        await self._acceptor.close()

    async def finish(self) -> None:
        """Cut what is left of it, and let aiohttp's handlers end."""
        await self.close()
        await self._server.shutdown(CLOSE_S)

    async def _serve(self, request: BaseRequest) -> StreamResponse:
        assert isinstance(request.protocol, _Handler)
        # A browser always names its origin, a node never does: no web page may talk to the node of its reader.
        upgrade = WebSocketResponse(timeout=CLOSE_S, autoping=False, compress=False, max_msg_size=MESSAGE_BYTES_MAX + 1)
        if request.path != PATH or "Origin" in request.headers or not upgrade.can_prepare(request).ok:
            self._acceptor.counts["http"] += 1
            return _refusal(404)
        if sum(not each.is_client for each in self._open) >= CONDUITS_MAX and not self._make_room():
            self._acceptor.counts["full"] += 1
            return _refusal(503)
        transport = request.transport
        if transport is None:  # it left while the request was read
            return _refusal(400)
        await upgrade.prepare(request)
        self._acceptor.admitted(request.protocol)
        peer = transport.get_extra_info("peername")
        conduit = WebSocketConduit(
            upgrade, transport, remote=_address_text(peer), binding=self._binding,
            on_opened=request.protocol.open_up,
        )  # fmt: skip
        self._open.add(conduit)
        try:
            await self._serve_conduit(conduit)
        finally:
            self._open.remove(conduit)
        return upgrade


class _Handler(RequestHandler):
    """aiohttp's end of one connection, reading no more than ``OPENING_BYTES`` until it is told to ``open_up``.

    Beyond that it stops reading instead of hanging up: an honest dialer may send frames right behind its handshake.
    """

    __slots__ = ("_allowance",)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._allowance: int | None = OPENING_BYTES

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        clamp_window(transport.get_extra_info("socket"), OPENING_BYTES)  # else one read may bring 256 KiB
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._allowance is not None:
            self._allowance -= len(data)
            if self._allowance < 0 and self.transport is not None:
                self.transport.pause_reading()
        super().data_received(data)

    def open_up(self) -> None:
        """Whoever is there proved itself."""
        spent, self._allowance = self._allowance is not None and self._allowance < 0, None
        if self.transport is not None:
            clamp_window(self.transport.get_extra_info("socket"), WINDOW_BYTES)
            if spent and not self._reading_paused:
                self.transport.resume_reading()


class _Server(Server):
    """aiohttp's server, which also notifies the acceptor when a connection closes."""

    acceptor: Acceptor

    def __call__(self) -> _Handler:
        return _Handler(self, loop=self._loop, **self._kwargs)

    def connection_lost(self, handler: Any, exc: BaseException | None = None) -> None:
        self.acceptor.lost(handler)
        super().connection_lost(handler, exc)


# Strangers choose what aiohttp would log here; the acceptor counts it instead.
_silent = logging.getLogger("mesh.transport.websocket.http")
_silent.setLevel(logging.CRITICAL + 1)


def _refusal(status: int) -> Response:
    response = Response(status=status, text="gossamer\n")
    response.force_close()
    return response


def _address_text(peer: tuple[Any, ...] | None) -> str:
    if peer is None:
        return "gone"
    host, port, *more = peer
    if len(more) == 2 and more[1] and "%" not in host:
        try:
            host = f"{host}%{socket.if_indextoname(more[1])}"
        except OSError:
            pass  # the interface is gone already; the text is for people
    return join_address(host, port)
