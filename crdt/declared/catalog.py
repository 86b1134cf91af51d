"""Stores the statements of declared tables in a document, and reads the merged tables from there.

A table's record has a field for each statement, named by a hash of its text. So replicas that run the same migration
write the same fields, and all others merge as their union. The value is a position, and the text.

DROP INDEX leaves a tombstone beside that field, so that a new replica with older code does not bring the index back.
The same statement then gets the next field.

The record ``USER_VERSION`` has a field that is named by the number. Of concurrent ones, the highest counts.
"""

from functools import lru_cache
from itertools import chain, count
from typing import NamedTuple

from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS, key_for
from gossamer.crdt.core.value import Value
from gossamer.crdt.declared.ddl import IndexDefinition, definition_in
from gossamer.crdt.declared.declaration import DECLARATIONS_CACHED, Declaration, merged
from gossamer.crdt.declared.syntax import folded, name_of, parse
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.sql_tables import TableModel
from gossamer.crdt.tables.declared_names import CATALOG, OWN_PREFIX, has_declarations
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.generations import mark_updates
from gossamer.crdt.tables.outline import FieldOutline, Outline, ShapeOutline, TypeOutline
from gossamer.crdt.tables.outlined_model import OutlinedModel, outlined_model
from gossamer.crdt.tables.reading import ABSENT, StoredRecord, ids_in
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.writing import RecordWriter, delete_record
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.register import assign

DROPPED = "dropped:"
USER_VERSION = OWN_PREFIX + "user_version"


class Problem(NamedTuple):
    """A part of the merged declarations that SQLite cannot have."""

    table: str
    text: str


class Catalog(NamedTuple):
    """The declared ``tables`` by key. ``indexes`` has theirs, except those whose name is taken."""

    tables: dict[str, Declaration]
    indexes: dict[str, list[IndexDefinition]]
    problems: list[Problem]


def read_catalog(doc: DocumentWriter) -> Catalog:
    catalog = Catalog({}, {}, [])
    taken: set[str] = set()  # tables and indexes share their names

    def claim(table: str, kind: str, name: str) -> bool:
        if folded(name) in taken or folded(name).startswith(OWN_PREFIX):
            catalog.problems.append(Problem(table, f"the name of the {kind} {name!r:.80} is taken"))
            return False
        taken.add(folded(name))
        return True

    for key in ids_in(doc, CATALOG) if has_declarations(doc) else ():
        if key == USER_VERSION:
            continue
        declaration, skipped = merged(key, tuple(sql for _, _, sql in _statements(doc, key)))
        catalog.problems.extend(Problem(key, f"{it.sql!r:.200} does not apply: {it.reason}") for it in skipped)
        if declaration is not None and claim(key, "table", key):
            catalog.tables[key] = declaration
    for key, declaration in catalog.tables.items():
        catalog.indexes[key] = [index for index in declaration.indexes if claim(key, "index", index.name)]
    return catalog


def is_declared(doc: DocumentWriter, key: str) -> bool:
    return plain_record(doc, CATALOG, key) is not ABSENT


def dropped_tables(doc: DocumentWriter) -> list[str]:
    marks = doc.find((TABLE_MARKS + CATALOG, RECORDS), MapStore)
    return [] if marks is None else [key for key in marks.keys_in_order() if not is_declared(doc, key)]


def user_version(doc: DocumentWriter) -> int:
    record = plain_record(doc, CATALOG, USER_VERSION)
    return max((it for it in record.values() if type(it) is int), default=0) if type(record) is dict else 0


def _statements(doc: DocumentWriter, key: str) -> list[tuple[int, str, str]]:
    """Return the position, the field and the text of each, in their order."""
    record = plain_record(doc, CATALOG, key)
    statements = []
    for field, value in record.items() if type(record) is dict else ():
        match value:
            case [int(position), str(sql)] if DROPPED + field not in record:
                statements.append((position, field, sql))
    return sorted(statements)


