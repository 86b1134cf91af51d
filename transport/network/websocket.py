"""Connects and accepts over WebSocket and TLS 1.3 (aiohttp).

This layer does not authenticate the peer. The handshake inside does (``transport.handshake``), and signs the hash of
the server's certificate. An unknown client can use only bounded time and memory before its socket is closed:
``connection_limits`` has the limits before the upgrade, and ``listener`` those of the upgrade.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from gossamer.transport.address import ALL_INTERFACES, split_address
from gossamer.transport.base import MESSAGE_BYTES_MAX, SECOND, Conduit, DialFailed, DialFault
from gossamer.transport.errors import NO_NODE, UNKNOWN_NAME
from gossamer.transport.network.aiohttp_internals import Connector, transport_of
from gossamer.transport.network.certificate import binding_of, client_context, server_context
from gossamer.transport.network.conduit import CLOSE_S, PATH, WebSocketConduit, printable
from gossamer.transport.network.host_names import NAMES, HostResolver
from gossamer.transport.network.interfaces import Interfaces, system_interfaces
from gossamer.transport.network.sockets import open_listeners, tune_socket
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import close_quietly
from gossamer.transport.tasks import start_later
from gossamer.transport.timeouts import Countdown

if TYPE_CHECKING:
    from gossamer.transport.network.listener import WebSocketListener

_SOCKETS: ContextVar[list[socket.socket]] = ContextVar("gossamer.dial_sockets")  # that the current dial has created


class WebSocketTransport:
    """``transport.base.Transport`` over ``wss``. Make and close it on one running loop."""

    def __init__(self, *, interfaces: Interfaces = system_interfaces, names: HostResolver = NAMES) -> None:
        self.interfaces = interfaces
        self._names = names
        self._loop = asyncio.get_running_loop()
        self._listeners: list[WebSocketListener] = []  # closed ones too, while conduits they accepted may live
        self._conduits: dict[WebSocketConduit, None] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._session: aiohttp.ClientSession | None = None
        self._connector: Connector  # there is one when there is a session
        self._context: tuple[ssl.SSLContext, bytes] | None = None
        self._closed = False
        self._abandoned = False

    async def listen(self, address: str, on_conduit: Callable[[Conduit], None]) -> WebSocketListener:
        """Accept connections at ``HOST:PORT``. With port 0, the system chooses a free one.

        The host ``*``, or an empty one, means every interface, with IPv4 and IPv6 on one port. ``0.0.0.0`` means IPv4
        only, and ``[::]`` IPv6 only. A name stands for all addresses to which it resolves.

        Raises ``OSError`` if the port is in use or the address is not this host's, and ``ValueError`` if it is
        malformed.
        """
        from gossamer.transport.network.listener import WebSocketListener  # clients never listen

        host, port = split_address(f"*{address}" if address.startswith(":") else address)
        hosts = ["0.0.0.0", "::"] if host == ALL_INTERFACES else [host]
        listeners = await open_listeners(hosts, port, self._names)
        if self._context is None:
            self._context = server_context()
        listener = WebSocketListener(
            listeners, *self._context, interfaces=self.interfaces, serve=partial(self._serve, on_conduit),
            free_slot=self._abort_closing_conduit,
        )  # fmt: skip
        self._listeners.append(listener)
        return listener

    def dial(self, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int) -> _Dial:
        """Try one address; ``on_done`` gets the outcome exactly once and later, unless cancelled before."""
        dial = _Dial()
        if self._abandoned:
            return dial
        dial.task = self._spawn(self._dial(dial, address, on_done, timeout_ns / SECOND), f"dial {address}")
        return dial

    def explain(self) -> Mapping[str, Any]:
        """Return the number of open conduits and the counters of each listener, as plain values."""
        return {
            "conduits": len(self._conduits),
            "doors": [{"addresses": list(listener.addresses), **listener.explain()} for listener in self._listeners],
        }

    async def close(self) -> None:
        """Close all listeners, dials and conduits, and leave no task. Conduits get ``CLOSE_S`` for an orderly end."""
        self._closed = True
        for listener in self._listeners:
            await listener.close()
        for conduit in list(self._conduits):
            conduit.close("shutting down")
        try:
            if self._conduits:
                runs = {task for task in self._tasks if task.get_name().startswith("conduit")}
                await asyncio.wait(runs, timeout=2 * CLOSE_S)
        finally:  # also if the caller is cancelled
            for task in list(self._tasks):
                task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for listener in self._listeners:
            await listener.finish()
        if self._session is not None:
            await self._connector.finish()
            await self._session.close()
            self._session = None

    def abandon(self) -> None:
        """Stop dialling, without closing anything. This is for a forked process, and for a loop that is closed."""
        self._abandoned = True
        if self._session is not None:
            self._session.detach()  # else aiohttp complains that it was not closed

    async def _serve(self, on_conduit: Callable[[Conduit], None], conduit: WebSocketConduit) -> None:
        """Pass an accepted conduit to its owner, and run it until it closes."""
        if self._closed:
            conduit.close("shutting down")
        else:
            on_conduit(conduit)
        await asyncio.wait({self._run(conduit)})

    def _abort_closing_conduit(self) -> bool:
        """Free a connection slot by aborting a conduit that is closing. Return False if there is none."""
        ending = next((conduit for conduit in self._conduits if conduit.is_closing), None)
        if ending is not None:
            ending.abort("closed")
        return ending is not None

    def _run(self, conduit: WebSocketConduit) -> asyncio.Task[None]:
        self._conduits[conduit] = None
        task = self._spawn(conduit.run(), f"conduit {conduit.remote}")
        task.add_done_callback(lambda _: self._conduits.pop(conduit, None))
        return task

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = start_later(work, name)
        self._tasks.add(task)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (bug := task.exception()) is not None:
            self._loop.call_exception_handler({"message": f"{task.get_name()} failed", "exception": bug, "task": task})

    async def _dial(
        self, dial: _Dial, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_s: float
    ) -> None:
        sockets = dial.sockets
        _SOCKETS.set(sockets)
        was_accepted = False

        def expire(timeout: asyncio.Timeout) -> None:
            nonlocal was_accepted
            # Look now, since the cancellation closes the sockets.
            was_accepted = bool(sockets) and not any(map(_is_connecting, sockets))
            timeout.reschedule(self._loop.time())

        try:
            host, port = split_address(address)
            if host == ALL_INTERFACES or port == 0:
                raise ValueError(f"{address!r} cannot be dialled")
            async with asyncio.timeout(None) as timeout:
                timer = Countdown(self._loop.call_later, timeout_s, partial(expire, timeout))
                try:
                    conduit = await self._open(address, host, port)
                finally:
                    timer.cancel()
        except (OSError, aiohttp.ClientError, ValueError) as failed:  # TimeoutError is an OSError
            fault, detail = _fault_of(failed)
            dial.done = True
            on_done(DialFailed(address, fault, detail, was_accepted))
            return
        dial.done = True
        try:
            on_done(conduit)
        finally:  # even if ``on_done`` raises, since nothing else would close the conduit
            self._run(conduit)

    async def _open(self, address: str, host: str, port: int) -> WebSocketConduit:
        socket_ = await self._client().ws_connect(
            URL.build(scheme="wss", host=host, port=port, path=PATH),
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_S),
            autoclose=False,
            autoping=False,
            compress=0,
            max_msg_size=MESSAGE_BYTES_MAX + 1,
        )
        transport = transport_of(socket_)
        certificate = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        tune_socket(transport.get_extra_info("socket"))
        return WebSocketConduit(socket_, transport, remote=address, binding=binding_of(certificate))

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            no_redirects = aiohttp.TraceConfig()
            no_redirects.on_request_redirect.append(_refuse_redirect)
            self._connector = Connector(
                ssl=client_context(), limit=0, use_dns_cache=False, force_close=True, resolver=_Resolver(self._names),
                socket_factory=_socket_for,
            )  # fmt: skip
            self._session = aiohttp.ClientSession(
                connector=self._connector,
                cookie_jar=aiohttp.DummyCookieJar(),
                timeout=aiohttp.ClientTimeout(total=None),
                skip_auto_headers=("User-Agent",),
                trace_configs=[no_redirects],
            )
        return self._session


class _Resolver(AbstractResolver):
    """Adapts ``HostResolver`` for aiohttp, whose own resolver blocks the default executor while DNS is silent."""

    def __init__(self, names: HostResolver) -> None:
        self._names = names

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        found = await self._names.find(host, family, socket.AI_ADDRCONFIG)
        return [
            ResolveResult(
                hostname=host, host=f"{address.host}%{address.scope}" if address.scope else address.host, port=port,
                family=address.family, proto=0, flags=socket.AI_NUMERICHOST,
            )
            for address in found
        ]  # fmt: skip

    async def close(self) -> None:
        """Do nothing: the resolver outlives the transport."""


def _socket_for(place: tuple[Any, ...]) -> socket.socket:
    """Create the socket for a row of ``getaddrinfo``."""
    family, kind, protocol, _, _ = place
    created = hold(close_quietly(socket.socket(family, kind, protocol)))
    _SOCKETS.get([]).append(created)
    return created


def _is_connecting(created: socket.socket) -> bool:
    with suppress(OSError):
        created.getpeername()
        return False
    return created.fileno() >= 0  # uvloop detaches a socket once it is connected


class _Dial:
    """The handle with which a dial is cancelled."""

    __slots__ = ("done", "sockets", "task")

    def __init__(self) -> None:
        self.done = False
        self.task: asyncio.Task[None] | None = None
        self.sockets: list[socket.socket] = []  # those that it has created

    @property
    def is_progressing(self) -> bool:
        """Whether its host has accepted the connection, or this process has yet to ask for one."""
        return not any(map(_is_connecting, self.sockets))

    def cancel(self) -> None:
        if not self.done and self.task is not None:
            self.done = True
            self.task.cancel()


async def _refuse_redirect(*_: object) -> NoReturn:
    """A node never redirects; following one would let any host send this node's requests anywhere."""
    raise aiohttp.ClientError("answered with a redirect")


