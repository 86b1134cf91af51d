"""The base of ``Postgres`` and ``Redis``, whose clock comes from a preloaded library. That needs no namespaces."""

import signal
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import ClassVar

from gossamer.sim.base.errors import SimError
from gossamer.sim.machine.machine import Process
from gossamer.sim.servers.gateway import Client, Gateway
from gossamer.sim.servers.lockstep import Lockstep
from gossamer.sim.servers.scratch import Scratch, compiled
from gossamer.sim.servers.server import BaseServer, Installation, check_port, settings_as_text
from gossamer.sim.servers.services import ServerServices
from gossamer.sim.servers.session import Session

Exchange = Callable[[bytes], bytes]  # sends a request, and returns all that the server answers without time passing


class PreloadedServer(BaseServer):
    """A server that listens on a Unix socket, and that the test can query."""

    _KILL_WITH: ClassVar[str]  # the signal that ends it at once
    _STOP_WITH: ClassVar[str]  # the signal that its service manager sends
    _FORKS_FOR_SESSIONS = False

    def __init__(self, port: int, settings: Mapping[str, object] | None) -> None:
        self._port = check_port(port)
        self._settings = settings_as_text(settings, true="yes", false="no")
        self._installations: list[PreloadedInstallation] = []  # in open worlds; each adds and removes itself

    def _install(self, world: ServerServices, host: str) -> Installation:
        return PreloadedInstallation(self, world, host)

    def _prepare(self, world: ServerServices, host: str) -> Scratch:
        """Find the server's programs, and return a folder for it."""
        raise NotImplementedError

    def _create_data(self, scratch: Scratch) -> None:
        """Create the folder "data" of an empty server."""
        raise NotImplementedError

    def _initialize(self, gateway: PreloadedGateway) -> None:
        """Fill an empty server, before it accepts connections."""

    def _command(self, folder: Path) -> list[str]:
        raise NotImplementedError

    def _socket_name(self) -> str:
        raise NotImplementedError

    def _is_ready(self, folder: Path) -> bool:
        raise NotImplementedError

    def _keepalive(self) -> dict[int, int]:
        """The TCP options that the server would set, if it did not listen on a Unix socket."""
        raise NotImplementedError

    def _ask[T](self, conversation: Callable[[Exchange], T]) -> T:
        if not self._installations:
            raise ValueError(f"this {self} is not on a host: pass it to world.host, and query it inside `with World()`")
        if len(self._installations) > 1:
            raise ValueError(f"this {self} is on several hosts: create one for each host that the test asks")
        installation = self._installations[0]
        if self._FORKS_FOR_SESSIONS:
            installation._world._costly_queries += 1
        return installation.running().ask(conversation)


class PreloadedGateway(Gateway[Lockstep]):
    def __init__(self, process: Process, server: Lockstep, port: int, keepalive: Mapping[int, int]) -> None:
        super().__init__(process, server)
        self._port = port
        self._options = {(socket.IPPROTO_TCP, option): value for option, value in keepalive.items()}
        self._options[socket.SOL_SOCKET, socket.SO_KEEPALIVE] = bool(keepalive)

    async def listen(self) -> None:
        await self._loop.create_server(lambda: Client(self, self._connect), "0.0.0.0", self._port)

    def _connect(self) -> Session:
        session = self.server.connect()
        session.options = {**self._options, **session.options}
        return session

    def ask[T](self, conversation: Callable[[Exchange], T]) -> T:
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
            session = self.server.connect()
            try:
                answer = conversation(exchange)
            except ValueError:  # not ``finally``, since Ctrl-C must not wait for an endless query
                self.server.disconnect(session)
                raise
            self.server.disconnect(session)
            return answer


class PreloadedInstallation(Installation):
    _gateway: PreloadedGateway | None

    def __init__(self, server: PreloadedServer, world: ServerServices, host: str) -> None:
        super().__init__(server, world, host, server._prepare(world, host))
        self.server = server
        server._installations.append(self)
        world._cleanup.callback(server._installations.remove, self)
        self._library: Path | None = None
        self._why_no_clock = "the server did not load the library that sets its clock"
        try:
            self._library = compiled("preload")
        except SimError as error:
            self._why_no_clock = f"install a C compiler, such as with `apt install gcc` ({error})"

    def running(self) -> PreloadedGateway:
        self._world.start_hosts()
        if self._gateway is None:
            raise ValueError(f"{self.host} is not running: restart it first")
        return self._gateway

    def _create_data(self) -> None:
        self.server._create_data(self.scratch)

    def _new_gateway(self, process: Process, seed: int) -> PreloadedGateway:
        server = self.server
        keepalive = server._keepalive()
        (self.scratch.path / server._socket_name()).unlink(missing_ok=True)
        real = Lockstep(self.label, self.scratch, server._socket_name(), signal.Signals[server._KILL_WITH], seed)
        return PreloadedGateway(process, real, server._port, keepalive)

    def _start(self, gateway: PreloadedGateway) -> None:
        server = self.server
        folder = self.scratch.path
        with self._world.loop.outside():
            gateway.set_clock()
            shared = gateway._machine.shared.paths
            gateway.server.start(server._command(folder), self._library, lambda: server._is_ready(folder), shared)
        if not gateway.server.is_preloaded:
            self._world._ambient.warnings[f"clock of {self.host}"] = (
                f"not simulated: the clock of {self.label}. Its timeouts and expiry follow real time, and "
                f"runs may not repeat: {self._why_no_clock}"
            )
        if self._is_empty:
            server._initialize(gateway)

    def _signals(self) -> Mapping[int, int]:
        stop = signal.Signals[self.server._STOP_WITH]
        return {signal.SIGTERM: stop, signal.SIGINT: stop, signal.SIGHUP: signal.SIGHUP}
