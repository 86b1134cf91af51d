"""The SQLite database behind a document's query indexes. It has a ``MirrorTable`` for each, and two shared tables.

    unfit    the ids of the records that do not fit their model
    notes    what is needed to continue after a restart, each after its checksum

All changes are one transaction until ``commit``. The methods raise ``Failure``.
"""

from __future__ import annotations

import marshal
import sqlite3
import zlib
from collections.abc import Callable, Mapping
from typing import Any

Failure = sqlite3.Error
CAN_ADD_IN_PLACE = sqlite3.sqlite_version_info >= (3, 25)  # adding cells to rows needs UPSERT and RENAME COLUMN
SHRINKING = "PRAGMA auto_vacuum = FULL"  # a commit returns the space of deleted rows. It must precede the first write
BACKLOG_BYTES_MAX = 4 << 20  # size of writes that a copy in memory repeats; beyond that, a new copy is quicker

Rows = list[Any]  # the parameters for each run of a statement

UNFIT = '"mirror:unfit"'
NOTES = '"mirror:notes"'
_SCHEMA = (
    f"CREATE TABLE IF NOT EXISTS {NOTES} (name, part, value, PRIMARY KEY (name, part))",
    f"CREATE TABLE IF NOT EXISTS {UNFIT} (name, id, length, PRIMARY KEY (name, id)) WITHOUT ROWID",
    f'CREATE INDEX IF NOT EXISTS "mirror:unfit:position" ON {UNFIT} (name, length, id)',
)


class Connection(sqlite3.Connection):
    """A connection that closes when it is collected, since a document has no ``close``."""

    def __init__(self, path: str = ":memory:", **options: Any) -> None:
        super().__init__(path, isolation_level=None, check_same_thread=False, **options)

    def __del__(self) -> None:
        try:
            self.close()
        except sqlite3.ProgrammingError:  # it could not be opened
            return


class Snapshot:
    """A connection that sees the database as it was at one moment, after ``catch_up``. One thread at a time uses it."""

    def __init__(self, connection: Connection, version: object) -> None:
        self.connection = connection
        self.version = version
        self.views: dict[str, str] = {}  # the definitions of its temporary views, by name
        self.backlog: list[bytes] = []  # the writes that a copy in memory lacks

    def catch_up(self) -> None:
        for packed in self.backlog:
            _run(self.connection, *marshal.loads(packed))
        self.backlog = []


class _Copies:
    """Snapshots of a database in memory, of which SQLite keeps only one version.

    A copy takes time in proportion to the database. So the latest one is used again, and repeats the writes since.
    """

    def __init__(self) -> None:
        self._latest: Snapshot | None = None
        self._is_free = False
        self._backlog: list[bytes] = []
        self._backlog_bytes = 0

    def note(self, statement: str, rows: Rows | None) -> None:
        if self._latest is not None:
            self._backlog.append(marshal.dumps((statement, rows)))
            self._backlog_bytes += len(self._backlog[-1])
            if self._backlog_bytes > BACKLOG_BYTES_MAX:
                self.follow(None)

    def take(self, original: Connection, version: object) -> Snapshot:
        snapshot = self._latest if self._is_free else None
        if snapshot is None:
            snapshot = Snapshot(Connection(cached_statements=0), version)
            original.backup(snapshot.connection)
        else:
            snapshot.version = version
            snapshot.backlog = self._backlog
        self.follow(snapshot)
        return snapshot

    def give_back(self, snapshot: Snapshot) -> bool:
        """Keep the latest copy. Returns False for any other."""
        self._is_free |= snapshot is self._latest
        return snapshot is self._latest

    def follow(self, snapshot: Snapshot | None) -> None:
        """Collect the writes from now on for ``snapshot``, which is in use."""
        self._latest = snapshot
        self._is_free = False
        self._backlog = []
        self._backlog_bytes = 0


