"""Warns about I/O that works in a world but bypasses the simulation: drivers written in C."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import ModuleType

_DRIVERS = ("psycopg", "psycopg2", "MySQLdb", "pyodbc", "duckdb")


def drivers() -> Iterator[ModuleType]:
    """Yield the imported drivers that do their I/O in C. All have a function ``connect``."""
    return (sys.modules[name] for name in _DRIVERS if hasattr(sys.modules.get(name), "connect"))


def describe(driver: str, machine: str) -> str:
    """Return the warning for the first use of a driver."""
    return f"not simulated: {driver}, first used by {machine}. It reads the real clock, and no fault reaches it"
