"""Converts the records of a program to the plain values that a document stores, and back.

Each record is read back before it is written. So a table rejects a record that it could not return later.

A model is the class of the records. A ``Form`` describes a type annotation (``typed.forms``), and a ``Shape`` the
shared type that stores it. An item is a model or dict inside a list. An empty list, set, text or map in an item is
not stored, and neither is a counter at 0, so reading adds those fields back. One that the item is known to
lack (``item_marks``) gets its default instead.
"""

import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from operator import attrgetter, length_hint
from types import NoneType
from typing import Any, Protocol

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.sizes import STORED_BYTES_MAX, WRITE_BYTES_MAX, Oversized
from gossamer.crdt.core.value import Value, check_key, pack_unchecked
from gossamer.crdt.tables.item_marks import Fields, fields_below, split_lacking
from gossamer.crdt.tables.query import Query, Range, require_one_kind, zero_of
from gossamer.crdt.tables.shape import REGISTER, Shape, ShapeBuilder, fields_by_key, without_none
from gossamer.crdt.tables.unstable_defaults import UnstableDefaults
from gossamer.crdt.typed.conversion import Mismatch, build
from gossamer.crdt.typed.converter import Converter, converter_of
from gossamer.crdt.typed.differences import Difference, is_same_class
from gossamer.crdt.typed.fields import TYPES_CACHED, has_fields, keys_of, pydantic_leaf, written_key
from gossamer.crdt.typed.forms import Form
from gossamer.crdt.typed.hints import type_name
from gossamer.crdt.typed.packing import describe, pack
from gossamer.crdt.typed.plain import SCALARS, unchecked_plain
from gossamer.crdt.typed.round_trip import changes, refuse_losses
from gossamer.crdt.typed.sizes import count_typed
from gossamer.crdt.types.placeholders import EMPTY

CHECKED_TOGETHER = 256  # records that are read back at once. More objects would start Python's garbage collector
UNDERCOUNT_MAX = 32  # a plain form is seldom this many times as large as ``count_typed`` has found
_ONE_WRITE = "one write of a record"
_TYPED_KINDS = frozenset({"leaf", "choice", "union", "list", "tuple", "dict", "structure"})

# Matches one step in the path of a ``Mismatch``: an index, a key in brackets, or a dot and a name.
_STEP = re.compile(r"\[(\d+)\]|\['?([^\]']*)'?\]|\.([^.\[]+)")
_INTEGER = re.compile(r"-?\d{1,20}")


type Sources = dict[int, tuple[Any, Value]]  # an object of the program and its plain dict, by the dict's ``id()``


class PlainModel(Hashable, Protocol):
    """The model interface that ``Rows`` uses. It is backed by a record class, or by a client's schema."""

    shape: Shape
    time_keys: tuple[str, ...]  # the stored keys of the record's own fields that hold a datetime or a time

    def record(self, plain: Value) -> Any:
        """An object with the fields as attributes. Raises ``InvalidValue`` if ``plain`` does not fit."""

    def normalised(self, plain: Value) -> Value:
        """A stored record as this model would write it: with its defaults, and without the fields of other versions."""


