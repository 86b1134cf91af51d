"""Serialises a record class as a schema (an outline), so that a node without the class can serve a client's table.

Validators cannot be sent. So the node checks only what the outline describes, and passes each record that fails to the
reader, which has the class and decides (``table_reader``).
"""

import dataclasses
import operator
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Annotated, Any, Literal, get_args, get_origin
from uuid import UUID

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.model import Model, stored_form
from gossamer.crdt.tables.shape import Shape, is_marker
from gossamer.crdt.typed.fields import (
    TYPES_CACHED,
    declared_defaults,
    empty_defaults,
    keys_of,
    model_fields,
    pydantic_leaf,
)
from gossamer.crdt.typed.forms import Form

LEAVES: dict[str, type] = {
    cls.__name__: cls
    for cls in (NoneType, bool, int, float, str, bytes, Decimal, datetime, date, time, timedelta, UUID)
}
LIMITS: dict[str, Callable[[Any, Any], bool]] = {  # by the names that msgspec and pydantic both use
    "gt": operator.gt,
    "ge": operator.ge,
    "lt": operator.lt,
    "le": operator.le,
    "min_length": lambda value, limit: len(value) >= limit,
    "max_length": lambda value, limit: len(value) <= limit,
}
# A pydantic model with any other option in its ``model_config`` counts as having checks that an outline lacks.
_PYDANTIC_OPTIONS = frozenset(
    {"extra", "frozen", "title", "json_schema_extra", "from_attributes", "validate_assignment"}
)


class ShapeOutline(msgspec.Struct, frozen=True, omit_defaults=True):
    """A ``Shape``. It refers to other shapes by their index, since a model may contain itself."""

    kind: Literal["register", "map", "list", "set", "text", "counter"]
    fields: dict[str, int] = {}
    entries: int | None = None
    identity: str = "id"
    declared_kind: Literal["map", "list", "set"] | None = None  # if it differs from ``kind``
    item: int | None = None
    defaulted: tuple[str, ...] = ()


class FieldOutline(msgspec.Struct, frozen=True, omit_defaults=True):
    """A field with the attribute ``name``, stored under ``key``. ``default`` holds its constant default, if any."""

    name: str
    key: str
    type: TypeOutline
    is_required: bool = False
    default: tuple[Any, ...] = ()


class TypeOutline(msgspec.Struct, frozen=True, omit_defaults=True):
    """``kind`` is "any", "choice", "list", "tuple", "dict", "structure", or the name of a class such as "Decimal"."""

    kind: str
    is_optional: bool = False
    parts: tuple[TypeOutline, ...] = ()
    fields: tuple[FieldOutline, ...] = ()
    choices: tuple[Any, ...] = ()
    limits: dict[str, int | float] = {}

    @property
    def cls(self) -> type | None:
        """The class of its values, if that is one of ``LEAVES``."""
        return LEAVES.get(self.kind)

    @property
    def is_scalar(self) -> bool:
        """Whether the node makes the same value of it as the model does, and so can compare it."""
        return self.kind == "choice" or self.kind in LEAVES


class Outline(msgspec.Struct, frozen=True):
    """A model's schema. ``shapes[0]`` is the record. If ``is_complete``, fitting ``type`` implies fitting the model."""

    shapes: tuple[ShapeOutline, ...]
    type: TypeOutline
    is_complete: bool

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)


@lru_cache(TYPES_CACHED)
def outline_of(model: Model) -> Outline:
    """Return the schema of ``model``, for a node that lacks its class."""
    writer = _TypeWriter()
    described = writer.describe(model.root, (), ())
    return Outline(shape_outlines(model.shape, is_declared=True), described, writer.is_complete)


def has_all_defaults(outline: TypeOutline) -> bool:
    """Whether it has the default of each optional field. That of a ``default_factory`` needs the class."""
    has_defaults = all(field.is_required or field.default for field in outline.fields)
    return has_defaults and all(map(has_all_defaults, (*outline.parts, *(field.type for field in outline.fields))))


def incomplete_fields(model: Model) -> set[str]:
    """The names of the fields that the model may refuse or change by rules which its outline lacks."""
    if _has_own_code(model.cls):
        return set(model.forms)
    declared = model_fields(model.cls)
    names = set()
    for name, key, form, _ in model.root.fields:
        writer = _TypeWriter()
        writer.describe(form, tuple(getattr(declared.get(key), "metadata", ())), (model.root,))
        if name and not writer.is_complete:
            names.add(name)
    return names


def shape_outlines(root: Shape, *, is_declared: bool = False) -> tuple[ShapeOutline, ...]:
    """Describe how values are stored. If ``is_declared``, also describe how ``save`` merges the plain ones."""
    shapes = [root]
    for shape in shapes:
        parts = dict.fromkeys((*shape.fields.values(), shape.entries, shape.item if is_declared else None))
        shapes += [part for part in parts if part is not None and part not in shapes]
    return tuple(
        ShapeOutline(
            shape.kind,  # type: ignore[arg-type]
            {key: shapes.index(field) for key, field in shape.fields.items()},
            None if shape.entries is None else shapes.index(shape.entries),
            shape.identity,
            shape.declared_kind if is_declared and shape.declared_kind != shape.kind else None,  # type: ignore[arg-type]
            shapes.index(shape.item) if is_declared and shape.item is not None else None,
            tuple(sorted(shape.defaulted)),
        )
        for shape in shapes
    )


