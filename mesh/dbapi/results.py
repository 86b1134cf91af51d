"""The result of one statement. A large one is read as the program asks for it."""

import sqlite3
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from gossamer.mesh.dbapi.client_file import ClientFile, replaced_error

ROWS_TOGETHER = 256


class Result:
    """``rows`` has those that were read from SQLite, and not yet by the program.

    A result that is half read keeps SQLite's snapshot, so later statements of its connection would miss commits.
    Therefore the next one first reads the rest, unless the program has dropped the result.
    """

    __slots__ = (
        "__weakref__",
        "_cursor",
        "_error",
        "_file",
        "_text_factory",
        "description",
        "lastrowid",
        "rowcount",
        "rows",
    )

    def __init__(self) -> None:
        self.description: Any = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self.rows: deque[Any] = deque()
        self._cursor: sqlite3.Cursor | None = None  # while it has further rows
        self._error: Exception | None = None  # raised after the rows

    def begin(self, file: ClientFile, cursor: sqlite3.Cursor, *, is_whole: bool) -> None:
        """Read the first rows of a statement that has just run, or all. The caller holds the lock of ``file``."""
        self.description = cursor.description
        if self.description is not None:
            rows = cursor.fetchall() if is_whole else cursor.fetchmany(ROWS_TOGETHER)
            self.rows.extend(rows)
            if not is_whole and len(rows) == ROWS_TOGETHER:
                self._cursor = cursor
                self._file = file
                self._text_factory = cursor.connection.text_factory
                file.before_close = _weak_call(self._read_rest)
        self.rowcount = cursor.rowcount
        self.lastrowid = cursor.lastrowid

    def fill(self, count: int | None) -> None:
        """Read until ``rows`` has that many, or all. Raises an error of SQLite once the rows before it are too few."""
        if self._cursor is not None and (count is None or count > len(self.rows)):
            with self._file.lock:
                self._read(None if count is None else max(ROWS_TOGETHER, count - len(self.rows)))
        if self._error is not None and (count is None or count > len(self.rows)):
            error, self._error = self._error, None
            self.rows.clear()
            raise error

    def close(self) -> None:
        self.rows.clear()
        self._cursor = None

    def _read_rest(self) -> None:
        self._read(None)

    def _read(self, count: int | None) -> None:
        cursor, self._cursor = self._cursor, None
        if cursor is None:
            return
        connection = cursor.connection
        connection.text_factory = self._text_factory
        self._error = sqlite3.OperationalError("interrupted")  # stays after Ctrl-C, which loses the rows of this call
        try:
            rows = cursor.fetchall() if count is None else cursor.fetchmany(count)
            if not self._file.is_intact():
                raise replaced_error()
        except Exception as error:  # noqa: BLE001 - its own cursor raises it, and not the connection's next statement
            self._error = error
            return
        finally:
            connection.text_factory = str
        self._error = None
        self.rows.extend(rows)
        if len(rows) == count:
            self._cursor = cursor


def _weak_call(method: Callable[[], None]) -> Callable[[], None]:
    reference = weakref.WeakMethod(method)

    def call() -> None:
        if (alive := reference()) is not None:
            alive()

    return call