class Model:
    """Describes the record class of a table. Raises ``InvalidValue`` for a class that cannot be stored."""

    def __init__(self, converter: Converter) -> None:
        self._converter = converter
        root = converter.root
        self.root = root
        self.cls = root.cls
        self.all_forms = converter.forms
        self.name = type_name(root.annotation)
        shapes = ShapeBuilder(root)
        self.shape = shapes.root
        if self.shape.kind != "map" or not has_fields(root.cls):
            raise InvalidValue(
                f"model must be a dataclass, a pydantic model or a msgspec struct with named fields, got {self.name}"
            )
        self.forms = {field.name: field.form for field in root.fields if field.name}
        self.names = {key: field.name for key, field in fields_by_key(root).items() if field.name}  # by stored key
        keys = {name: self.key_of(name) for name in self.forms}
        self.time_keys = tuple(keys[name] for name, form in self.forms.items() if _is_time(form))
        self._collections = [
            (name, key, size) for name, key in keys.items() if (size := self.shape.at(key).entry_bytes_min)
        ]
        is_nested = any(part.fields for form in self.forms.values() for part in form.below())
        self._needs_walk = shapes.has_items or is_nested
        # Some models cannot read the stored form as it is: keys are stored as strings, and another version of the
        # model may have written further fields.
        is_strict = any(map(_forbids_unknown, converter.forms))
        self._needs_fitting = shapes.has_items or any(map(has_int_keys, converter.forms)) or (is_strict and is_nested)
        self._forbids_unknown = is_strict
        self._holds_enum_values = bool(getattr(self.cls, "model_config", {}).get("use_enum_values"))
        # msgspec builds each typed container anew. Other records share parts of the plain value, or their validators
        # change it.
        self._needs_copy = not root.is_native or any(form.kind not in _TYPED_KINDS for form in converter.forms)
        # After an error in a batch, each record is converted again. That must not repeat code of the program.
        self._reads_batches = not (self._needs_copy or self._needs_fitting or any(map(_has_code, converter.forms)))
        parts = [part for form in self.forms.values() for part in form.below()]
        self._checks_batches = self._reads_batches and all(map(_is_stored_as_dumped, parts))
        self._has_omitting_parts = any(map(_may_omit_fields, parts))
        self._defaults = UnstableDefaults(converter, self.converted) if converter.has_factories else None
        self.is_decodable = self._reads_batches and self._defaults is None  # straight from MessagePack, by msgspec

    def plain(self, record: Any, sources: Sources) -> Value:
        """The plain form of a record, with all its fields. Adds to ``sources``."""
        plain = stored_form(record)
        if self._needs_walk or len(plain) < len(self.shape.fields):
            _walk(record, plain, sources)
        return plain

    def checked(self, record: Any, sources: Sources, former: Callable[[], Value] | None = None) -> Value:
        """Like ``plain``, after the validators of the model. Raises ``InvalidValue`` unless it can be read back.

        The record may exceed the limit of one write by the size of the ``former`` version, which it is to replace.
        """
        if self._collections:
            self._require_few_entries(record, former)
        try:
            return self._checked(record, sources, WRITE_BYTES_MAX)
        except Oversized as error:
            replaced = None if former is None else former()
            if type(replaced) is not dict:
                raise _oversized(error, 0) from None
        former_bytes = len(pack_unchecked(replaced))
        try:
            return self._checked(record, sources, WRITE_BYTES_MAX + former_bytes)
        except Oversized as error:
            raise _oversized(error, former_bytes) from None

    def _require_few_entries(self, record: Any, former: Callable[[], Value] | None) -> None:
        """A change takes more for a small entry than the plain form does, so their number can decide before that."""
        for name, key, entry_bytes in self._collections:
            added = length_hint(getattr(record, name, None))
            if added * entry_bytes <= WRITE_BYTES_MAX:
                continue
            replaced = None if former is None else former()
            added -= length_hint(replaced.get(key)) if type(replaced) is dict else 0
            if added * entry_bytes > WRITE_BYTES_MAX:
                error = Oversized(added * entry_bytes, WRITE_BYTES_MAX, _ONE_WRITE)
                error.below(key)
                raise error

    def checked_stored(self, record: Any) -> Value:
        """Like ``checked``, for a version that was stored before, and that edits may have grown to any size."""
        return self._checked(record, {}, STORED_BYTES_MAX)

    def _checked(self, record: Any, sources: Sources, bytes_max: int) -> Value:
        cls = type(record)
        is_redefined = not isinstance(record, self.cls)
        if is_redefined and not is_same_class(cls, self.cls):
            origin = f"{cls.__module__}." if cls.__name__ == self.name else ""
            raise InvalidValue(f"expected a {self.name}, got {origin}{cls.__name__}")
        least_bytes = count_typed(record, bytes_max)
        plain = self.plain(record, sources)
        if least_bytes * UNDERCOUNT_MAX > bytes_max:
            _require_size(plain, bytes_max)
        back = self.converted(plain)
        if _is_equal(back, record):
            return plain
        # The record has come back different. That is accepted if a validator has normalised a value, and a second round
        # trip changes nothing more. A loss of data is rejected.
        normalised = self.plain(back, sources)
        is_stable = _is_equal(self.converted(normalised), back)
        try:
            pack(record)
            found = changes(record, back, self._converter.root.annotation)
            refuse_losses(change for change in found if not (is_stable and _is_normalised(change, plain)))
        except Mismatch as wrong:
            if is_redefined:
                wrong.remedy = f"the class {self.name} was redefined; open the table again with the new class"
            raise _invalid_value(wrong) from None
        # Fields that are unchanged keep their sources.
        return {key: plain[key] if repr(plain.get(key, ...)) == repr(new) else new for key, new in normalised.items()}

    def checked_all(self, records: list[Any]) -> list[Value] | None:
        """Like ``checked`` for each, but quicker. None means that the caller must check them one by one."""
        if not self._checks_batches or set(map(type, records)) != {self.cls}:
            return None
        try:
            for at in range(0, len(records), CHECKED_TOGETHER):
                columns = [[*map(attrgetter(name), records[at : at + CHECKED_TOGETHER])] for name in self.forms]
                count_typed(columns, WRITE_BYTES_MAX)  # if they fit together, each does
            plains: list[Value] = unchecked_plain(records)
            if self._has_omitting_parts:
                _walk(records, plains, {})
        except Exception:  # noqa: BLE001 - ``checked`` has the better error
            return None
        has_all_fields = set(map(len, plains)) == {len(self.shape.fields)}
        parts = (slice(at, at + CHECKED_TOGETHER) for at in range(0, len(records), CHECKED_TOGETHER))
        are_equal = (_is_equal(self._converted_all(plains[part]), records[part]) for part in parts)
        return plains if has_all_fields and all(are_equal) else None

    def checked_as(
        self, id: str, record: Any, sources: Sources | None = None, former: Callable[[], Value] | None = None
    ) -> Value:
        """Like ``checked``, for the record with this id."""
        check_key(id)
        try:
            return self.checked(record, {} if sources is None else sources, former)
        except InvalidValue as wrong:
            wrong.below(id)
            raise

    def record(self, plain: Value, is_copy: bool = False) -> Any:
        """Build a record from its plain form, which it may use up if that ``is_copy``. Raises ``InvalidValue``."""
        record = self.converted(plain, is_copy and self._defaults is None)
        if self._defaults is not None:
            self._defaults.note(plain, record)
        return record

    def converted(self, plain: Value, is_copy: bool = False) -> Any:
        """Like ``record``, for a record that the program does not see."""
        if self._needs_copy and not is_copy:
            plain = _as_value(plain)
        has_unknown = self._forbids_unknown and type(plain) is dict and not plain.keys() <= self.shape.fields.keys()
        if self._needs_fitting or has_unknown:
            plain = _fitted(self.root, self.shape, plain)
        try:
            return self._converter.convert(plain)
        except Exception as error:
            raise _invalid_value(error) from error

    def records(self, plains: list[Value]) -> list[Any] | None:
        """Like ``record`` for each, but quicker. None means that the caller must convert them one by one."""
        records = self._converted_all(plains)
        if records is not None and self._defaults is not None:
            for plain, record in zip(plains, records, strict=True):
                self._defaults.note(plain, record)
        return records

    def _converted_all(self, plains: list[Value]) -> list[Any] | None:
        if self._reads_batches and set(map(type, plains)) == {dict}:
            with suppress(Exception):  # ``record`` has the better error
                return msgspec.convert(plains, list[self.root.annotation])  # type: ignore[name-defined]
        return None

    def normalised(self, plain: Value) -> Value:
        try:
            return self.plain(self.converted(plain), {})
        except InvalidValue:  # the caller may be about to overwrite an invalid record, which must be possible
            return known_fields(self.shape, plain)

    def query(
        self, where: Mapping[str, Any] | None, order: str | None = None, limit: int | None = None, offset: int = 0
    ) -> Query:
        """The arguments of ``select``, with values as the fields would hold them. Raises ``InvalidValue``."""
        if where is not None and type(where) is not dict and not isinstance(where, Mapping):
            raise InvalidValue(f"conditions must be a dict keyed by field name, got {type(where).__name__}")
        if limit is not None:
            _check_count("limit", limit)
        _check_count("offset", offset)
        field = None if order is None else self._order_field(order)
        conditions = {}
        for name, wanted in where.items() if where else ():
            condition = self._condition(name, wanted)
            if type(condition) is not Range or condition.low is not None or condition.high is not None:
                conditions[name] = condition
        return Query(conditions, field, order is not None and order.startswith("-"), offset, limit)

    def _order_field(self, order: str) -> str | None:
        """None stands for the id."""
        if not isinstance(order, str):
            raise InvalidValue(f'order must be a field name, such as "at" or "-at", got {type(order).__name__}')
        field = order.removeprefix("-")
        if field == "id" and field not in self.forms:
            return None
        self.check_field(field)
        return field

    def _condition(self, name: str, wanted: Any) -> Any:
        if type(wanted) is not Range:
            value = self.field_value(name, wanted)
            return value.value if self._holds_enum_values and isinstance(value, Enum) else value
        self.check_field(name)
        limits = Range(self._limit(name, wanted.low), self._limit(name, wanted.high))
        require_one_kind(name, {}, limits)
        return limits

    def _limit(self, name: str, value: Any) -> Any:
        """Convert one limit of a ``Range`` to the type of the field ``name``.

        A limit need not be a value that the field could hold, so constraints and choices do not apply to it.
        """
        form = without_none(self.forms[name])
        is_number = isinstance(value, int | float | Decimal)
        if value is None or form.kind == "choice" or (is_number and form.cls in (int, float)):
            return value
        if {form.cls, type(value)} == {date, datetime}:
            raise InvalidValue(f"the range limits for the field {name!r} must have its type, {type_name(form.cls)}")
        if form.kind == "leaf" and type(value) is not form.cls:
            return _built(converter_of(form.cls).root, name, value)
        return value

    def zero(self, name: str) -> Any:
        """The sum of the field ``name`` over no records. Raises ``InvalidValue`` if its values cannot be added."""
        self.check_field(name)
        return zero_of(name, without_none(self.forms[name]).cls)

    def indexed(self, index: str | Iterable[str]) -> tuple[str, ...]:
        """The names of the fields in the argument ``index``. Raises ``InvalidValue``."""
        names = (index,) if isinstance(index, str) else tuple(index)
        for name in names:
            self.check_field(name)
        return names

    def check_field(self, name: str) -> None:
        if name not in self.forms:
            raise InvalidValue(f"{self.name} has no field {name!r}: it has {', '.join(self.forms)}")

    def key_of(self, name: str) -> str:
        """The key under which this model stores the field ``name``. Raises ``InvalidValue``."""
        self.check_field(name)
        if self.root.kind == "model":
            return written_key(self.cls, name)
        return next(field.key for field in self.root.fields if field.name == name)

    def field_value(self, name: str, value: Any) -> Any:
        """``value`` as the field ``name`` would hold it. Raises ``InvalidValue``."""
        if name not in self.forms:
            self.check_field(name)
        form = self.forms[name]
        if type(value) is form.cls or any(part.kind in ("any", "unknown") for part in form.below()):
            return value
        return _built(form, name, value)


