"""An archive in a SQLite file: ``sqlite:///relative.db`` or ``sqlite:////absolute.db``."""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.worker import Worker
from gossamer.mesh.integrations.archive.drivers import checked_prefix
from gossamer.mesh.integrations.archive.errors import RowRefused
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind
from gossamer.mesh.integrations.archive.sql import Statements, parameters
from gossamer.mesh.integrations.archive.sqlite_file import connect, has_table, transaction
from gossamer.transport.runtime.process_forks import keep

PRUNE_ROWS = 5000  # rows deleted in one transaction, for which other writers wait


def path_of(url: Url) -> Path:
    """The file of that URL. Raises ``InvalidUrl``."""
    if url.hosts or url.path in ("", ":memory:") or "\0" in url.path:
        raise url.invalid("names no file", "Write sqlite:///RELATIVE/PATH or sqlite:////ABSOLUTE/PATH")
    return Path(url.path).expanduser().absolute()


class SqliteArchive:
    """The SQLite driver. Several processes on one machine may write to the same file."""

    _db: sqlite3.Connection | None = None
    _inode = 0

    def __init__(self, url: Url) -> None:
        self._path, self._worker = path_of(url), Worker("archive")
        self._sql = Statements(
            prefix=checked_prefix(url),
            mark="?",
            text="TEXT",
            json="TEXT",
            blob="BLOB",
            time="TEXT AS (strftime('%Y-%m-%d %H:%M:%f', at_ms / 1000.0, 'unixepoch'))",
            create_view="CREATE VIEW IF NOT EXISTS",
        )
        keep(self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._worker.close(lambda: None if self._db is None else self._db.close())

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        await self._worker.run(self._put, rows)

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        return await self._worker.run(self._find, query)

    async def prune(self, kind: Kind, before_ms: int) -> None:
        while await self._worker.run(self._prune, kind, before_ms) == PRUNE_ROWS:
            pass

    def _connected(self) -> sqlite3.Connection:
        if self._db is None:
            try:
                self._db = connect(self._path)
                self._inode = self._path.stat().st_ino
            except (OSError, sqlite3.Error) as failed:
                remedy = "Check that its folder exists, that you may write there, and that it is a SQLite file"
                raise AdapterError(f"{self._path} cannot be opened: {failed}", remedy) from None
        self._check_file(self._db)
        return self._db

    def _check_file(self, db: sqlite3.Connection) -> None:
        """Raise an error, and so force a reconnect, if the file was unlinked. SQLite would continue to write to it."""
        with suppress(FileNotFoundError):
            if self._path.stat().st_ino == self._inode:
                return
        with suppress(sqlite3.Error):  # a file that was moved lacks the rows in its log
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if not self._path.exists():  # a new file must not share these with processes that have the old one open
            for suffix in ("-wal", "-shm"):
                Path(f"{self._path}{suffix}").unlink(missing_ok=True)
        raise AdapterError(f"{self._path} was removed or replaced", "Further rows go to a new file of that name")

    def _put(self, rows: Sequence[ArchiveRow]) -> None:
        db, kind, values = self._connected(), rows[0].kind, [*map(parameters, rows)]
        try:
            with transaction(db):
                for statement in () if has_table(db, self._sql.table(kind)) else self._sql.create(kind):
                    db.execute(statement)
                db.executemany(self._sql.upsert(kind), values)
        except (sqlite3.DataError, sqlite3.IntegrityError, OverflowError) as refused:
            raise RowRefused(str(refused)) from None

    def _find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        if not has_table(db := self._connected(), self._sql.table(query.kind)):
            return []
        return [ArchiveRow.unpack(packed) for (packed,) in db.execute(*self._sql.select(query)).fetchall()]

    def _prune(self, kind: Kind, before_ms: int) -> int:
        if not has_table(db := self._connected(), self._sql.table(kind)):
            return 0
        return db.execute(self._sql.delete(kind, PRUNE_ROWS), (before_ms,)).rowcount
