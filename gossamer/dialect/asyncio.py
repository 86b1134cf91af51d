"""The dialect for ``gossamer+async:///DIRECTORY``.

Each connection works in a thread of its own. In a shared pool, those that wait for the turn could take all threads,
and leave none to its holder.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any

from sqlalchemy import URL, Engine, pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.engine import AdaptedConnection
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from gossamer import dbapi
from gossamer.dialect.blocking import Dialect


class ThreadedConnection(AdaptedConnection):
    """Its methods block the caller's greenlet, but not the event loop."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._thread = ThreadPoolExecutor(1, "gossamer-sql")
        self._connection: Any = self.run(dbapi.connect, *arguments, **{**options, "check_same_thread": False})

    def run[T](self, work: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        call = partial(copy_context().run, work, *arguments, **options)
        return await_only(asyncio.wrap_future(self._thread.submit(call)))

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._connection, name)
        return partial(self.run, found) if callable(found) else found

    @property
    def isolation_level(self) -> Any:
        return self._connection.isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self.run(setattr, self._connection, "isolation_level", level)

    def cursor(self, *, is_streamed: bool = False) -> ThreadedCursor:
        return ThreadedCursor(self, self._connection.cursor(), is_streamed)

    def execute(self, sql: str, parameters: Any = ()) -> ThreadedCursor:
        return self.cursor().execute(sql, parameters)

    def commit(self) -> None:
        if self._connection.in_transaction:
            self.run(self._connection.commit)

    def rollback(self) -> None:
        if self._connection.in_transaction:
            self.run(self._connection.rollback)

    def close(self) -> None:
        if not self._connection._is_closed:
            self.run(self._connection.close)
        self._thread.shutdown(wait=False)

    def terminate(self) -> None:
        """Close it after the call that was cancelled, without waiting."""
        try:
            self._thread.submit(self._connection.close)
        except RuntimeError:  # its thread has ended, as with the program
            self._connection.close()
        self._thread.shutdown(wait=False)


class ThreadedCursor:
    """Unless it ``is_streamed``, it reads all rows with the statement, since the program takes them without await."""

    def __init__(self, connection: ThreadedConnection, cursor: dbapi.Cursor, is_streamed: bool) -> None:
        self.connection = connection
        self._cursor = cursor
        self._is_streamed = is_streamed
        self._rows: deque[Any] = deque()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)

    def execute(self, sql: str, parameters: Any = ()) -> ThreadedCursor:
        def execute() -> list[Any]:
            self._cursor.execute(sql, parameters)
            return [] if self._is_streamed else self._cursor.fetchall()

        self._rows = deque(self.connection.run(execute))
        return self

    def executemany(self, sql: str, parameters: Any) -> ThreadedCursor:
        self.connection.run(self._cursor.executemany, sql, parameters)
        return self

    def fetchone(self) -> Any:
        return next(iter(self.fetchmany(1)), None)

    def fetchmany(self, size: int = 1) -> list[Any]:
        if self._is_streamed:
            return self.connection.run(self._cursor.fetchmany, size)
        return [self._rows.popleft() for _ in range(min(size, len(self._rows)))]

    def fetchall(self) -> list[Any]:
        return self.connection.run(self._cursor.fetchall) if self._is_streamed else self.fetchmany(len(self._rows))

    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this before it returns a result that was read whole. Closing needs no wait."""


class _ExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        return self._dbapi_connection.cursor(is_streamed=True)


class AsyncDialect(Dialect):
    driver = "async"
    supports_statement_cache = True
    is_async = True
    has_terminate = True
    supports_server_side_cursors = True
    execution_ctx_cls = _ExecutionContext

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool

    def _open(self, *arguments: Any, **options: Any) -> Any:
        return ThreadedConnection(*arguments, **options)

    def do_terminate(self, dbapi_connection: Any) -> None:
        dbapi_connection.terminate()

    @classmethod
    def on_disposed(cls, engine: Engine) -> None:
        if in_greenlet():
            await_only(asyncio.to_thread(Dialect.on_disposed, engine))
        else:
            Dialect.on_disposed(engine)