def _is_time(form: Form) -> bool:
    form = without_none(form)
    return (pydantic_leaf(form.annotation) or form.cls) in (datetime, time)


def _require_size(plain: Value, bytes_max: int) -> None:
    """Raise ``Oversized``, which names the largest field."""
    try:
        sizes = {key: len(pack_unchecked(entry)) for key, entry in plain.items()}
    except TypeError, ValueError, OverflowError:
        return  # the write has the better error
    if sum(sizes.values()) > bytes_max:
        error = Oversized(sum(sizes.values()), bytes_max)
        error.below(max(sizes, key=sizes.__getitem__))
        raise error


def _oversized(error: Oversized, former_bytes: int) -> Oversized:
    """The error for a write, which does not include the ``former_bytes`` that the record has already."""
    of_write = Oversized(error.size - former_bytes, WRITE_BYTES_MAX, _ONE_WRITE)
    of_write.path = error.path
    return of_write


def _is_stored_as_dumped(form: Form) -> bool:
    """Whether ``unchecked_plain`` returns the stored form, provided that it does so for the parts of ``form``.

    Otherwise it may have tuples or keys that are no texts. Fields that it omits do not count here.
    """
    match form.kind:
        case "choice":
            choices = (choice.value if isinstance(choice, Enum) else choice for choice in form.choices)
            return SCALARS.issuperset(map(type, choices))
        case "union":
            return without_none(form) is not form
        case "list":
            return form.cls is not tuple
        case "dict":
            return form.parts[0].kind == "leaf" and form.parts[0].cls is str
        case "structure":
            return is_dataclass(form.cls) or (issubclass(form.cls, msgspec.Struct) and not form.is_positional)
    return form.kind == "leaf"


