"""The real PostgreSQL as the program of a host."""

import hashlib
import inspect
import os
import re
import shutil
import socket
import traceback
import zlib
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from gossamer.sim.base.errors import SimError
from gossamer.sim.base.forks import run_forked
from gossamer.sim.servers import pgwire
from gossamer.sim.servers.preloaded import Exchange, PreloadedGateway, PreloadedServer
from gossamer.sim.servers.scratch import Scratch, cached, unprivileged
from gossamer.sim.servers.services import ServerServices

DEBIAN_FOLDER = Path("/usr/lib/postgresql")
SUPERUSER = "postgres"  # also the name of the first database
SETUP_SEED = 0x9E3779B97F4A7C15  # far from the seeds of tests, which would draw the same ids as the setup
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

Setup = Callable[[Any], object]  # takes a ``World``


class Postgres(PreloadedServer):
    """A program for ``world.host`` that runs the installed PostgreSQL in virtual time. It needs Linux.

        world.host("db", Postgres())  # postgresql://postgres@db:5432/postgres

    It is empty in each world, keeps its commits across crashes, and accepts any password. At its first start it creates
    ``user`` and ``database``, and runs the SQL of ``setup`` there. ``settings`` are those of ``postgresql.conf``.

    ``setup`` may also be a top-level function, which gets a separate world with only this server and runs the app's
    migrations there. It runs once in each process, and every world begins with a copy of the resulting database.
    """

    _KILL_WITH = "SIGQUIT"  # recovery runs as after SIGKILL, but no shared memory is left
    _STOP_WITH = "SIGINT"  # the fast shutdown; after SIGTERM it would wait for every pool to disconnect
    _FORKS_FOR_SESSIONS = True

    def __init__(
        self,
        *,
        user: str = SUPERUSER,
        database: str = SUPERUSER,
        setup: str | Setup = "",
        port: int = 5432,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(port, settings)
        for name, value in {"user": user, "database": database}.items():
            if not isinstance(value, str):
                raise TypeError(f"{name} must be a string, got {value!r}")
        if not isinstance(setup, str):
            _check_setup(setup)
        self._user = user
        self._database = database
        self._setup = setup

    def query(self, sql: str, *, database: str | None = None) -> list[tuple[Any, ...]]:
        """Run SQL for the test in a new session, and return the rows of its last statement.

        No time passes, and no network fault applies. Numbers, booleans, bytes, JSON, UUIDs, dates and timestamps become
        Python values, and other types text. Raises ``ValueError`` if the SQL fails or waits, or if the host is down.
        """
        return self._ask(partial(_run, self._user, database or self._database, sql))

    def _prepare(self, world: ServerServices, host: str) -> Scratch:
        from gossamer.sim.servers.drivers import simulate_drivers  # late: it needs Linux

        self._programs = find_programs()
        template = cached(f"postgres-{zlib.crc32(bytes(self._programs))}", _create_template, self._programs)
        if not isinstance(self._setup, str):
            template = self._template_after(self._setup, type(world), host)
        simulate_drivers(world)
        scratch = Scratch(unprivileged())
        (scratch.path / "template").symlink_to(template)
        return scratch

    def _template_after(self, setup: Setup, make_world: Any, host: str) -> Path:
        """Return the data folder that ``setup`` leaves, or raise its error. Both are cached."""

        def build(cache: Scratch, folder: Path) -> None:
            # In a child, so that the seed which happens to be the first runs like any other.
            run_forked(partial(self._run_setup, setup, make_world, host, cache, folder), repeats_calls=False)

        code = inspect.unwrap(setup).__code__
        function = code.co_filename, setup.__module__, setup.__name__, hash(code)
        server = self._programs, self._user, self._database, self._port, self._settings
        key = hashlib.sha256(repr((function, server, host, Path.cwd())).encode()).hexdigest()
        folder = cached(f"setup-{key}", build)
        if (folder / "error").exists():
            details = (folder / "error").read_text(encoding="utf-8")
            raise SimError(f"the setup {setup.__name__} of {host} failed: {details}")
        return folder / "data"

    def _run_setup(self, setup: Setup, make_world: Any, host: str, cache: Scratch, folder: Path) -> None:
        """In a forked child: run ``setup``, and leave "data" or "error" in ``folder``."""
        # The child's copy of this object becomes the empty server, so that ``setup`` can call its ``query``.
        self._setup = ""
        self._installations = []
        try:
            with make_world(SETUP_SEED) as world:
                server = world.host(host, self)
                world.start_hosts()
                began = world.now
                result = setup(world)
                if inspect.iscoroutine(result):
                    world.run(result)
                if world.now == began and any(node.exit_code is None for node in world.nodes if node is not server):
                    raise SimError("it has added a host and returned at once. Wait for it with `world.run_until(…)`")
                world.start_hosts()
                for node in world.nodes:
                    for program in node.programs:
                        if program.alive and program is not server:
                            program.kill()  # or it could fail when its connection closes
                if server.alive:
                    server.stop()  # or each seed would begin with a recovery
                with world.loop.outside():
                    cache.run("cp", "-Rp", self._installations[0].scratch.path / "data", folder)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 - each seed raises it
            details = f"{type(error).__name__}: {error}\n{traceback.format_exc().rstrip()}"
            (folder / "error").write_text(details, encoding="utf-8", errors="replace")

    def _create_data(self, scratch: Scratch) -> None:
        scratch.run("cp", "-RH", "template", "data")

    def _initialize(self, gateway: PreloadedGateway) -> None:
        if not isinstance(self._setup, str):
            return  # the template has the user and the database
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


def _check_setup(setup: object) -> None:
    # Two closures or bound methods can share their code, and still fill different databases.
    if not inspect.isfunction(setup) or not setup.__qualname__.isidentifier():
        raise TypeError(
            f"setup must be a string of SQL or a function at the top level of a module, since it runs once for all "
            f"seeds, got {setup!r}"
        )
    if inspect.isgeneratorfunction(setup) or inspect.isasyncgenfunction(setup):
        raise TypeError(f"the setup {setup.__name__} must be a function without `yield`")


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
