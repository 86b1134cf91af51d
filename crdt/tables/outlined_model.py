"""Builds a model from a client's schema (``outline``), so that the node can validate and index stored records."""

from __future__ import annotations

from functools import lru_cache
from types import SimpleNamespace
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.model import known_fields, stored_form
from gossamer.crdt.tables.outline import LIMITS, FieldOutline, Outline, ShapeOutline, TypeOutline
from gossamer.crdt.tables.shape import SPELLED_TYPES, Shape
from gossamer.crdt.typed.plain import is_same

# All clients of a process share the cache. Indexes are kept by model object, so an outline that was evicted gets a new
# index at its next use.
OUTLINES_CACHED = 256


class OutlinedModel:
    """The ``PlainModel`` of an outline. Its records have only the scalar fields, which are the ``columns``.

    A field that is not stored has its declared default. But the code of a model may compute it from other fields, as
    after a rename. So ``absences`` has, for each such column, an attribute that is true in a record that lacks it.
    """

    def __init__(self, outline: Outline) -> None:
        self.outline = outline
        self.shape = _shape_of(outline.shapes)
        _add_classes(self.shape, outline.type)
        self.shape.item_defaults  # noqa: B018 - raises here for an item that contains itself
        self.columns = {field.name: field for field in outline.type.fields if field.type.is_scalar}
        self.time_keys = tuple(field.key for field in outline.type.fields if field.type.kind in ("datetime", "time"))
        self._type = outline.type
        self._defaults = {field.key: field.default[0] for field in outline.type.fields if field.default}
        optional = [name for name, field in self.columns.items() if field.default and not outline.is_complete]
        self.absences = {name: f"{name} is absent" for name in optional}

    def record(self, plain: Value) -> Any:
        """Return the scalar fields as attributes. Raises ``InvalidValue`` if ``plain`` does not fit."""
        fields = _read(self._type, known_fields(self.shape, plain) if self.shape.is_nested else plain)
        for field in self._type.fields:
            if field.key not in fields:
                raise InvalidValue(f"the record lacks {field.key!r}, and its default needs the model's class")
        values = {name: fields[field.key] for name, field in self.columns.items()}
        for name, absence in self.absences.items():
            values[absence] = self.columns[name].key not in plain
        return SimpleNamespace(**values)

    def records(self, plains: list[Value]) -> list[Any] | None:
        if self.shape.is_nested or not self.columns or set(map(type, plains)) != {dict}:
            return None
        try:
            fields = {field.name: _read_column(field, plains) for field in self._type.fields}
        except (KeyError, msgspec.ValidationError, ValueError, TypeError, ArithmeticError, InvalidValue):
            return None
        columns = {name: fields[name] for name in self.columns}
        for name, absence in self.absences.items():
            key = self.columns[name].key
            columns[absence] = [key not in plain for plain in plains]
        return [SimpleNamespace(**dict(zip(columns, row))) for row in zip(*columns.values())]  # noqa: B905

    def normalised(self, plain: Value) -> Value:
        return _as_written(self._type, known_fields(self.shape, plain))

    def field_value(self, field: FieldOutline, plain: Value) -> Any:
        """Return a field of a record that fits, with its nested scalars in their classes."""
        return _read(field.type, (self._defaults | known_fields(self.shape, plain))[field.key])

    def column_value(self, name: str, plain: Value) -> Any:
        """``plain`` as the column ``name`` would hold it, whatever the limits of its field. Raises ``InvalidValue``."""
        kind = self.column(name).type.kind
        is_number = kind in ("int", "float") and type(plain) in (int, float)
        return plain if plain is None or is_number or kind == "choice" else _read(TypeOutline(kind), plain)

    def column(self, name: str) -> FieldOutline:
        """Return the scalar field ``name``. Raises ``InvalidValue`` if there is none."""
        if name not in self.columns:
            raise InvalidValue(f"the model's schema has no column {name!r:.80}")
        return self.columns[name]


@lru_cache(OUTLINES_CACHED)
def outlined_model(raw: bytes) -> OutlinedModel:
    """The model of an encoded ``Outline``. Raises ``InvalidValue``.

    Equal outlines get one model, so the workers of an app share an index.
    """
    try:
        return OutlinedModel(msgspec.msgpack.decode(raw, type=Outline))
    except (msgspec.DecodeError, IndexError, RecursionError) as wrong:
        raise InvalidValue(f"the model's schema is not valid: {wrong}") from None


