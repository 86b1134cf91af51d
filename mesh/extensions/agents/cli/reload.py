"""``gossamer run --reload``: runs the command in a child process, and restarts it when a source file changes.

``gossamer run --folder`` uses the same ``Supervisor``, with other reasons for a restart.
"""

import asyncio
import os
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from gossamer.mesh.cli.input.modules import file_of, import_root
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import handle_signals, stop_timeout_s
from gossamer.mesh.control.errors import SecretChanged
from gossamer.transport.system.paths import relative
from gossamer.transport.system.processes import ChildProcess
from gossamer.transport.system.service_manager import child_environment, send_reload_signal
from gossamer.transport.tasks import start_later

POLL_S = 0.3
ENTRIES_MAX = 20_000  # files and folders that are looked at in each round, which takes about 50 ms
SKIPPED = frozenset(("__pycache__", "node_modules", "site-packages"))

Stamps = dict[str, tuple[int, int]]  # time of change and size, by path


class Sources:
    """The Python files of the project that ``target`` belongs to, and ``target`` itself.

    Hidden folders and virtual environments are left out. Beyond ``ENTRIES_MAX`` the folders that are furthest from
    the target are left out too, with a warning.
    """

    def __init__(self, target: Path) -> None:
        here, path = Path.cwd(), (file_of(target, Path()) or target).resolve()
        self._target = str(path)
        folders = (path.parent, import_root(path), here if path.is_relative_to(here) else path.parent)
        self.folders = list(dict.fromkeys(map(str, folders)))
        self._has_warned = False
        self._stamps = self._scan()

    def changed(self) -> list[str]:
        """The files that were changed, added or removed since the last call."""
        before, self._stamps = self._stamps, self._scan()
        return sorted(path for path in {*before, *self._stamps} if before.get(path) != self._stamps.get(path))

    def _scan(self) -> Stamps:
        paths, left = [self._target], ENTRIES_MAX
        waiting = deque[str]()
        for folder in self.folders:
            waiting.append(folder)
            while waiting and left > 0:
                with suppress(OSError), os.scandir(waiting.popleft()) as found:
                    entries = list(found)
                    left -= len(entries)
                    paths += [each.path for each in entries if each.name.endswith(".py") and each.name[0] != "."]
                    waiting += [each.path for each in entries if each.path not in self.folders and _is_entered(each)]
        if waiting and not self._has_warned:
            self._has_warned = True
            complain(
                f"--reload watches only the first {ENTRIES_MAX:,} files below {self.folders[-1]}",
                "run it in the folder of your project",
            )
        stamps = {}
        for path in paths:
            with suppress(OSError):
                status = os.stat(path)  # noqa: PTH116 - much faster than pathlib
                stamps[path] = status.st_mtime_ns, status.st_size
        return stamps


def _is_entered(entry: os.DirEntry[str]) -> bool:
    if not entry.is_dir(follow_symlinks=False) or entry.name.startswith(".") or entry.name in SKIPPED:
        return False
    return not any(os.path.exists(f"{entry.path}/{mark}") for mark in ("pyvenv.cfg", "conda-meta"))  # noqa: PTH110


class Supervisor:
    """Runs ``gossamer`` with ``arguments`` in one child process after another. A subclass decides when."""

    def __init__(self, arguments: Sequence[str], grace_s: float) -> None:
        self._arguments = ("-m", "gossamer.mesh.cli", *arguments)
        self._stop_timeout_s = stop_timeout_s(grace_s)
        self._child: ChildProcess | None = None
        self._is_ready = False
        self.over = asyncio.Event()  # a signal has arrived

    async def start(self, arguments: Sequence[str], environment: dict[str, str]) -> ChildProcess:
        raise NotImplementedError

    async def wait_for_restart(self, process: asyncio.subprocess.Process) -> bool:
        """Return True when ``process`` is to be replaced, or False when the command is to end. A signal cancels it."""
        raise NotImplementedError

    def exit_code(self, process: asyncio.subprocess.Process) -> int:
        return max(0, process.returncode or 0)

    def report_ready(self) -> None:
        """Notify the service manager, the first time only."""
        if not self._is_ready:
            self._is_ready = True
            report_ready(self._reload_configuration)

    async def run(self) -> int:
        """Returns the exit code of the command."""
        handle_signals(self.over.set, self._force)
        while True:
            # Bytecode hides a second change within a second.
            environment = {**child_environment(), "PYTHONDONTWRITEBYTECODE": "1"}
            self._child = await self.start(self._arguments, environment)
            try:
                restarts = await self._watch(self._child.process)
                if not restarts:
                    report_stopping(self._stop_timeout_s)
            finally:
                if not await self._child.stop(self._stop_timeout_s):
                    complain(f"the node has not stopped within {self._stop_timeout_s:g} s, and is killed")
            if not restarts or self.over.is_set():
                return self.exit_code(self._child.process)

    async def _watch(self, process: asyncio.subprocess.Process) -> bool:
        restart = start_later(self.wait_for_restart(process), "wait for a restart")
        signal = start_later(self.over.wait(), "wait for a signal")
        try:
            await asyncio.wait((restart, signal), return_when=asyncio.FIRST_COMPLETED)
            return not self.over.is_set() and restart.result()
        finally:
            restart.cancel()
            signal.cancel()

    def _force(self, number: int) -> None:
        if self._child is not None:
            self._child.end_by(number)

    def _reload_configuration(self) -> None:
        if self._child is not None and self._child.process.returncode is None:
            send_reload_signal(self._child.process.pid)


class SourceSupervisor(Supervisor):
    """Restarts when a source file changes. After a failure, such as a syntax error, it waits for the next change."""

    def __init__(self, target: Path, arguments: Sequence[str], grace_s: float) -> None:
        super().__init__(arguments, grace_s)
        self._sources = Sources(target)

    async def start(self, arguments: Sequence[str], environment: dict[str, str]) -> ChildProcess:
        if not self._is_ready:
            self.report_ready()
            complain(f"restarting whenever a Python file in {self._sources.folders[-1]} changes")
        self._sources.changed()  # this process reads what was saved meanwhile
        safe_path = () if {"", str(Path.cwd())} & {*sys.path} else ("-P",)  # the child imports what this process would
        return await ChildProcess.start(sys.executable, *safe_path, *arguments, env=environment)

    async def wait_for_restart(self, process: asyncio.subprocess.Process) -> bool:
        has_failed = False
        while True:
            await asyncio.sleep(POLL_S)
            if process.returncode in (0, SecretChanged.exit_code):
                return False
            if changed := self._sources.changed():
                more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
                complain(f"{relative(changed[0])}{more} changed; restarting")
                return True
            if process.returncode is not None and not has_failed:
                has_failed = True
                complain(f"the node ended with exit code {process.returncode}", "it starts again when a file changes")
