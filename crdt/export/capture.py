"""Copies all that an export has out of a document."""

from __future__ import annotations

from typing import NamedTuple

from crdt.core.marks import TABLE_MARKS
from crdt.defaults.marks import Keys, shown_at
from crdt.defaults.reconciliation import declared_paths
from crdt.engine.writer import Writer
from crdt.export.content import Content, content_of
from crdt.export.records import DELETED, UNMARKED, Marks, read_record
from crdt.tables.reading import ids_in
from crdt.types.map import MapStore

MAIN = "main"  # the space of an export that names none


class Export(NamedTuple):
    """``values`` by key, the marks of records by table and id, and the paths of the declared defaults.

    The marks of expanded defaults are left out: they name operations, which a restore does not repeat.
    """

    values: dict[str, Content]
    tables: dict[str, dict[str, Marks]]
    defaults: list[Keys]
    space: str = MAIN  # only the commands use it, so that equal spaces have equal results of ``export()``


def capture(doc: Writer) -> Export:
    export = Export({}, {}, sorted(declared_paths(doc)))
    default_records = {path[:2] for path in export.defaults}
    tables = table_keys(doc)
    for key in sorted({*doc._root.live_keys(), *tables}):
        store = shown_at(doc, (key,))
        if key in tables:
            _add_table(export, doc, key, default_records)
        if store is not None and (key not in tables or type(store) is not MapStore):
            export.values[key] = content_of(store, doc.actors)
    return export


def table_keys(doc: Writer) -> set[str]:
    """The keys to which a table has written."""
    return {key.removeprefix(TABLE_MARKS) for key in doc._root.children if key.startswith(TABLE_MARKS)}


def _add_table(export: Export, doc: Writer, key: str, default_records: set[Keys]) -> None:
    contents = {}
    for id in ids_in(doc, key):
        record = read_record(doc, key, id)
        # A later version may declare another field of a deleted default, which must not bring the record back.
        if record.is_absent and not (record.marks == DELETED and (key, id) in default_records):
            continue
        if record.content is not None:
            contents[id] = record.content
        if record.marks != UNMARKED:
            export.tables.setdefault(key, {})[id] = record.marks
    if contents:
        export.values[key] = Content("map", contents)
