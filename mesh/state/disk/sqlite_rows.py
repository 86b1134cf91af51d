"""How a record is stored in SQLite: one row of a table with two columns, and a checksum before its value."""

import hashlib
import sqlite3
from collections.abc import Iterator

CHECK_BYTES = 8  # the length of the checksum that precedes each stored value
SHRINKABLE = "PRAGMA auto_vacuum = INCREMENTAL"  # takes effect in a new file, or with the next VACUUM
OWN_PREFIX = "sqlite_"  # prefix of the tables that SQLite itself creates
# One bit in the header of a row changes the type of a column. Without the cast, reading it would fail.
KEY = "ifnull(CAST(key AS BLOB), x'')"
VALUE = "ifnull(CAST(value AS BLOB), x'')"


def checksum(table: str, key: bytes, value: bytes) -> bytes:
    """Return the checksum of a record. It covers the table and the key, so a misplaced value fails it too."""
    digest = hashlib.blake2b(digest_size=CHECK_BYTES)
    digest.update(len(key).to_bytes(4, "big") + table.encode() + b"\0" + key)
    digest.update(value)
    return digest.digest()


def is_intact(table: str, key: bytes, stored: bytes) -> bool:
    return stored[:CHECK_BYTES] == checksum(table, key, stored[CHECK_BYTES:])


def create_table(connection: sqlite3.Connection, table: str) -> None:
    if not table.isidentifier():
        raise ValueError(f"table name must be an identifier, got {table!r}")
    connection.execute(f"CREATE TABLE IF NOT EXISTS {definition_of(table)}")


def definition_of(table: str) -> str:
    return f'"{table}" (key BLOB NOT NULL PRIMARY KEY, value BLOB NOT NULL)'


def tables_in(connection: sqlite3.Connection) -> list[str]:
    names = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
    return [name for (name,) in names if not name.startswith(OWN_PREFIX)]


class IntactRows:
    """``Records`` on a connection, for a file that must stay as it is. Raises ``sqlite3.Error``."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._tables = tables_in(connection)

    def get(self, table: str, key: bytes) -> bytes | None:
        return next((value for _, value in self.scan(table, key, key + b"\0")), None)

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        if table not in self._tables:
            return
        where, bounds = ("key >= ?", [first]) if after is None else ("key >= ? AND key < ?", [first, after])
        query = f'SELECT {KEY}, {VALUE} FROM "{table}" WHERE {where} ORDER BY "{table}".key'
        for key, stored in self._connection.execute(query, bounds):
            if is_intact(table, key, stored):
                yield key, stored[CHECK_BYTES:]


def all_rows(connection: sqlite3.Connection) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the table, the key and the stored value of each record."""
    for table in tables_in(connection):
        for key, stored in connection.execute(f'SELECT {KEY}, {VALUE} FROM "{table}"'):
            yield table, key, stored
