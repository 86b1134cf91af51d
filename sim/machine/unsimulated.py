"""Warns about I/O that works in a world but bypasses the simulation: real files, and drivers written in C."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import ModuleType

from gossamer.sim.base.place import is_of_library

FILES = "files"
_DRIVERS = ("psycopg", "psycopg2", "MySQLdb", "pyodbc", "duckdb")
_SYSTEM_FILES = ("/dev/", "/etc/", "/proc/", "/sys/", "/usr/share/", "/usr/lib/")


def drivers() -> Iterator[ModuleType]:
    """Yield the imported drivers that do their I/O in C. All have a function ``connect``."""
    return (sys.modules[name] for name in _DRIVERS if hasattr(sys.modules.get(name), "connect"))


def is_data(path: str) -> bool:
    """Whether a file is the app's own. Code and the files of the system are not."""
    return not (is_of_library(path) or path.startswith(_SYSTEM_FILES) or path.endswith(".py") or "__pycache__" in path)


def describe(what: str, machine: str, path: str) -> str:
    """Return the warning for a machine's first use of real files, or of a driver."""
    if what == FILES:
        return f"not simulated: files, first {path} by {machine}. Machines share them, and flushed data is never lost"
    return f"not simulated: {what}, first used by {machine}. It reads the real clock, and no fault reaches it"


def describe_write(machine: str, path: str) -> str:
    """Return the warning for the first write to a real file."""
    return (
        f"not simulated: files, a write to {path} by {machine}. All machines and runs share that file, and it loses no "
        "flushed data. Each host has its own files below the working directory"
    )
