"""What keeps working in a world although it is not simulated: files, and drivers that do their I/O in C."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Iterator
from types import ModuleType

from sim.base.place import is_of_library

FILES = "files"
_OPENERS = ("builtins.open", "io.open", "os.open")
_DRIVERS = (
    f"{sqlite3.__name__}.connect",
    "sqlite3.dbapi2.connect",
    "psycopg.connect",
    "psycopg2.connect",
    "MySQLdb.connect",
    "pyodbc.connect",
    "duckdb.connect",
)
_SYSTEM_FILES = ("/dev/", "/etc/", "/proc/", "/sys/", "/usr/share/", "/usr/lib/")


def entry_points() -> Iterator[tuple[ModuleType, str, str]]:
    """Yield the module and name of each such function that is imported, and what it gives access to."""
    for path in (*_OPENERS, *_DRIVERS):
        module, _, name = path.rpartition(".")
        if hasattr(sys.modules.get(module), name):
            yield sys.modules[module], name, FILES if path in _OPENERS else module.partition(".")[0]


def describe(what: str, machine: str, target: object) -> str | None:
    """Return the warning for a call whose first argument is ``target``. Code and system files need none."""
    if what != FILES:
        return f"not simulated: {what}, first used by {machine}. It reads the real clock, and no fault reaches it"
    if not isinstance(target, str | bytes | os.PathLike):
        return None
    path = os.fsdecode(target)
    if is_of_library(path) or path.startswith(_SYSTEM_FILES) or path.endswith(".py") or "__pycache__" in path:
        return None
    return f"not simulated: files, first {path} by {machine}. Machines share them, and flushed data is never lost"
