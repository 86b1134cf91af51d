"""The records of one table that a client's transaction has written, which lie over the stored ones in its reads."""

from contextlib import suppress
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.query import Query, Range
from gossamer.crdt.tables.reading import ABSENT


class _FieldIndex:
    """The ids under each value that a field has had in the first ``count`` writes. Some may have another by now."""

    def __init__(self) -> None:
        self.count = 0
        self.ids: dict[Any, dict[str, None]] = {}
        self.unknown: dict[str, None] = {}  # their record does not fit the model, or their value has no hash


class WrittenRecords(dict[str, Value]):
    """Stored records by id. That of a deleted one is ``ABSENT``. Only ``put`` may add or replace one.

    A transaction may search before each of its writes. So a field gets an index at its first search, or the time of
    such a transaction would grow with the square of its size.
    """

    def __init__(self) -> None:
        self._writes: list[str] = []  # the id of each
        self._indexes: dict[tuple[Model, str], _FieldIndex] = {}

    def put(self, id: str, plain: Value) -> None:
        self[id] = plain
        self._writes.append(id)

    def candidates(self, model: Model, query: Query) -> dict[str, Value] | None:
        """Return the records that may meet the conditions. None means that these ask for no single value."""
        choices = []
        for field, wanted in query.conditions.items():
            if type(wanted) is not Range:
                index = self._current_index(model, field)
                with suppress(TypeError):  # it has no hash
                    choices.append((index.ids.get(wanted, {}), index.unknown))
        if not choices:
            return None
        ids, unknown = min(choices, key=lambda choice: sum(map(len, choice)))
        return {id: self[id] for id in (*ids, *unknown) if id in self}

    def _current_index(self, model: Model, field: str) -> _FieldIndex:
        index = self._indexes.setdefault((model, field), _FieldIndex())
        count = len(self._writes)
        for id in self._writes[index.count : count]:
            plain = self.get(id, ABSENT)
            if plain is not ABSENT:
                try:
                    index.ids.setdefault(getattr(model.converted(plain), field), {})[id] = None
                except InvalidValue, TypeError:
                    index.unknown[id] = None
        index.count = count
        return index
