"""Merges the statements that any replicas have made for one table. The result depends only on those statements.

Replicas that are apart may each create the table, and with different columns. It then has their union, and all their
constraints, except that a column may be NULL if a row from another declaration would have no value for it.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from gossamer.crdt.declared.ddl import (
    Clause,
    ColumnDefinition,
    Definition,
    IndexDefinition,
    TableDefinition,
    definition_in,
)
from gossamer.crdt.declared.layout import TableLayout, layout_of
from gossamer.crdt.declared.syntax import folded, normalised
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.crdt.mirror.sql_functions import add_functions

DECLARATIONS_CACHED = 1024

_Refused = (sqlite3.Error, ValueError, IndexError)


class Skipped(NamedTuple):
    """A statement that does not apply, such as an index on a column that another replica has replaced."""

    sql: str
    reason: str


@dataclass(frozen=True, slots=True, eq=False)
class Declaration:
    """A merged table, which ``sql`` creates. ``spellings`` has the names of columns that differ only in case."""

    table: TableDefinition
    sql: str
    layout: TableLayout
    indexes: tuple[IndexDefinition, ...]
    spellings: tuple[tuple[str, str], ...]  # each with the name that the table has


@lru_cache(DECLARATIONS_CACHED)
def merged(name: str, statements: tuple[str, ...]) -> tuple[Declaration | None, tuple[Skipped, ...]]:
    """Return the table ``name``, unless no statement creates it, and the statements that were left out."""
    try:
        return _declaration(name, statements), ()
    except _Refused:
        pass
    declaration = None
    accepted: list[str] = []
    skipped = []
    for sql in sorted(statements, key=lambda sql: not sql.startswith("CREATE TABLE")):
        try:
            declaration = _declaration(name, [*accepted, sql])
            accepted.append(sql)
        except _Refused as wrong:
            skipped.append(Skipped(sql, str(wrong)))
    return declaration, tuple(skipped)


def scratch_database(statements: Iterable[str]) -> Connection:
    """Return a database in memory in which these statements have run. Raises ``sqlite3.Error``."""
    scratch = Connection()
    add_functions(scratch)
    for sql in statements:
        scratch.execute(sql)
    return scratch


def _declaration(name: str, statements: Sequence[str]) -> Declaration:
    definitions: list[Definition] = [*map(definition_in, statements)]
    versions = [definition for definition in definitions if isinstance(definition, TableDefinition)]
    added = [definition for definition in definitions if isinstance(definition, ColumnDefinition)]
    indexes: dict[str, IndexDefinition] = {}
    for definition in definitions:
        if isinstance(definition, IndexDefinition):
            indexes.setdefault(folded(definition.name), definition)
    tables = [*(version.name for version in versions), *(index.table for index in indexes.values())]
    if not versions or any(folded(table) != folded(name) for table in tables):
        raise ValueError(f"no statement creates the table {name!r:.80}")
    if len(versions) == 1 and not added:
        table = versions[0]
        sql = statements[definitions.index(table)]
    else:
        table = _with_room_for_all_rows(_union(versions, added), versions, added)
        sql = table.sql
    with closing(scratch_database([sql, *(index.sql for index in indexes.values())])) as scratch:
        layout = layout_of(scratch, name)
    if layout.has_collated_key:
        raise ValueError("its key has a collation")
    names = {folded(column.name): column.name for column in table.columns}
    given = {column.name for column in (*(column for version in versions for column in version.columns), *added)}
    spellings = tuple((other, names[folded(other)]) for other in sorted(given - {*names.values()}))
    return Declaration(table, sql, layout, tuple(indexes.values()), spellings)


def _union(versions: Sequence[TableDefinition], added: Sequence[ColumnDefinition]) -> TableDefinition:
    """The first version with a primary key decides the key. The ids of a table without one fit an integer key too."""
    first = next((version for version in versions if _has_key(version)), versions[0])
    others = [version for version in versions if version is not first]
    columns = {folded(column.name): column for column in first.columns}
    constraints = {normalised(clause.text): clause for clause in first.constraints}
    unique = {tuple(map(normalised, clause.terms)) for clause in first.clauses if clause.kind == "unique"}
    for column in (*(column for version in others for column in version.columns), *added):
        columns.setdefault(folded(column.name), column.without("primary", "unique"))
    for version in others:
        for clause in version.clauses:
            terms = tuple(map(normalised, clause.terms))
            if clause.kind == "unique" and terms not in unique:
                unique.add(terms)
                clause = Clause("unique", f"UNIQUE ({', '.join(clause.terms)})", clause.terms)
                constraints[normalised(clause.text)] = clause
            elif clause.kind in ("check", "references") and clause in version.constraints:
                constraints.setdefault(normalised(clause.text), clause)
    is_strict = all(version.is_strict for version in versions)
    return first._replace(columns=(*columns.values(),), constraints=(*constraints.values(),), is_strict=is_strict)


def _has_key(table: TableDefinition) -> bool:
    return any(clause.kind == "primary" for clause in table.clauses)


def _with_room_for_all_rows(
    table: TableDefinition, versions: Sequence[TableDefinition], added: Sequence[ColumnDefinition]
) -> TableDefinition:
    """Remove NOT NULL from each column that a row of some replica may have no value for."""
    with closing(scratch_database([table.sql])) as scratch:
        defaults = {column.name: column.default for column in layout_of(scratch, table.name).columns}
    by_name = [{folded(column.name): column for column in version.columns} for version in versions]
    columns = []
    for column in table.columns:
        name = folded(column.name)
        declared = [version.get(name) for version in by_name] + [it for it in added if folded(it.name) == name]
        may_be_null = any(other is not None and other.clause("not") is None for other in declared)
        may_be_missing = None in declared and defaults.get(column.name) is None
        columns.append(column.without("not") if may_be_null or may_be_missing else column)
    return table._replace(columns=tuple(columns))
