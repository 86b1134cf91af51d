"""Builds a model from a client's outline, so that the node can check stored records and index their scalar fields."""

from __future__ import annotations

from functools import lru_cache
from types import SimpleNamespace
from typing import Any

import msgspec

from crdt.core.errors import InvalidValue
from crdt.core.value import Value
from crdt.tables.model import known_fields
from crdt.tables.outline import LIMITS, FieldOutline, Outline, ShapeOutline, TypeOutline
from crdt.tables.shape import Shape
from crdt.typed.plain import is_same

# All clients of a process share the cache. Indexes are kept by model object, so an outline that was evicted gets a new
# index at its next use.
OUTLINES_CACHED = 256


class OutlinedModel:
    """The ``PlainModel`` of an outline. Its records have only the scalar fields, which are the ``columns``."""

    def __init__(self, outline: Outline) -> None:
        self.outline = outline
        self.shape = _shape_of(outline.shapes)
        self.columns = {field.name: field for field in outline.type.fields if field.type.is_scalar}
        self._type = outline.type
        self._defaults = {field.key: field.default[0] for field in outline.type.fields if field.default}

    def record(self, plain: Value) -> Any:
        """Return the scalar fields as attributes. Raises ``InvalidValue`` if ``plain`` does not fit."""
        fields = _read(self._type, self.normalised(plain) if self.shape.is_nested else plain)
        try:
            return SimpleNamespace(**{name: fields[field.key] for name, field in self.columns.items()})
        except KeyError as lacking:
            raise InvalidValue(f"only the model knows the default of {lacking}") from None

    def records(self, plains: list[Value]) -> list[Any] | None:
        return None

    def normalised(self, plain: Value) -> Value:
        return self._defaults | known_fields(self.shape, plain) if type(plain) is dict else plain

    def column_value(self, name: str, plain: Value) -> Any:
        """``plain`` as the column ``name`` would hold it, whatever the limits of its field. Raises ``InvalidValue``."""
        kind = self.column(name).type.kind
        is_number = kind in ("int", "float") and type(plain) in (int, float)
        return plain if plain is None or is_number or kind == "choice" else _read(TypeOutline(kind), plain)

    def column(self, name: str) -> FieldOutline:
        """Return the scalar field ``name``. Raises ``InvalidValue`` if there is none."""
        if name not in self.columns:
            raise InvalidValue(f"the outline of the model has no column {name!r:.80}")
        return self.columns[name]


@lru_cache(OUTLINES_CACHED)
def outlined_model(raw: bytes) -> OutlinedModel:
    """The model of an encoded ``Outline``. Raises ``InvalidValue``.

    Equal outlines get one model, so the workers of an app share an index.
    """
    try:
        return OutlinedModel(msgspec.msgpack.decode(raw, type=Outline))
    except (msgspec.DecodeError, IndexError, RecursionError) as wrong:
        raise InvalidValue(f"the outline of the model is not valid: {wrong}") from None


def _shape_of(outlines: tuple[ShapeOutline, ...]) -> Shape:
    shapes = [Shape() for _ in outlines]
    for shape, outline in zip(shapes, outlines, strict=True):
        shape.kind = outline.kind
        shape.fields = {key: shapes[index] for key, index in outline.fields.items()}
        shape.entries = None if outline.entries is None else shapes[outline.entries]
        shape.identity = outline.identity
    return shapes[0]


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
        raise InvalidValue(f"it is outside of {outline.limits}")
    return value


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
                raise InvalidValue("it is missing")
        except InvalidValue as wrong:
            wrong.below(field.key)
            raise
    return values
