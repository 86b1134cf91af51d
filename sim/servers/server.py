"""The base class of ``Postgres`` and ``Redis``: it starts, stops and restarts a real server on a simulated host."""

from __future__ import annotations

import asyncio
import shutil
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar, TypeVar

from gossamer.sim.base.errors import SimError
from gossamer.sim.process.entry_point import Main
from gossamer.sim.servers.gateway import Client, Gateway
from gossamer.sim.servers.lockstep import Lockstep
from gossamer.sim.servers.scratch import Scratch, compiled
from gossamer.sim.servers.services import ServerServices

T = TypeVar("T")
Exchange = Callable[[bytes], bytes]  # sends a request, and returns all that the server answers without time passing


class Server:
    """Describes a server. Each host that runs it has its own ``Installation``."""

    _KILL_WITH: ClassVar[str]  # the signal that ends it at once
    _STOP_WITH: ClassVar[str]  # the signal that its service manager sends
    _FORKS_FOR_SESSIONS = False

    def __init__(self, port: int, settings: Mapping[str, object] | None) -> None:
        if not isinstance(port, int) or not 0 < port <= 0xFFFF:
            raise ValueError(f"port must be an integer from 1 to 65535, got {port!r}")
        if not isinstance(settings, Mapping | None):
            raise TypeError(f"settings must be a dict, got {settings!r}")
        self._port = port
        self._settings = {name: _setting(value) for name, value in (settings or {}).items()}
        self._installations: list[Installation] = []  # in open worlds; each adds and removes itself

    def __repr__(self) -> str:
        return f"{type(self).__name__}()"

    def _prepare(self, world: ServerServices, host: str) -> Scratch:
        """Find the server's programs, and return a folder for it."""
        raise NotImplementedError

    def _create_data(self, scratch: Scratch) -> None:
        """Create the folder "data" of an empty server."""
        raise NotImplementedError

    def _initialize(self, gateway: Gateway) -> None:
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

    def _ask(self, conversation: Callable[[Exchange], T]) -> T:
        if not self._installations:
            raise ValueError(f"this {self} is not on a host: pass it to world.host, and query it inside `with World()`")
        if len(self._installations) > 1:
            raise ValueError(f"this {self} is on several hosts: create one for each host that the test asks")
        installation = self._installations[0]
        if self._FORKS_FOR_SESSIONS:
            installation._world._costly_queries += 1
        answer: T = installation.running().ask(conversation)
        return answer


def _setting(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return str(value)


def installed(main: Main | Server, world: Any, host: str) -> Main:
    """Return the program that runs a server on ``host``. Any other program is returned as it is."""
    if isinstance(main, type) and issubclass(main, Server):
        raise TypeError(f"a host needs a server instance: pass {main.__name__}(), not {main.__name__}")
    return Installation(main, world, host) if isinstance(main, Server) else main


class Installation:
    """A server on one host, with the data that survives its restarts. It is the host's program."""

    def __init__(self, server: Server, world: ServerServices, host: str) -> None:
        if sys.platform != "linux":
            raise SimError(f"{server} needs Linux, but this is {sys.platform}: run the test in a container or in WSL 2")
        self.server = server
        self.__name__ = repr(server)
        self._world = world
        self._host = host
        # ``_gateway`` is set from the start of the simulated process to its end, which also kills the real server.
        # ``_is_empty`` means that the next start must recreate the data. Only a complete initialization clears it.
        self._gateway: Gateway | None = None
        self._is_empty = True
        self._library: Path | None = None
        self._why_no_clock = "the server did not load the library that sets its clock"
        with world.loop.outside():
            self._scratch = server._prepare(world, host)
            server._installations.append(self)
            world._server_hosts.add(host)
            world._cleanup.callback(self._remove)
            world.damage.on_loss.append(self._on_disk_loss)
            try:
                self._library = compiled("preload")
            except SimError as error:
                self._why_no_clock = f"install a C compiler, such as with `apt install gcc` ({error})"

    def running(self) -> Gateway:
        self._world.start_hosts()
        if self._gateway is None:
            raise ValueError(f"{self._host} is not running: restart it first")
        return self._gateway

    def _on_disk_loss(self, node: Any, fate: str) -> None:
        if node.name == self._host and fate in ("wiped", "replaced"):
            self._is_empty = True

    async def __call__(self) -> None:
        gateway = self._start()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, gateway.signal, signal.Signals[self.server._STOP_WITH])
        loop.add_signal_handler(signal.SIGHUP, gateway.signal, signal.SIGHUP)
        await loop.create_server(lambda: Client(gateway), "0.0.0.0", self.server._port)
        if exit_code := await gateway.exited:
            with self._world.loop.outside():
                raise SimError(f"{self.server} exited with status {exit_code}: {gateway.server.log()}")

    def _start(self) -> Gateway:
        server = self.server
        folder = self._scratch.path
        process = self._world.scheduler.process
        assert process is not None
        seed = process.stream("server").getrandbits(63)
        keepalive = server._keepalive()
        with self._world.loop.outside():
            if self._is_empty:
                shutil.rmtree(folder / "data", ignore_errors=True)
                server._create_data(self._scratch)
            (folder / server._socket_name()).unlink(missing_ok=True)
            real = Lockstep(f"{server} on {self._host}", self._scratch, signal.Signals[server._KILL_WITH], seed)
            gateway = self._gateway = Gateway(process, real, server._socket_name(), keepalive)
            process.on_end[lambda _: self._kill()] = None
            gateway.set_clock()
            real.start(server._command(folder), self._library, lambda: server._is_ready(folder))
        if not real.is_preloaded:
            self._world._ambient.warnings[f"clock of {self._host}"] = (
                f"not simulated: the clock of {server} on {self._host}. Its timeouts and expiry follow real time, and "
                f"runs may not repeat: {self._why_no_clock}"
            )
        if self._is_empty:
            server._initialize(gateway)
            self._is_empty = False
        return gateway

    def _kill(self) -> None:
        gateway = self._gateway
        self._gateway = None
        if gateway is not None:
            with self._world.loop.outside():
                gateway.server.kill()

    def _remove(self) -> None:
        self.server._installations.remove(self)
        with self._world.loop.outside():
            try:
                self._kill()
            finally:
                self._scratch.remove()
