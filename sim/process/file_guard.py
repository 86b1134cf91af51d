"""Keeps compiled code from changing real files while time passes, and explains what it was refused.

Where the system allows no ``ReadOnlyView``, the files of the working directory are compared at the end instead.
"""

import errno
import os
import sqlite3
import stat
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from itertools import islice
from typing import Any

from gossamer.sim.loop.unhandled import parts_of
from gossamer.sim.machine.folder import is_below, status_of
from gossamer.sim.machine.read_only import ReadOnlyView, lifted
from gossamer.sim.process.file_calls import scheduler_for_files
from gossamer.sim.process.open_files_of_test import protect_open_files
from gossamer.sim.process.stand_ins import STAND_INS, Function

COMPARED_MAX = 200  # entries of one subfolder
NAMED_FILES_MAX = 5  # in one warning
_REMEDY = (
    "Give it host.path(name), or a path in the machine's tempfile.gettempdir(). To change a real file, name it in "
    "share=[Path({})]"
)


class FileGuard:
    """Guards the real files while the time of one world passes: use it as a context manager."""

    def __init__(self, shared: Sequence[str]) -> None:
        self._shared = shared  # with any machine; it grows when the test shares more
        self._view: ReadOnlyView | None = None
        self._shared_folders: list[int | None] | None = None  # their inodes when the view was built
        self._is_possible = sys.platform == "linux"
        self._has_begun = False
        self._project = os.path.realpath(".")
        self._versions: dict[str, int] | None = None  # of the project's files at the beginning, if there is no view

    def __enter__(self) -> None:
        protect_open_files(is_new_world=not self._has_begun)
        self._has_begun = True
        if self._is_possible:
            self._update_view()
        if self._view is not None:
            self._view.enter()
        elif self._versions is None:
            self._versions = _versions_in(self._project)

    def __exit__(self, *_: object) -> None:
        if self._view is not None:
            self._view.leave()

    @contextmanager
    def at_end(self) -> Iterator[None]:
        """Guard the ``finally`` blocks of a world that ends, with the view that it has."""
        if self._view is not None:
            self._view.enter()
        try:
            yield
        finally:
            self.__exit__()

    def _update_view(self) -> None:
        """Build the view anew if the test has shared more, or has created or replaced a shared folder."""
        folders = [*map(_inode_of_folder, self._shared)]
        if folders == self._shared_folders:
            return
        self._shared_folders = folders
        self.close()
        try:
            self._view = ReadOnlyView(self._shared)
        except OSError:
            self._is_possible = False

    def explain(self, error: BaseException) -> str | None:
        """Return advice if a refused write has led to ``error``. The kernel reports it only to the library."""
        refusal = os.strerror(errno.EROFS)
        for part in reversed(parts_of(error)) if self._view is not None else ():  # causes first
            is_refusal = isinstance(part, OSError) and part.errno == errno.EROFS
            if is_refusal or refusal in str(part):
                path = part.filename if isinstance(part, OSError) else None
                remedy = _REMEDY.format(repr(os.fsdecode(path)) if isinstance(path, str | bytes) else "…")
                return f"compiled code cannot change real files while time passes ({part}). {remedy}"
        return None

    def warning(self) -> str | None:
        """Name the files of the working directory that have changed while nothing guarded them."""
        if self._versions is None:
            return None
        differences = self._versions.items() ^ _versions_in(self._project).items()
        changed = sorted({path for path, _ in differences if not any(is_below(path, it) for it in self._shared)})
        if not changed:
            return None
        return (
            f"real files have changed during the run: {', '.join(changed[:NAMED_FILES_MAX])}. This system cannot keep "
            f"a compiled library of the app from writing them. {_REMEDY.format('…')}"
        )

    def close(self) -> None:
        if self._view is not None:
            self._view.close()
        self._view = None


def _inode_of_folder(path: str) -> int | None:
    status = status_of(path)
    return status.st_ino if status is not None and stat.S_ISDIR(status.st_mode) else None


def _versions_in(folder: str, is_subfolder: bool = False) -> dict[str, int]:
    """Return the modification time of each file in ``folder`` and its direct subfolders, and 0 for each folder.

    Tools keep their caches in the hidden ones. A large subfolder is left out, since each world compares it twice.
    """
    with suppress(OSError), os.scandir(folder) as found:
        entries = [*islice(found, COMPARED_MAX + 1 if is_subfolder else None)]
        if is_subfolder and len(entries) > COMPARED_MAX:
            return {}
        return {path: version for entry in entries for path, version in _versions_of(entry, is_subfolder).items()}
    return {}


def _versions_of(entry: os.DirEntry[str], is_in_subfolder: bool) -> dict[str, int]:
    if not entry.name.startswith((".", "__pycache__")):
        with suppress(OSError):
            if not entry.is_dir():
                return {entry.path: entry.stat().st_mtime_ns}
            return {entry.path: 0} | ({} if is_in_subfolder else _versions_in(entry.path, is_subfolder=True))
    return {}


def _real_for_test(original: Function) -> Function:
    """Keep the real files for the processes and the SQLite databases of the test and of the simulator."""

    @wraps(original)
    def call(*args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        scheduler = scheduler_for_files()
        if ReadOnlyView.entered is None or (scheduler is not None and scheduler.process is not None):
            return original(*args, **options)
        with lifted():
            return original(*args, **options)

    return call


_STATEMENTS = ("execute", "executemany", "executescript")
STAND_INS.append((subprocess.Popen, "__init__", _real_for_test))
STAND_INS += [(sqlite3.Cursor, name, _real_for_test) for name in _STATEMENTS]
STAND_INS += [
    (sqlite3.Connection, name, _real_for_test)
    for name in (*_STATEMENTS, "__init__", "__exit__", "commit", "rollback", "backup")
]
