"""Converts records to plain values and back, and chooses the shared type of each field."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from types import NoneType
from typing import Annotated, Any, get_args, get_origin

from crdt.core.errors import InvalidValue
from crdt.core.value import Value
from crdt.typed.conversion import Mismatch, build
from crdt.typed.converter import Converter, converter_of
from crdt.typed.fields import TYPES_CACHED, keys_of, model_fields
from crdt.typed.forms import Field, Form
from crdt.typed.hints import type_name
from crdt.typed.packing import describe, pack
from crdt.typed.plain import SCALARS, unchecked_plain
from crdt.typed.round_trip import changes, refuse_losses
from crdt.types.counter import Counter
from crdt.types.handle import Handle
from crdt.types.placeholders import EMPTY
from crdt.types.text import Text

_STEP = re.compile(r"\[(\d+)\]|\['?([^\]']*)'?\]|\.([^.\[]+)")
_INTEGER = re.compile(r"-?\d{1,20}")


class Shape:
    """The shared type of a value. A map has the shapes of its ``fields``, or one for all its ``entries``."""

    def __init__(self) -> None:
        self.kind = "register"
        self.fields: dict[str, Shape] = {}
        self.entries: Shape | None = None

    def at(self, key: str) -> Shape:
        return self.fields.get(key) or self.entries or REGISTER

    def kind_for(self, value: Value) -> str:
        """The kind of object that holds ``value``. The None of an optional field is a register."""
        return self.kind if self.kind in EMPTY and type(value) is type(EMPTY[self.kind]) else "register"


REGISTER = Shape()


class Model:
    """What a table knows of the class of its records. Raises ``InvalidValue`` for a class that it cannot store."""

    def __init__(self, converter: Converter) -> None:
        self._converter = converter
        root = converter.root
        self.cls = root.cls
        self.name = type_name(root.annotation)
        if not _has_named_fields(root) or root.cls is dict:
            raise InvalidValue(f"a record is a dataclass, a pydantic model or a msgspec struct, got {self.name}")
        self._shapes: dict[Form, Shape] = {}
        self.shape = self._shape(root, ())
        self._forms = {field.name: field.form for field in root.fields if field.name}
        self._needs_fitting = any(_has_int_keys(form) or _forbids_unknown(form) for form in converter.forms)

    def checked(self, record: Any) -> Value:
        """The plain form of a record from the program. Raises ``InvalidValue`` unless it can be read back."""
        if not isinstance(record, self.cls):
            raise InvalidValue(f"expected a {self.name}, got {type(record).__name__}")
        plain = stored_form(record)
        back = self.record(plain)
        if _is_equal(back, record):
            return plain
        try:
            pack(record)
            refuse_losses(changes(record, back, self._converter.root.annotation))
        except Mismatch as wrong:
            raise _invalid_value(wrong) from None
        return stored_form(back)

    def record(self, plain: Value) -> Any:
        """Raises ``InvalidValue``."""
        if self._needs_fitting:
            plain = _fitted(self._converter.root, plain)
        try:
            return self._converter.convert(plain)
        except Exception as error:
            raise _invalid_value(error) from error

    def check_field(self, name: str) -> None:
        if name not in self._forms:
            raise InvalidValue(f"{self.name} has no field {name!r}: it has {', '.join(self._forms)}")

    def field_value(self, name: str, value: Any) -> Any:
        """``value`` as the field ``name`` would hold it. Raises ``InvalidValue``."""
        self.check_field(name)
        form = self._forms[name]
        if type(value) is form.cls or any(part.kind in ("any", "unknown") for part in form.below()):
            return value
        try:
            return build(form, _fitted(form, stored_form(value)), {}, f".{name}")
        except Mismatch as wrong:
            raise _invalid_value(wrong) from None

    def _shape(self, form: Form, markers: tuple[Any, ...]) -> Shape:
        if get_origin(form.annotation) is Annotated:
            markers = (*markers, *get_args(form.annotation)[1:])
        if (present := _without_none(form)) is not form:
            return self._shape(present, markers)
        shape = Shape()
        if chosen := [marker for marker in markers if isinstance(marker, type) and issubclass(marker, Handle)]:
            shape.kind = _marked_kind(form, chosen[0])
            return shape
        if form in self._shapes:
            return self._shapes[form]
        self._shapes[form] = shape  # before its fields, which may refer to it
        if form.kind == "list" and form.cls is not tuple:
            shape.kind = "list" if form.cls is list else "set"
        elif form.kind == "dict":
            shape.kind = "map"
            shape.entries = self._shape(form.parts[1], ())
        elif _has_named_fields(form):
            shape.kind = "map"
            shape.fields = dict(self._field_shapes(form))
        return shape

    def _field_shapes(self, form: Form) -> Iterator[tuple[str, Shape]]:
        pydantic_fields = model_fields(form.cls)  # which hold the markers apart from the annotation
        for key, field in _fields_by_key(form).items():
            try:
                yield key, self._shape(field.form, tuple(getattr(pydantic_fields.get(field.key), "metadata", ())))
            except InvalidValue as wrong:
                wrong.below(key)
                raise


def model_of(cls: Any) -> Model:
    return _model_of(converter_of(cls))


_model_of = lru_cache(TYPES_CACHED)(Model)


def stored_form(value: Any) -> Value:
    """``value`` as a document can hold it. Raises ``InvalidValue``."""
    try:
        return _as_value(unchecked_plain(value))
    except Exception as error:
        try:
            pack(value)  # finds the field
        except Mismatch as wrong:
            raise _invalid_value(wrong) from None
        raise _invalid_value(error) from error


def _as_value(plain: Any) -> Value:
    """``plain`` with lists for tuples, and texts for keys that are numbers."""
    if type(plain) is list or type(plain) is tuple:
        return [item if type(item) in SCALARS else _as_value(item) for item in plain]
    if type(plain) is not dict:
        return plain
    return {
        str(key) if type(key) is int else key: entry if type(entry) in SCALARS else _as_value(entry)
        for key, entry in plain.items()
    }


def _has_int_keys(form: Form) -> bool:
    return form.kind == "dict" and isinstance(form.parts[0].cls, type) and issubclass(form.parts[0].cls, int)


def _forbids_unknown(form: Form) -> bool:
    return bool(form.config("forbid_unknown_fields") or getattr(form.cls, "model_config", {}).get("extra") == "forbid")


def _fitted(form: Form, plain: Value) -> Value:
    """``plain`` with numbers as keys where the model has them, and without fields that it would refuse as unknown."""
    form = _without_none(form)
    if type(plain) is list and form.kind == "list":
        return [_fitted(form.parts[0], item) for item in plain]
    if type(plain) is not dict:
        return plain
    if form.kind == "dict":
        keys = [int(key) if _has_int_keys(form) and _INTEGER.fullmatch(str(key)) else key for key in plain]
        return {key: _fitted(form.parts[1], entry) for key, entry in zip(keys, plain.values(), strict=True)}
    fields = _fields_by_key(form)
    if _forbids_unknown(form):  # a later version of the model has written them
        plain = {key: entry for key, entry in plain.items() if key in fields}
    return {key: _fitted(fields[key].form, entry) if key in fields else entry for key, entry in plain.items()}


def _fields_by_key(form: Form) -> dict[str, Field]:
    """The fields by each key under which they may be stored."""
    fields = {field.key: field for field in form.fields}
    if form.kind == "model":
        return {key: fields[name] for key, name in keys_of(form.cls).items() if name is not None}
    return fields


def _has_named_fields(form: Form) -> bool:
    if form.kind == "model":
        return not getattr(form.cls, "__pydantic_root_model__", False)
    return form.kind == "structure" and not form.is_positional


def _without_none(form: Form) -> Form:
    options = [option for option in form.parts if option.cls is not NoneType]
    return options[0] if form.kind == "union" and len(options) == 1 else form


def _marked_kind(form: Form, marker: type[Handle]) -> str:
    if (form.cls, marker) not in ((int, Counter), (str, Text)):
        raise InvalidValue(
            f"a field cannot be a {marker.__name__} of {type_name(form.cls)}: "
            "use `Annotated[int, Counter]` or `Annotated[str, Text]`"
        )
    return marker._store.kind


def _is_equal(back: Any, record: Any) -> bool:
    try:
        return bool(back == record)
    except ValueError:  # the comparison of two arrays is neither true nor false
        return False


def _invalid_value(error: Exception) -> InvalidValue:
    if not isinstance(error, Mismatch):  # a validator of the application raises anything
        return InvalidValue(describe(error))
    wrong = InvalidValue(error.rule)
    wrong.path = tuple(int(index) if index else key or name for index, key, name in _STEP.findall(error.path))
    return wrong
