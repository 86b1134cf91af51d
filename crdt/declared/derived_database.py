"""Keeps a SQLite database equal to the declared tables of a document. It can always be derived again."""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import msgspec

from gossamer.crdt.declared.catalog import read_catalog, user_version
from gossamer.crdt.declared.derived_schema import (
    DECLARED_SQL,
    GENERATIONS,
    LEFT_OUT,
    NOTES,
    OWN_INDEXES,
    OWN_TABLES,
    STATE,
    TWINS,
    WRITTEN,
    TableSchema,
    add_twin_function,
    table_schemas,
)
from gossamer.crdt.declared.derived_table import DerivedTable
from gossamer.crdt.declared.generated_keys import latest_tick, site_of
from gossamer.crdt.document import Document
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.mirror.sql_functions import add_functions
from gossamer.crdt.tables.declared_names import CATALOG, OWN_PREFIX

FORMAT = 2  # of the database. Raise it when its own tables change, or the rules by which rows follow from records

type Step = Callable[[], object] | None  # work for a thread, which does not read the document; or just a pause

_decode_rules = msgspec.msgpack.Decoder(list[str]).decode


def prepare(connection: Connection) -> None:
    """Set up a new connection for ``DerivedDatabase``. A merged row need not satisfy a CHECK."""
    add_functions(connection)
    add_twin_function(connection)
    connection.execute("PRAGMA ignore_check_constraints = ON")
    connection.execute("PRAGMA foreign_keys = OFF")


