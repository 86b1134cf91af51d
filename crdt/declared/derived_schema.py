"""The statements with which a derived database holds the declared tables.

They are the program's own, unless a merge has made rows duplicates, which no unique index can hold. That constraint is
then *loose*: its index leaves out all rows of a group but one, and a second index has them all, for queries. So SQLite
still refuses a further duplicate, and an upsert still finds its conflict. The rows that are left out are *twins*.
"""

import hashlib
import sqlite3
import weakref
from collections.abc import Collection, Mapping
from typing import NamedTuple

from gossamer.crdt.declared.catalog import Catalog
from gossamer.crdt.declared.ddl import Clause, IndexDefinition, label_of
from gossamer.crdt.declared.declaration import Declaration
from gossamer.crdt.declared.syntax import folded, literal
from gossamer.crdt.mirror.mirror_database import quoted
from gossamer.crdt.tables.declared_names import OWN_PREFIX

IS_TWIN = "gossamer_is_twin"

# The tables that a derived database has besides the declared ones.
STATE = f'main."{OWN_PREFIX}state"'  # one row, with what clients need for new keys
NOTES = f'main."{OWN_PREFIX}notes"'  # for each table, what a later process needs to continue with its rows
WRITTEN = f'main."{OWN_PREFIX}written"'  # the ids whose rows may not match the blocks in those notes
TWINS = f'main."{OWN_PREFIX}twins"'
LEFT_OUT = f'main."{OWN_PREFIX}left out"'  # the records that SQLite refuses as rows
GENERATIONS = f'main."{OWN_PREFIX}generations"'  # of the rows whose key was used again, for a commit to name
DECLARED_SQL = f'main."{OWN_PREFIX}declared"'  # for each statement that a loose constraint has changed, the original
OWN_TABLES = {
    STATE: "(format, tick, site)",
    NOTES: "(tbl TEXT PRIMARY KEY, signature, loose, blocks)",
    WRITTEN: "(tbl TEXT, ids)",
    TWINS: "(mark TEXT PRIMARY KEY, tbl TEXT, id TEXT, leader TEXT, rule TEXT, fields, value)",
    LEFT_OUT: "(tbl TEXT, id TEXT, reason, PRIMARY KEY (tbl, id))",
    GENERATIONS: "(tbl TEXT, id TEXT, generation, PRIMARY KEY (tbl, id)) WITHOUT ROWID",
    DECLARED_SQL: "(derived TEXT PRIMARY KEY, declared)",
}
OWN_INDEXES = (
    f'CREATE INDEX "{OWN_PREFIX}twins by id" ON "{OWN_PREFIX}twins" (tbl, id)',
    f'CREATE INDEX "{OWN_PREFIX}twins by leader" ON "{OWN_PREFIX}twins" (tbl, leader)',
)


class Unique(NamedTuple):
    """A unique constraint, or the unique index ``source``. ``rule`` identifies it, and ``mark`` one of its twins."""

    terms: tuple[str, ...]
    where: str
    source: IndexDefinition | None
    rule: str
    mark: str  # an expression. It has the values too, so a twin that gets other ones is checked like any row

    @property
    def fields(self) -> list[str]:
        return [*map(label_of, self.terms)]

    @property
    def loose_where(self) -> str:
        return f"({self.where}) AND NOT {IS_TWIN}({self.mark})" if self.where else f"NOT {IS_TWIN}({self.mark})"


class TableSchema(NamedTuple):
    """``statements`` create the table with its unique indexes, and ``indexes`` the others, by their names."""

    declaration: Declaration
    uniques: list[Unique]
    statements: list[str]
    indexes: dict[str, str]
    declared_sql: dict[str, str]

    @property
    def signature(self) -> bytes:
        """The rows are built again when this changes."""
        return hashlib.sha256(repr((self.statements, self.declaration.spellings)).encode()).digest()


def table_schemas(catalog: Catalog, loose: Mapping[str, Collection[str]]) -> dict[str, TableSchema]:
    """``loose`` has the rules of the loose constraints, by table."""
    uniques = {key: _uniques(declaration, catalog.indexes[key]) for key, declaration in catalog.tables.items()}
    loosened = {key: [unique for unique in uniques[key] if unique.rule in loose.get(key, ())] for key in uniques}
    loose_parents = {(folded(key), _columns(unique.terms)) for key in uniques for unique in loosened[key]}
    schemas = {}
    for key, declaration in catalog.tables.items():

        def must_go(clause: Clause, key: str = key) -> bool:
            if clause.kind == "unique":
                return any(unique.source is None and unique.terms == clause.terms for unique in loosened[key])
            # SQLite refuses all writes to both tables of a foreign key whose parent has only a partial index.
            return clause.kind == "references" and (folded(clause.parent), _columns(clause.terms)) in loose_parents

        removed = [*filter(must_go, declaration.table.clauses)]
        create = declaration.table.without(removed).sql if removed else declaration.sql
        indexes = {index.name: index.sql for index in catalog.indexes[key] if not index.is_unique}
        schema = TableSchema(declaration, uniques[key], [create], indexes, {create: declaration.sql} if removed else {})
        for number, unique in enumerate(uniques[key]):
            if unique in loosened[key]:
                _add_loose(schema, unique, f"{OWN_PREFIX}{key}:{number}")
            elif unique.source is not None:
                schema.statements.append(unique.source.sql)
        schemas[key] = schema
    return schemas


def _uniques(declaration: Declaration, indexes: list[IndexDefinition]) -> list[Unique]:
    layout = declaration.layout
    constraints = dict.fromkeys(clause.terms for clause in declaration.table.clauses if clause.kind == "unique")
    sources = [(terms, "", None) for terms in constraints] + [
        (it.terms, it.where, it) for it in indexes if it.is_unique
    ]
    uniques = []
    for terms, where, index in sources:
        rule = hashlib.sha256(repr((layout.name, terms, index and index.sql)).encode()).hexdigest()[:16]
        values = (f"quote({value})" for value in (*map(quoted, layout.key), *terms))
        uniques.append(Unique(terms, where, index, rule, " || ',' || ".join((literal(rule), *values))))
    return uniques


def _columns(terms: tuple[str, ...]) -> frozenset[str]:
    return frozenset(folded(label_of(term)) for term in terms)


def _add_loose(schema: TableSchema, unique: Unique, own_name: str) -> None:
    on = f"ON {quoted(schema.declaration.layout.name)} ({', '.join(unique.terms)})"
    name = own_name if unique.source is None else unique.source.name
    partial = f"CREATE UNIQUE INDEX {quoted(name)} {on} WHERE {unique.loose_where}"
    schema.statements.extend([partial, f"CREATE INDEX {quoted(own_name + ':all')} {on}"])
    if unique.source is not None:
        schema.declared_sql[partial] = unique.source.sql


def add_twin_function(connection: sqlite3.Connection) -> None:
    """Let ``connection`` write tables with loose constraints. Its class must allow weak references."""
    own = weakref.proxy(connection)  # the collector does not see SQLite's reference to a function
    select = f"SELECT 1 FROM {TWINS} WHERE mark = ?"

    def is_twin(mark: str) -> bool:
        return bool(own.execute(select, (mark,)).fetchall())

    # An index needs that promise. It holds for each row, since a mark is added before its row and removed after it.
    connection.create_function(IS_TWIN, 1, is_twin, deterministic=True)
