"""The fast path for deleting records: it drops their entries whole, and builds no object for most.

The operations and their result are those of ``writing``, which deletes all other records: those with counters or
conflicting marks, those whose parts were edited, and defaults.
"""

from collections.abc import Iterator
from itertools import filterfalse
from typing import Any, NamedTuple

from gossamer.crdt.core.actors import ACTOR_BYTES_MAX
from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS
from gossamer.crdt.core.rows import PACKED_NONE, register_body
from gossamer.crdt.engine.entry_undo import Entry
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import PurgeValues
from gossamer.crdt.sequence.purge import Purge
from gossamer.crdt.tables.entry_contents import (
    Contents,
    Insertion,
    edit_mark_contents,
    mark_contents,
    parts_contents,
    record_contents,
)
from gossamer.crdt.tables.flat import first_absent, may_bypass, other_marks
from gossamer.crdt.tables.generations import Generation, generations_of, mark_generation
from gossamer.crdt.types.map import Delete, MapStore
from gossamer.crdt.types.register import RegisterStore, Write
from gossamer.crdt.types.text import PurgeText

DELETED_MAX = 256  # records in one call
DELETED_BYTES_MAX = 512 << 10  # their operations, which then fit a frame with the dependencies of their change
OP_BYTES = 64  # at most, for all but the keys and the actors of an operation
AUTHOR_BYTES = ACTOR_BYTES_MAX + 16  # at most, for the name of an actor and a reference to it
UTF8_BYTES = 4  # at most, for a code point


_PURGES: dict[str, type[Purge]] = {"list": PurgeValues, "text": PurgeText}
# The sections in which only some records have an entry, in the order in which ``writing`` deletes those.
_OPTIONAL = {PARTS: parts_contents, CHANGED: edit_mark_contents}


class _Maps(NamedTuple):
    """The maps in which a table has entries by id."""

    table: MapStore
    marks: MapStore
    optional: dict[str, MapStore]  # by section


class _Record(NamedTuple):
    """The contents of a record in each of those."""

    fields: Contents
    mark: Contents
    optional: dict[str, Contents]


def delete_usual_rows(doc: DocumentWriter, key: str, ids: list[str], leaves_marks: bool = True) -> Iterator[str]:
    """Call ``delete_rows`` until it has had all ids. Yields each that it leaves to the caller, in their order."""
    done = 0
    step = len(ids)
    while done < len(ids):
        count = delete_rows(doc, key, ids[done : done + step], leaves_marks)
        if not count:
            yield ids[done]
        done += count or 1
        step = 2 * count or 1  # so that unusual records are not examined again for each earlier one


def delete_rows(doc: DocumentWriter, key: str, ids: list[str], leaves_marks: bool = True) -> int:
    """Delete the first records as one change, and return how many. That is 0 if the first one needs ``writing``.

    The ids must differ. Without ``leaves_marks``, their marks are deleted instead of becoming tombstones.
    """
    if not may_bypass(doc):
        return 0
    table = doc._root.children.get(key)
    sections = doc._root.children.get(TABLE_MARKS + key)
    if type(table) is not MapStore or type(sections) is not MapStore:
        return 0
    marks = sections.children.get(RECORDS)
    if type(marks) is not MapStore:
        return 0
    optional = {section: store for section in _OPTIONAL if (store := sections.child(section, MapStore)) is not None}
    maps = _Maps(table, marks, optional)
    others = [slot for slot in other_marks(doc, key) if all(slot is not store for store in optional.values())]
    ids = first_absent(ids[:DELETED_MAX], others)
    records = [*_deletable(doc, key, ids, maps)]
    if not records:
        return 0
    ids = ids[: len(records)]
    if doc._transaction is not None:
        _delete(doc, key, ids, records, maps, leaves_marks)
    else:
        with doc.deleting(), doc.together():
            _delete(doc, key, ids, records, maps, leaves_marks)
    return len(ids)


