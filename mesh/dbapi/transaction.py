"""The write transactions of one connection. Each holds the turn of its space, and SQLite's write lock."""

import os
import sqlite3
import time
from collections.abc import Iterator
from functools import partial
from itertools import repeat
from operator import attrgetter
from typing import Any, NamedTuple

from msgspec.structs import replace

from gossamer.crdt.declared.ddl import IndexDefinition, definition_in
from gossamer.crdt.declared.derived_schema import IS_TWIN, STATE
from gossamer.crdt.declared.generated_keys import keys_after
from gossamer.crdt.declared.layout import layout_of
from gossamer.crdt.declared.syntax import parse
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.mesh.dbapi import inserts
from gossamer.mesh.dbapi.capture import START, Capture
from gossamer.mesh.dbapi.client_file import OPEN_TRIES_MAX, ClientFile, replaced_error
from gossamer.mesh.dbapi.loose_references import LooseReferences
from gossamer.mesh.dbapi.migrations import Migrations
from gossamer.mesh.dbapi.node_calls import NodeCalls
from gossamer.mesh.dbapi.schema_changes import change_schema, find
from gossamer.mesh.dbapi.statements import STATEMENTS_CACHED, Statement
from gossamer.transport.bounded_dict import BoundedDict


class _NewKeys:
    """``take`` returns the next of ``keys``.

    It runs no Python code, in which SQLite would turn Ctrl-C into an error of its own. SQLite keeps it alive unseen by
    the collector, so it must not refer to its connection.
    """

    def __init__(self) -> None:
        self.keys: Iterator[int] = iter(())
        present_keys = map(attrgetter("keys"), repeat(self))
        self.take = partial(next, map(next, present_keys))


class _Write(NamedTuple):
    """The ``text`` to run for a statement, and the tables whose rows it changes or copies."""

    text: str
    sources: list[str]


