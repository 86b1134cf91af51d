"""A proxy between simulated sockets and a real server. It also fires the server's timers in virtual time."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, cast

from gossamer.sim.machine.machine import Process
from gossamer.sim.servers.lockstep import BUFFER_BYTES_MAX, Lockstep, Session
from gossamer.transport.base import MILLISECOND

# Redis has a timer ten times a second, which would make an idle day take minutes. So the timers of background processes
# may be late by a share of the time since the last request.
LATENESS = 0.05
LATENESS_WHILE_ASKED = 0.001  # while a request such as BLPOP is unanswered
TICK_NS = 100 * MILLISECOND  # between two polls of a server that runs on the real clock


class Gateway:
    """The proxy for one server process, from its start to its exit. ``exited`` receives the exit code."""

    def __init__(self, process: Process, server: Lockstep, socket_name: str, keepalive: Mapping[int, int]) -> None:
        self.server = server
        self.socket_name = socket_name
        self.keepalive = keepalive  # TCP options
        self.clients: list[Client] = []  # each adds and removes itself, and has an open session meanwhile
        self._machine = process.machine
        self._world_loop = process.loop
        self._loop = asyncio.get_running_loop()
        # If ``_due`` is set, ``_timer`` is pending for that time, and otherwise no timer is. Each step renews both.
        self._timer: asyncio.Handle | None = None
        self._due: int | None = None
        self._last_request = process.loop.now
        self.exited: asyncio.Future[int] = self._loop.create_future()

    def set_clock(self) -> None:
        now = self._world_loop.now
        self.server.set_clock(self._machine.clock.read(now), now)

    @contextmanager
    def step(self) -> Iterator[Lockstep]:
        """Advance the server's clock to now, run the block, and forward the server's responses."""
        with self._world_loop.outside():
            self.set_clock()
            self.server.fire_timers()
            yield self.server
        self._deliver()

    def ask(self, conversation: Callable[[Callable[[bytes], bytes]], Any]) -> Any:
        """Give the test a session that bypasses the network. ``conversation`` gets a function that sends a request."""

        def exchange(request: bytes) -> bytes:
            self.server.send(session, request)
            parts = []
            while session.received:
                parts.append(session.take())
                self.server.settle()
            return b"".join(parts)

        self._loop.call_soon(self.catch_up)  # the request may wake other sessions
        with self._world_loop.outside():
            self.set_clock()
            self.server.fire_timers()
            session = self.server.connect(self.socket_name)
            try:
                answer = conversation(exchange)
            except ValueError:  # not ``finally``, since Ctrl-C must not wait for an endless query
                self.server.disconnect(session)
                raise
            self.server.disconnect(session)
            return answer

    def signal(self, number: int) -> None:
        self._last_request = self._world_loop.now
        with self.step() as server:
            server.signal(number)

    def catch_up(self) -> None:
        with self.step() as server:
            server.settle()

    def _deliver(self) -> None:
        for client in self.clients:
            client.deliver()
        with self._world_loop.outside():
            exit_code = self.server.exit_code
        if exit_code is not None and not self.exited.done():
            self.exited.set_result(exit_code)
        due = self._next_step()
        if due != self._due:
            if self._timer is not None:
                self._timer.cancel()
            self._due = due
            if due is not None:
                self._timer = self._loop.call_later((due - self._world_loop.now) / 1e9, self._on_timer)

    def _on_timer(self) -> None:
        self._due = None
        with self.step() as server:
            if not server.is_preloaded:
                server.settle()

    def _next_step(self) -> int | None:
        now = self._world_loop.now
        background = self.server.next_timer(in_background=True) if self.server.is_preloaded else now + TICK_NS
        if background is not None:
            lateness = LATENESS_WHILE_ASKED if any(client.is_waiting for client in self.clients) else LATENESS
            background = max(background, now + round(lateness * (now - self._last_request)))
        return min(filter(None, (background, self.server.next_timer(in_background=False))), default=None)

    def on_request(self) -> None:
        self._last_request = self._world_loop.now


class Client(asyncio.Protocol):
    """A simulated connection, and its session with the real server."""

    _transport: asyncio.Transport
    _session: Session

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._is_congested = False
        self.is_waiting = False  # for a reply

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(self._gateway.keepalive))
        for option, value in self._gateway.keepalive.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
        with self._gateway.step() as server:
            self._session = server.connect(self._gateway.socket_name)
            self._gateway.clients.append(self)

    def data_received(self, data: bytes) -> None:
        self.is_waiting = True
        self._gateway.on_request()
        with self._gateway.step() as server:
            server.send(self._session, data)

    def connection_lost(self, error: Exception | None) -> None:
        self._gateway.clients.remove(self)
        with self._gateway.step() as server:
            server.disconnect(self._session)

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        asyncio.get_running_loop().call_soon(self._gateway.catch_up)

    def deliver(self) -> None:
        session = self._session
        if self._transport.is_closing():
            return
        while session.tcp_options:
            self._transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, *session.tcp_options.popitem())
        if session.received and not self._is_congested:
            self.is_waiting = False
            self._transport.write(session.take())
        if session.has_ended and not session.received:
            self._transport.close()
        elif len(session.unsent) > BUFFER_BYTES_MAX:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()
