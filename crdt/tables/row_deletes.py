"""The fast path for deleting rows (``core.rows``), which builds no object. ``writing`` deletes all other records."""

from __future__ import annotations

from itertools import takewhile
from typing import Any

from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS
from gossamer.crdt.core.paged import FEW_KEYS
from gossamer.crdt.core.rows import (
    PACKED_NONE,
    is_row,
    latest_writes,
    register_body,
    single_write,
)
from gossamer.crdt.engine.creations import NO_PARTS
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.flat import first_absent, may_bypass, other_marks, paged_table
from gossamer.crdt.types.map import Delete
from gossamer.crdt.types.register import Write

DELETED_MAX = 128  # records in one change, which then fits a frame whatever their ids and authors


def delete_rows(doc: DocumentWriter, key: str, ids: list[str], leaves_marks: bool = True) -> int:
    """Delete the first records as one change, and return how many. That is 0 if the first one needs ``writing``.

    Without ``leaves_marks``, their marks are deleted instead of becoming tombstones.
    """
    paged = paged_table(doc, key) if may_bypass(doc) else None
    if paged is None:
        return 0
    table, marks = paged
    ids = first_absent(ids[:DELETED_MAX], other_marks(doc, key))
    authors = [*takewhile(bool, (_authors(table.encoded(id), marks.encoded(id)) for id in ids))]
    if not authors:
        return 0
    ids = ids[: len(authors)]
    with doc.deleting():
        seq, stamp = doc.begin_change(key, ids)
    ops: list[Op] = []
    for id, (of_fields, of_mark) in zip(ids, authors, strict=True):
        ops.append(Delete((key, id), _seen(doc, of_fields), []))
        table.replace_encoded(id, None)
        path = (TABLE_MARKS + key, RECORDS, id)
        if leaves_marks:
            marks.replace_encoded(id, register_body(doc.actor, seq + len(ops), stamp, PACKED_NONE))
            ops.append(Write(path, PACKED_NONE, _seen(doc, of_mark)))
        else:
            marks.replace_encoded(id, None)
            ops.append(Delete(path, _seen(doc, of_mark), []))
    if not table or not marks:
        doc.settle((key,), True)
        doc.settle((TABLE_MARKS + key, RECORDS), True)
    doc.commit_change(ops, seq, stamp)
    return len(ids)


def _authors(body: bytes | None, mark: bytes | None) -> Any:
    """Return the latest sequence number of each actor in a record, and in its mark.

    The result is None unless it is a row of a few authors without lists, whose elements would leave tombstones.
    """
    write = single_write(mark)
    if body is None or not is_row(body) or write is None or write.value != NO_PARTS:
        return None
    of_fields = latest_writes(body)
    return (of_fields, latest_writes(mark)) if 0 < len(of_fields) <= FEW_KEYS else None


def _seen(doc: DocumentWriter, seqs: dict[str, int]) -> tuple[int, ...]:
    """Like ``doc.seen``, which would forget the references of the change's earlier operations."""
    return (*[part for actor, seq in seqs.items() if actor != doc.actor for part in (doc.refer(actor), seq)],)