def _may_omit_fields(form: Form) -> bool:
    """Whether ``unchecked_plain`` may leave out defaults. Of a dataclass, it omits what only the class has."""
    if form.kind == "structure" and is_dataclass(form.cls):
        return any(hasattr(form.cls, field.key) for field in form.fields)
    return bool(form.config("omit_defaults"))


def _has_code(form: Form) -> bool:
    """Whether msgspec calls code of the program when it builds this form, apart from the factories of defaults."""
    if form.kind == "choice":
        return form.cls is not None and any("_missing_" in vars(base) for base in form.cls.__mro__ if base is not Enum)
    return form.kind == "structure" and (hasattr(form.cls, "__post_init__") or hasattr(form.cls, "__attrs_attrs__"))


def _built(form: Form, name: str, value: Any) -> Any:
    try:
        return build(form, _fitted(form, REGISTER, stored_form(value)), {}, f".{name}")
    except Mismatch as wrong:
        raise _invalid_value(wrong) from None


def _check_count(name: str, number: int) -> None:
    if type(number) is not int or not 0 <= number < 1 << 62:
        raise InvalidValue(f"{name} must be a non-negative integer, got {number!r:.40}")


def known_fields(shape: Shape, plain: Value, is_in_item: bool = False, lacking: Fields = frozenset()) -> Value:
    """``plain`` without the fields that the shape lacks, and with the empty fields of items."""
    kind = shape.kind_for(plain)
    if kind == "list":
        return [known_fields(shape.entries or REGISTER, item, is_in_item=True) for item in plain]
    if kind != "map":
        return plain
    if is_in_item:
        plain, listed = split_lacking(plain)
        lacking |= listed
        newer = {key for key in shape.defaulted if (key,) in lacking}
        kinds = {key: field.kind for key, field in shape.fields.items() if key not in newer}
        plain = {key: type(EMPTY[kind])() for key, kind in kinds.items() if kind in EMPTY} | plain
    return {
        key: known_fields(shape.at(key), entry, is_in_item, lacking and fields_below(lacking, key))
        for key, entry in plain.items()
        if key in shape.fields or not shape.fields or shape.entries is not None
    }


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
    if SCALARS.issuperset(map(type, plain.values())) and int not in map(type, plain):  # a flat record
        return plain.copy()
    return {
        str(key) if type(key) is int else key: entry if type(entry) in SCALARS else _as_value(entry)
        for key, entry in plain.items()
    }