def _delete(
    doc: DocumentWriter, key: str, ids: list[str], records: list[_Record], maps: _Maps, leaves_marks: bool
) -> None:
    transaction = doc._transaction
    assert transaction is not None
    generations = generations_of(doc, key, ids) if leaves_marks else {}
    first, stamp = doc.begin_change(key, ids)
    ops: list[Any] = []
    table, marks, optional = maps
    for id, (fields, mark, entries) in zip(ids, records, strict=True):
        ops.append(Delete((key, id), _seen(doc, fields.seqs), []))
        for insertion in fields.insertions:
            targets = _targets(doc, insertion, first + len(ops))
            ops.append(_PURGES[insertion.kind]((key, id, *insertion.path), targets, []))
        _replace(table, id, None)
        for section, contents in entries.items():
            ops.append(Delete((TABLE_MARKS + key, section, id), _seen(doc, contents.seqs), []))
            _replace(optional[section], id, None)
        path = (TABLE_MARKS + key, RECORDS, id)
        if leaves_marks:
            _replace(marks, id, _tombstone(doc, marks, first + len(ops), stamp))
            ops.append(Write(path, PACKED_NONE, _seen(doc, mark.seqs)))
        else:
            _replace(marks, id, None)
            ops.append(Delete(path, _seen(doc, mark.seqs), []))
    former = [(table, [it.fields.entry for it in records]), (marks, [it.mark.entry for it in records])]
    for section, store in optional.items():
        former.append((store, [it.optional[section].entry if section in it.optional else None for it in records]))
    transaction.note_entries(key, ids, ops, former)
    for id, generation in generations.items():
        mark_generation(doc, key, id, Generation(generation.number))


def drop_tombstones(doc: DocumentWriter, key: str, ids: list[str]) -> list[str]:
    """Delete the tombstones of these distinct ids with their generations, in the open transaction.

    Returns the ids that it has skipped, since they have more than that.
    """
    marks = doc.find((TABLE_MARKS + key, RECORDS), MapStore)
    if not ids or marks is None or not may_bypass(doc):
        return ids
    parts = doc.find((TABLE_MARKS + key, PARTS), MapStore)
    with_parts = set() if parts is None else parts.present(ids)
    tombstones = {id: mark_contents(marks, id, is_tombstone=True) for id in ids}
    generations = {} if parts is None else {id: parts_contents(parts, id) for id in with_parts}
    others = [slot for slot in (doc._root.children.get(key), *other_marks(doc, key)) if slot is not parts]
    usual = first_absent([id for id in ids if tombstones[id] and (id not in with_parts or generations[id])], others)
    for section, store, found in ((PARTS, parts, generations), (RECORDS, marks, tombstones)):
        entries = {id: contents for id in usual if (contents := found.get(id))}
        if store is not None and entries:
            _drop_entries(doc, key, section, store, entries)
    return [*filterfalse({*usual}.__contains__, ids)]


def _drop_entries(doc: DocumentWriter, key: str, section: str, store: MapStore, entries: dict[str, Contents]) -> None:
    assert doc._transaction is not None
    ids = [*entries]
    doc.begin_change(key, ids)
    ops: list[Any] = [Delete((TABLE_MARKS + key, section, id), _seen(doc, it.seqs), []) for id, it in entries.items()]
    for id in ids:
        _replace(store, id, None)
    doc._transaction.note_entries(key, ids, ops, [(store, [it.entry for it in entries.values()])])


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


def _targets(doc: DocumentWriter, insertion: Insertion, seq: int) -> list[int]:
    """Return all elements of ``insertion`` as the range of an ``Erase`` with the sequence number ``seq``."""
    if insertion.actor == doc.actor:
        return [0, seq - insertion.seq, 0, 0, insertion.length - 1]
    return [doc.refer(insertion.actor) + 1, insertion.seq, 0, 0, insertion.length - 1]


def _deletable(doc: DocumentWriter, key: str, ids: list[str], maps: _Maps) -> Iterator[_Record]:
    """Yield the first records, as long as dropping their entries is all there is to do."""
    size = 0
    present = {section: store.present(ids) for section, store in maps.optional.items()}
    for id in ids:
        mark = mark_contents(maps.marks, id)
        fields = None if mark is None else record_contents(maps.table, id)
        if mark is None or fields is None:
            return
        op_bytes = OP_BYTES + UTF8_BYTES * (len(key) + len(id))
        size += 2 * op_bytes + AUTHOR_BYTES * (len(fields.seqs) + len(mark.seqs))
        for insertion in fields.insertions:
            size += op_bytes + UTF8_BYTES * len("/".join(insertion.path))
        entries = {}
        for section, store in maps.optional.items():
            if id in present[section]:
                contents = _OPTIONAL[section](store, id)
                if contents is None:
                    return
                entries[section] = contents
                size += 2 * op_bytes + AUTHOR_BYTES * len(contents.seqs)  # a generation is written again
        if size > DELETED_BYTES_MAX:
            return
        yield _Record(fields, mark, entries)
