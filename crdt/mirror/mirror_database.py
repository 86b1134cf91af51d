"""The SQLite database behind a document's query indexes. It has a ``MirrorTable`` for each, and their notes.

A note is what a later process needs to continue with the rows, after its checksum. One is the catalog for readers.

All changes are one transaction until ``commit``. The methods raise ``Failure``.
"""

import marshal
import sqlite3
import zlib
from collections.abc import Callable, Mapping
from typing import Any

Failure = sqlite3.Error
FORMAT = 7  # of the file. Raise it when its tables change, or the rules by which cells follow from records
PARAMETERS_MAX = 999  # SQLite's limit per statement before 3.32
# These must precede the first write. A commit returns the space of deleted rows. A record of 1 kB makes a row of 2 kB,
# which would have a page of 4 kB to itself.
FILE_OPTIONS = "PRAGMA page_size = 8192; PRAGMA auto_vacuum = FULL"
BACKLOG_BYTES_MAX = 4 << 20  # size of writes that a copy in memory repeats; beyond that, a new copy is quicker

Rows = list[Any]  # the parameters for each run of a statement

NOTES = 'main."mirror:notes"'
CATALOG = "catalog"  # the name and the part of that note


class Connection(sqlite3.Connection):
    """A connection that closes when it is collected, since a document has no ``close``."""

    def __init__(self, path: str = ":memory:", **options: Any) -> None:
        super().__init__(path, isolation_level=None, check_same_thread=False, **options)
        self.views: dict[str, str] = {}  # the definitions of its temporary views, by name
        self.is_open = True
        self.has_functions = False  # those of statements

    def close(self) -> None:
        super().close()
        self.is_open = False

    def __del__(self) -> None:
        try:
            self.close()
        except sqlite3.ProgrammingError:  # it could not be opened
            return


class Snapshot:
    """A connection that sees the database as it was at one moment, after ``catch_up``. One thread at a time uses it."""

    def __init__(self, connection: Connection, version: object, writer: Connection | None = None) -> None:
        self.connection = connection
        self.writer = writer  # of the same file; None for a copy in memory
        self.version = version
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

    failures = (Failure, UnicodeDecodeError)  # the message of SQLite may quote damaged text

    def __init__(self, connection: Connection, connect_again: Callable[[str], Connection] | None = None) -> None:
        self.connection = connection
        self.connect_again = connect_again
        self.execute = connection.execute
        self.unsynced_commits = 0
        self._version = object()  # is replaced by each write
        self._spare: list[Snapshot] = []  # unused copies of the current version
        self._copies = _Copies()
        connection.executescript(FILE_OPTIONS)
        if not self.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall():
            self.execute(f"PRAGMA user_version = {FORMAT}")
            self.execute(f"CREATE TABLE {NOTES} (name, part, value, PRIMARY KEY (name, part))")
        elif self.execute("PRAGMA user_version").fetchall() != [(FORMAT,)]:
            raise sqlite3.DatabaseError("another release has written this file")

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
        return read_notes(self.connection, name)

    def put_notes(self, name: str, notes: Mapping[str, bytes]) -> None:
        rows = [(name, part, _with_checksum(value)) for part, value in notes.items()]
        self.write(f"INSERT OR REPLACE INTO {NOTES} VALUES (?, ?, ?)", rows)

    def names(self) -> list[str]:
        """The names of the ``MirrorTable``s."""
        select = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND name GLOB 'mirror:*:log'"
        return [name.removesuffix(":log") for (name,) in self.execute(select).fetchall()]

    def drop(self, name: str) -> None:
        for suffix in ("", ":marks", ":log"):
            self.write(f"DROP TABLE IF EXISTS main.{quoted(name + suffix)}")
        self.write(f"DELETE FROM {NOTES} WHERE name = ?", [(name,)])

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
        return Snapshot(reader, self._version, self.connection)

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


def placeholders(count: int) -> str:
    return ", ".join("?" * count)


def read_notes(connection: Connection, name: str) -> dict[str, bytes]:
    select = f"SELECT part, ifnull(CAST(value AS BLOB), x'') FROM {NOTES} WHERE name = ?"
    notes = {}
    for part, stored in connection.execute(select, (name,)).fetchall():
        if stored != _with_checksum(stored[4:]):
            raise sqlite3.DatabaseError(f"the index metadata {part!r} is damaged")
        notes[part] = stored[4:]
    return notes


def _with_checksum(value: bytes) -> bytes:
    return zlib.crc32(value).to_bytes(4) + value
