"""``Cursor``: the cursors of a connection."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Self

from gossamer.mesh.dbapi.results import Result
from gossamer.mesh.dbapi.scripts import run_script
from gossamer.mesh.dbapi.session import Call

if TYPE_CHECKING:
    from gossamer.mesh.dbapi.connection import Connection

_NO_RESULT = Result()


class Cursor:
    """It has the methods and attributes of a ``sqlite3.Cursor``."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory
        self.arraysize = 1
        self.lastrowid: int | None = None
        self._result = _NO_RESULT
        self._is_closed = False

    @property
    def description(self) -> Any:
        return self._result.description

    @property
    def rowcount(self) -> int:
        return self._result.rowcount

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._execute(sql, parameters, False)
        if self._result.lastrowid is not None:
            self.lastrowid = self._result.lastrowid
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._execute(sql, parameters, True)
        return self

    def executescript(self, script: str, /) -> Self:
        connection = self._checked()
        self._result = _NO_RESULT
        if connection._autocommit not in (True, False):
            connection.commit()
        run_script(connection._session, script, "all" if connection._begins == "all" else "none")
        return self

    def _execute(self, sql: str, parameters: Any, is_many: bool) -> None:
        connection = self._checked()
        self._result = _NO_RESULT
        call = Call(parameters, is_many, self.row_factory, connection.text_factory)
        self._result = connection._session.execute(sql, call, connection._begins)

    def fetchone(self) -> Any:
        self._checked()
        rows = self._result.rows
        if not rows:
            self._result.fill(1)
        return rows.popleft() if rows else None

    def fetchmany(self, size: int | None = None) -> list[Any]:
        self._checked()
        size = self.arraysize if size is None else size
        self._result.fill(size)
        rows = self._result.rows
        return [rows.popleft() for _ in range(min(size, len(rows)))]

    def fetchall(self) -> list[Any]:
        self._checked()
        self._result.fill(None)
        rows = [*self._result.rows]
        self._result.rows.clear()
        return rows

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        rows = self._result.rows
        if not rows:
            self._checked()
            self._result.fill(1)
            if not rows:
                raise StopIteration
        return rows.popleft()

    def close(self) -> None:
        self._is_closed = True
        self._result.close()

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing, as in ``sqlite3``."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing, as in ``sqlite3``."""

    def _checked(self) -> Connection:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        self.connection._check()
        return self.connection
