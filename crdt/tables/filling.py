"""Implements ``Table.fill``: backfills a new field, with a low timestamp that loses to every ordinary write."""

from collections.abc import Callable, Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import CHANGED, PARTS, TABLE_MARKS, key_for
from gossamer.crdt.core.value import VALUE_BYTES_MAX, Value, pack
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.ignored_writes import ignored_write
from gossamer.crdt.tables.model import Model, stored_form
from gossamer.crdt.tables.reading import FILLED, StoredRecord
from gossamer.crdt.tables.shape import Shape
from gossamer.crdt.tables.writing import expand_plain_value, weak_stamp, write_together
from gossamer.crdt.typed.packing import describe
from gossamer.crdt.typed.sizes import count_typed
from gossamer.crdt.types.map import delete
from gossamer.crdt.types.register import assign


class Filler:
    """Computes the field ``name`` for stored records. ``key`` is its stored name. Raises ``InvalidValue``."""

    def __init__(self, model: Model, name: str, function: Callable[[Any], Any]) -> None:
        self.key = model.key_of(name)
        if not callable(function):
            raise InvalidValue(f"fill takes a function of the record, such as `lambda record: 0`, got {function!r:.80}")
        self._model = model
        self._name = name
        self._function = function
        self._required = {field.name for field in model.root.fields if field.is_required}

    def values(self, plains: Mapping[str, Value], on_unfit: Callable[[str, InvalidValue], None]) -> dict[str, Value]:
        """Return the value to store for each record, by id. Those that do not fit the model go to ``on_unfit``."""
        values = {}
        for id, plain in plains.items():
            try:
                record = self._record(plain)
            except InvalidValue as wrong:
                on_unfit(id, wrong)
                continue
            try:
                value = self._function(record)
            except Exception as error:
                error.add_note(f"while filling {self._name!r} in the record {id!r:.80}")
                raise
            try:
                values[id] = self._checked(plain, record, value)
            except InvalidValue as wrong:
                wrong.below(id)
                raise
        return values

    def _record(self, plain: Value) -> Any:
        try:
            return self._model.converted(plain)
        except InvalidValue:
            if self._name not in self._required:
                raise
        # Without the field there can be no instance, so the function gets the stored fields as attributes.
        fields = SimpleNamespace()
        for key, entry in plain.items():
            name = self._model.names.get(key)
            setattr(fields, name or key, entry if name is None else self._model.field_value(name, entry))
        return fields

    def _checked(self, plain: Value, record: Any, value: Any) -> Value:
        """Return the stored form of ``value``, after the checks of an assignment."""
        model = self._model
        try:
            count_typed(value, VALUE_BYTES_MAX)
        except InvalidValue as wrong:
            wrong.below(self.key)
            raise
        if type(record) is SimpleNamespace:
            stored = self._storable(model.field_value(self._name, value))
            if self._required - {self._name, *vars(record)}:
                return stored  # the record fits the model only after another ``fill``
            record = model.converted(plain | {self.key: stored})
        written = model.checked(_with_field(record, self._name, value), {}, lambda: plain)
        if self.key not in written:
            raise InvalidValue(f"the model does not store the field {self._name!r}")
        stored = self._storable(written[self.key])
        shown = model.normalised(plain | {self.key: stored})
        if not is_equal(model.shape.at(self.key), stored, shown.get(self.key)):
            raise ignored_write((self.key,))
        return stored

    def _storable(self, value: Any) -> Value:
        try:
            stored = stored_form(value)
            pack(stored)
        except InvalidValue as wrong:
            wrong.below(self.key)
            raise
        return stored


def _with_field(record: Any, name: str, value: Any) -> Any:
    """Set a field of a record that no other code has, even if its class is frozen."""
    if not isinstance(record, msgspec.Struct):
        object.__setattr__(record, name, value)
        return record
    try:
        return msgspec.structs.replace(record, **{name: value})
    except Exception as error:  # its ``__post_init__`` raises anything
        raise InvalidValue(describe(error)) from error


def fill_field(doc: DocumentWriter, key: str, field: str, shape: Shape, values: Mapping[str, Value]) -> int:
    """Store the value for each id whose record still lacks ``field``, which has ``shape``. Returns how many."""

    def fill(id: str) -> bool:
        stored = StoredRecord(doc, key, id)
        if not lacks(stored.value, field):
            return False
        try:
            expand_plain_value(stored)
            delete(doc, (key, id, field))  # a remnant that the table hides, and that would be in the way
            for path in sorted(path for path in stored.parts if path[:1] == (field,)):
                delete(doc, (TABLE_MARKS + key, PARTS, id, key_for(list(path))))  # a restore has marked it as removed
            assign(doc, (key, id, field), values[id])
            if stored.created_with is not None:
                assign(doc, (TABLE_MARKS + key, CHANGED, id, field), FILLED)
        except InvalidValue as wrong:
            wrong.below(field)
            wrong.below(id)
            raise
        return True

    return write_together(partial(doc.weakly, weak_stamp(doc, shape.kind == "register")), fill, list(values))


def lacks(plain: Value, field: str) -> bool:
    """Whether ``plain`` is a record with fields, and does not store this one."""
    return type(plain) is dict and field not in plain