# -- writing -----------------------------------------------------------------------------------------------------------


def add_statement(doc: DocumentWriter, key: str, sql: str) -> None:
    stored = StoredRecord(doc, CATALOG, key)
    value: Value = [max((position for position, _, _ in _statements(doc, key)), default=0) + 1, sql]
    if stored.value is ABSENT:
        _create(stored, key_for(sql), value)
    else:
        fields = chain([key_for(sql)], (key_for([sql, drops]) for drops in count(1)))
        _write_field(doc, key, next(field for field in fields if DROPPED + field not in stored.value), value)


def set_user_version(doc: DocumentWriter, version: int) -> None:
    stored = StoredRecord(doc, CATALOG, USER_VERSION)
    if type(stored.value) is not dict:
        _create(stored, str(version), version)
    elif version != user_version(doc):
        for field in stored.value:
            delete(doc, (CATALOG, USER_VERSION, field))
        _write_field(doc, USER_VERSION, str(version), version)


def _create(stored: StoredRecord, field: str, value: Value) -> None:
    shape = Shape()
    shape.kind = "map"
    shape.entries = REGISTER
    RecordWriter(stored, shape).create({field: value})


def _write_field(doc: DocumentWriter, key: str, field: str, value: Value) -> None:
    first = doc.upcoming
    assign(doc, (CATALOG, key, field), value)
    mark_updates(doc, CATALOG, key, first)


def remove_index(doc: DocumentWriter, key: str, name: str) -> None:
    for _, field, sql in _statements(doc, key):
        try:
            definition = definition_in(sql)
        except ValueError, IndexError:
            continue
        if isinstance(definition, IndexDefinition) and folded(definition.name) == folded(name):
            delete(doc, (CATALOG, key, field))
            _write_field(doc, key, DROPPED + field, True)


def remove_table(doc: DocumentWriter, key: str) -> None:
    if is_declared(doc, key):
        delete_record(doc, CATALOG, key)


# -- models ------------------------------------------------------------------------------------------------------------


def declared_models(doc: DocumentWriter) -> dict[str, TableModel]:
    """Return the models through which ``sql``, ``live`` and the page read the declared tables."""
    return {key: _table_model(declaration) for key, declaration in read_catalog(doc).tables.items()}


@lru_cache(DECLARATIONS_CACHED)
def _table_model(declaration: Declaration) -> TableModel:
    layout = declaration.layout
    collations = {column.name: column.clause("collate") for column in declaration.table.columns}
    fields = []
    for name, affinity, default in layout.columns:
        clause = collations[name]
        collation = "BINARY" if clause is None else name_of(parse(clause.text)[-1]).upper()
        kind = affinity if collation == "BINARY" else f"{affinity} COLLATE {collation}"
        fields.append(FieldOutline(name, name, TypeOutline(kind), default=(default,)))
    unique = [clause.terms for clause in declaration.table.clauses if clause.kind == "unique"]
    leading = [parse(terms[0])[0] for terms in (*unique, *(index.terms for index in declaration.indexes))]
    indexed = {folded(layout.key[0]), *(folded(name_of(item)) for item in leading)}
    return TableModel(flat_model(fields), tuple(name for name in layout.names if folded(name) in indexed))


def flat_model(fields: list[FieldOutline]) -> OutlinedModel:
    """Return the model of records that have a register for each of ``fields``."""
    shapes = (ShapeOutline("map", {field.key: 1 for field in fields}), ShapeOutline("register"))
    return outlined_model(Outline(shapes, TypeOutline("structure", fields=tuple(fields)), is_complete=True).encode())


@lru_cache(DECLARATIONS_CACHED)
def untyped_model(columns: tuple[str, ...]) -> OutlinedModel:
    """SQLite has checked the values. Without defaults, a column that a record lacks is always written."""
    return flat_model([FieldOutline(name, name, TypeOutline("any")) for name in columns])
