"""The fast path for deleting records: it drops their entries whole, and decodes no row (``core.rows``).

The operations and their result are those of ``writing``, which deletes all other records: those with counters, texts
or conflicting marks, those whose parts were edited, and defaults.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from gossamer.crdt.core.actors import ACTOR_BYTES_MAX
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS
from gossamer.crdt.core.removal import latest
from gossamer.crdt.core.rows import PACKED_NONE, is_row, register_body, row_writers, single_author
from gossamer.crdt.engine.entry_undo import Entry
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore, PurgeValues
from gossamer.crdt.tables.flat import first_absent, may_bypass, other_marks
from gossamer.crdt.types.add_wins_set import SetStore
from gossamer.crdt.types.map import Delete, MapStore
from gossamer.crdt.types.register import RegisterStore, Write

DELETED_MAX = 256  # records in one call
DELETED_BYTES_MAX = 512 << 10  # their operations, which then fit a frame with the dependencies of their change
OP_BYTES = 64  # at most, for all but the keys and the actors of an operation
AUTHOR_BYTES = ACTOR_BYTES_MAX + 16  # at most, for the name of an actor and a reference to it
UTF8_BYTES = 4  # at most, for a code point


class _Insertion(NamedTuple):
    """The only operation of the list at ``path`` in its record."""

    path: tuple[str, ...]
    actor: str
    seq: int
    length: int


class _Contents(NamedTuple):
    """An entry, with all that the operations which remove it have to name."""

    entry: Entry
    seqs: dict[str, int]  # the latest sequence number of each actor
    lists: Sequence[_Insertion] = ()


def delete_rows(doc: DocumentWriter, key: str, ids: list[str], leaves_marks: bool = True) -> int:
    """Delete the first records as one change, and return how many. That is 0 if the first one needs ``writing``.

    The ids must differ. Without ``leaves_marks``, their marks are deleted instead of becoming tombstones.
    """
    if not may_bypass(doc):
        return 0
    table = doc._root.children.get(key)
    sections = doc._root.children.get(TABLE_MARKS + key)
    marks = sections.children.get(RECORDS) if type(sections) is MapStore else None
    if type(table) is not MapStore or type(marks) is not MapStore:
        return 0
    ids = first_absent(ids[:DELETED_MAX], other_marks(doc, key))
    records = [*_deletable(doc, key, ids, table, marks)]
    if not records:
        return 0
    ids = ids[: len(records)]
    if doc._transaction is not None:
        _delete(doc, key, ids, records, table, marks, leaves_marks)
    else:
        with doc.deleting(), doc.together():
            _delete(doc, key, ids, records, table, marks, leaves_marks)
    return len(ids)


def _delete(
    doc: DocumentWriter,
    key: str,
    ids: list[str],
    records: list[tuple[_Contents, _Contents]],
    table: MapStore,
    marks: MapStore,
    leaves_marks: bool,
) -> None:
    transaction = doc._transaction
    assert transaction is not None
    first, stamp = doc.begin_change(key, ids)
    ops: list[Any] = []
    for id, (record, mark) in zip(ids, records, strict=True):
        ops.append(Delete((key, id), _seen(doc, record.seqs), []))
        for insertion in record.lists:
            ops.append(PurgeValues((key, id, *insertion.path), _targets(doc, insertion, first + len(ops)), []))
        _replace(table, id, None)
        path = (TABLE_MARKS + key, RECORDS, id)
        if leaves_marks:
            _replace(marks, id, _tombstone(doc, marks, first + len(ops), stamp))
            ops.append(Write(path, PACKED_NONE, _seen(doc, mark.seqs)))
        else:
            _replace(marks, id, None)
            ops.append(Delete(path, _seen(doc, mark.seqs), []))
    former = (table, [record.entry for record, _ in records]), (marks, [mark.entry for _, mark in records])
    transaction.note_entries(key, ids, ops, former)


def _replace(store: MapStore, id: str, entry: Any) -> None:
    paged = store.paged
    if paged is not None:
        paged.replace_encoded(id, entry)
    elif entry is None:
        del store.children[id]
    else:
        store.children[id] = entry


def _tombstone(doc: DocumentWriter, marks: MapStore, seq: int, stamp: int) -> Entry:
    if marks.paged is not None:
        return register_body(doc.actor, seq, stamp, PACKED_NONE)
    return RegisterStore((seq << INDEX_BITS | doc.index, stamp, PACKED_NONE))


def _seen(doc: DocumentWriter, seqs: dict[str, int]) -> tuple[int, ...]:
    """Like ``doc.seen``, for actors by name."""
    seen: tuple[int, ...] = ()
    for actor, seq in seqs.items():
        if actor != doc.actor:
            seen += (doc.refer(actor), seq)
    return seen


def _targets(doc: DocumentWriter, insertion: _Insertion, seq: int) -> list[int]:
    """Return all elements of ``insertion`` as the range of an ``Erase`` with the sequence number ``seq``."""
    if insertion.actor == doc.actor:
        return [0, seq - insertion.seq, 0, 0, insertion.length - 1]
    return [doc.refer(insertion.actor) + 1, insertion.seq, 0, 0, insertion.length - 1]


# -- examining ---------------------------------------------------------------------------------------------------------


def _deletable(
    doc: DocumentWriter, key: str, ids: list[str], table: MapStore, marks: MapStore
) -> Iterator[tuple[_Contents, _Contents]]:
    """Yield the contents of the first records and of their marks, as long as dropping them is all there is to do."""
    size = 0
    for id in ids:
        mark = _mark_of(doc, marks, id)
        record = None if mark is None else _record_of(doc, table, id)
        if mark is None or record is None:
            return
        if record.lists and doc.has_older_replicas():
            return  # its elements must leave tombstones (``purging``)
        op_bytes = OP_BYTES + UTF8_BYTES * (len(key) + len(id))
        size += 2 * op_bytes + AUTHOR_BYTES * (len(record.seqs) + len(mark.seqs))
        for insertion in record.lists:
            size += op_bytes + UTF8_BYTES * len("/".join(insertion.path))
        if size > DELETED_BYTES_MAX:
            return
        yield record, mark


def _mark_of(doc: DocumentWriter, marks: MapStore, id: str) -> _Contents | None:
    """Return a mark that has one write, and is no tombstone."""
    paged = marks.paged
    body = None if paged is None else paged.encoded(id)
    if body is not None:
        written = single_author(body)
        if written is None:
            return None
        actor, write = written
        return None if write.value == PACKED_NONE else _Contents(body, {actor: write.seq})
    mark = marks.children.get(id)
    if type(mark) is not RegisterStore or mark.more or mark.last is None:
        return None
    dot, _, raw = mark.last
    return None if raw == PACKED_NONE else _Contents(mark, {doc.actors.names[dot & INDEX_MASK]: dot >> INDEX_BITS})


def _record_of(doc: DocumentWriter, table: MapStore, id: str) -> _Contents | None:
    paged = table.paged
    body = None if paged is None else paged.encoded(id)
    if body is not None and is_row(body):
        seqs, lists = row_writers(body)
        return _Contents(body, seqs, [_Insertion((field,), actor, seq, size) for field, actor, seq, size in lists])
    record = table.children.get(id)
    if type(record) is not MapStore or not any(map(_is_ordinary_register, record.children.values())):
        return None  # it may not count as a record
    insertions: list[_Insertion] = []
    if not _collect_lists(doc, record, (), insertions):
        return None
    names = doc.actors.names
    return _Contents(record, {names[dot & INDEX_MASK]: dot >> INDEX_BITS for dot in latest([record])}, insertions)


def _is_ordinary_register(slot: Any) -> bool:
    return type(slot) is RegisterStore and slot.last is not None and not slot.more and slot.last[1] not in WEAK_STAMPS


def _collect_lists(doc: DocumentWriter, store: MapStore, above: tuple[str, ...], found: list[_Insertion]) -> bool:
    """Add the lists in or below ``store``. Returns False if it has an object of which a delete may leave something."""
    for field, slot in store.children.items():
        if type(slot) is RegisterStore or type(slot) is SetStore:
            continue
        if type(slot) is MapStore:
            if not _collect_lists(doc, slot, (*above, field), found):
                return False
        elif type(slot) is ListStore and (insertion := _only_insertion(doc, slot, (*above, field))):
            found.append(insertion)
        else:
            return False
    return True


def _only_insertion(doc: DocumentWriter, store: ListStore, path: tuple[str, ...]) -> _Insertion | None:
    """Return the insertion of a list that has only one, and no objects."""
    if len(store.authors) != 1 or store.objects is not None:
        return None
    ((index, author),) = store.authors.items()
    if author.has_gaps or [*author.runs()] != [(author.last, author.count, 1)]:
        return None
    return _Insertion(path, doc.actors.names[index], author.last, author.count)
