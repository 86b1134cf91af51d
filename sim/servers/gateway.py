"""A proxy between simulated sockets and a real server. It also fires the server's timers in virtual time."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Protocol, cast

from gossamer.sim.machine.machine import Process
from gossamer.sim.servers.session import BUFFER_BYTES_MAX, Session

# Redis has a timer ten times a second, which would make an idle day take minutes. So the timers of background processes
# may be late by a share of the time since the last request.
LATENESS = 0.05
LATENESS_WHILE_ASKED = 0.001  # while a request such as BLPOP is unanswered


class RealServer(Protocol):
    """One run of a server, in steps during which virtual time stands still. Call it inside ``SimLoop.outside``.

    Each stimulus returns when the server has done all that it can do without time passing.
    """

    @property
    def exit_code(self) -> int | None: ...

    def set_clock(self, wall_ns: int, monotonic_ns: int) -> None: ...

    def next_timer(self, *, in_background: bool) -> int | None:
        """The monotonic time of the next timer that may be late, or of the next one that may not."""

    def fire_timers(self) -> None: ...

    def signal(self, number: int) -> None: ...

    def send(self, session: Session, data: bytes) -> None: ...

    def disconnect(self, session: Session) -> None: ...

    def settle(self) -> None: ...

    def kill(self) -> None: ...


class Gateway[R: RealServer]:
    """The proxy for one server process, from its start to its exit. ``exited`` receives the exit code."""

    PUNCTUAL_NS: ClassVar[int] = 0  # for this long after a request, no timer is late

    def __init__(self, process: Process, server: R) -> None:
        self.server = server
        self.clients: list[Client] = []  # each adds and removes itself, and has an open session meanwhile
        self._machine = process.machine
        self._world_loop = process.loop
        self._loop = asyncio.get_running_loop()
        # If ``_due`` is set, ``_timer`` is pending for that time, and otherwise no timer is. Each step renews both.
        self._timer: asyncio.Handle | None = None
        self._due: int | None = None
        self._last_request = process.loop.now
        self.exited: asyncio.Future[int] = self._loop.create_future()

    async def listen(self) -> None:
        """Open the server's ports on its host."""
        raise NotImplementedError

    def set_clock(self) -> None:
        now = self._world_loop.now
        self.server.set_clock(self._machine.clock.read(now), now)

    @contextmanager
    def step(self) -> Iterator[R]:
        """Advance the server's clock to now, run the block, and forward the server's responses."""
        with self._world_loop.outside():
            self.set_clock()
            self.server.fire_timers()
            yield self.server
        self._deliver()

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
        with self.step():
            pass

    def _next_step(self) -> int | None:
        now = self._world_loop.now
        background = self.server.next_timer(in_background=True)
        if background is not None:
            lateness = LATENESS_WHILE_ASKED if any(client.is_waiting for client in self.clients) else LATENESS
            background = max(background, now + round(lateness * (now - self._last_request - self.PUNCTUAL_NS)))
        return min(filter(None, (background, self.server.next_timer(in_background=False))), default=None)

    def on_request(self) -> None:
        self._last_request = self._world_loop.now


class Client(asyncio.Protocol):
    """A simulated connection, and its session with the real server. ``open_session`` is called during a step."""

    _transport: asyncio.Transport
    _session: Session

    def __init__(self, gateway: Gateway[Any], open_session: Callable[[], Session]) -> None:
        self._gateway = gateway
        self._open_session = open_session
        self._is_congested = False
        self.is_waiting = False  # for a reply

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        with self._gateway.step():
            self._session = self._open_session()
            self._gateway.clients.append(self)

    def data_received(self, data: bytes) -> None:
        self.is_waiting = True
        self._gateway.on_request()
        with self._gateway.step() as server:
            server.send(self._session, data)

    def connection_lost(self, error: Exception | None) -> None:
        self._gateway.clients.remove(self)
        self._session.is_reset |= error is not None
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
        while session.options:
            (level, option), value = session.options.popitem()
            self._transport.get_extra_info("socket").setsockopt(level, option, value)
        if session.received and not self._is_congested:
            self.is_waiting = False
            self._transport.write(session.take())
        if session.has_ended and not session.received:
            self._on_end()
        if len(session.unsent) > BUFFER_BYTES_MAX:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _on_end(self) -> None:
        """All that the server will ever send has been passed on."""
        self._transport.close()
