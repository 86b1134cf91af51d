"""The real PostgreSQL as the program of a host."""

from __future__ import annotations

import os
import re
import shutil
import socket
import zlib
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from sim.base.errors import SimError
from sim.servers import pgwire
from sim.servers.gateway import Gateway
from sim.servers.scratch import Scratch, cached, unprivileged
from sim.servers.server import Exchange, Server
from sim.servers.services import ServerServices

DEBIAN_FOLDER = Path("/usr/lib/postgresql")
SUPERUSER = "postgres"  # also the name of the first database
_DEFAULTS = {
    "fsync": "off",  # the real machine keeps running, so the files are complete without it
    "shared_buffers": "16MB",
    "jit": "off",
    "timezone": "UTC",
    "dynamic_shared_memory_type": "mmap",  # in the data folder, with which it is removed
    "restart_after_crash": "off",
    "bgwriter_delay": "10s",
    # Workers would start beside a session, in an order that the seed does not decide.
    "autovacuum": "off",
    "max_parallel_workers": "0",
    "max_logical_replication_workers": "0",
}
_UNITS_MS = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000}


class Postgres(Server):
    """A program for ``world.host`` that runs the installed PostgreSQL in virtual time. It needs Linux.

        world.host("db", Postgres())  # postgresql://postgres@db:5432/postgres

    It is empty in each world, keeps its commits across crashes, and accepts any password. At its first start it creates
    ``user`` and ``database``, and runs the SQL of ``setup`` there. ``settings`` are those of ``postgresql.conf``.
    """

    _KILL_WITH = "SIGQUIT"  # recovery runs as after SIGKILL, but no shared memory is left
    _STOP_WITH = "SIGINT"  # the fast shutdown; after SIGTERM it would wait for every pool to disconnect
    _FORKS_FOR_SESSIONS = True

    def __init__(
        self,
        *,
        user: str = SUPERUSER,
        database: str = SUPERUSER,
        setup: str = "",
        port: int = 5432,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(port, settings)
        for name, value in {"user": user, "database": database, "setup": setup}.items():
            if not isinstance(value, str):
                raise TypeError(f"{name} must be a string, got {value!r}")
        self._user = user
        self._database = database
        self._setup = setup

    def query(self, sql: str, *, database: str | None = None) -> list[tuple[Any, ...]]:
        """Run SQL for the test in a new session, and return the rows of its last statement.

        No time passes, and no network fault applies. Numbers, booleans, bytes, JSON, UUIDs, dates and timestamps become
        Python values, and other types text. Raises ``ValueError`` if the SQL fails or waits, or if the host is down.
        """
        return self._ask(partial(_run, self._user, database or self._database, sql))

    def _prepare(self, world: ServerServices) -> Scratch:
        from sim.servers.drivers import simulate_drivers  # late: it needs Linux

        self._programs = find_programs()
        self._template = cached(f"postgres-{zlib.crc32(bytes(self._programs))}", _create_template, self._programs)
        simulate_drivers(world)
        return Scratch(unprivileged())

    def _create_data(self, scratch: Scratch) -> None:
        scratch.run("cp", "-R", self._template, "data")

    def _initialize(self, gateway: Gateway) -> None:
        as_superuser = partial(_run, SUPERUSER, SUPERUSER)
        if self._user != SUPERUSER:
            gateway.ask(partial(as_superuser, f"CREATE USER {_quoted(self._user)} SUPERUSER"))
        if self._database != SUPERUSER:
            gateway.ask(partial(as_superuser, f"CREATE DATABASE {_quoted(self._database)} OWNER {_quoted(self._user)}"))
        if self._setup:
            gateway.ask(partial(_run, self._user, self._database, self._setup))

    def _command(self, folder: Path) -> list[str]:
        fixed = {"listen_addresses": "", "unix_socket_directories": str(folder), "port": str(self._port)}
        options = [f"--{name}={value}" for name, value in [*(_DEFAULTS | self._settings).items(), *fixed.items()]]
        return [str(self._programs / "postgres"), "-D", "data", *options]

    def _socket_name(self) -> str:
        return f".s.PGSQL.{self._port}"

    def _is_ready(self, folder: Path) -> bool:
        try:
            return (folder / "data" / "postmaster.pid").read_bytes().split()[-1:] == [b"ready"]
        except FileNotFoundError:
            return False

    def _keepalive(self) -> dict[int, int]:
        return {
            socket.TCP_KEEPIDLE: self._duration("tcp_keepalives_idle", "s"),
            socket.TCP_KEEPINTVL: self._duration("tcp_keepalives_interval", "s"),
            socket.TCP_KEEPCNT: int(self._settings.get("tcp_keepalives_count", 0)),
            socket.TCP_USER_TIMEOUT: self._duration("tcp_user_timeout", "ms"),
        }

    def _duration(self, name: str, unit: str) -> int:
        value = self._settings.get(name, "0")
        parts = re.fullmatch(r"(\d+) *(ms|s|min|h)?", value)
        if parts is None:
            raise ValueError(f"{name} must be a duration such as '30s', got {value!r}")
        return int(parts[1]) * _UNITS_MS[parts[2] or unit] // _UNITS_MS[unit]


def find_programs() -> Path:
    """The folder of ``postgres`` and ``initdb``: on the PATH, or else the newest of Debian."""
    if program := shutil.which("postgres"):
        return Path(program).resolve().parent
    if installed := sorted(DEBIAN_FOLDER.glob("[1-9][0-9]/bin/postgres")):
        return installed[-1].parent
    raise SimError(
        f"Postgres() needs PostgreSQL, but `postgres` is neither on the PATH nor in {DEBIAN_FOLDER}: install it with "
        "`apt install postgresql` or `conda install postgresql`"
    )


def _create_template(scratch: Scratch, folder: Path, programs: Path) -> None:
    if account := unprivileged():
        os.chown(folder, account["user"], account["group"])
    options = ("--no-sync", "--auth=trust", "--encoding=UTF8", "--locale=C.UTF-8", "--wal-segsize=1")
    scratch.run(programs / "initdb", *options, f"--username={SUPERUSER}", folder, **account)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _run(user: str, database: str, sql: str, exchange: Exchange) -> list[tuple[Any, ...]]:
    _rows(exchange(pgwire.startup(user, database)))
    return _rows(exchange(pgwire.message("Q", sql.removeprefix("\ufeff").encode() + b"\0")))


def _rows(reply: bytes) -> list[tuple[Any, ...]]:
    types: list[int] = []
    rows: list[tuple[Any, ...]] = []
    completed: list[tuple[Any, ...]] = []
    for kind, body in pgwire.messages(reply):
        match kind:
            case "T":
                types = body.column_types()
            case "D":
                rows.append(tuple(map(pgwire.from_text, body.values(), types)))
            case "C":
                completed = rows
                rows = []
            case "E":
                raise ValueError(f"PostgreSQL answered {body.error()}")
            case "Z":
                return completed
    raise ValueError(
        "the statement waits, perhaps for a lock of the app, and may still take effect later. No time passes in a "
        "query of the test: let the app finish first, or use a driver in world.run"
    )
