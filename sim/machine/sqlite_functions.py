"""Replaces SQLite's date, time and random functions with ones that use the simulated clock and the seed."""

import os
import sqlite3
import time
from functools import cache, partial
from typing import Any

# For each function, the position of the argument that may be "now".
_TIME_ARGUMENT = {"date": 0, "time": 0, "datetime": 0, "julianday": 0, "unixepoch": 0, "strftime": 1}
_KEYWORDS = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_initialize = sqlite3.Connection.__init__  # the real one, which a world replaces


def simulate_functions(connection: sqlite3.Connection) -> None:
    """Give a connection the clock and the random numbers of the process that uses it."""
    for name in _TIME_ARGUMENT:
        # Marked as deterministic like SQLite's own, so that they may be used in an index.
        connection.create_function(name, -1, partial(_with_simulated_time, name), deterministic=True)
    for keyword, name in _KEYWORDS.items():
        connection.create_function(keyword, 0, partial(_with_simulated_time, name))
    connection.create_function("random", 0, lambda: int.from_bytes(os.urandom(8), signed=True))
    connection.create_function("randomblob", 1, lambda size: os.urandom(max(1, int(size or 0))))


@cache
def _calculator() -> sqlite3.Connection:
    """A connection that still has SQLite's own functions."""
    connection = sqlite3.Connection.__new__(sqlite3.Connection)
    _initialize(connection, ":memory:", check_same_thread=False)
    return connection


def _with_simulated_time(name: str, *given: Any) -> Any:
    """Evaluate SQLite's own function ``name``, with the machine's time in place of "now"."""
    arguments = [*given]
    position = _TIME_ARGUMENT[name]
    value = str(arguments[position]).lower() if position < len(arguments) else "now"
    if value in ("now", "subsec", "subsecond"):
        now = time.time()
        text = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(now)) + f".{int(now % 1 * 1000):03}"
        arguments[position : position + 1] = [text] if value == "now" else [text, value]
    return _calculator().execute(f"SELECT {name}({', '.join('?' * len(arguments))})", arguments).fetchone()[0]
