"""Runs the DDL of a transaction in SQLite, and checks that all other replicas can repeat it."""

import sqlite3
from typing import Any

from gossamer.crdt.declared.changeset import SchemaChange
from gossamer.crdt.declared.declaration import scratch_database
from gossamer.crdt.declared.derived_schema import IS_TWIN
from gossamer.crdt.declared.layout import layout_of
from gossamer.crdt.declared.syntax import name_of, parse, qualified_name, symbols, text_of
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.client_file import MASTER
from gossamer.mesh.dbapi.errors import LEAVE_OUT, USE_THE_CLASS, refusal
from gossamer.mesh.dbapi.node_calls import NodeCalls
from gossamer.mesh.dbapi.pragmas import user_version
from gossamer.mesh.dbapi.statements import Statement

_SAVEPOINT = quoted(f"{OWN_PREFIX}schema change")


def change_schema(
    connection: Connection, calls: NodeCalls, statement: Statement, parameters: Any
) -> SchemaChange | None:
    """Return what has to replicate, if anything. After an error, the statement has had no effect."""
    connection.execute(f"SAVEPOINT {_SAVEPOINT}")
    try:
        return _change(connection, calls, statement, parameters)
    except BaseException:
        if connection.in_transaction:
            connection.execute(f"ROLLBACK TO {_SAVEPOINT}")
        raise
    finally:
        if connection.in_transaction:
            connection.execute(f"RELEASE {_SAVEPOINT}")


def find(connection: Connection, kind: str, name: str) -> tuple[str, str] | None:
    """Return the table and the statement of the table or index ``name``, as SQLite has stored them."""
    select = f"SELECT +tbl_name, +sql FROM {MASTER} WHERE type = ? AND name = ? COLLATE NOCASE"
    found: tuple[str, str] | None = connection.execute(select, (kind, name)).fetchone()
    return found


def _change(connection: Connection, calls: NodeCalls, statement: Statement, parameters: Any) -> SchemaChange | None:
    if statement.kind == "set version":
        connection.execute(statement.sql, parameters)
        return SchemaChange("set version", "", str(user_version(connection)))
    kind = "index" if statement.kind.endswith("index") else "table"
    before = find(connection, kind, statement.name)
    written = _indexed_table(statement.sql) if statement.kind == "create index" else statement.name
    if statement.kind != "drop index" and find(connection, "table", written) is None and calls.is_name_taken(written):
        what = f"changing {written!r:.80}, which is a table with a class or another value of the space,"
        raise refusal(what, f"choose another name, or {USE_THE_CLASS}")
    connection.execute(statement.sql, parameters)
    if statement.kind == "drop table":
        # Also without the table, since other replicas may have added rows after it was dropped.
        return SchemaChange("drop table", statement.name if before is None else before[0])
    if statement.kind == "drop index":
        return None if before is None else SchemaChange("drop index", before[0], statement.name)
    after = find(connection, kind, statement.name)
    if after is None or after == before:
        return None
    table, sql = after
    _require_portable(connection, table)
    if statement.kind == "add column":
        items = parse(statement.sql)
        sql = f"ALTER TABLE {quoted(table)} {text_of(statement.sql, items[qualified_name(items, 2).end :])}"
    return SchemaChange("create table" if statement.kind == "create table" else "extend", table, sql)


def _indexed_table(sql: str) -> str:
    items = parse(sql)
    words = symbols(items)
    return name_of(items[words.index("on") + 1]) if "on" in words[:-1] else ""


def _require_portable(connection: Connection, table: str) -> None:
    try:
        layout = layout_of(connection, table)
    except ValueError as wrong:
        raise refusal(f"the table {table!r:.80}", str(wrong)) from None
    if layout.has_collated_key:
        raise refusal("COLLATE on a primary key", f"{LEAVE_OUT}, or add a UNIQUE column with it")
    select = f"SELECT +sql FROM main.sqlite_master WHERE tbl_name = ? AND sql NOT LIKE '%{IS_TWIN}%' ORDER BY type DESC"
    try:
        scratch_database(sql for (sql,) in connection.execute(select, (table,)).fetchall()).close()
    except sqlite3.OperationalError as wrong:
        what = f"a declaration with a function or a collation of the program ({wrong})"
        raise refusal(what, "other machines lack it, so store its result in a column") from None