class MirrorDatabase:
    """Wraps the connection. ``connect_again`` opens another in the mode "ro" or "rw", and is None in memory."""

    def __init__(self, connection: Connection, connect_again: Callable[[str], Connection] | None = None) -> None:
        self.connection = connection
        self.connect_again = connect_again
        self.execute = connection.execute
        self.unsynced_commits = 0
        self._version = object()  # is replaced by each write
        self._spare: list[Snapshot] = []  # unused copies of the current version
        self._copies = _Copies()
        self.execute(SHRINKING)
        for statement in _SCHEMA:
            self.execute(statement)

    def write(self, statement: str, rows: Rows | None = None) -> None:
        """Run a statement that changes the database: once, or for each of ``rows``."""
        if rows is not None and not rows:
            return
        if not self.connection.in_transaction:
            self._version = object()
            self.drop_snapshots()
            self.execute("BEGIN")
        _run(self.connection, statement, rows)
        self._copies.note(statement, rows)

    def commit(self) -> None:
        if self.connection.in_transaction:
            self.execute("COMMIT")
            self.unsynced_commits += 1

    def close(self) -> None:
        self._version = object()
        self.drop_snapshots()
        self._copies.follow(None)
        self.connection.close()

    # -- notes ---------------------------------------------------------------------------------------------------------

    def notes(self, name: str) -> dict[str, bytes]:
        """Return the notes of the table ``name``, by part."""
        select = f"SELECT part, ifnull(CAST(value AS BLOB), x'') FROM {NOTES} WHERE name = ?"
        notes = {}
        for part, stored in self.execute(select, (name,)).fetchall():
            if stored != _with_checksum(stored[4:]):
                raise sqlite3.DatabaseError(f"the index metadata {part!r} is damaged")
            notes[part] = stored[4:]
        return notes

    def put_notes(self, name: str, notes: Mapping[str, bytes]) -> None:
        rows = [(name, part, _with_checksum(value)) for part, value in notes.items()]
        self.write(f"INSERT OR REPLACE INTO {NOTES} VALUES (?, ?, ?)", rows)

    def names(self, prefix: str = "") -> list[str]:
        """The tables with notes whose names begin with ``prefix``, the most recently written one first."""
        select = f"SELECT name FROM {NOTES} WHERE name >= ? AND name < ? GROUP BY name ORDER BY max(rowid) DESC"
        return [name for (name,) in self.execute(select, (prefix, prefix + "~"))]

    def drop(self, name: str) -> None:
        self.write(f"DROP TABLE IF EXISTS {quoted(name)}")
        for shared in (NOTES, UNFIT):
            self.write(f"DELETE FROM {shared} WHERE name = ?", [(name,)])

    def copy(self, source: str, name: str) -> None:
        """Make a copy of the table ``source``, without its notes. SQLite copies equal indexes without sorting."""
        self.drop(name)
        select = "SELECT sql FROM sqlite_master WHERE tbl_name = ? ORDER BY rowid"
        for (statement,) in self.execute(select, (source,)).fetchall():
            self.write(statement.replace(source, name))  # the names of its indexes begin with its own
        self.write(f"INSERT INTO {quoted(name)} SELECT * FROM {quoted(source)}")
        self.write(f"INSERT INTO {UNFIT} SELECT ?, id, length FROM {UNFIT} WHERE name = ?", [(name, source)])

    def rename_columns(self, name: str, renamed: Mapping[str, str]) -> None:
        """Give columns of the table ``name`` other names, which they may take from each other."""
        self._copies.follow(None)  # SQLite would also rewrite the views that a copy in memory has
        for column in renamed:
            self.write(f"ALTER TABLE {quoted(name)} RENAME COLUMN {column} TO former_{column}")
        for column, new in renamed.items():
            self.write(f"ALTER TABLE {quoted(name)} RENAME COLUMN former_{column} TO {new}")

    # -- snapshots -----------------------------------------------------------------------------------------------------

    def snapshot(self) -> Snapshot:
        """Return the committed state. Its reader and the users of this connection never wait for each other."""
        if self._spare:
            return self._spare.pop()
        if self.connect_again is None:
            return self._copies.take(self.connection, self._version)
        reader = self.connect_again("ro")
        reader.execute("BEGIN")
        reader.execute("PRAGMA schema_version").fetchall()  # the first read decides what a transaction sees
        return Snapshot(reader, self._version)

    def give_back(self, snapshot: Snapshot) -> None:
        """Keep a snapshot for the next statement, if that can use it."""
        if self._copies.give_back(snapshot):
            return
        if snapshot.version is self._version:
            self._spare.append(snapshot)
        else:
            snapshot.connection.close()

    def drop_snapshots(self) -> None:
        while self._spare:
            self._spare.pop().connection.close()


def _run(connection: Connection, statement: str, rows: Rows | None) -> None:
    if rows is None:
        connection.execute(statement)
    else:
        connection.executemany(statement, rows)


def quoted(name: str) -> str:
    """Return ``name`` as an identifier in SQL."""
    return '"' + name.replace('"', '""') + '"'


def _with_checksum(value: bytes) -> bytes:
    return zlib.crc32(value).to_bytes(4) + value
