"""Reads and creates flat records, whose fields are all registers, in a fifth of the time of the general way.

The results and the operations are those of ``reading`` and ``writing``. Those modules handle all other records.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import attrgetter
from typing import Any

import msgspec

from crdt.core.blocks import position_of
from crdt.core.clock import INDEX_BITS, ONE
from crdt.core.errors import InvalidValue
from crdt.core.hlc import WEAK_STAMPS
from crdt.core.marks import DEFAULT_MARKS, RECORDS, TABLE_MARKS
from crdt.core.paged import Paged
from crdt.core.path import SHORT_KEY
from crdt.core.value import Value, pack, unpack
from crdt.engine.writer import NAMES_UNCHECKED, DocumentWriter
from crdt.tables.reading import PARTS, StoredRecord, maps_of
from crdt.tables.shape import Shape
from crdt.types.map import MapStore, flat_fields, single_write
from crdt.types.register import RegisterStore, Write

# Within these two limits, the change that creates a record always fits a frame.
RECORD_BYTES_MAX = 64 << 10  # of all its encoded values
FIELDS_MAX = 256
READ_TOGETHER = 512
NO_PARTS = pack([])  # the mark of a record that was created without parts: maps, lists, sets, texts or counters

_UNCHECKED = frozenset(
    {str, int, bool, bytes, type(None)}
)  # for these types, the encoder itself rejects invalid values
_key = attrgetter("key")
_encode = msgspec.msgpack.Encoder().encode


def plain_record(doc: DocumentWriter, key: str, id: str) -> Value:
    """The record as plain values, or ``ABSENT``."""
    if doc.on_access is not None:
        doc.on_access()
    table = doc._root.children.get(key)
    marks = doc._root.children.get(TABLE_MARKS + key)
    is_flat = type(table) is MapStore and type(marks) is MapStore and _has_no_parts(marks, id)
    if is_flat:
        fields = _fields(table.children, id)  # type: ignore[union-attr]
        if fields:
            return fields
    return StoredRecord(doc, key, id).value


def plain_records(doc: DocumentWriter, key: str, ids: Sequence[str]) -> list[Value]:
    """Like ``plain_record`` for each of these valid ids. It is quickest for ``READ_TOGETHER`` neighbours."""
    return [plain_record(doc, key, id) for id in ids]


def stored_ids(doc: DocumentWriter, key: str, start: bytes, end: bytes) -> Iterator[str]:
    """Yield the ids in blocks under which there may be a record, from the position ``start`` to before ``end``."""
    maps = [store.paged for store in maps_of(doc, key) if store is not None]
    ids = merge(*(paged.stored_keys(start, end) for paged in maps if paged is not None), key=position_of)
    return (id for id, _ in groupby(ids))


def are_rows(shape: Shape, plains: Sequence[Value]) -> bool:
    """Whether ``create_rows`` accepts these values."""
    return shape.is_flat and None not in map(packed_fields, plains)


def create_rows(doc: DocumentWriter, key: str, shape: Shape, ids: list[str], plains: list[Value]) -> int:
    """Create the first records as one change, and return how many. That is 0 if the first one needs ``writing``."""
    return int(shape.is_flat and create_flat(doc, key, ids[0], plains[0]))


def delete_rows(doc: DocumentWriter, key: str, ids: list[str], leaves_marks: bool = True) -> int:
    """Delete the first records as one change, and return how many. That is 0 if the first one needs ``writing``."""
    return 0


def _has_no_parts(marks: MapStore, id: str) -> bool:
    """Whether one write has created the record without parts, and no edit has added one."""
    records: Any = marks.children.get(RECORDS)
    parts: Any = marks.children.get(PARTS)
    if type(records) is not MapStore or (parts is not None and (type(parts) is not MapStore or id in parts.children)):
        return False
    body = _encoded(records.children, id)
    if body is None:
        mark = records.children.get(id)
        if type(mark) is not RegisterStore or mark.more or mark.last is None:
            return False
        _, _, raw = mark.last
        return raw == NO_PARTS
    write = single_write(body)
    return write is not None and write.value == NO_PARTS


def _fields(records: Any, id: str) -> dict[str, Value] | None:
    """Return the fields, sorted by name. The result is None or empty unless each has one ordinary write."""
    fields = {}
    body = _encoded(records, id)
    if body is not None:
        for register in sorted(flat_fields(body) or (), key=_key):
            (write,) = register.writes
            if write.stamp in WEAK_STAMPS:
                return None
            fields[register.key] = unpack(write.value)
        return fields
    record = records.get(id)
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


def create_flat(doc: DocumentWriter, key: str, id: str, fields: dict[str, Value]) -> bool:
    """Store a record under a new ``id``, as one change. Returns False, and does nothing, if it needs ``writing``."""
    if doc.on_access is not None:
        doc.on_access()
    root = doc._root
    marks_key = TABLE_MARKS + key
    table = root.children.get(key)
    marks = root.children.get(marks_key)
    if type(table) is not MapStore or type(marks) is not MapStore or RECORDS not in marks.children:
        return False
    if doc._transaction is not None or doc.check_op is not None or len(doc._news) > NAMES_UNCHECKED:
        return False
    if DEFAULT_MARKS in root.children and doc.find((DEFAULT_MARKS, key, id), MapStore) is not None:
        return False
    # An id that was used before may have left fields or marks, which ``writing`` must remove first.
    for section in (table, *marks.children.values()):
        if type(section) is not MapStore or section.children.get(id) is not None:
            return False
    raws = packed_fields(fields)
    if raws is None:
        return False

    # This bypasses ``DocumentWriter.write``, so it must call the same hooks. They may raise, so they come first.
    if doc.guard is not None:
        doc.guard()
    if root.closed:
        doc.require_open()
    doc._fill_events()
    if doc.before_write is not None:
        doc.before_write((key, id))
    doc._names = {}
    doc._refs = []
    seq = doc._clock[doc.index] + 1
    stamp = doc.hlc.tick()
    dot = seq << INDEX_BITS | doc.index
    ops: list[Any] = []
    registers: dict[str, Any] = {}
    for field, raw in zip(fields, raws, strict=True):
        ops.append(Write((key, id, field), raw, ()))
        registers[field] = RegisterStore((dot, stamp, raw))
        dot += ONE
    ops.append(Write((marks_key, RECORDS, id), NO_PARTS, ()))
    table.children[id] = MapStore(doc.actors, registers)
    marks.child(RECORDS, MapStore).children[id] = RegisterStore((dot, stamp, NO_PARTS))
    doc._commit(doc._change(ops, seq, stamp))
    return True


def packed_fields(fields: dict[str, Value]) -> list[bytes] | None:
    """Return the packed values of a flat record, or None if it is empty, has an invalid value or may be too large."""
    if not 0 < len(fields) <= FIELDS_MAX or max(map(len, fields)) > SHORT_KEY:
        return None
    try:
        raws = [_encode(value) if type(value) in _UNCHECKED else pack(value) for value in fields.values()]
    except (InvalidValue, OverflowError, UnicodeError):
        return None
    return raws if sum(map(len, raws)) <= RECORD_BYTES_MAX else None
