"""Any real server as the program of a host."""

import ctypes
import hashlib
import os
import shutil
import signal
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path, PurePosixPath

from gossamer.sim.base.errors import SimError
from gossamer.sim.loop.clock import EPOCH
from gossamer.sim.machine.machine import Process
from gossamer.sim.servers.scratch import Scratch, cached
from gossamer.sim.servers.server import BaseServer, Installation, check_port
from gossamer.sim.servers.services import ServerServices
from gossamer.sim.servers.supervisor.gateway import SupervisedGateway
from gossamer.sim.servers.supervisor.process import Launch, Supervisor
from gossamer.sim.servers.supervisor.requirements import refusal, supervisor_program
from gossamer.sim.servers.transcript import LATEST, Transcript
from gossamer.transport.base import SECOND

DATA = "/run/data"  # the host's folder, as the server sees it
HEAD_START_S = 30
SETUP_WITHIN_S = 600  # of virtual time
SETUP_BEGINS_NS = EPOCH - 3600 * SECOND  # so that a certificate from the setup is valid when the world begins
SETUP_SEED = 0x1E3779B97F4A7C15
WARNINGS_MAX = 20  # of one server
_SYSTEM_FOLDERS = ("/usr/local/sbin", "/usr/sbin")  # Debian puts servers there, and not on the PATH of users

Words = Sequence[str | os.PathLike[str]]


class Server(BaseServer):
    """A program for ``world.host`` that runs any installed server in virtual time. It needs Linux on x86-64.

        world.host("bus", Server(["nats-server", "-js", "-sd", "{data}"], port=4222))

    - ``command``: must stay in the foreground. It starts in the host's data folder, the only one that keeps files.
    - ``port``: the TCP ports that appear on the host, each when the server opens it.
    - ``files``: texts or bytes to write into the data folder, by their relative paths.
    - ``setup``: a command that runs after that, once for all seeds. Each world begins with the data that it leaves.
    - ``environ``: variables for both commands. They do not get the test's, except ``PATH`` and ``LD_LIBRARY_PATH``.
    - ``reaches``: the simulated addresses that the server may look up and dial, such as ``["app:8000"]``.

    ``{data}`` in the commands, variables and texts stands for the data folder.
    """

    _HOW_TO_INSTALL = "install it"

    def __init__(
        self,
        command: Sequence[str | os.PathLike[str]],
        *,
        port: int | Sequence[int],
        files: Mapping[str, str | bytes] | None = None,
        setup: Sequence[str | os.PathLike[str]] = (),
        environ: Mapping[str, str] | None = None,
        reaches: Collection[str] = (),
    ) -> None:
        self._command = _words("command", command)
        if not self._command:
            raise ValueError("command must name a program")
        self._setup = _words("setup", setup)
        ports = port if isinstance(port, Sequence) and not isinstance(port, str | bytes) and port else [port]
        self._ports = [*dict.fromkeys(map(check_port, ports))]
        self._files = dict(_file(name, content) for name, content in _items("files", files))
        self._environ = dict(_variable(name, value) for name, value in _items("environ", environ))
        if isinstance(reaches, str):
            raise TypeError(f"reaches must be a list, such as [{reaches!r}]")
        self._reaches = sorted(map(_target, reaches))  # it may be a set

    def __repr__(self) -> str:
        return f"Server({Path(self._command[0]).name})" if type(self) is Server else super().__repr__()

    def _install(self, world: ServerServices, host: str) -> Installation:
        environ = self._whole_environ()
        command = self._found(self._command, environ["PATH"])
        launch = Launch(f"{self} on {host}", host, command, environ, self._ports, self._reaches)
        setup = Launch(launch.label, host, self._found(self._setup, environ["PATH"]), environ)
        supervisor_program(repr(self))
        cached("supervisor-works", _try_supervisor, repr(self))
        key = hashlib.sha256(repr((setup, self._files)).encode()).hexdigest()
        template = cached(f"data-{key}", _build_template, setup, self._files)
        return _SupervisedInstallation(self, world, launch, template / "data")

    def _whole_environ(self) -> dict[str, str]:
        path = os.pathsep.join(map(os.path.abspath, [*os.get_exec_path(), *_SYSTEM_FOLDERS]))
        environ = {"PATH": path, "HOME": DATA, "TMPDIR": "/run/tmp", "TZ": "UTC", "LANG": "C.UTF-8"}
        if libraries := os.environ.get("LD_LIBRARY_PATH"):
            environ["LD_LIBRARY_PATH"] = libraries
        return environ | self._environ

    def _found(self, command: Sequence[str], path: str) -> list[str]:
        """Return ``command`` with the whole path of its program, unless that is in the data folder."""
        if not command:
            return []
        program, *arguments = command
        if program.startswith(f"{DATA}/") or os.path.normpath(program) in self._files:
            return [str(PurePosixPath(DATA, program)), *arguments]
        found = shutil.which(program, path=path)
        if found is None:
            problem = "is not an executable file" if os.sep in program else "is not on the PATH"
            raise SimError(f"{self} needs {program}, which {problem}: {self._HOW_TO_INSTALL}")
        return [str(Path(found).absolute()), *arguments]


