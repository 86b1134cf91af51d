"""Lets one statement read the tables that have a class, as temporary views of their rows in the node's mirror."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple, NoReturn

from gossamer.crdt.declared.syntax import folded, literal
from gossamer.crdt.mirror.lookup import Catalog
from gossamer.crdt.mirror.mirror_database import CATALOG, Connection, quoted
from gossamer.crdt.mirror.sql_tokens import tokens_of
from gossamer.crdt.mirror.statement import view
from gossamer.crdt.tables.columns import UNFIT, stored_columns
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.crdt.tables.outlined_model import outlined_model
from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.dbapi.client_file import ClientFile, replaced_error
from gossamer.mesh.dbapi.node_calls import NodeCalls
from gossamer.mesh.state.disk.index_files import inherited_identity, intact_identity, uri_of

_SCHEMA = quoted(f"{OWN_PREFIX}mirror")
_UNFIT_CELL = "gossamer_unfit_cell"


class ClassTable(NamedTuple):
    key: str
    outline: bytes
    is_strict: bool


class _UnfitCells:
    """SQLite replaces the error of a function by its own, so this keeps it."""

    def __init__(self) -> None:
        self.error: sqlite3.DataError | None = None

    def refuse(self, key: str, field: str, id: str) -> NoReturn:
        self.error = sqlite3.DataError(
            f"the field {field!r} of the record {id!r:.80} in {key!r} is missing or does not fit the model: "
            "`table.invalid()` lists such records, and with `strict=False` the value is NULL"
        )
        raise self.error


class ClassTables:
    """The caller holds the lock of ``file``."""

    def __init__(self, file: ClientFile, calls: NodeCalls) -> None:
        self._file = file
        self._calls = calls
        self._attached: tuple[Connection, object] | None = None  # with the identity of the mirror
        self._unfit = _UnfitCells()
        file.settings[_UNFIT_CELL] = partial(_add_function, self._unfit)

    def named_in(self, connection: Connection, sql: str) -> list[ClassTable]:
        """Return those that a statement may mean, once the mirror has their present rows.

        A transaction keeps the first state of the mirror that it reads, which therefore has to have all tables.
        """
        names = {folded(token.name) for token in tokens_of(sql) if token.name is not None}
        unusable = inherited_identity(self._file.grant.files.mirror)
        tables = self._calls.share_class_tables(names, shares_all=connection.in_transaction, unusable=unusable)
        return [ClassTable(*table) for table in tables]

    @contextmanager
    def readable(self, connection: Connection, tables: list[ClassTable]) -> Iterator[None]:
        """The caller reads its whole result in the block."""
        mirror = self._file.grant.files.mirror
        is_alone = not connection.in_transaction
        self._unfit.error = None
        try:
            if self._attached is None:
                identity = intact_identity(mirror)
                connection.execute(f"ATTACH ? AS {_SCHEMA}", (uri_of(mirror, "ro"),))
                self._attached = (connection, identity)
            if is_alone:
                connection.execute("BEGIN")
            catalog = _read_catalog(connection)
            for table in tables:
                connection.execute(_view_of(table, catalog))
            yield
            if intact_identity(mirror) != self._attached[1]:
                raise replaced_error()
        except NotCurrent:
            raise replaced_error() from None
        except sqlite3.OperationalError:
            if self._unfit.error is not None:
                raise self._unfit.error from None
            raise
        finally:
            if is_alone:
                connection.rollback()
                self.detach()
            else:
                for table in tables:
                    connection.execute(f"DROP VIEW IF EXISTS temp.{quoted(table.key)}")

    def detach(self) -> None:
        """Call it at the end of each transaction."""
        attached, self._attached = self._attached, None
        if attached is not None and attached[0] is self._file.connection:
            attached[0].execute(f"DETACH {_SCHEMA}")


def _add_function(unfit: _UnfitCells, connection: Connection) -> None:
    connection.create_function(_UNFIT_CELL, 3, unfit.refuse)


def _read_catalog(connection: Connection) -> Catalog:
    """A note begins with its checksum, which the node has verified."""
    select = f'SELECT substr(value, 5) FROM {_SCHEMA}."mirror:notes" WHERE name = ?1 AND part = ?1'
    for (raw,) in connection.execute(select, (CATALOG,)).fetchall():
        return Catalog(raw)
    raise NotCurrent


def _view_of(table: ClassTable, catalog: Catalog) -> str:
    """Raises ``NotCurrent``."""
    model = outlined_model(table.outline)
    layout = catalog.lookup(table.key, model).layout
    cells = ["id"]
    for name, column in stored_columns(model).items():
        number = layout.numbers.get(column.identity)
        if number is None:
            raise NotCurrent
        cell = f"c{number}"
        if table.is_strict and (number, UNFIT) in layout.marked:
            marks = quoted(f"{layout.name}:marks")
            marked = f"SELECT id FROM {_SCHEMA}.{marks} WHERE number = {number} AND reason = {UNFIT}"
            refusal = f"{_UNFIT_CELL}({literal(table.key)}, {literal(name)}, id)"
            cell = f"CASE WHEN id IN ({marked}) THEN {refusal} ELSE {cell} END"
        cells.append(cell)
    return view(table.key, [*stored_columns(model)], f"SELECT {', '.join(cells)} FROM {_SCHEMA}.{quoted(layout.name)}")