def _fault_of(failed: Exception) -> tuple[DialFault, str]:
    """Classify the exception of a failed dial."""
    detail = printable(str(failed)) or type(failed).__name__
    match failed:
        case TimeoutError():
            return DialFault.TIMEOUT, "no answer in time"
        case aiohttp.WSServerHandshakeError(status=503):
            return DialFault.UNREACHABLE, "the node is at its connection limit"
        case aiohttp.WSServerHandshakeError(status=status):
            return DialFault.REFUSED, f"{NO_NODE} (HTTP {status})"
        case aiohttp.ClientSSLError() | ssl.SSLError():
            return DialFault.TLS, detail
        case aiohttp.ClientConnectorDNSError():
            return DialFault.UNREACHABLE, f"{UNKNOWN_NAME}: {detail}"
        case aiohttp.InvalidURL():
            return DialFault.INVALID, detail
        case aiohttp.ClientConnectorError():
            match failed.os_error:  # by class: the numbers differ between loops
                case ConnectionRefusedError():
                    return DialFault.REFUSED, "nothing is listening on that port"
                case ConnectionResetError(errno=int()) | BrokenPipeError():
                    return DialFault.TLS, "connection closed during the TLS handshake"
                case _:
                    return DialFault.UNREACHABLE, detail
        case aiohttp.ClientError() | OSError():
            return DialFault.UNREACHABLE, detail
        case _:
            return DialFault.INVALID, detail