def _words(name: str, words: Words) -> list[str]:
    if isinstance(words, str | os.PathLike):
        raise TypeError(f"{name} must be a list of words, such as {str(words).split()!r}")
    if not isinstance(words, Sequence) or not all(isinstance(word, str | os.PathLike) for word in words):
        raise TypeError(f"{name} must be a list of strings or paths, got {words!r}")
    return [_with_data(os.fspath(word)) for word in words]


def _with_data(text: str) -> str:
    return text.replace("{data}", DATA)


def _items(name: str, mapping: Mapping[str, str | bytes] | None) -> Collection[tuple[str, str | bytes]]:
    if not isinstance(mapping, Mapping | None):
        raise TypeError(f"{name} must be a dict, got {mapping!r}")
    return (mapping or {}).items()


def _file(name: str, content: str | bytes) -> tuple[str, bytes]:
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or not path.parts:
        raise ValueError(f"the names in files must be relative paths inside the data folder, got {name!r}")
    if not isinstance(content, str | bytes):
        raise TypeError(f"the content of {name} in files must be a string or bytes, got {content!r}")
    return str(path), _with_data(content).encode() if isinstance(content, str) else content


def _variable(name: str, value: object) -> tuple[str, str]:
    if not isinstance(name, str) or not isinstance(value, str | os.PathLike):
        raise TypeError(f"environ must have strings as names and values, got {name!r}: {value!r}")
    if not name or "=" in name:
        raise ValueError(f"{name!r} is not a valid name in environ")
    return name, _with_data(os.fspath(value))


def _target(address: str) -> tuple[str, int]:
    host, _, port = str(address).rpartition(":")
    if not host or not port.isdecimal() or any(character in "/#" or character.isspace() for character in host):
        raise ValueError(f"reaches must list addresses such as 'app:8000', got {address!r}")
    return host, check_port(int(port))


def _run_to_end(launch: Launch, scratch: Scratch) -> int | None:
    """Run a command without a world. Returns its exit code, or ``None`` if it does not end."""
    supervisor = Supervisor(launch, scratch, SETUP_SEED, Transcript(), warn=lambda subject, text: None)
    try:
        supervisor.run_alone(0, SETUP_WITHIN_S * SECOND, wall_offset_ns=SETUP_BEGINS_NS)
    finally:
        supervisor.kill()
    return supervisor.exit_code


def _new_folder(cleanup: ExitStack) -> Scratch:
    scratch = Scratch({})
    cleanup.callback(scratch.remove)
    (scratch.path / "data").mkdir(0o700)
    return scratch


def _try_supervisor(cache: Scratch, folder: Path, server: str) -> None:
    """Raise ``SimError`` now if the system refuses the supervisor. At a start, it would look like a failed run."""
    with ExitStack() as cleanup:
        scratch = _new_folder(cleanup)
        if exit_code := _run_to_end(Launch(server, "trial", ["/bin/sh", "-c", ""], {}), scratch):
            raise refusal(server, exit_code, scratch.log())


