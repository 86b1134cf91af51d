"""Writes the changeset of a SQL transaction to a document."""

from collections.abc import Container, Iterator
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.hlc import EXPANDED_STAMP
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS
from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.core.value import Value, check_key
from gossamer.crdt.declared import catalog
from gossamer.crdt.declared.changeset import Changeset, RowChanges
from gossamer.crdt.declared.migrated_rows import MigratedRow
from gossamer.crdt.declared.skipped_migrations import note_commit, reads_user_rows
from gossamer.crdt.document import Document
from gossamer.crdt.engine.transaction import Transaction
from gossamer.crdt.export.capture import estimate_entries
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.declared_names import was_declared
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.flat import READ_TOGETHER, plain_records
from gossamer.crdt.tables.generations import (
    FIRST,
    Generation,
    generations_of,
    mark_followed,
    mark_generation,
    mark_updates,
    next_generations,
)
from gossamer.crdt.tables.migration_notes import Origin, note_origin
from gossamer.crdt.tables.reading import ABSENT, StoredRecord, ids_in
from gossamer.crdt.tables.row_deletes import delete_usual_rows, drop_tombstones
from gossamer.crdt.tables.writing import expand_plain_value
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.register import assign

DROPPED_TOGETHER_MAX = 250_000  # rows of dropped tables that the change itself deletes; they need about 25 MB of it
MIGRATION_STAMP_MIN = EXPANDED_STAMP + 1  # for a clock that was never set; the lower ones have other meanings


class _Author(NamedTuple):
    is_migration: bool
    is_alone: bool
    reads_user_rows: bool


def write_changeset(doc: Document, changeset: Changeset, *, is_alone: bool = False) -> None:
    """Write it as one change. Raises ``TryAgain``, ``InvalidValue`` and ``ChangeTooLarge``, and writes nothing then.

    The rows of a large table that it drops are deleted afterwards, since no change could hold them all.
    ``is_alone`` means that this machine knows no other one.
    """
    author = _Author(changeset.is_migration, is_alone, reads_user_rows(doc, changeset))
    emptied = _emptied_tables(doc, changeset)
    stamp = max(doc.hlc.weak(), MIGRATION_STAMP_MIN) if changeset.is_migration else None
    inserted = {rows.table: rows.inserted for rows in changeset.rows}
    if sum(estimate_entries(doc, key) for key in emptied) <= DROPPED_TOGETHER_MAX:
        try:
            with Transaction(doc, stamp, doc.allows_large_changes):
                _write_version(doc, changeset, author)
                for key in emptied:
                    _delete_all(doc, key, inserted.get(key, ()))
                _write(doc, changeset, emptied, author)
            return
        except ChangeTooLarge:
            if not emptied:
                raise
    with doc.bulk():
        with Transaction(doc, stamp, doc.allows_large_changes):
            _write_version(doc, changeset, author)
            _write(doc, changeset, emptied, author)
        with doc.deleting():
            for key in emptied:
                _delete_all(doc, key, inserted.get(key, ()))


def _emptied_tables(doc: Document, changeset: Changeset) -> list[str]:
    """A new table is empty, although other replicas may have added rows to a dropped one with its name."""
    keys = [
        change.table
        for change in changeset.schema
        if change.action == "drop table"
        or (change.action == "create table" and not catalog.is_declared(doc, change.table))
    ]
    return [key for key in dict.fromkeys(keys) if was_declared(doc, key)]


def _write_version(doc: Document, changeset: Changeset, author: _Author) -> None:
    if changeset.version is not None:
        catalog.set_user_version(doc, changeset.version)
    if changeset.schema or changeset.is_migration:
        note_origin(doc, Origin(catalog.user_version(doc), author.is_alone, author.reads_user_rows))


def _write(doc: Document, changeset: Changeset, emptied: list[str], author: _Author) -> None:
    for change in changeset.schema:
        match change.action:
            case "create table":
                catalog.add_statement(doc, check_key(change.table), change.text)
            case "extend":
                _require_declared(doc, change.table)
                catalog.add_statement(doc, change.table, change.text)
            case "drop index":
                catalog.remove_index(doc, change.table, change.text)
            case "drop table":
                catalog.remove_table(doc, change.table)
    for rows in changeset.rows:
        _require_declared(doc, rows.table)
        try:
            _write_rows(doc, rows, author, is_emptied=rows.table in emptied)
        except InvalidValue as wrong:
            wrong.below(rows.table)
            raise
    note_commit(doc, changeset, is_alone=author.is_alone)


def _require_declared(doc: Document, key: str) -> None:
    if not catalog.is_declared(doc, key):
        raise TryAgain(f"another machine has dropped the table {key!r:.80} meanwhile")


