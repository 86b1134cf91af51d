"""The fast path for bulk reads and inserts of flat records, whose fields are registers or lists of values.

In a paged table such a record is a row (``core.rows``), for which no object is made. Nested records are read through
``entry_values``, and inserted by ``creating``. The results and the operations are those of ``reading`` and ``writing``,
which handle all other records.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from heapq import merge
from itertools import accumulate, chain, filterfalse, groupby, repeat, takewhile
from typing import Any

import msgspec

from gossamer.crdt.core.blocks import EMPTY, NULL, position_of
from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.marks import DEFAULT_MARKS, PARTS, RECORDS, TABLE_MARKS, is_reserved
from gossamer.crdt.core.paged import FEW_KEYS, Paged
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.rows import (
    FIELDS_MAX,
    PACKED_NONE,
    row_values,
    single_values,
    single_write,
)
from gossamer.crdt.core.value import Value, are_plain, unpack
from gossamer.crdt.engine.creations import NO_PARTS, RECORDS_MAX, Creations, PackedCreations
from gossamer.crdt.engine.paging import page_if_large
from gossamer.crdt.engine.writer import NAMES_UNCHECKED, DocumentWriter
from gossamer.crdt.tables.entry_values import has_only_item_marks, nested_fields
from gossamer.crdt.tables.generations import generations_of
from gossamer.crdt.tables.reading import (
    ABSENT,
    SHAPES_CACHED,
    Parts,
    StoredRecord,
    add_empty_parts,
    created_parts,
    maps_of,
)
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

READ_TOGETHER = 512
CREATED_BYTES_MAX = 64 << 10  # size of the values in one change, so that it fits a frame with its ids and names

_encode = msgspec.msgpack.Encoder().encode


# -- reading -----------------------------------------------------------------------------------------------------------


def plain_record(doc: DocumentWriter, key: str, id: str) -> Value:
    """The record as plain values, or ``ABSENT``."""
    if doc.on_access is not None:
        doc.on_access()
    table = doc._root.children.get(key)
    marks = doc._root.children.get(TABLE_MARKS + key)
    if type(table) is MapStore and type(marks) is MapStore:
        mark = _only_mark(marks, id)
        if mark is not None and mark != PACKED_NONE:
            body = _encoded(table.children, id)
            registers = _registers(table.children.get(id)) if body is None else row_values([body])[0]
            if fields := _whole(doc, key, registers, body, mark):
                return fields
    return StoredRecord(doc, key, id).value


def plain_records(doc: DocumentWriter, key: str, ids: Sequence[str]) -> list[Value]:
    """Like ``plain_record`` for each of these valid ids. It is quickest for ``READ_TOGETHER`` neighbours."""
    paged = _paged_table(doc, key) if len(ids) > FEW_KEYS else None
    if paged is None:
        return [plain_record(doc, key, id) for id in ids]
    table, marks = paged
    edited = _edited(doc.find((TABLE_MARKS + key, PARTS), MapStore), ids)
    usual = marks.flagged(ids, EMPTY)
    others = [*filterfalse(usual.__contains__, ids)]
    unmarked = [*{*others} - marks.present(others) - edited]
    if absent := {*unmarked} - table.present(unmarked):  # as before a load. Their keys alone show that
        used = [*filterfalse(absent.__contains__, ids)]
        found = dict(zip(used, plain_records(doc, key, used), strict=True))
        return [*map(found.get, ids, repeat(ABSENT))]
    bodies = table.all_encoded(ids)
    values = row_values(bodies)
    if not others and not edited and all(values):
        return values
    unusual = dict(zip(others, single_values(marks.all_encoded(others)), strict=True))
    deleted = [id for id, mark in unusual.items() if mark == PACKED_NONE]
    gone = {*deleted} - table.present(deleted)  # the others have remnants, or a value that a plain map has written
    widths = {id: it.width for id, it in generations_of(doc, key, [*filter(edited.__contains__, ids)]).items()}
    plains = []
    for id, fields, body, mark in zip(ids, values, bodies, map(unusual.get, ids, repeat(NO_PARTS)), strict=False):
        if body is None and mark != PACKED_NONE:
            fields = _registers(table.get(id))  # an edit has made objects of it
        is_usual = id not in edited or (fields and len(fields) == widths.get(id))
        whole = _whole(doc, key, fields, body, mark) if is_usual else None
        plains.append(whole or (ABSENT if id in gone else plain_record(doc, key, id)))
    return plains


def stored_ids(doc: DocumentWriter, key: str, start: bytes, end: bytes) -> Iterator[str]:
    """Like ``ids_in`` for the blocks alone, from the position ``start`` to before ``end``, and in that order."""
    maps = [None if store is None else store.paged for store in maps_of(doc, key)]
    runs = [
        paged.stored_keys(start, end, without=flag)
        for paged, flag in zip(maps, (0, NULL, 0), strict=True)
        if paged is not None
    ]
    return (id for id, _ in groupby(merge(*runs, key=position_of)))


def _paged_table(doc: DocumentWriter, key: str) -> tuple[Paged, Paged] | None:
    """Return the records of a table and their marks, if both are paged and share their keys with no other object."""
    if doc.on_access is not None:
        doc.on_access()
    table = doc._root.children.get(key)
    sections = doc._root.children.get(TABLE_MARKS + key)
    marks = sections.children.get(RECORDS) if type(sections) is MapStore else None
    if type(table) is not MapStore or type(marks) is not MapStore or table.paged is None or marks.paged is None:
        return None
    return table.paged, marks.paged


def _only_mark(marks: MapStore, id: str) -> bytes | None:
    """Return the packed mark of a record, if that has one write, and no edit has added or removed a part."""
    records: Any = marks.children.get(RECORDS)
    parts: Any = marks.children.get(PARTS)
    if type(records) is not MapStore or (parts is not None and (type(parts) is not MapStore or _edited(parts, [id]))):
        return None
    body = _encoded(records.children, id)
    if body is not None:
        write = single_write(body)
        return None if write is None else write.value
    mark = records.children.get(id)
    if type(mark) is not RegisterStore or mark.more or mark.last is None:
        return None
    _, _, raw = mark.last
    return raw


def _edited(parts: MapStore | None, ids: Sequence[str]) -> set[str]:
    """Return the ids for which ``parts``, that section of the marks, may list other parts than the creation does."""
    present = set() if parts is None else parts.present(ids)
    if parts is None or parts.paged is None or not present:
        return present
    listed = [*present]
    return {
        id for id, body in zip(listed, parts.paged.all_encoded(listed), strict=True) if not has_only_item_marks(body)
    }


def _registers(record: Any) -> dict[str, Value] | None:
    """Return the fields, sorted by name. The result is None or empty unless each has one ordinary write."""
    fields = {}
    for field, slot in sorted(record.children.items()) if type(record) is MapStore else ():
        if type(slot) is not RegisterStore or slot.more or slot.last is None:
            return None
        _, stamp, raw = slot.last
        if stamp in WEAK_STAMPS:
            return None
        fields[field] = unpack(raw)
    return fields


def _encoded(children: Any, id: str) -> bytes | None:
    return children.encoded(id) if type(children) is Paged else None


def _whole(
    doc: DocumentWriter, key: str, fields: dict[str, Value] | None, body: bytes | None, mark: bytes | None
) -> dict[str, Value] | None:
    """Return a record that has the parts of its ``mark``. None or an empty result means that ``reading`` must read it.

    It is made of ``fields``, if the caller could read them as a row or as registers, and otherwise of its ``body``.
    """
    if fields and mark == NO_PARTS:
        return fields
    parts = None if mark is None or mark == PACKED_NONE else _parts_of(mark)
    if parts is None:
        return None
    if not fields and body is not None:
        has_defaults = DEFAULT_MARKS in doc._root.children or key in doc.stale.item_defaults
        fields = nested_fields(body, parts, has_defaults)
    if fields:
        add_empty_parts(fields, parts.items())
    return fields


@lru_cache(SHAPES_CACHED)
def _parts_of(mark: bytes) -> Parts | None:
    """Return the parts of a creation, sorted by path, or None if the mark lists one twice or as removed."""
    listed = created_parts(mark)
    parts: Parts = dict(sorted({part.path: part.kind for part in listed if part.kind is not None}.items()))
    return parts if len(parts) == len(listed) else None


# -- creating ----------------------------------------------------------------------------------------------------------


def are_rows(shape: Shape, plains: Sequence[Value]) -> bool:
    """Whether these values are all valid, and so small that each fits a change."""
    if not plains or not shape.is_flat or _list_indices(shape, plains[0]) is None:
        return False
    if _count_alike(plains) < len(plains):
        return False
    parts = (_rows(plains[at : at + RECORDS_MAX]) for at in range(0, len(plains), RECORDS_MAX))
    return all(sizes and max(sizes) <= CREATED_BYTES_MAX for sizes in map(_sizes, parts))


def create_rows(
    doc: DocumentWriter,
    key: str,
    shape: Shape,
    ids: list[str],
    plains: list[Value],
    on_loaded: Callable[[list[str], list[Value]], None],
) -> int:
    """Create the first records, and return how many. That is 0 if the first one needs ``writing``.

    They are one packed change, or a part of the open transaction. A document that may not pack writes one for
    each, with its operations spelled out.
    ``on_loaded`` gets the ids and records of a large change, if they are still what reading them would return.
    """
    if not shape.is_flat or not may_bypass(doc) or is_reserved(key):
        return 0
    ids = unused(doc, key, ids[:RECORDS_MAX])
    lists = _list_indices(shape, plains[0]) if ids else None
    if lists is None:
        return 0
    fields = tuple(plains[0])
    rows = _rows(plains[: _count_alike(plains[: len(ids)])])
    count = bisect_right([*accumulate(_sizes(rows))], CREATED_BYTES_MAX)
    if count and doc.may_pack:
        page_if_large(doc, key, count)
        creations = Creations(PackedCreations(key, fields, lists, ids[:count], rows[:count]))
        if count <= FEW_KEYS or doc._transaction is not None:
            doc.create_records(creations)
            return count
        operations = sum(doc._clock) + len(creations)
        doc.create_records(creations)
        if sum(doc._clock) == operations:  # else ``on_change`` has written too
            on_loaded(creations.packed.ids, plains[:count])
        return count
    for at in range(count):
        creations = Creations(PackedCreations(key, fields, lists, [ids[at]], [rows[at]]))
        operations = sum(doc._clock) + len(creations)
        doc.create_records(creations)
        if doc._transaction is None and sum(doc._clock) != operations:
            return at + 1  # ``on_change`` has written too, maybe under one of the next ids
    return count


def _list_indices(shape: Shape, plain: Value) -> bytes | None:
    """Return the index of each field that is a list, or None unless a row can have these fields."""
    if type(plain) is not dict or not 0 < len(plain) <= FIELDS_MAX or max(map(len, plain)) > SHORT_KEY:
        return None
    if not shape.has_lists:
        return b""
    lists = bytes([at for at, field in enumerate(plain) if shape.fields.get(field, REGISTER).kind == "list"])
    return lists if len(lists) < len(plain) else None


def _count_alike(plains: Sequence[Value]) -> int:
    """Return how many of the first records have the same fields in the same order."""
    fields = [*plains[0]]
    if [*chain.from_iterable(plains)] == fields * len(plains):
        return len(plains)
    return next(at for at, plain in enumerate(plains) if [*plain] != fields)


def _rows(plains: Sequence[Value]) -> list[tuple[Value, ...]]:
    """Return the values of each record. They are tuples, which Python's garbage collector soon stops tracking."""
    return [*map(tuple, map(dict.values, plains))]


