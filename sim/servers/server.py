"""What all real servers share: a folder on their host, and starts, stops and restarts there."""

import asyncio
import sys
from collections.abc import Mapping
from typing import Any

from gossamer.sim.base.errors import SimError
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.entry_point import Main
from gossamer.sim.servers.gateway import Gateway
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.servers.services import ServerServices


class BaseServer:
    """Describes a server. Each host that runs it has its own ``Installation``."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}()"

    def _install(self, world: ServerServices, host: str) -> Installation:
        """Find the server's programs, and give it a folder. This runs outside of the simulation."""
        raise NotImplementedError


def check_port(port: object) -> int:
    if not isinstance(port, int) or isinstance(port, bool) or not 0 < port <= 0xFFFF:
        raise ValueError(f"port must be an integer from 1 to 65535, got {port!r}")
    return port


def settings_as_text(settings: Mapping[str, object] | None, *, true: str, false: str) -> dict[str, str]:
    """Return the ``settings`` that a user has given, with the server's own words for booleans."""
    if not isinstance(settings, Mapping | None):
        raise TypeError(f"settings must be a dict, got {settings!r}")
    words = {True: true, False: false}
    return {name: words[value] if isinstance(value, bool) else str(value) for name, value in (settings or {}).items()}


def installed(main: Main | BaseServer, world: Any, host: str) -> Main:
    """Return the program that runs a server on ``host``. Any other program is returned as it is."""
    if isinstance(main, type) and issubclass(main, BaseServer):
        raise TypeError(f"a host needs a server instance: pass {main.__name__}(), not {main.__name__}")
    if not isinstance(main, BaseServer):
        return main
    if sys.platform != "linux":
        raise SimError(f"{main} needs Linux, but this is {sys.platform}: run the test in a container or in WSL 2")
    with world.loop.outside():
        return main._install(world, host)


class Installation:
    """A server on one host, with the data that survives its restarts. It is the host's program."""

    def __init__(self, server: BaseServer, world: ServerServices, host: str, scratch: Scratch) -> None:
        self.__name__ = repr(server)
        self.host = host
        self.label = f"{server} on {host}"
        self.scratch = scratch
        self._world = world
        # ``_gateway`` is set from the start of the simulated process to its end, which also kills the real server.
        # ``_is_empty`` means that the next start must recreate the data. Only a complete start clears it.
        self._gateway: Gateway[Any] | None = None
        self._is_empty = True
        world._server_hosts.add(host)
        world._cleanup.callback(self._remove)
        world.damage.on_loss.append(self._on_disk_loss)

    def _create_data(self) -> None:
        """Create the folder "data" of an empty server."""
        raise NotImplementedError

    def _new_gateway(self, process: Process, seed: int) -> Gateway[Any]:
        """Return the gateway for a new run, which ``_start`` begins. This runs outside of the simulation."""
        raise NotImplementedError

    def _start(self, gateway: Any) -> None:
        raise NotImplementedError

    def _signals(self) -> Mapping[int, int]:
        """The signals of the simulated process that are passed on, each with the one that the server gets for it."""
        raise NotImplementedError

    def _on_exit(self, exit_code: int) -> None:
        if exit_code:
            with self._world.loop.outside():
                raise SimError(f"{self.__name__} exited with status {exit_code}: {self.scratch.log()}")

    def _on_disk_loss(self, node: Any, fate: str) -> None:
        if node.name == self.host and fate in ("wiped", "replaced"):
            self._is_empty = True

    async def __call__(self) -> None:
        process = self._world.scheduler.process
        assert process is not None
        seed = process.stream("server").getrandbits(63)
        with self._world.loop.outside():
            if self._is_empty:
                self.scratch.clear("data")
                self._create_data()
            gateway = self._gateway = self._new_gateway(process, seed)
            process.on_end[lambda _: self._kill()] = None
        self._start(gateway)
        self._is_empty = False
        for received, sent in self._signals().items():
            asyncio.get_running_loop().add_signal_handler(received, gateway.signal, sent)
        await gateway.listen()
        self._on_exit(await gateway.exited)

    def _kill(self) -> None:
        gateway = self._gateway
        self._gateway = None
        if gateway is not None:
            with self._world.loop.outside():
                gateway.server.kill()

    def _remove(self) -> None:
        with self._world.loop.outside():
            try:
                self._kill()
            finally:
                self.scratch.remove()