def has_int_keys(form: Form) -> bool:
    if form.kind != "dict":
        return False
    keys = form.parts[0]
    if isinstance(keys.cls, type) and issubclass(keys.cls, int):
        return True
    return {type(choice.value if isinstance(choice, Enum) else choice) for choice in keys.choices} == {int}


def _forbids_unknown(form: Form) -> bool:
    return bool(form.config("forbid_unknown_fields") or getattr(form.cls, "model_config", {}).get("extra") == "forbid")


def _fitted(form: Form, shape: Shape, plain: Value, is_in_item: bool = False, lacking: Fields = frozenset()) -> Value:
    """Adapt a stored value so that the model accepts it.

    Keys become integers again where the model has those, and items get their empty fields back. Unknown fields are left
    out if the model forbids them. ``lacking`` has the paths below ``plain`` that are newer than its item.
    """
    form = without_none(form)
    if type(plain) is list and form.kind == "list":
        return [_fitted(form.parts[0], shape.entries or REGISTER, item, is_in_item=True) for item in plain]
    if type(plain) is not dict:
        return plain
    if form.kind == "dict":
        plain, _ = split_lacking(plain)  # a list of models may have the same key as this list of dicts
        keys = [int(key) if has_int_keys(form) and _INTEGER.fullmatch(str(key)) else key for key in plain]
        entries = [_fitted(form.parts[1], shape.entries or REGISTER, entry) for entry in plain.values()]
        return dict(zip(keys, entries, strict=True))
    fields = fields_by_key(form)
    if is_in_item:
        plain, listed = split_lacking(plain)
        lacking |= listed
        stored = {fields[key].key for key in plain if key in fields}
        # A field with aliases is newer than the item only if the item lacks it under each of its keys.
        known = {field.key for key, field in fields.items() if key not in shape.defaulted or (key,) not in lacking}
        emptied = known - stored
        kinds = {field.key: shape.at(field.key).kind for field in form.fields if field.key in emptied}
        plain = plain | {key: type(EMPTY[kind])() for key, kind in kinds.items() if kind in EMPTY}
    return {
        key: _fitted(fields[key].form, shape.at(key), entry, is_in_item, lacking and fields_below(lacking, key))
        if key in fields
        else (entry if form.extra is None else _fitted(form.extra, shape.at(key), entry))
        for key, entry in plain.items()
        if key in fields or not _forbids_unknown(form)  # else a later version of the model has written it
    }


