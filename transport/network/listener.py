"""Accepts the connections of other nodes, and upgrades them from HTTP to WebSocket.

A peer is not authenticated until the handshake inside the WebSocket has ended. So this module limits how many such
connections are open, and how much is read from each. ``connection_limits`` does that for the time before the upgrade.
"""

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

from gossamer.transport.address import is_loopback, join_address
from gossamer.transport.base import MESSAGE_BYTES_MAX
from gossamer.transport.network.aiohttp_internals import has_paused_reading
from gossamer.transport.network.conduit import CLOSE_S, PATH, WebSocketConduit
from gossamer.transport.network.connection_limits import UPGRADE_S, Acceptor
from gossamer.transport.network.interfaces import Interface, Interfaces, reachable_hosts
from gossamer.transport.network.sockets import clamp_window

# The most accepted connections that are in their handshake (64 by default) or closing. Open links do not count, since
# the node limits those of members and of clients itself.
CONDUITS_MAX = 96
OPENING_BYTES = 64 << 10  # read from a peer before it is authenticated; the rest waits in its own kernel
WINDOW_BYTES = 4 << 20  # the receive window after that: 1 Gbit/s over 30 ms
_EVERYWHERE = {"0.0.0.0": 4, "::": 6}  # the IP version of each wildcard address


class WebSocketListener:
    """Listens at one port, on one address or on all. Closing it leaves the accepted connections open."""

    def __init__(
        self, listeners: list[socket.socket], context: ssl.SSLContext, binding: bytes, *, interfaces: Interfaces,
        serve: Callable[[WebSocketConduit], Awaitable[None]], free_slot: Callable[[], bool],
    ) -> None:  # fmt: skip
        self._bound = [listener.getsockname()[:2] for listener in listeners]  # host and port
        self._binding = binding  # the hash of this node's certificate
        self._interfaces = interfaces
        self._known: Sequence[Interface] = ()  # the interfaces as last read
        self._serve_conduit = serve  # runs an accepted conduit until it ends
        self._free_slot = free_slot  # aborts a conduit that is closing anyway; returns False if there is none
        self._open: set[WebSocketConduit] = set()
        self._server = server = _Server(self._serve)
        self._acceptor = server.acceptor = Acceptor(listeners, context, server)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that others can dial, the most useful first. A wildcard is expanded to the interfaces."""
        if any(host in _EVERYWHERE for host, _ in self._bound):
            try:
                self._known = self._interfaces()
            except OSError:  # as when no file descriptor is free; the last result is used then
                if not self._known:
                    raise
        found: list[str] = []
        for host, port in self._bound:
            hosts = reachable_hosts(self._known, _EVERYWHERE[host]) if host in _EVERYWHERE else [host]
            found += (join_address(reachable, port) for reachable in hosts)
        return tuple(sorted(dict.fromkeys(found), key=is_loopback))

    @property
    def port(self) -> int:
        _, port = self._bound[0]
        return int(port)

    def explain(self) -> Mapping[str, int]:
        """Return the numbers of accepted sockets, and of those that were closed before the upgrade, by reason."""
        return {**self._acceptor.counts, "pending": self._acceptor.pending, "open": len(self._open)}

    async def close(self) -> None:
        """Stop accepting connections. Open conduits are not affected."""
        await self._acceptor.close()

    async def finish(self) -> None:
        """Stop accepting connections, and shut down aiohttp's handlers."""
        await self.close()
        await self._server.shutdown(CLOSE_S)
        await asyncio.sleep(0)  # aiohttp cancels the tasks of its handlers, but does not wait for their end

    async def _serve(self, request: BaseRequest) -> StreamResponse:
        assert isinstance(request.protocol, _Handler)
        upgrade = WebSocketResponse(
            timeout=CLOSE_S, autoclose=False, autoping=False, compress=False, max_msg_size=MESSAGE_BYTES_MAX + 1
        )
        # A browser always sends an Origin, and a node never does. So no web page can reach its visitor's node.
        if request.path != PATH or "Origin" in request.headers or not upgrade.can_prepare(request).ok:
            self._acceptor.counts["http"] += 1
            return _refusal(404)
        unlinked = sum(conduit.is_closing or not conduit.is_linked for conduit in self._open)
        if unlinked >= CONDUITS_MAX and not self._free_slot():
            self._acceptor.counts["full"] += 1
            return _refusal(503)
        transport = request.transport
        if transport is None:  # the peer disconnected while its request was read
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
    """aiohttp's protocol for one connection, limited to reading ``OPENING_BYTES`` until ``open_up``.

    At the limit it pauses instead of closing, since a correct peer may send frames right after its handshake.
    """

    __slots__ = ("_allowance",)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._allowance: int | None = OPENING_BYTES  # bytes that may still be read; None without a limit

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
        """Lift the limit, because the peer is authenticated."""
        was_paused = self._allowance is not None and self._allowance < 0
        self._allowance = None
        if self.transport is not None:
            clamp_window(self.transport.get_extra_info("socket"), WINDOW_BYTES)
            if was_paused and not has_paused_reading(self):
                self.transport.resume_reading()


class _Server(Server):
    """aiohttp's server, which also notifies the acceptor when a connection closes."""

    acceptor: Acceptor

    def __call__(self) -> _Handler:
        return _Handler(
            self,
            loop=asyncio.get_running_loop(),
            access_log=None,
            logger=_silent,
            keepalive_timeout=UPGRADE_S,
            lingering_time=0.0,
            max_line_size=1024,
            max_field_size=2048,
        )

    def connection_lost(self, handler: Any, exc: BaseException | None = None) -> None:
        self.acceptor.lost(handler)
        super().connection_lost(handler, exc)


# Any host could fill the log with malformed requests, so aiohttp's messages are suppressed.
_silent = logging.getLogger("gossamer.transport.websocket.http")
_silent.setLevel(logging.CRITICAL + 1)


def _refusal(status: int) -> Response:
    response = Response(status=status, text="gossamer\n")
    response.force_close()
    return response


def _address_text(peer: tuple[Any, ...] | None) -> str:
    if peer is None:
        return "gone"
    host, port, *ipv6_fields = peer
    _flow, scope_id = ipv6_fields or (0, 0)
    if scope_id and "%" not in host:
        try:
            host = f"{host}%{socket.if_indextoname(scope_id)}"
        except OSError:
            pass  # the interface was removed, and the text is only for display
    return join_address(host, port)
