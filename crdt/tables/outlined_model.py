"""Builds a model from a client's schema (``outline``), so that the node can validate and index stored records."""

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

# All clients of a process share the cache. Columns are identified by their content, so an outline that was evicted
# finds them again.
OUTLINES_CACHED = 256


class OutlinedModel:
    """The ``PlainModel`` of an outline. Its records have only the scalar fields, which are the ``columns``."""

    def __init__(self, outline: Outline) -> None:
        self.outline = outline
        self.shape = _shape_of(outline.shapes)
        _add_classes(self.shape, outline.type)
        self.shape.item_defaults  # noqa: B018 - raises here for an item that contains itself
        self.columns = {field.name: field for field in outline.type.fields if field.type.is_scalar}
        self.time_keys = tuple(field.key for field in outline.type.fields if field.type.kind in ("datetime", "time"))
        self._type = outline.type

    def record(self, plain: Value) -> Any:
        """Return the scalar fields as attributes. Raises ``InvalidValue`` if ``plain`` does not fit."""
        fields = read_value(self._type, known_fields(self.shape, plain) if self.shape.is_nested else plain)
        for field in self._type.fields:
            if field.key not in fields:
                raise InvalidValue(f"the record lacks {field.key!r}, and its default needs the model's class")
        return SimpleNamespace(**{name: fields[field.key] for name, field in self.columns.items()})

    def normalised(self, plain: Value) -> Value:
        return _as_written(self._type, known_fields(self.shape, plain))

    def column_value(self, name: str, plain: Value) -> Any:
        """``plain`` as the column ``name`` would hold it, whatever the limits of its field. Raises ``InvalidValue``."""
        kind = self.column(name).type.kind
        is_number = kind in ("int", "float") and type(plain) in (int, float)
        return plain if plain is None or is_number or kind == "choice" else read_value(TypeOutline(kind), plain)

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


def read_value(outline: TypeOutline, plain: Value, is_whole: bool = False) -> Any:
    """Check ``plain`` against ``outline``, and convert its scalars to their classes. Raises ``InvalidValue``.

    A missing field whose default only the class knows is left out of the result, or raises if that must be whole.
    """
    if plain is None and outline.is_optional:
        return None
    try:
        value = _convert(outline, plain, is_whole)
        is_within = all(LIMITS[name](value, limit) for name, limit in outline.limits.items())
    except (msgspec.ValidationError, ValueError, TypeError, ArithmeticError) as wrong:
        raise wrong if isinstance(wrong, InvalidValue) else InvalidValue(str(wrong)) from None
    if not is_within:
        raise InvalidValue(f"the value violates the constraints {outline.limits}")
    return value


def _convert(outline: TypeOutline, plain: Value, is_whole: bool) -> Any:
    cls = outline.cls
    if cls is not None:
        return plain if type(plain) is cls else msgspec.convert(plain, cls)
    match outline.kind:
        case "choice" if not any(is_same(choice, plain) for choice in outline.choices):
            raise InvalidValue(f"Invalid enum value {plain!r:.100}")
        case "list":
            return [read_value(outline.parts[0], item, is_whole) for item in msgspec.convert(plain, list)]
        case "tuple":
            items = zip(outline.parts, msgspec.convert(plain, list), strict=True)
            return [read_value(part, item, is_whole) for part, item in items]
        case "dict":
            keys, entries = outline.parts
            pairs = msgspec.convert(plain, dict).items()
            return {read_value(keys, key): read_value(entries, entry, is_whole) for key, entry in pairs}
        case "structure":
            return _read_fields(outline.fields, msgspec.convert(plain, dict), is_whole)
    return plain


def _read_fields(fields: tuple[FieldOutline, ...], plain: dict[str, Value], is_whole: bool) -> dict[str, Any]:
    values = {}
    for field in fields:
        try:
            if field.key in plain or field.default:
                values[field.key] = read_value(field.type, plain.get(field.key, *field.default), is_whole)
            elif field.is_required or is_whole:
                raise missing_field(field)
        except InvalidValue as wrong:
            wrong.below(field.key)
            raise
    return values


def missing_field(field: FieldOutline) -> InvalidValue:
    if field.is_required:
        return InvalidValue("a required field is missing")
    return InvalidValue("the field is missing, and its default needs the model's class: store it with `fill`")