class _TypeWriter:
    """Describes types. ``is_complete`` becomes false at the first rule that an outline cannot express."""

    def __init__(self) -> None:
        self.is_complete = True

    def describe(self, form: Form, metadata: tuple[Any, ...], above: tuple[Form, ...]) -> TypeOutline:
        if get_origin(form.annotation) is Annotated:
            metadata = (*metadata, *get_args(form.annotation)[1:])
        options = [option for option in form.parts if option.cls is not NoneType]
        if form.kind == "union" and len(options) == 1:
            return msgspec.structs.replace(self.describe(options[0], metadata, above), is_optional=True)
        return msgspec.structs.replace(self._describe_kind(form, above), limits=self._limits(metadata))

    def _describe_kind(self, form: Form, above: tuple[Form, ...]) -> TypeOutline:
        if form.kind == "leaf" and form.cls in LEAVES.values():
            return TypeOutline(form.cls.__name__)
        if form.kind == "choice" and not _accepts_other_values(form):
            return TypeOutline("choice", choices=tuple(map(stored_form, form.choices)))
        if form.kind in ("list", "tuple") or (form.kind == "dict" and form.parts[0].cls is str):
            return TypeOutline(form.kind, parts=tuple(self.describe(part, (), above) for part in form.parts))
        if _has_named_fields(form) and form not in above:
            self.is_complete &= not _has_own_code(form.cls)
            return TypeOutline("structure", fields=self._describe_fields(form, (*above, form)))
        self.is_complete &= form.kind == "any"
        leaf = pydantic_leaf(form.annotation)
        return TypeOutline("any" if leaf is None else leaf.__name__)

    def _describe_fields(self, form: Form, above: tuple[Form, ...]) -> tuple[FieldOutline, ...]:
        declared = model_fields(form.cls)
        defaults = {name: field.default for name, field in declared.items()} or declared_defaults(form.cls)
        defaults |= empty_defaults(form.cls)
        by_alias = getattr(form.cls, "model_config", {}).get("serialize_by_alias")
        fields = []
        for name, key, part, is_required in form.fields:
            field = declared.get(key)
            if by_alias and field is not None:
                key = field.serialization_alias or key
            described = self.describe(part, tuple(getattr(field, "metadata", ())), above)
            default = () if is_required or name not in defaults else _constant(defaults[name])
            fields.append(FieldOutline(name or key, key, described, is_required, default))
        return tuple(fields)

    def _limits(self, metadata: tuple[Any, ...]) -> dict[str, int | float]:
        limits = {}
        for item in metadata:
            for name, limit in _settings_of(item).items():
                if name in LIMITS and type(limit) in (int, float):
                    limits[name] = limit
                else:
                    self.is_complete = False
        return limits


def _settings_of(item: Any) -> dict[str, Any]:
    """Return the constraints in an item of ``Annotated``, by name. An unknown item is returned under the name ""."""
    if isinstance(item, msgspec.Meta):
        names = (*LIMITS, "multiple_of", "pattern", "tz")
    elif type(item).__module__ == "annotated_types" and dataclasses.is_dataclass(item):
        names = tuple(field.name for field in dataclasses.fields(item))
    else:
        return {} if item is None or isinstance(item, str) or is_marker(item) else {"": item}
    return {name: getattr(item, name) for name in names if getattr(item, name) is not None}


def _accepts_other_values(form: Form) -> bool:
    """Whether it is an enum that makes members of values that it does not list, as flags do."""
    return form.cls is not None and form.cls._missing_.__func__ is not Enum._missing_.__func__  # type: ignore[attr-defined]


def _has_named_fields(form: Form) -> bool:
    if form.kind == "model":
        return not getattr(form.cls, "__pydantic_root_model__", False)
    return form.kind == "structure" and not form.is_positional and form.extra is None


def _has_own_code(cls: Any) -> bool:
    """Whether the class can refuse or change a value in other ways than by the annotations of its fields."""
    if hasattr(cls, "__pydantic_decorators__"):
        decorators = cls.__pydantic_decorators__
        has_decorators = any(
            getattr(decorators, field.name)
            for field in dataclasses.fields(decorators)
            if field.name != "computed_fields"
        )
        has_hooks = getattr(cls, "__pydantic_post_init__", True) or getattr(cls, "__pydantic_custom_init__", True)
        has_aliases = any(name not in (key, None) for key, name in keys_of(cls).items())
        return bool(has_decorators or has_hooks or has_aliases or cls.model_config.keys() - _PYDANTIC_OPTIONS)
    return hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_attrs__")


def _constant(default: Any) -> tuple[Value, ...]:
    """Return the plain form of a default in a tuple, which is empty for a factory or a value that cannot be stored."""
    with suppress(InvalidValue):
        return () if hasattr(default, "factory") else (stored_form(default),)
    return ()
