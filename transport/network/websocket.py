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
from typing import TYPE_CHECKING, Any

from gossamer.transport.address import ALL_INTERFACES, split_address
from gossamer.transport.base import SECOND, Conduit, DialFailed, DialFault
from gossamer.transport.network.certificate import server_context
from gossamer.transport.network.conduit import CLOSE_S, PATH, WebSocketConduit
from gossamer.transport.network.dial_errors import DialError, describe
from gossamer.transport.network.host_names import NAMES, HostResolver
from gossamer.transport.network.interfaces import Interfaces, system_interfaces
from gossamer.transport.network.loopback import can_dial, open_loopback
from gossamer.transport.network.sockets import open_listeners
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import close_quietly
from gossamer.transport.tasks import start_later
from gossamer.transport.timeouts import Countdown

if TYPE_CHECKING:
    from gossamer.transport.network.aiohttp_dialer import AiohttpDialer
    from gossamer.transport.network.listener import WebSocketListener

_SOCKETS: ContextVar[list[socket.socket]] = ContextVar("gossamer.dial_sockets")  # that the current dial has created


class WebSocketTransport:
    """``transport.base.Transport`` over ``wss``. Make and close it on one running loop.

    One that ``is_local`` dials loopback addresses without aiohttp, and imports that only if it needs it.
    """

    def __init__(
        self, *, interfaces: Interfaces = system_interfaces, names: HostResolver = NAMES, is_local: bool = False
    ) -> None:
        self.interfaces = interfaces
        self._names = names
        self._loop = asyncio.get_running_loop()
        self._listeners: list[WebSocketListener] = []  # closed ones too, while conduits they accepted may live
        self._conduits: dict[WebSocketConduit[Any], None] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_local = is_local
        self._dialer: AiohttpDialer | None = None
        self._context: tuple[ssl.SSLContext, bytes] | None = None
        self._closed = False
        self._abandoned = False
        if not is_local:
            self._aiohttp()  # now, so that the import does not count towards the timeout of a dial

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
        if self._dialer is not None:
            await self._dialer.close()

    def abandon(self) -> None:
        """Stop dialling, without closing anything. This is for a forked process, and for a loop that is closed."""
        self._abandoned = True
        if self._dialer is not None:
            self._dialer.abandon()

    async def _serve(self, on_conduit: Callable[[Conduit], None], conduit: WebSocketConduit[Any]) -> None:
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

    def _run(self, conduit: WebSocketConduit[Any]) -> asyncio.Task[None]:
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
        except (OSError, DialError, ValueError) as failed:  # TimeoutError is an OSError
            fault, detail = _fault_of(failed)
            dial.done = True
            on_done(DialFailed(address, fault, detail, was_accepted))
            return
        dial.done = True
        try:
            on_done(conduit)
        finally:  # even if ``on_done`` raises, since nothing else would close the conduit
            self._run(conduit)

    async def _open(self, address: str, host: str, port: int) -> WebSocketConduit[Any]:
        if self._is_local and can_dial(host):
            conduit = await open_loopback(address, host, port, _socket_for)
            if conduit is not None:
                return conduit
        return await self._aiohttp().open(address, host, port, PATH)

    def _aiohttp(self) -> AiohttpDialer:
        if self._dialer is None:
            from gossamer.transport.network.aiohttp_dialer import AiohttpDialer

            self._dialer = AiohttpDialer(self._names, _socket_for)
        return self._dialer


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


def _fault_of(failed: Exception) -> tuple[DialFault, str]:
    """Classify the exception of a failed dial."""
    detail = describe(failed)
    match failed:
        case DialError():
            return failed.fault, failed.detail
        case TimeoutError():
            return DialFault.TIMEOUT, "no answer in time"
        case ssl.SSLError():
            return DialFault.TLS, detail
        case OSError():
            return DialFault.UNREACHABLE, detail
        case _:
            return DialFault.INVALID, detail