class Transaction:
    """It ``is_open`` from ``begin`` until ``commit`` or ``rollback``. The caller holds the lock of ``file``."""

    def __init__(self, file: ClientFile, calls: NodeCalls) -> None:
        self.is_open = False
        self.savepoints: list[str] = []  # those of the program
        self.migrations = Migrations()
        self._file = file
        self._calls = calls
        self._process = 0  # that has opened it
        self._capture: Capture | None = None
        self._references: LooseReferences  # with ``_capture``
        self._new_keys = _NewKeys()
        self._has_schema_changes = False
        self._has_writes = False
        self._sources: set[str] = set()  # of its writes
        self._rewritten: BoundedDict[str, _Write] = BoundedDict(STATEMENTS_CACHED)  # for the present schema

    @property
    def connection(self) -> Connection:
        """While it is open."""
        if self._process != os.getpid():
            raise sqlite3.ProgrammingError("this transaction began before fork(), so the child must roll it back")
        connection = self._file.connection
        if connection is None:
            self.rollback()
            raise replaced_error()
        if not connection.in_transaction:  # a write would be committed to the file
            self.rollback()
            raise sqlite3.OperationalError("the transaction has ended, since its commit or rollback was interrupted")
        return connection

    def begin(self) -> None:
        try:
            self._process = os.getpid()
            self._calls.take_turn()
            for _ in range(OPEN_TRIES_MAX):
                if self._try_lock():
                    self.is_open = True
                    return
            raise replaced_error()
        except BaseException:
            self.rollback()
            raise

    def _try_lock(self) -> bool:
        """Returns False if the node has changed the schema, or replaced the file, just before."""
        connection = self._file.current()
        try:
            capture = self._capture
            if capture is None or capture.connection is not connection:
                self._capture = None
                capture = Capture(connection)
                self._references = LooseReferences(connection)
                connection.create_function(inserts.NEW_KEY, 0, self._new_keys.take)
                self._rewritten.clear()
                self._capture = capture
            connection.execute("BEGIN IMMEDIATE")
            ((tick, site),) = connection.execute(f"SELECT tick, site FROM {STATE}").fetchall()
            ((schema_version,),) = connection.execute("PRAGMA schema_version").fetchall()
        except sqlite3.Error as error:
            if self._file.give_up_after(error):
                return False
            raise
        if schema_version != capture.schema_version or not self._file.is_intact():
            connection.rollback()
            self._capture = None
            return False
        connection.execute(f"SAVEPOINT {START}")
        self._new_keys.keys = keys_after(tick, site, time.time())
        return True

    def commit(self) -> None:
        """It has ended afterwards, also after an error."""
        connection = self.connection
        assert self._capture is not None
        try:
            try:
                changeset = self._capture.changeset(has_schema_changes=self._has_schema_changes)
            except sqlite3.Error as error:
                if self._file.give_up_after(error):
                    raise replaced_error() from error
                raise
            if not self._file.is_intact():
                raise replaced_error()
            connection.rollback()
            if changeset.schema or changeset.rows:
                if self.migrations.classify(changeset, connection):
                    changeset = replace(changeset, is_migration=True, sources=tuple(sorted(self._sources)))
                self._calls.commit(changeset)
            self.migrations.on_committed(changeset, has_writes=self._has_writes)
        finally:
            self.rollback()

    def rollback(self) -> None:
        """It may be called at any time."""
        try:
            connection = self._file.connection
            if connection is not None and connection.is_open:  # the collector may have closed it before its owner
                connection.rollback()
        finally:
            if self._process == os.getpid():
                self._calls.release_turn()
            else:
                self._calls.forget_turn()
            self.is_open = False
            self.savepoints = []
            self.on_undo()
            self._has_schema_changes = self._has_writes = False
            self._sources = set()

    def on_undo(self) -> None:
        """Call it after a rollback to a savepoint."""
        if self._has_schema_changes:
            self._rewritten.clear()

    def on_version_read(self, version: int) -> None:
        may_be_uncommitted = self._has_schema_changes
        self.migrations.on_version_read(None if may_be_uncommitted else version)

    def change_schema(self, statement: Statement, parameters: Any) -> None:
        assert self._capture is not None
        self._has_schema_changes = True
        self._rewritten.clear()
        connection = self.connection
        if statement.kind == "drop table":
            self._references.check_drop(statement.name)
        former_columns = self._stored_columns(statement)
        change = change_schema(connection, self._calls, statement, parameters)
        if statement.kind == "drop table":
            self._references.on_dropped(statement.name)
        if change is not None:
            self._capture.note_schema_change(change)
            self.migrations.on_added(change.table, self._stored_columns(statement) - former_columns)

    def _stored_columns(self, statement: Statement) -> set[str]:
        """Return those of the table to which ``statement`` adds a column."""
        found = find(self.connection, "table", statement.name) if statement.kind == "add column" else None
        return set() if found is None else {*layout_of(self.connection, found[0]).names}

    def begin_write(self, sql: str) -> str:
        """Return the text to run for this write, which is the next statement."""
        assert self._capture is not None
        self._capture.begin_statement()
        self._has_writes = True
        write = self._rewritten.get(sql)
        if write is None:
            write = self._rewritten[sql] = self._rewrite(sql)
        self._sources.update(write.sources)
        return write.text

    def _rewrite(self, sql: str) -> _Write:
        connection = self.connection
        items = parse(sql)
        found = find(connection, "table", inserts.target_of(items).name)
        if found is None:
            return _Write(sql, [])
        table, _ = found
        select = "SELECT +sql FROM main.sqlite_master WHERE type = 'index' AND tbl_name = ? AND instr(sql, ?)"
        indexes = [definition_in(sql) for (sql,) in connection.execute(select, (table, IS_TWIN)).fetchall()]
        loose = [index for index in indexes if isinstance(index, IndexDefinition)]
        sources = [source[0] for name in inserts.sources_of(items) if (source := find(connection, "table", name))]
        return _Write(inserts.rewritten(sql, items, layout_of(connection, table), loose), sources)