def _shape_of(outlines: tuple[ShapeOutline, ...]) -> Shape:
    shapes = [Shape() for _ in outlines]
    for shape, outline in zip(shapes, outlines, strict=True):
        shape.kind = outline.kind
        shape.fields = {key: shapes[index] for key, index in outline.fields.items()}
        shape.entries = None if outline.entries is None else shapes[outline.entries]
        shape.identity = outline.identity
        shape.defaulted = frozenset(outline.defaulted)
        shape.declared_kind = outline.declared_kind or outline.kind
        shape.item = shape.entries if outline.item is None else shapes[outline.item]
    return shapes[0]


def _add_classes(shape: Shape, outline: TypeOutline) -> None:
    """Set ``Shape.cls``, which the outlines of shapes lack."""
    if outline.cls in SPELLED_TYPES:
        shape.cls = outline.cls
    if (part := shape.entries or shape.item) is not None and outline.parts:
        _add_classes(part, outline.parts[-1])
    for field in outline.fields:
        if field.key in shape.fields:
            _add_classes(shape.fields[field.key], field.type)


def _as_written(outline: TypeOutline, plain: Value) -> Value:
    """``plain`` with the constant defaults that it lacks, and with its numbers in the types of their fields."""
    match outline.kind, plain:
        case "structure", dict():
            defaults = {field.key: field.default[0] for field in outline.fields if field.default}
            fields = defaults | plain
            return fields | {it.key: _as_written(it.type, fields[it.key]) for it in outline.fields if it.key in fields}
        case "dict", dict():
            return {key: _as_written(outline.parts[1], entry) for key, entry in plain.items()}
        case "list", list():
            return [_as_written(outline.parts[0], item) for item in plain]
        case "tuple", list() if len(plain) == len(outline.parts):
            return [*map(_as_written, outline.parts, plain)]
        case "float" | "Decimal", _ if type(plain) in (int, float):
            return stored_form(msgspec.convert(plain, outline.cls))
    return plain


def _read(outline: TypeOutline, plain: Value) -> Any:
    """Check ``plain`` against ``outline``, and convert its scalars to their classes. Raises ``InvalidValue``."""
    if plain is None and outline.is_optional:
        return None
    try:
        value = _convert(outline, plain)
        is_within = all(LIMITS[name](value, limit) for name, limit in outline.limits.items())
    except (msgspec.ValidationError, ValueError, TypeError, ArithmeticError) as wrong:
        raise wrong if isinstance(wrong, InvalidValue) else InvalidValue(str(wrong)) from None
    if not is_within:
        raise InvalidValue(f"the value violates the constraints {outline.limits}")
    return value


def _read_column(field: FieldOutline, plains: list[Value]) -> list[Any]:
    """Like ``_read`` for one field of each record, but with the errors of msgspec, and ``KeyError``."""
    key = field.key
    values = [plain.get(key, *field.default) for plain in plains] if field.default else [it[key] for it in plains]
    cls = field.type.cls
    if cls is None or field.type.limits:
        return [_read(field.type, value) for value in values]
    converted: list[Any] = msgspec.convert(values, list[cls | None if field.type.is_optional else cls])  # type: ignore[misc]
    return converted


def _convert(outline: TypeOutline, plain: Value) -> Any:
    cls = outline.cls
    if cls is not None:
        return plain if type(plain) is cls else msgspec.convert(plain, cls)
    match outline.kind:
        case "choice" if not any(is_same(choice, plain) for choice in outline.choices):
            raise InvalidValue(f"Invalid enum value {plain!r:.100}")
        case "list":
            return [_read(outline.parts[0], item) for item in msgspec.convert(plain, list)]
        case "tuple":
            return [_read(part, item) for part, item in zip(outline.parts, msgspec.convert(plain, list), strict=True)]
        case "dict":
            keys, entries = outline.parts
            return {_read(keys, key): _read(entries, entry) for key, entry in msgspec.convert(plain, dict).items()}
        case "structure":
            return _read_fields(outline.fields, msgspec.convert(plain, dict))
    return plain


def _read_fields(fields: tuple[FieldOutline, ...], plain: dict[str, Value]) -> dict[str, Any]:
    values = {}
    for field in fields:
        try:
            if field.key in plain or field.default:
                values[field.key] = _read(field.type, plain.get(field.key, *field.default))
            elif field.is_required:
                raise InvalidValue("a required field is missing")
        except InvalidValue as wrong:
            wrong.below(field.key)
            raise
    return values
