"""Prevents a lost update when one thread reads and assigns a table's record while another has an ``edit`` of it open.

Readers wait only for a short edit. So a thread may read the old record during a long one, and its assignment would then
undo the edit. That assignment is applied like ``save``, or refused if both have changed one value. An assignment of a
record that the thread has not read during the edit replaces it, however long it has waited.
"""

from collections.abc import Callable, Hashable, Iterator
from functools import partial
from typing import Any

from gossamer.crdt import InvalidValue, Table
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.lost_updates import overlaps
from gossamer.crdt.tables.reading import ABSENT
from gossamer.mesh.core.atomic_blocks import EditIsOpen, reader_of, reads_during_edit, require_no_edit


def with_assignment_merged(table: Table[Any], call: partial[Any]) -> partial[Any]:
    """Return ``call``, wrapped if it reads or assigns records of ``table``. Call it in the thread of the caller."""
    arguments = (*call.args, *call.keywords.values())
    reader = reader_of(table._doc, table._key)
    if call.func in (table.__getitem__, table.get):
        return partial(_read, reader, call.args[:1], call)
    if call.func in (table.select, table.where, table.values, table.items):
        return partial(_read, reader, (None,), call)
    if call.func == table.__setitem__:
        return partial(Assignment(table, reader, call, [arguments]))
    # An iterator is consumed after the wait, and may read the edit's result. Merging would then count that twice.
    if call.func == table.update and arguments and not isinstance(arguments[0], Iterator):
        return partial(Assignment(table, reader, call, arguments[0]))
    return call


def _read(reader: Hashable, ids: tuple[Any, ...], call: Callable[[], Any]) -> Any:
    """On the loop: note that ``call`` has read these records. None stands for any record of the table."""
    result = call()
    reads_during_edit(reader).update(ids)
    return result


class Assignment:
    """A ``call`` that assigns ``records``. It runs on the loop, and again each time it has raised ``EditIsOpen``."""

    def __init__(self, table: Table[Any], reader: Hashable, call: Callable[[], None], records: Any) -> None:
        self._table = table
        self._reader = reader
        self._call = call
        self._records = records
        self._bases: dict[str, Value] | None = None  # once it has had to wait: the records that its thread had read

    def __call__(self) -> None:
        if self._bases is not None:
            self._merge(self._bases)
            return
        try:
            require_no_edit()  # also if it equals the stored record, since the edit may change that
            self._call()
        except EditIsOpen:
            self._records = dict(self._records)
            read = reads_during_edit(self._reader)
            self._bases = {id: self._table._rows.get(id) for id in self._records if id in read or None in read}
            raise

    def _merge(self, bases: dict[str, Value]) -> None:
        table = self._table
        with table._doc.bulk():  # raises before any write if the next edit is open already
            changed = {id: base for id, base in bases.items() if not is_same(base, table._rows.get(id))}
            for id, base in changed.items():
                self._require_mergeable(id, base)
            for id, base in changed.items():
                table.save(id, self._records[id], base=table._record(id, base))
            # Unlike a save, this also creates records, and stores the fields that they lack.
            table.update(self._records | {id: table[id] for id in changed})

    def _require_mergeable(self, id: str, base: Value) -> None:
        model = self._table._model
        now = self._table._rows.get(id)
        assigned = model.checked_as(id, self._records[id], former=lambda: now)
        if ABSENT in (base, now) or overlaps(model.shape, model.normalised(base), model.normalised(now), assigned):
            raise InvalidValue(
                "an `edit` has changed this record since it was read, and the assignment would undo that: use `edit`, "
                "or read and assign the record in one `transaction()`"
            ).detached(self._table._key, id)
