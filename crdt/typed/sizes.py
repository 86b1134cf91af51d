"""Counts the size of a typed value before it is converted (``core.sizes``). Only fields that are stored count."""

from collections.abc import Iterable
from typing import Any
from uuid import UUID

import msgspec

from gossamer.crdt.core.sizes import count_bytes
from gossamer.crdt.typed.custom import REGISTERED, is_registered
from gossamer.crdt.typed.fields import cached, declared_defaults, has_fields, is_model, keys_of, model_fields

UUID_CHARS = 36


def count_typed(value: Any, bytes_max: int) -> int:
    """Like ``count_bytes``, also for dataclasses, structs and models. Raises ``Oversized``."""
    return count_bytes(value, bytes_max, _stored_fields)


def _stored_fields(value: Any) -> tuple[int, Iterable[tuple[str, Any]]] | None:
    if type(value) is UUID:
        return UUID_CHARS, ()
    names, names_bytes, omitted, has_extra = _layout(type(value))
    if not (names or has_extra) or (REGISTERED and is_registered(type(value))):
        return None
    fields = [(name, getattr(value, name, None)) for name in names]
    if omitted:
        fields = [(name, field) for name, field in fields if field is not omitted.get(name, ...)]
    if has_extra:
        fields += (value.__pydantic_extra__ or {}).items()
    return names_bytes, fields


@cached
def _layout(cls: Any) -> tuple[list[str], int, dict[str, Any], bool]:
    """The attributes that count, the bytes of their keys, the defaults that are left out, and whether it takes more."""
    if not has_fields(cls):
        return [], 0, {}, False
    keys = keys_of(cls)
    names = [*dict.fromkeys(name for name in keys.values() if name is not None)]
    if issubclass(cls, msgspec.Struct):
        return names, 0, declared_defaults(cls) if cls.__struct_config__.omit_defaults else {}, False
    if is_model(cls):
        names = _dumped_as_they_are(cls)
    elif hasattr(cls, "__attrs_attrs__"):
        names = [name for name in names if not name.startswith("_")]
    is_root = getattr(cls, "__pydantic_root_model__", False)
    names_bytes = sum(min(len(key) for key in keys if keys[key] == name) for name in names)
    return names, 0 if is_root else names_bytes, {}, is_model(cls) and cls.model_config.get("extra") == "allow"


def _dumped_as_they_are(cls: Any) -> list[str]:
    """The fields of a pydantic model that are neither excluded, nor given to a serializer, which may shrink them."""
    decorators = cls.__pydantic_decorators__
    serialized = {name for serializer in decorators.field_serializers.values() for name in serializer.info.fields}
    if decorators.model_serializers or "*" in serialized:
        return []
    return [
        name
        for name, field in model_fields(cls).items()
        if not (field.exclude or getattr(field, "exclude_if", None) or name in serialized)
        if not any(type(item).__name__.endswith("Serializer") for item in field.metadata)
    ]