class DerivedDatabase:
    """Continues with what the database has. After an error or a rollback, it has to be replaced by a new object.

    Call ``invalidate`` for the changes of each table that it passes to ``follow``.
    """

    def __init__(self, connection: Connection, follow: Callable[[str], None]) -> None:
        self.connection = connection
        self._follow = follow
        follow(CATALOG)
        self.written_count = 0  # rows in the latest ``update``
        self._tables: dict[str, DerivedTable] = {}
        self._behind: dict[str, None] = {}  # the keys of the tables that have work
        self._rebuilt: set[str] = set()  # of those whose rows must not be used
        self._is_schema_stale = True
        self._state: tuple[int, int] | None = None  # the tick and the site, as the database has them
        self._tick = 0
        self._site = 0
        self._site_inputs: object = None

    def invalidate(self, key: str, ids: Sequence[str] | None) -> bool:
        """Note that these records may have changed, or all. Returns whether that concerns the database."""
        if key == CATALOG:
            self._is_schema_stale = True
            return True
        table = self._tables.get(key)
        if table is None:
            return False
        if ids is None:
            self._rebuilt.add(key)
            self._is_schema_stale = True
        else:
            table.add_stale(ids)
            self._behind[key] = None
        return True

    def update(self, doc: Document, *, is_thorough: bool = False) -> Iterator[Step]:
        """Work in the caller's transaction, which it may commit right after the last step.

        The document may change between two steps. ``is_thorough`` also renews the notes of unchanged tables.
        Raises ``sqlite3.Error``, msgspec's errors, and those of reading a block.
        """
        if self._state is None:
            self._state = _read_state(self.connection)
            self._tick, _ = self._state
        self._choose_site(doc)
        updated: dict[str, None] = {}
        while self._is_schema_stale or self._behind:
            if self._is_schema_stale:
                self._is_schema_stale = False
                yield from self._follow_catalog(doc)
                continue
            key, _ = self._behind.popitem()
            updated[key] = None
            table = self._tables[key]
            loose = table.loose
            yield from table.update(doc)
            if table.loose != loose:
                self._rebuilt.add(key)
                self._is_schema_stale = True
        tables = [table for key, table in self._tables.items() if is_thorough or key in updated]
        self.written_count = sum(table.written_count for table in tables)
        for table in tables:
            table.write_notes(doc)
        if self._state != (self._tick, self._site):
            self._state = (self._tick, self._site)
            self.connection.execute(f"UPDATE {STATE} SET tick = ?, site = ?", self._state)

    def write_notes(self, doc: Document) -> None:
        """Renew the notes of all tables, while none has work."""
        for table in self._tables.values():
            table.write_notes(doc)

    def _choose_site(self, doc: Document) -> None:
        inputs = (doc.actor, len(doc.actors))
        if inputs != self._site_inputs:
            self._site_inputs = inputs
            self._site = site_of(doc.actor, doc.clock.keys())

    def _on_ids(self, ids: Sequence[str]) -> None:
        self._tick = max(self._tick, latest_tick(ids, self._site))

    # -- tables and indexes --------------------------------------------------------------------------------------------

    def _follow_catalog(self, doc: Document) -> Iterator[Step]:
        connection = self.connection
        run = connection.execute
        saved = {key: notes for key, *notes in run(f"SELECT tbl, signature, loose, blocks FROM {NOTES}")}
        signatures = {key: signature for key, (signature, _, _) in saved.items()}
        signatures |= {key: table.schema.signature for key, table in self._tables.items()}
        loose = {key: _decode_rules(rules) for key, (_, rules, _) in saved.items()}
        loose |= {key: table.loose for key, table in self._tables.items()}
        schemas = table_schemas(read_catalog(doc), loose)
        version = user_version(doc)
        kept = {key for key, schema in schemas.items() if signatures.get(key) == schema.signature} - self._rebuilt
        self._rebuilt = set()
        # All that goes is dropped first, since a name may pass from one table to another.
        for key in sorted(signatures.keys() - kept):
            self._tables.pop(key, None)
            self._behind.pop(key, None)
            yield partial(_drop_table, connection, key)
        wanted = {sql for key in kept for sql in (*schemas[key].statements, *schemas[key].indexes.values())}
        present = _indexes_in(connection)
        for sql, name in present.items():
            if sql not in wanted:
                yield partial(run, f"DROP INDEX main.{quoted(name)}")
        for key, schema in schemas.items():
            if key not in kept:
                for sql in (*schema.statements, *schema.indexes.values()):
                    run(sql)
                self._add_table(key, schema, loose.get(key, [])).fill(doc)
                continue
            if key not in self._tables:
                self._add_table(key, schema, loose[key]).resume(doc, saved[key][2])
            self.invalidate(key, self._tables[key].left_out())  # an index that has refused them may be gone
            for sql in schema.indexes.values():
                if sql not in present:
                    yield partial(self._create_index, key, sql)
        if run("PRAGMA user_version").fetchall() != [(version,)]:
            run(f"PRAGMA user_version = {version}")
        declared = {pair for schema in schemas.values() for pair in schema.declared_sql.items()}
        if declared != {*run(f"SELECT * FROM {DECLARED_SQL}")}:
            run(f"DELETE FROM {DECLARED_SQL}")
            connection.executemany(f"INSERT INTO {DECLARED_SQL} VALUES (?, ?)", declared)

    def _add_table(self, key: str, schema: TableSchema, loose: list[str]) -> DerivedTable:
        rules = [unique.rule for unique in schema.uniques if unique.rule in loose]
        table = self._tables[key] = DerivedTable(self.connection, schema, rules, self._on_ids)
        self._behind[key] = None
        self._follow(key)
        return table

    def _create_index(self, key: str, sql: str) -> None:
        try:
            self.connection.execute(sql)
        except sqlite3.OperationalError as failure:
            if failure.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
            self.invalidate(key, None)  # its expression fails for a row, which a new table leaves out


def _read_state(connection: Connection) -> tuple[int, int]:
    if not connection.execute("SELECT 1 FROM main.sqlite_master LIMIT 1").fetchall():
        for name, columns in OWN_TABLES.items():
            connection.execute(f"CREATE TABLE {name} {columns}")
        for sql in OWN_INDEXES:
            connection.execute(sql)
        connection.execute(f"INSERT INTO {STATE} VALUES (?, 0, 0)", (FORMAT,))
    match connection.execute(f"SELECT format, tick, site FROM {STATE}").fetchall():
        case [(format, int(tick), int(site))] if format == FORMAT:
            return tick, site
    raise sqlite3.DatabaseError("another release has written this file")


def _indexes_in(connection: Connection) -> dict[str, str]:
    """Return the names of the declared tables' indexes, by their statements."""
    select = "SELECT sql, name FROM main.sqlite_master WHERE type = 'index' AND sql NOTNULL AND tbl_name NOT GLOB ?"
    return dict(connection.execute(select, (f"{OWN_PREFIX}*",)).fetchall())


def _drop_table(connection: Connection, key: str) -> None:
    connection.execute(f"DROP TABLE main.{quoted(key)}")
    for table in (NOTES, WRITTEN, TWINS, LEFT_OUT, GENERATIONS):
        connection.execute(f"DELETE FROM {table} WHERE tbl = ?", (key,))
