"""Exports and restores the records of a table with their metadata, such as tombstones (``crdt.tables.reading``)."""

from collections.abc import Iterator
from itertools import groupby
from typing import Any, Literal, NamedTuple

import msgspec

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS, key_for
from gossamer.crdt.core.path import Name
from gossamer.crdt.defaults.marks import Keys, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.export.content import DEFAULT, NIL, Content, content_of, fingerprint
from gossamer.crdt.export.writes import delete_key, finish, write_key
from gossamer.crdt.tables.item_marks import Fields, ItemMarks, has_items
from gossamer.crdt.tables.reading import ABSENT, Kind, StoredRecord
from gossamer.crdt.tables.trash import deletion_of, has_trash, trash_records, undelete_record
from gossamer.crdt.tables.writing import created_part, mark_edit, remove_record_mark, remove_remnants
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.register import RegisterStore, assign, is_weak


class ItemRun(NamedTuple):
    """The items from ``start`` to before ``end`` of the list at ``path`` have these ``fields``, even if empty."""

    path: tuple[str, ...]
    start: int
    end: int
    fields: tuple[tuple[str, ...], ...]


class Marks(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The metadata of a record. ``state`` is None for a default, and for a record written through a plain map."""

    state: Literal["created", "deleted"] | None = None
    parts: tuple[tuple[tuple[str, ...], Kind], ...] = ()
    items: tuple[ItemRun, ...] = ()


UNMARKED = Marks()
DELETED = Marks("deleted")


class ExportedRecord(NamedTuple):
    """One entry of a table or map. The ``content`` of a deleted record is its remnants, which a plain map shows."""

    content: Content | None
    marks: Marks

    @property
    def is_absent(self) -> bool:
        """Whether neither a table nor a plain map shows any of it."""
        return self.content is None and () not in dict(self.marks.parts)


NO_RECORD = ExportedRecord(None, UNMARKED)


def read_record(doc: DocumentWriter, key: str, id: str) -> ExportedRecord:
    store = shown_at(doc, (key, id))
    mark = doc.find((TABLE_MARKS + key, RECORDS, id), RegisterStore)
    writes = [] if mark is None else mark.ranked(doc.actors)
    marks = DELETED
    if writes != [NIL]:
        stored = StoredRecord(doc, key, id)
        if stored.value is ABSENT and not writes:  # it has expired, whatever a concurrent write has left
            return NO_RECORD
        if writes and not stored.creations:  # a migration has inserted it, and lost to a delete
            return ExportedRecord(None, DELETED)
        parts: list[Any] = sorted((path, kind) for path, kind in stored.parts.items() if kind is not None)
        marks = Marks("created" if stored.creations else None, tuple(parts), tuple(_item_runs(stored)))
        if type(store) is MapStore:
            fields = _fields(stored, store, ())
            return ExportedRecord(None if fields.is_empty else fields, marks)
    elif is_weak(store):
        store = None  # a default that has come back after the delete
    elif deletion_of(doc, key, id) is not None:
        store = None  # other readers of the file would take the trash for live records
    return ExportedRecord(None if store is None else content_of(store, doc.actors), marks)


def _item_runs(stored: StoredRecord) -> Iterator[ItemRun]:
    marks = ItemMarks(stored.doc, *stored.path)
    for path, names in sorted(stored.item_names.items()):
        start = 0
        for fields, run in groupby(marks.fields(path, name) for name in names):
            end = start + len(list(run))
            if fields is not None:
                yield ItemRun(path, start, end, tuple(sorted(fields)))
            start = end


def _fields(stored: StoredRecord, store: MapStore, above: Keys) -> Content:
    """Return only the fields that a table shows. A restore cannot repeat the concurrent writes that hide the others."""
    fields = {}
    for key in sorted(store.children):
        path = (*above, key)
        shown = stored.shown(store, path)
        if shown is None and path not in stored.parts:
            shown = store.shown(key)  # a plain map may have written it
        if shown is None:
            continue
        field = _fields(stored, shown, path) if type(shown) is MapStore else content_of(shown, stored.doc.actors)
        if type(shown) is RegisterStore:
            winner = stored.winner(path[0], shown)
            if winner is None:
                continue
            if field.kind == "register":
                _, _, raw = winner
                field = Content(field.kind, raw)
        field = Content(field.kind, stored.without_remnants(shown, path, field.value))
        if type(shown) is RegisterStore and stored.has_whole_items(path) and has_items(shown.value(stored.doc.actors)):
            field = Content(DEFAULT, field.value)  # as an ordinary write, it would show what its items lack as empty
        if not field.is_empty:
            fields[key] = field
    return Content("map", fields)


def write_record(doc: DocumentWriter, key: str, id: str, wanted: ExportedRecord) -> bool:
    """Make a record equal to ``wanted``. That is one change if it fits, so that other replicas see it whole.

    A record in the trash is undeleted first, or stays there. Returns whether a deleted record had to be created anew.
    """
    is_wanted = not wanted.is_absent and wanted.marks != DELETED
    if is_wanted:
        undelete_record(doc, key, id)
    elif deletion_of(doc, key, id) is not None or (has_trash(doc, key) and trash_records(doc, key, [id])):
        return False
    current = read_record(doc, key, id)
    if wanted.is_absent:
        if current.is_absent and wanted.marks != DELETED:
            return False
        wanted = ExportedRecord(None, DELETED)
    if current == wanted:
        return False
    try:
        with doc.together():
            _write(doc, key, id, current, wanted)
    except ChangeTooLarge:
        _write(doc, key, id, current, wanted)
    return is_wanted and current.marks == DELETED


def _write(doc: DocumentWriter, key: str, id: str, current: ExportedRecord, wanted: ExportedRecord) -> None:
    table = Map(doc, (key,))
    if current.marks.state == wanted.marks.state and not current.is_absent:
        first = doc.upcoming
        finish(write_key(table, id, wanted.content))
        _mark_changed(doc, key, id, current, wanted)
        _mark_parts(doc, key, id, current.marks, wanted.marks)
        _mark_items(doc, key, id, current.marks, wanted.marks)
        mark_edit(StoredRecord(doc, key, id), first)
        edited = read_record(doc, key, id)
        if edited.marks == wanted.marks and fingerprint(edited.content) == fingerprint(wanted.content):
            return
        # What concurrent writes have left hides some of the edit. A new record starts without that.
    delete_key(table, id)
    remove_remnants(doc, key, id, is_replaced=wanted.marks != DELETED)
    finish(write_key(table, id, wanted.content))
    mark = (TABLE_MARKS + key, RECORDS, id)
    if wanted.marks.state == "created":
        try:
            assign(doc, mark, [created_part(doc, (key, id), path, kind) for path, kind in wanted.marks.parts])
        except InvalidValue:  # edits have added more parts than one mark can list
            assign(doc, mark, [])
            _mark_parts(doc, key, id, UNMARKED, wanted.marks)
    elif wanted.marks.state == "deleted":
        assign(doc, mark, None)
    else:
        remove_record_mark(doc, key, id)
        _mark_parts(doc, key, id, UNMARKED, wanted.marks)
    _mark_items(doc, key, id, UNMARKED, wanted.marks)


def _mark_items(doc: DocumentWriter, key: str, id: str, current: Marks, wanted: Marks) -> None:
    if not current.items and not wanted.items:
        return
    marks = ItemMarks(doc, key, id)
    for path, names in StoredRecord(doc, key, id).item_names.items():
        fields: dict[Name, Fields | None] = dict.fromkeys(names)
        for run in wanted.items:
            if run.path == path:
                fields |= dict.fromkeys(names[run.start : run.end], frozenset(run.fields))
        marks.assign(path, fields)


def _mark_changed(doc: DocumentWriter, key: str, id: str, current: ExportedRecord, wanted: ExportedRecord) -> None:
    """Record this actor as the author of the changed fields that are not registers, as an edit does."""
    before = _fields_in(current)
    after = _fields_in(wanted)
    for field in sorted({path[0] for path, _ in (*current.marks.parts, *wanted.marks.parts) if path}):
        if before.get(field) != after.get(field):
            assign(doc, (TABLE_MARKS + key, CHANGED, id, field), None)


def _fields_in(record: ExportedRecord) -> dict[str, Content]:
    return record.content.value if record.content is not None and record.content.kind == "map" else {}


def _mark_parts(doc: DocumentWriter, key: str, id: str, current: Marks, wanted: Marks) -> None:
    """Mark the parts that were added or removed, as an edit does.

    Marking the record as created again would let these few fields survive a concurrent delete.
    """
    kinds = dict(wanted.parts)
    for path in sorted({path for path, _ in set(current.parts) ^ set(wanted.parts)}):
        mark = (TABLE_MARKS + key, PARTS, id, key_for(list(path)))
        if path in kinds or wanted.state == "created":
            assign(doc, mark, [list(path), kinds.get(path)])
        else:
            delete(doc, mark)  # a part that is marked as removed would hide the restored default
