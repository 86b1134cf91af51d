"""A connection's access to the file that its node publishes (``sql_publisher``). The node may replace that file."""

import mmap
import sqlite3
from collections.abc import Callable, Hashable
from typing import Any

from gossamer.crdt.declared.derived_schema import DECLARED_SQL, add_twin_function
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.crdt.mirror.sql_functions import add_functions
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.errors import code_of, with_code
from gossamer.mesh.dbapi.node_calls import Grant, NodeCalls
from gossamer.mesh.state.disk.index_files import QUICK_DELETES, inherited_identity, intact_identity
from gossamer.mesh.state.disk.mirror_token import EPOCH_BYTES, map_token
from gossamer.mesh.state.disk.reopened import Reopened

OPEN_TRIES_MAX = 8  # each fails only if the node has just replaced the file
DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)

# It takes the place of `sqlite_master`, and has the schema as the program has declared it.
MASTER = f'"{OWN_PREFIX}master"'
_CREATE_MASTER = f"""
    CREATE TEMP VIEW {MASTER} AS
    SELECT type, name, tbl_name, rootpage, ifnull(declared, sql) AS sql
    FROM main.sqlite_master LEFT JOIN {DECLARED_SQL} ON derived = sql
    WHERE name NOT GLOB '{OWN_PREFIX}*' AND tbl_name NOT GLOB '{OWN_PREFIX}*'
"""
TEMP_MASTER = f'"{OWN_PREFIX}temp master"'  # the same for `sqlite_temp_master`, where a program has nothing
_CREATE_TEMP_MASTER = f"CREATE TEMP VIEW {TEMP_MASTER} AS SELECT * FROM sqlite_temp_master WHERE 0"


class ClientFile(Reopened):
    """The caller holds ``lock``. ``options`` are those of ``sqlite3.connect``."""

    def __init__(self, calls: NodeCalls, options: dict[str, Any]) -> None:
        super().__init__(is_client=True)
        self.grant: Grant  # once it was opened
        self.settings: dict[Hashable, Callable[[Connection], object]] = {}  # they are made again for each new file
        self._calls = calls
        self._options = options
        self._identity: tuple[int, int] | None = None
        self._current: mmap.mmap
        self._readable: mmap.mmap
        self._unusable: tuple[int, int] | None = None  # to tell the node

    def readable(self) -> Connection:
        """Return a connection that sees all commits so far."""
        connection = self.connection
        if connection is None or not self.grant.session.is_open or self._readable[:EPOCH_BYTES] != self.grant.epoch:
            return self._ask(for_write=False)
        return connection

    def current(self) -> Connection:
        """Return a connection that sees all changes so far. The caller has the turn."""
        connection = self.connection
        if connection is None or not self.grant.session.is_open or self._current[:EPOCH_BYTES] != self.grant.epoch:
            return self._ask(for_write=True)
        return connection

    def is_intact(self) -> bool:
        """Whether all that was read so far is valid. An erasure empties the file, and SQLite then reads zeros."""
        return (
            self._readable[:EPOCH_BYTES] == self.grant.epoch or intact_identity(self.grant.files.sql) == self._identity
        )

    def give_up_after(self, error: sqlite3.Error) -> bool:
        """Close the file if it is the cause of ``error``. Returns whether it was."""
        if self.is_intact():
            if code_of(error) not in DAMAGE:
                return False
            self._unusable = self._identity
        self.close()
        return True

    def _ask(self, *, for_write: bool) -> Connection:
        for _ in range(OPEN_TRIES_MAX):
            grant = self._calls.share(for_write=for_write, unusable=self._unusable)
            self._unusable = None
            if self.connection is not None and grant.epoch == self.grant.epoch:
                self.grant = grant
                return self.connection
            self.close()
            self._unusable = inherited_identity(grant.files.sql)
            if self._unusable is None and (connection := self._open(grant)) is not None:
                return connection
        raise replaced_error()

    def _open(self, grant: Grant) -> Connection | None:
        """Returns None if the file is no longer that of ``grant``, or is damaged."""
        files = grant.files
        self.grant = grant
        self._identity = intact_identity(files.sql)
        try:
            self._current = map_token(files.sql_current)
            self._readable = map_token(files.sql_readable)
        except OSError, ValueError:
            return None
        try:
            connection = self.connection = files.connect_sql(timeout=self._calls.timeout_s, **self._options)
            add_functions(connection)
            add_twin_function(connection)
            # Without this, the rows that REPLACE deletes would fire no trigger.
            connection.execute("PRAGMA recursive_triggers = ON")
            connection.execute(QUICK_DELETES)
            clear_temporary(connection)
            for setting in self.settings.values():
                setting(connection)
        except sqlite3.Error as error:
            if self.give_up_after(error):
                return None
            self.close()
            raise
        except BaseException:
            self.close()
            raise
        if self._identity is None or intact_identity(files.sql) != self._identity:
            self.close()
        return self.connection


def clear_temporary(connection: Connection) -> None:
    """Drop all temporary tables and triggers, which a change of this pragma does.

    No statement could drop a trigger whose table another connection has dropped.
    """
    connection.execute("PRAGMA temp_store = FILE")
    connection.execute("PRAGMA temp_store = MEMORY")
    connection.execute(_CREATE_MASTER)
    connection.execute(_CREATE_TEMP_MASTER)


def replaced_error() -> sqlite3.OperationalError:
    text = "the node has replaced its SQL file meanwhile, as after damage or an erasure. Nothing was written: try again"
    return with_code(sqlite3.OperationalError(text), "SQLITE_IOERR")