def _build_template(cache: Scratch, folder: Path, setup: Launch, files: Mapping[str, bytes]) -> None:
    with ExitStack() as cleanup:
        scratch = _new_folder(cleanup)
        for name, content in files.items():
            path = scratch.path / "data" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            path.chmod(0o700)  # it may be a script, or a key that others must not read
        if setup.command and (exit_code := _run_to_end(setup, scratch)) != 0:
            how = f"did not end within {SETUP_WITHIN_S} s" if exit_code is None else f"exited with status {exit_code}"
            raise SimError(f"the setup of {setup.label} {how}: {scratch.log()}")
        cache.run("cp", "-Rp", scratch.path / "data", folder)


class _SupervisedInstallation(Installation):
    _gateway: SupervisedGateway | None

    def __init__(self, server: Server, world: ServerServices, launch: Launch, template: Path) -> None:
        super().__init__(server, world, launch.host, Scratch({}))
        self._launch = launch
        self._template = template
        self._has_started = False
        self._subjects: set[str] = set()  # of its warnings
        if world._transcript is None:
            world._transcript = Transcript()
            LATEST.append(world._transcript)
            # pymongo numbers its requests with C's ``rand``, and that difference would hide any later one of a server.
            ctypes.CDLL(None).srand(1)
        self._transcript = world._transcript

    def _create_data(self) -> None:
        self.scratch.run("cp", "-Rp", self._template, "data")

    def _new_gateway(self, process: Process, seed: int) -> SupervisedGateway:
        supervisor = Supervisor(self._launch, self.scratch, seed, self._transcript, self._warn)
        return SupervisedGateway(process, supervisor, self._launch.ports)

    def _start(self, gateway: SupervisedGateway) -> None:
        """Let the first run begin in the past, so that the server is ready when the test begins."""
        if self._has_started:
            return
        self._has_started = True
        process = self._world.scheduler.process
        assert process is not None
        now = self._world.loop.now
        # Servers that seed a generator with the time must differ, or the members of a cluster never elect a leader.
        begin = now - HEAD_START_S * SECOND - process.stream("head start").randrange(SECOND)
        server = gateway.server
        with self._world.loop.outside():
            server.run_alone(begin, now, wall_offset_ns=process.machine.clock.read(now) - now)
            if server.exit_code is not None:
                advice = "" if server.exit_code else " Its command must stay in the foreground."
                raise SimError(
                    f"{self.label} exited at its start with status {server.exit_code}.{advice} Its log ends with:\n"
                    f"{self.scratch.log()}"
                )
        others = f"the ports {', '.join(map(str, sorted(server.open_ports)))}" if server.open_ports else "no port"
        for port in self._launch.ports:
            if port not in server.open_ports:
                self._warn(f"address localhost:{port}", f"has not opened port {port}, and listens on {others}")

    def _signals(self) -> Mapping[int, int]:
        names = ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGWINCH")
        return {signal.Signals[name]: signal.Signals[name] for name in names}

    def _on_exit(self, exit_code: int) -> None:
        assert self._gateway is not None
        if -exit_code in self._gateway.signals:  # it has no handler for that, so its host ends as any program would
            signal.signal(-exit_code, signal.SIG_DFL)
            signal.raise_signal(-exit_code)
        if self._gateway.signals & {signal.SIGTERM, signal.SIGINT}:
            raise SystemExit(exit_code)
        super()._on_exit(exit_code)

    def _warn(self, subject: str, text: str | None) -> None:
        warnings = self._world._ambient.warnings
        key = f"{subject} of {self.label}"
        if text is None:
            warnings.pop(key, None)
        elif len(self._subjects) < WARNINGS_MAX or not subject.startswith("address"):
            self._subjects.add(subject)
            warnings[key] = f"{self.label} {text}"
