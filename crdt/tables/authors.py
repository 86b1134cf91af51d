"""Finds who last wrote each field of a record, and when.

A register stores both. Counters, sets, lists and texts store no time, and a removal leaves no trace. So each edit of
such a field also writes ``changed/ID/FIELD``, a hidden register of which only the author and the timestamp count.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.hlc import CLOCK_SET_S, DEFAULT_STAMPS, LOGICAL_BITS, WEAK_STAMP_MAX, WEAK_STAMPS
from gossamer.crdt.core.marks import CHANGED, TABLE_MARKS
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore, Written


class FieldAuthor(NamedTuple):
    """Who wrote a field, and when."""

    actor: str
    time_ms: int | None  # since 1970; None if the writer had no clock


def authors_of(stored: StoredRecord, fields: Iterable[str]) -> dict[str, FieldAuthor]:
    """The authors of these fields. It leaves out a default, and a field whose latest write has left no mark."""
    # Without a wall clock, timestamps count from 1, so the first ordinary write has the value of ``EXPANDED_STAMP``.
    has_clock = stored.doc.hlc.now >= WEAK_STAMP_MAX
    weak_stamps = WEAK_STAMPS if has_clock else DEFAULT_STAMPS
    authors = {}
    for field in fields:
        written = _latest_write(stored, field)
        if written is None:
            continue
        _, stamp, _ = written
        if stamp not in weak_stamps:
            authors[field] = author_of(stored.doc, written)
    return authors


def is_own_write_since(stored: StoredRecord, field: str, seq: int) -> bool:
    """Whether the latest write of ``field`` is one of this document's actor, with the number ``seq`` or a later one."""
    written = _latest_write(stored, field)
    if written is None:
        return False
    dot, _, _ = written
    return dot & INDEX_MASK == stored.doc.index and dot >> INDEX_BITS >= seq


def author_of(doc: DocumentWriter, written: Written) -> FieldAuthor:
    dot, stamp, _ = written
    time_ms = stamp >> LOGICAL_BITS
    has_time = time_ms > CLOCK_SET_S * 1000
    return FieldAuthor(doc.actors.names[dot & INDEX_MASK], time_ms if has_time else None)


def _latest_write(stored: StoredRecord, field: str) -> Written | None:
    """Return the write that shows who last changed ``field``: its register, its mark, or the record's creation."""
    doc = stored.doc
    key, id = stored.path
    store = stored.shown(stored.store, (field,)) if type(stored.store) is MapStore else stored.store
    if field not in stored.value:
        return None
    if type(store) is RegisterStore:
        return _winner(stored, field, store)
    edited = _winner(stored, field, doc.find((TABLE_MARKS + key, CHANGED, id, field), RegisterStore))
    if not stored.creations:
        return edited
    created = stored.creations[0]
    created_dot, created_stamp, _ = created
    if edited is not None:
        _, edited_stamp, _ = edited
        if edited_stamp >= created_stamp:
            return edited
    return created if _is_as_created(store, created_dot) else None


def _winner(stored: StoredRecord, field: str, store: RegisterStore | None) -> Written | None:
    return None if store is None or store.last is None else stored.winner(field, store)


def _is_as_created(store: Any, created: Dot) -> bool:
    """Whether all writes in ``store`` belong to the creation of the record, which ended with the dot ``created``.

    A missing mark does not prove that, since a program that opens the table as a map writes no marks.
    """
    actor = created & INDEX_MASK
    last = created >> INDEX_BITS
    return store is None or all(dot & INDEX_MASK == actor and dot >> INDEX_BITS <= last for dot in store.dots())
