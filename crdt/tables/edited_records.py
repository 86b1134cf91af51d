"""Notices that a program stores the record of its open ``edit`` itself, as it would with an ORM.

The edit then continues from the stored version. Otherwise it would write its changes a second time.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, Protocol
from weakref import WeakValueDictionary

from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.reading import ABSENT

_OPEN: WeakValueDictionary[tuple[Hashable, str, int], EditedRecord] = WeakValueDictionary()


class _Table(Protocol):
    @property
    def _place(self) -> Hashable:
        """A value that is equal for all handles of one table."""


class EditedRecord:
    """The object that an edit of ``record_id`` has yielded."""

    def __init__(self, table: _Table, record_id: str, record: Any) -> None:
        self.record = record
        self.stored: Value = ABSENT  # what the program has last stored of it
        _OPEN[table._place, record_id, id(record)] = self


def note_stored(table: _Table, records: Mapping[str, Any], plains: Mapping[str, Value]) -> None:
    """Call this after ``records`` were written as ``plains``."""
    if _OPEN:
        place = table._place
        for record_id, record in records.items():
            if (edited := _OPEN.get((place, record_id, id(record)))) is not None:
                edited.stored = plains[record_id]
