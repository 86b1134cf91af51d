"""Temporary folders for real servers, which disappear with their server however the test ends.

No code of the test runs after SIGKILL or ``os._exit``. So each folder has a watchdog: a shell that reads a pipe, and
cleans up when the test and all its forks have closed the other end.
"""

import atexit
import os
import shlex
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from gossamer.mesh.base.escaping import escape_lines
from gossamer.sim.base.errors import SimError
from gossamer.sim.machine.read_only import add_own_folder, forget_own_folder

BASE_BYTES_MAX = 60  # the path of a Unix socket has at most 107
COMMAND_WITHIN_S = 300
LOG_BYTES_SHOWN = 1500

# A server may have made its own folders read-only.
_REMOVE = 'rm -rf "$1" || { chmod -R u+rwx "$1" && rm -rf "$1"; }'
# A line is the pid of the running server and the signal that ends it, or is empty, or is "end".
_WATCHDOG = f"""
trap '' HUP INT TERM
while read -r first second && [ "$first" != end ]; do pid=$first signal=$second; done
for attempt in $(seq 100); do
    [ "$pid" ] && grep -q '^State:.[^Z]' "/proc/$pid/status" || break
    kill -s "$signal" "$pid"
    kill -s KILL $(cat "/proc/$pid/task/$pid/children")
    sleep 0.05
done
{_REMOVE}
"""
# The new process reports itself, so there is no moment at which the watchdog would miss it.
_LAUNCHER = 'echo $$ "$0" >&0; exec env "$@" </dev/null'


def unprivileged() -> dict[str, Any]:
    """The arguments of ``Popen`` for a program that refuses to run as root."""
    import pwd

    if os.geteuid():
        return {}
    for name in ("postgres", "nobody"):
        with suppress(KeyError):
            account = pwd.getpwnam(name)
            return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
    raise SimError("PostgreSQL does not run as root: add the user 'postgres', or run the test as an ordinary user")


def _base() -> str:
    """The usual folder for temporary files, unless a server could not use it."""
    base = Path(tempfile.gettempdir()).resolve()
    is_open = os.geteuid() or all(folder.stat().st_mode & stat.S_IXOTH for folder in (base, *base.parents))
    has_separator = any(character in str(base) for character in " :,")  # of LD_PRELOAD, and of lists in settings
    return str(base) if is_open and not has_separator and len(bytes(base)) <= BASE_BYTES_MAX else "/tmp"


class Scratch:
    """A private folder, in which programs run as ``account``."""

    def __init__(self, account: dict[str, Any]) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="gossamer-server-", dir=_base()))
        add_own_folder(str(self.path))
        self._creator = os.getpid()
        self._is_removed = False
        # In sessions of their own, the programs do not get the terminal's Ctrl-C.
        common: dict[str, Any] = {"env": {"PATH": os.defpath}, "start_new_session": True}
        lines, self._pipe = os.pipe()
        self._watchdog = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG, "watchdog", self.path],
            stdin=lines,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            **common,
        )
        os.close(lines)
        if "LD_LIBRARY_PATH" in os.environ:
            common["env"]["LD_LIBRARY_PATH"] = os.environ["LD_LIBRARY_PATH"]
        self._options = {"stdin": self._pipe, "stderr": subprocess.STDOUT, "cwd": self.path, **common, **account}
        if account:
            os.chown(self.path, account["user"], account["group"])

    def run(self, *command: str | Path, **options: Any) -> None:
        """Run a program to its end. It holds the watchdog's pipe, so the folder outlives it."""
        try:
            options = self._options | options
            done = subprocess.run(command, stdout=subprocess.PIPE, timeout=COMMAND_WITHIN_S, check=False, **options)
        except (OSError, subprocess.TimeoutExpired) as error:
            user = f" as user {options['user']}" if "user" in options else ""
            raise SimError(f"cannot run {command[0]}{user}: {error}") from None
        if done.returncode:
            raise SimError(f"{command[0]} failed: {done.stdout.decode(errors='replace').strip()}")

    def launch(self, command: Sequence[str], kill_with: str, descriptors: Sequence[int]) -> subprocess.Popen[bytes]:
        """Start the folder's server. ``command`` may begin with variables. Its output goes to the file "log"."""
        (self.path / "log").unlink(missing_ok=True)
        with (self.path / "log").open("ab") as log:  # a server may open it again, as /dev/stderr
            launcher = ["/bin/sh", "-c", _LAUNCHER, kill_with.removeprefix("SIG"), *command]
            return subprocess.Popen(launcher, stdout=log, pass_fds=descriptors, **self._options)

    def clear(self, name: str) -> Path:
        """Remove a folder in this one, and return its path."""
        if (self.path / name).exists():
            self.run("/bin/sh", "-c", _REMOVE, "remove", name)
        return self.path / name

    def log(self) -> str:
        """The end of the server's output."""
        with (self.path / "log").open("rb") as log:
            log.seek(max(0, os.fstat(log.fileno()).st_size - LOG_BYTES_SHOWN))
            return escape_lines(log.read().decode(errors="replace").strip())

    def forget_server(self) -> None:
        """Make the watchdog forget a server that has ended, since its pid may soon be reused."""
        os.write(self._pipe, b"\n")

    def remove(self) -> None:
        # A worker that gets SIGTERM while it exits runs its exit handlers again.
        if os.getpid() == self._creator and not self._is_removed:
            self._is_removed = True
            os.write(self._pipe, b"end\n")
            os.close(self._pipe)
            self._watchdog.wait()
            forget_own_folder(str(self.path))


@cache
def _cache() -> Scratch:
    scratch = Scratch({})
    scratch.path.chmod(0o711)
    atexit.register(scratch.remove)
    return scratch


def share_cache() -> None:
    """Call this before a fork, so that what the child builds with ``cached`` remains for later children."""
    with suppress(OSError):  # a run without servers needs no cache, and any other reports the error itself
        _cache()


def cached(name: str, build: Callable[..., None], *args: object) -> Path:
    """Return a folder that ``build(scratch, folder, *args)`` fills once for this process and all its forks."""
    import fcntl

    scratch = _cache()
    folder = scratch.path / name
    with (scratch.path / f"{name}.lock").open("w") as lock:  # one for each name, since a build may need another
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            unfinished = scratch.path / f"{name}.unfinished"
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            unfinished.chmod(0o755)
            build(scratch, unfinished, *args)
            unfinished.rename(folder)
    return folder


def compiled(name: str) -> Path:
    """Compile ``name.c`` of this package to a library at first use. Raises ``SimError`` if that fails."""
    source = Path(__file__).with_name(f"{name}.c")
    return cached(name, compile_into, source, f"{name}.so", "-shared", "-fPIC", "-ldl") / f"{name}.so"


def compile_into(scratch: Scratch, folder: Path, source: Path, name: str, *options: str) -> None:
    """A ``build`` for ``cached``, which compiles ``source`` to the file ``name``."""
    compiler = shlex.split(os.environ.get("CC") or "cc")
    scratch.run(*compiler, "-o", folder / name, source, *options, env={**os.environ, "TMPDIR": str(folder)})
    (folder / name).chmod(0o755)
