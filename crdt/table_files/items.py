"""Keeps, in a file that was exported without a model, which fields the items of a list have.

Such a file has the stored values, and an item stores no empty collection. So each item that records its fields
(``tables.item_marks``) lists the empty ones under the key ``EMPTIED``. An import gives its other fields their defaults.
"""

from collections.abc import Sequence

from gossamer.crdt.core.value import Value
from gossamer.crdt.declared.catalog import read_catalog
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.item_marks import LACKS, Fields, ItemMarks, has_items, is_stored, lists_in
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.tables.shape import REGISTER, Shape, defaulted_paths

EMPTIED = "$gossamer.empty"


def whole_records(doc: DocumentWriter, key: str, ids: Sequence[str]) -> list[Value]:
    """Like ``plain_records``. In a declared table, a row that is older than a column has its default, as in SQL."""
    plains = plain_records(doc, key, ids)
    declaration = read_catalog(doc).tables.get(key)
    if declaration is None:
        return plains
    defaults = {column.name: column.default for column in declaration.layout.columns if column.default is not None}

    def whole(plain: dict[str, Value]) -> Value:
        respelled = {name for other, name in declaration.spellings if other in plain}
        return plain | {name: cell for name, cell in defaults.items() if name not in plain and name not in respelled}

    return [whole(plain) if defaults and type(plain) is dict else plain for plain in plains]


def exported_records(doc: DocumentWriter, key: str, ids: Sequence[str]) -> list[Value]:
    """Like ``whole_records``, with ``EMPTIED`` in the items instead of ``LACKS``."""
    plains = zip(ids, whole_records(doc, key, ids), strict=True)
    return [_with_emptied(StoredRecord(doc, key, id)) if _has_items(plain) else plain for id, plain in plains]


def _has_items(plain: Value) -> bool:
    is_nested = type(plain) is dict and not {list, dict}.isdisjoint(map(type, plain.values()))  # a quick check first
    return is_nested and has_items(plain)


def _with_emptied(stored: StoredRecord) -> Value:
    marks = ItemMarks(stored.doc, *stored.path)
    for path, items in lists_in(stored.value, ()):
        marked: list[Fields | None]
        if path in stored.item_names:
            marked = [marks.fields(path, name) for name in stored.item_names[path]]
        elif stored.has_whole_items(path):
            marked = [frozenset()] * len(items)
        else:
            continue
        for item, fields in zip(items, marked, strict=True):
            if type(item) is dict and fields is not None:
                item.pop(LACKS, None)
                item[EMPTIED] = [list(field) for field in sorted(fields) if field and not is_stored(item, field)]
    return stored.value


def imported_value(shape: Shape, value: Value) -> Value:
    """A value from a file, with ``LACKS`` in its items instead of ``EMPTIED``."""
    if type(value) is list:
        return [imported_value(shape.entries or REGISTER, item) for item in value]
    if type(value) is not dict:
        return value
    entries = {key: imported_value(shape.at(key), entry) for key, entry in value.items() if key != EMPTIED}
    emptied = value.get(EMPTIED)
    if type(emptied) is list and (lacking := [list(path) for path in defaulted_paths(shape) if [*path] not in emptied]):
        entries[LACKS] = lacking
    return entries