def _sizes(rows: list[tuple[Value, ...]]) -> list[int]:
    """Return the size of each encoded row, or nothing if one has an invalid value.

    If all fit one change, their own sizes do not matter, and it returns the mean for each.
    """
    try:
        if not are_plain([*chain.from_iterable(rows)]):
            return []
        total = len(_encode(rows))
        return [total // len(rows)] * len(rows) if total <= CREATED_BYTES_MAX else [*map(len, map(_encode, rows))]
    except OverflowError, UnicodeError:
        return []


def unused(doc: DocumentWriter, key: str, ids: list[str]) -> list[str]:
    """Return the first ids, as long as they are short and unused. ``writing`` removes what an id has left."""
    if max(map(len, ids)) > SHORT_KEY:
        ids = [*takewhile(lambda id: len(id) <= SHORT_KEY, ids)]
    marks = doc._root.children.get(TABLE_MARKS + key)
    records = marks.children.get(RECORDS) if type(marks) is MapStore else marks
    return first_absent(ids, [doc._root.children.get(key), records, *other_marks(doc, key)])


def other_marks(doc: DocumentWriter, key: str) -> list[Any]:
    """The maps by id in which edits and defaults have their marks."""
    marks = doc._root.children.get(TABLE_MARKS + key)
    others = []
    for name, section in marks.children.items() if type(marks) is MapStore else ():
        if name != RECORDS:
            others.append(section)
    if DEFAULT_MARKS in doc._root.children:
        others.append(doc.find((DEFAULT_MARKS, key), MapStore))
    return others


def first_absent(ids: list[str], slots: list[Any]) -> list[str]:
    """Return the first ids, as long as none of these maps has them. A slot may be None."""
    for slot in slots:
        if slot is not None and type(slot) is not MapStore:
            return []
        if slot is not None and (present := slot.present(ids)):
            ids = ids[: min(map(ids.index, present))]
    return ids


def may_bypass(doc: DocumentWriter) -> bool:
    """Whether records may be written whole: no operation needs a check, or a timestamp of its own."""
    if doc.on_access is not None:
        doc.on_access()
    if doc.check_op is not None:
        return False
    if doc._transaction is not None:
        return doc._transaction.has_plain_stamp
    return len(doc._news) <= NAMES_UNCHECKED  # else the change might be too large, and there is no undo