def _write_rows(doc: Document, rows: RowChanges, author: _Author, *, is_emptied: bool) -> None:
    key = rows.table
    if deleted := [id for id in rows.deleted if id not in rows.inserted]:
        if author.is_migration:  # a table of versions replaces its row, and must not keep both
            is_blind = author.is_alone and not rows.inserted
            note_origin(doc, Origin(catalog.user_version(doc), is_blind, author.reads_user_rows))
        reused = _reused_since(doc, rows, generations_of(doc, key, deleted))
        _delete(doc, key, [id for id in deleted if id not in reused])
    if rows.inserted:
        _insert(doc, rows, rows.inserted if is_emptied else {*rows.deleted}, author)
    for part in _parts([*rows.updated]):
        generations = generations_of(doc, key, part)
        reused = _reused_since(doc, rows, generations)
        for id, plain in zip(part, plain_records(doc, key, part), strict=True):
            if plain is ABSENT or id in reused:
                raise TryAgain(f"another machine has deleted the row {id!r:.80} of {key!r:.80} meanwhile")
            cells = rows.updated[id]
            if author.is_migration and not cells.keys().isdisjoint(plain):
                mark_followed(doc, key, id, MigratedRow(StoredRecord(doc, key, id)).past_of(cells))
            first = doc.upcoming
            _update(doc, key, id, cells)
            if id in generations:
                mark_updates(doc, key, id, first)


def _reused_since(doc: Document, rows: RowChanges, generations: dict[str, Generation]) -> set[str]:
    """Return those ids of ``generations`` under which another machine has replaced the row during the transaction."""
    reused = set()
    for id, generation in generations.items():
        seen = rows.generations.get(id, FIRST)
        merge = StoredRecord(doc, rows.table, id).merge if generation.number > seen else None
        if merge is not None and all(live > seen for live in merge.live):
            reused.add(id)
    return reused


def _insert(doc: Document, rows: RowChanges, replacing: Container[str], author: _Author) -> None:
    """Write the inserted rows. Those in ``replacing`` take the place of any row with their id."""
    key = rows.table
    records = dict(zip(rows.inserted, map(dict, map(zip, repeat(rows.columns), rows.inserted.values())), strict=True))
    generations = {}
    followed = {}
    for part in _parts([*records]):
        numbers = next_generations(doc, key, part)
        replaced, deleted = [], []
        for id, old in zip(numbers, plain_records(doc, key, [*numbers]), strict=True):
            if old is ABSENT:
                deleted.append(id)
            elif id not in replacing:
                continue  # another machine has inserted it during the transaction
            elif author.is_migration and _is_unchanged(old, records[id]):
                _change_columns(doc, key, id, old, records.pop(id))
                continue
            else:
                replaced.append(id)
            follows_user = False
            if author.is_migration and old is not ABSENT:
                row = MigratedRow(StoredRecord(doc, key, id))
                follows_user = row.is_from_user
                followed[id] = {name: past for name, past in row.past_of(rows.columns).items() if past.user_stamp}
            generations[id] = Generation(numbers[id], len(rows.columns), author.is_alone, follows_user)
        # Without a tombstone, the fast path can create their successors.
        for id in chain(drop_tombstones(doc, key, deleted), delete_usual_rows(doc, key, replaced, leaves_marks=False)):
            delete(doc, (key, id))
            for section in (PARTS, CHANGED, RECORDS):
                delete(doc, (TABLE_MARKS + key, section, id))
    _rows_of(doc, key, rows.columns).put_all(records)
    for id, generation in generations.items():
        mark_generation(doc, key, id, generation)
        mark_followed(doc, key, id, followed.get(id, {}))


def _is_unchanged(old: Value, new: dict[str, Any]) -> bool:
    return type(old) is dict and all(is_same(old[name], cell) for name, cell in new.items() if name in old)


def _change_columns(doc: Document, key: str, id: str, old: Value, new: dict[str, Any]) -> None:
    """Keep the row that a migration has put back, with the authors of its cells. So others' changes still apply."""
    if old.keys() == new.keys():
        return
    first = doc.upcoming
    _update(doc, key, id, {name: cell for name, cell in new.items() if name not in old})
    mark_updates(doc, key, id, first)
    for name in old:
        if name not in new:
            delete(doc, (key, id, name))


def _update(doc: Document, key: str, id: str, cells: dict[str, Any]) -> None:
    if doc.find((key, id), MapStore) is None:
        expand_plain_value(StoredRecord(doc, key, id))
    for column, cell in cells.items():
        try:
            assign(doc, (key, id, check_key(column)), cell)
        except InvalidValue as wrong:
            wrong.below(column)
            raise


def _delete_all(doc: Document, key: str, kept: Any) -> None:
    _delete(doc, key, [id for id in ids_in(doc, key) if id not in kept])


def _delete(doc: Document, key: str, ids: list[str]) -> None:
    """Delete those of these records that exist."""
    rows = _rows_of(doc, key, ())
    for part in _parts(ids):
        plains = plain_records(doc, key, part)
        rows.delete_all([id for id, plain in zip(part, plains, strict=True) if plain is not ABSENT])


def _parts(ids: list[str]) -> Iterator[list[str]]:
    remaining = iter(ids)
    while part := [*islice(remaining, READ_TOGETHER)]:
        yield part


def _rows_of(doc: Document, key: str, columns: tuple[str, ...]) -> Rows:
    return Rows(doc, key, catalog.untyped_model(columns), trash=False, is_from_sql=True)
