"""The real Redis as the program of a host."""

import shutil
import socket
from collections.abc import Mapping
from io import BytesIO
from pathlib import Path
from typing import Any

from gossamer.sim.base.errors import SimError
from gossamer.sim.servers import resp
from gossamer.sim.servers.preloaded import Exchange, PreloadedServer
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.servers.services import ServerServices

_DEFAULTS = {
    "appendfsync": "no",  # the real machine keeps running, so an append-only file is complete without it
    "auto-aof-rewrite-percentage": "0",
    "jemalloc-bg-thread": "no",  # that thread would wait by the real clock
}


class Redis(PreloadedServer):
    """A program for ``world.host`` that runs the installed ``redis-server`` in virtual time. It needs Linux.

        world.host("cache", Redis())  # redis://cache:6379

    It is empty in each world. ``settings`` are those of ``redis.conf``. With Redis' defaults, a kill loses all writes
    since the last snapshot: pass ``{"appendonly": "yes"}`` if your production server has that.
    """

    _KILL_WITH = "SIGKILL"
    _STOP_WITH = "SIGTERM"

    def __init__(self, *, port: int = 6379, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(port, settings)

    def query(self, *command: str | bytes | float, database: int = 0) -> Any:
        """Run a command such as ``query("LRANGE", "jobs", 0, -1)`` for the test, and return its reply.

        No time passes, and no network fault applies. Strings are ``str``, or ``bytes`` if they are not UTF-8. Raises
        ``ValueError`` if the command fails or blocks, or if the host is down. Each query has its own connection, so
        choose a database with ``database``, not with ``SELECT``.
        """
        name = command[0].upper() if command and isinstance(command[0], str | bytes) else None
        if name in ("SELECT", b"SELECT"):
            raise ValueError("SELECT has no effect, since each query has its own connection: pass database=NUMBER")

        def call(exchange: Exchange, *words: str | bytes | float) -> Any:
            try:
                reply = resp.read(BytesIO(exchange(resp.encode(words))))
            except EOFError:
                raise ValueError(f"Redis did not answer {words!r} at once: use a command that does not block") from None
            if isinstance(reply, resp.Error):
                raise ValueError(f"Redis refused {words[0]!r}: {reply}")
            return reply

        def converse(exchange: Exchange) -> Any:
            if password := self._settings.get("requirepass"):
                call(exchange, "AUTH", password)
            call(exchange, "SELECT", database)
            return call(exchange, *command)

        return self._ask(converse)

    def _prepare(self, world: ServerServices, host: str) -> Scratch:
        program = shutil.which("redis-server") or shutil.which("valkey-server")
        if program is None:
            raise SimError(
                "Redis() needs redis-server, which is not on the PATH: install it with `apt install redis-server` or "
                "`conda install redis-server`"
            )
        self._program = Path(program).absolute()
        return Scratch({})

    def _create_data(self, scratch: Scratch) -> None:
        (scratch.path / "data").mkdir()

    def _command(self, folder: Path) -> list[str]:
        fixed = {"port": "0", "unixsocket": str(folder / self._socket_name()), "dir": "data", "daemonize": "no"}
        command = [str(self._program)]
        for name, value in (_DEFAULTS | self._settings | fixed).items():
            command += [f"--{name}", value]
        return command

    def _socket_name(self) -> str:
        return "redis.sock"

    def _is_ready(self, folder: Path) -> bool:
        return (folder / self._socket_name()).exists()  # it then loads its data before it first sleeps

    def _keepalive(self) -> dict[int, int]:
        idle_s = int(self._settings.get("tcp-keepalive", 300))
        if not idle_s:
            return {}
        return {socket.TCP_KEEPIDLE: idle_s, socket.TCP_KEEPINTVL: max(1, idle_s // 3), socket.TCP_KEEPCNT: 3}
