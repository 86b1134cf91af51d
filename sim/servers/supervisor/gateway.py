"""The gateway of a supervised server, whose ports come and go, and which opens connections of its own."""

import asyncio
import socket
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any

from gossamer.sim.machine.machine import Process
from gossamer.sim.servers.gateway import Client, Gateway
from gossamer.sim.servers.session import Session
from gossamer.sim.servers.supervisor.process import Supervisor
from gossamer.sim.sockets.tcp import NO_LINGER
from gossamer.transport.base import SECOND


class SupervisedGateway(Gateway[Supervisor]):
    # The members of a cluster count ticks to notice that their peers have become silent.
    PUNCTUAL_NS = 60 * SECOND

    def __init__(self, process: Process, server: Supervisor, ports: Sequence[int]) -> None:
        super().__init__(process, server)
        self.signals: set[int] = set()  # those that the server has been sent
        self._ports = ports
        self._listeners: dict[int, asyncio.Task[None]] = {}  # for those of the ports that the server has open
        self._tasks: set[asyncio.Task[None]] = set()

    async def listen(self) -> None:
        self.catch_up()

    def signal(self, number: int) -> None:
        self.signals.add(number)
        super().signal(number)

    def _deliver(self) -> None:
        server = self.server
        for port in self._ports:
            if port in server.open_ports and port not in self._listeners:
                self._listeners[port] = self._spawn(self._listen_on(port))
            elif port not in server.open_ports and port in self._listeners:
                self._listeners.pop(port).cancel()
        for target, session in server.dialed:
            self._spawn(self._dial(target, session))
        server.dialed.clear()
        super()._deliver()

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        def on_done(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            error = None if task.cancelled() else task.exception()
            if error is not None and not self.exited.done():
                self.exited.set_exception(error)

        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(on_done)
        return task

    async def _listen_on(self, port: int) -> None:
        connect = partial(self.server.connect, port)
        listener = await self._loop.create_server(lambda: _HalfClosingClient(self, connect), "0.0.0.0", port)
        try:
            await self._loop.create_future()
        finally:
            listener.close()

    async def _dial(self, target: tuple[str, int], session: Session) -> None:
        try:
            await self._loop.create_connection(lambda: _HalfClosingClient(self, lambda: session), *target)
        except OSError:
            session.is_reset = True
            with self.step() as server:
                server.disconnect(session)


class _HalfClosingClient(Client):
    """A connection on which either side may stop sending and still receive."""

    _gateway: SupervisedGateway

    def eof_received(self) -> bool:
        self._gateway.on_request()
        with self._gateway.step() as server:
            server.finish(self._session)
        return True

    def _on_end(self) -> None:
        if self._session not in self._gateway.server.closed:
            self._transport.write_eof()
            return
        if self._session.is_reset:
            self._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        self._transport.close()
