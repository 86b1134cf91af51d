"""Notices that a program stores the record of its open ``edit`` itself, as it would with an ORM.

The edit then continues from the stored version. Otherwise it would write its changes a second time. Whether
another object is a copy of it cannot be known, so an edit whose change that one has stored too is refused.
"""

from collections.abc import Hashable, Mapping
from typing import Any, Protocol
from weakref import WeakValueDictionary

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import Shape

# By table, record id and object. None stands for any other object, and leads to the latest edit.
_OPEN: WeakValueDictionary[tuple[Hashable, str, int | None], EditedRecord] = WeakValueDictionary()


class _Table(Protocol):
    @property
    def _place(self) -> Hashable:
        """A value that is equal for all handles of one table."""


class EditedRecord:
    """The object that an edit of ``record_id`` has yielded."""

    def __init__(self, table: _Table, record_id: str, record: Any) -> None:
        self.record = record
        self.stored: Value = ABSENT  # what the program has last stored of it
        self._other: Value = ABSENT  # and of another object under its id
        self._id = record_id
        place = table._place
        _OPEN[place, record_id, id(record)] = _OPEN[place, record_id, None] = self

    def refuse_repeat(self, key: str, shape: Shape, old: Value, new: Value) -> None:
        """Raise ``InvalidValue`` if another object has stored a change of this edit that would count twice."""
        if _repeats(shape, old, self._other, new):
            raise InvalidValue(
                "another object with the same change was stored while this `edit` was open, so the edit has written "
                "nothing: leave the writing to the edit, or store its own object"
            ).detached(key, self._id)


def _repeats(shape: Shape, old: Value, other: Value, new: Value) -> bool:
    """Whether both versions have made the same change to a counter, a list or a text."""
    kind = shape.kind_for(new)
    if kind == "map" and type(other) is dict:
        before = old if type(old) is dict else {}
        return any(_repeats(shape.at(key), before.get(key), other.get(key), value) for key, value in new.items())
    return kind in ("counter", "list", "text") and is_same(other, new) and not is_same(old, new)


def note_stored(table: _Table, records: Mapping[str, Any], plains: Mapping[str, Value]) -> None:
    """Call this after ``records`` were written as ``plains``."""
    if _OPEN:
        place = table._place
        for record_id, record in records.items():
            if (edited := _OPEN.get((place, record_id, id(record)))) is not None:
                edited.stored = plains[record_id]
            elif (edited := _OPEN.get((place, record_id, None))) is not None:
                edited._other = plains[record_id]
