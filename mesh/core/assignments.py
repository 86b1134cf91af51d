"""Prevents a lost update when one thread assigns a table's record while another has an ``edit`` of it open.

Readers do not wait for an edit, so the thread may have read the record before the edit was written. Its assignment is
therefore applied like ``save``, based on the record at the time of the call. A deliberate reset looks the same, and is
then not stored as it was assigned, so a warning is logged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from gossamer.crdt import InvalidValue, Table
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.reading import ABSENT
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.core.atomic_blocks import EditIsOpen


def with_assignment_merged(table: Table[Any], call: partial[Any]) -> partial[Any]:
    """Return ``call``, wrapped in an ``Assignment`` if it assigns records of ``table``."""
    arguments = (*call.args, *call.keywords.values())
    if call.func == table.__setitem__:
        return partial(Assignment(table, call, [arguments]))
    # An iterator is consumed after the wait, and may read the edit's result. Merging would then count that twice.
    if call.func == table.update and arguments and not isinstance(arguments[0], Iterator):
        return partial(Assignment(table, call, arguments[0]))
    return call


class Assignment:
    """A ``call`` that assigns ``records``. It runs on the loop, and again each time it has raised ``EditIsOpen``."""

    def __init__(self, table: Table[Any], call: Callable[[], None], records: Any) -> None:
        self._table = table
        self._call = call
        self._records = records
        self._bases: dict[str, Value] | None = None  # the stored records at the first try, if that had to wait

    def __call__(self) -> None:
        if self._bases is not None:
            self._merge(self._bases)
            return
        try:
            self._call()
        except EditIsOpen:
            self._records = dict(self._records)
            self._bases = {id: self._table._rows.get(id) for id in self._records}
            raise

    def _merge(self, bases: dict[str, Value]) -> None:
        table = self._table
        with table._doc.bulk():  # raises before any write if the next edit is open already
            changed = [id for id, base in bases.items() if not is_same(base, table._rows.get(id))]
            merged = {id: self._save(id, bases[id]) for id in changed}
            # Unlike a save, this also creates records, and stores the fields that they lack.
            table.update(self._records | merged)
        if changed:
            log.warning(
                "an assignment in %r has waited for an `edit`, and %.200s changed meanwhile, so a part of either "
                "write may be lost: read and assign the record in one `transaction()`",
                table,
                ", ".join(map(repr, changed)),
            )

    def _save(self, id: str, base: Value) -> Any:
        """Merge the record with the stored one, which has changed during the wait. Returns the record to assign."""
        table = self._table
        record = self._records[id]
        now = table._rows.get(id)
        if base is ABSENT or now is ABSENT:
            return record
        try:
            base_record = table._model.record(base)
            table._model.record(now)
        except InvalidValue:
            return record  # an assignment is the way to repair a record that does not fit
        table.save(id, record, base=base_record)
        return table[id]