def _walk(value: Any, plain: Value, sources: Sources) -> None:
    """Note the source of each dict in ``plain``, and add the fields that msgspec has omitted as defaults."""
    pairs: Iterable[tuple[Any, Value]] = ()
    if type(plain) is list and isinstance(value, list):
        pairs = zip(value, plain, strict=False)
    elif type(plain) is dict:
        sources[id(plain)] = (value, plain)  # holding the dict keeps Python from reusing its id
        if isinstance(value, DICTS):
            pairs = zip(value.values(), plain.values(), strict=False)
        else:
            fields = {key: getattr(value, name, msgspec.UNSET) for key, name in keys_of(type(value)).items() if name}
            if isinstance(value, msgspec.Struct) or is_dataclass(value):
                for key, field in fields.items():
                    if key not in plain and field is not msgspec.UNSET:
                        plain[key] = stored_form(field)
            pairs = [(field, plain[key]) for key, field in fields.items() if key in plain]
    for part, plain_part in pairs:
        _walk(part, plain_part, sources)


def _is_normalised(change: Difference, plain: Value) -> bool:
    """Whether a difference after reading back is a validator's normalisation, and not a loss in storing the value."""
    for step in _steps(change.path):
        try:
            plain = plain[str(step) if type(plain) is dict else step]
        except LookupError, TypeError:
            return False
    return not change.dropped and (type(change.given) is change.cls or change.given is None or change.cls is NoneType)


def _steps(path: str) -> tuple[str | int, ...]:
    return tuple(int(index) if index else key or name for index, key, name in _STEP.findall(path))


def _is_equal(back: Any, record: Any) -> bool:
    try:
        return bool(back == record)
    except ValueError, ArithmeticError:  # arrays are neither equal nor unequal, and a signalling NaN raises
        return False


def _invalid_value(error: Exception) -> InvalidValue:
    if not isinstance(error, Mismatch):  # a validator of the application raises anything
        return InvalidValue(describe(error))
    wrong = InvalidValue(error.rule)
    wrong.path = _steps(error.path)
    return wrong
