"""``gossamer run --reload``: runs the command in a child process, and restarts it when a source file changes."""

from __future__ import annotations

import asyncio
import os
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from mesh.cli.input.modules import file_of, import_root
from mesh.cli.output.printer import complain
from mesh.cli.process.service import report_ready, report_stopping
from mesh.cli.process.stopping import handle_signals, stop_timeout_s
from mesh.transport.system.paths import relative
from mesh.transport.system.processes import ChildProcess
from mesh.transport.system.service_manager import child_environment, send_reload_signal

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


async def run(target: Path, arguments: Sequence[str], grace_s: float) -> int:
    """Run ``gossamer`` with ``arguments`` until it ends by itself or a signal arrives, and return its exit code.

    After a failure, such as a syntax error, it waits for the next change.
    """
    sources, over = Sources(target), asyncio.Event()
    safe_path = () if {"", str(Path.cwd())} & {*sys.path} else ("-P",)  # the child imports what this process would
    # Bytecode hides a second change within a second.
    environment = {**child_environment(), "PYTHONDONTWRITEBYTECODE": "1"}
    child: ChildProcess | None = None

    def force(number: int) -> None:
        if child is not None:
            child.end_by(number)

    def reload_child() -> None:
        if child is not None and child.process.returncode is None:
            send_reload_signal(child.process.pid)

    handle_signals(over.set, force)
    report_ready(reload_child)
    complain(f"restarting whenever a Python file in {sources.folders[-1]} changes")
    while not over.is_set():
        child = await ChildProcess.start(sys.executable, *safe_path, "-m", "mesh.cli", *arguments, env=environment)
        process = child.process
        try:
            changed = await _next_change(sources, process, over)
            if not changed:
                report_stopping(stop_timeout_s(grace_s))
            else:
                more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
                complain(f"{relative(changed[0])}{more} changed; restarting")
        finally:
            child.request_stop()
            try:
                await asyncio.wait_for(process.wait(), stop_timeout_s(grace_s))
            except TimeoutError:
                complain(f"the node has not stopped within {stop_timeout_s(grace_s):g} s, and is killed")
                child.kill()
                await process.wait()
        if not changed:
            break
        sources.changed()  # the next process reads what was saved meanwhile
    return max(0, child.process.returncode or 0) if child else 0


async def _next_change(sources: Sources, process: asyncio.subprocess.Process, over: asyncio.Event) -> list[str]:
    """Return the files that changed, or none if it is time to end."""
    has_failed = False
    while True:
        with suppress(TimeoutError):
            await asyncio.wait_for(over.wait(), POLL_S)
        if over.is_set() or process.returncode == 0:
            return []
        if changed := sources.changed():
            return changed
        if process.returncode is not None and not has_failed:
            has_failed = True
            complain(f"the node ended with exit code {process.returncode}", "it starts again when a file changes")
