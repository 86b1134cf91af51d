"""Gives one view of the fields of dataclasses, structs, named tuples, attrs classes and pydantic models.

attrs and pydantic are optional, so their classes are recognised by their attributes.
"""

import dataclasses
import ipaddress
import sys
from collections.abc import Callable
from datetime import date, datetime
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from typing import Any

import msgspec
from msgspec import UNSET

TYPES_CACHED = 1024  # a guess: more than a program has; bounds the memory of one that creates classes as it runs
_COLLECTIONS = (list, dict, set, frozenset, tuple)
TEXT_TYPES = (PurePath, ipaddress.IPv4Address, ipaddress.IPv6Address, ipaddress.IPv4Network, ipaddress.IPv6Network)
_PYDANTIC_LEAVES: dict[str, type] = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
}


def cached[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Decorate a function of one type, so that it runs once for each."""
    return lru_cache(TYPES_CACHED)(function)


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass, struct or model by attribute name; None for any other value."""
    if not has_fields(type(value)):
        return None
    keys = keys_of(type(value))
    found = {name: getattr(value, name, UNSET) for name in keys.values() if name is not None}
    extra = getattr(value, "__pydantic_extra__", None) or {}
    return {name: field for name, field in found.items() if field is not UNSET} | extra


@cached
def has_fields(cls: type) -> bool:
    return is_structure(cls) or bool(keys_of(cls))


@cached
def factories_of(cls: Any) -> dict[str, Any]:
    """The functions that make the defaults of ``cls``, by attribute name, except those of empty collections."""
    return {name: factory for name, factory in _all_factories(cls).items() if factory not in _COLLECTIONS}


def empty_defaults(cls: Any) -> dict[str, Any]:
    """The defaults of ``cls`` that a factory makes, and that are always an empty collection."""
    return {name: factory() for name, factory in _all_factories(cls).items() if factory in _COLLECTIONS}


def _all_factories(cls: Any) -> dict[str, Any]:
    if issubclass(cls, msgspec.Struct) or hasattr(cls, "__attrs_attrs__"):
        found = {name: getattr(default, "factory", None) for name, default in declared_defaults(cls).items()}
    else:
        if is_pydantic_dataclass(cls):
            fields = cls.__pydantic_fields__
        elif dataclasses.is_dataclass(cls):
            fields = {field.name: field for field in dataclasses.fields(cls)}
        else:
            fields = model_fields(cls)
        found = {name: field.default_factory for name, field in fields.items()}
    return {name: factory for name, factory in found.items() if callable(factory)}


def declared_defaults(cls: Any) -> dict[str, Any]:
    """The default of each field as its library has it, which may be a marker for none, or for a factory."""
    if issubclass(cls, msgspec.Struct):
        return dict(zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False))
    if dataclasses.is_dataclass(cls):
        return {field.name: field.default for field in dataclasses.fields(cls)}
    return {field.name: field.default for field in getattr(cls, "__attrs_attrs__", ())}


def constant_defaults(cls: Any) -> dict[str, Any]:
    """The defaults of a dataclass, a struct or an attrs class that are texts, numbers, booleans or members of enums."""
    optional = optional_fields(cls)
    defaults = declared_defaults(cls).items()
    return {
        name: default
        for name, default in defaults
        if name in optional and isinstance(default, str | int | float | Enum)
    }


@cached
def keys_of(cls: type) -> dict[str, str | None]:
    """The keys that a plain form of ``cls`` may have, each with its attribute. None: a tag, or a computed field."""
    if issubclass(cls, msgspec.Struct):
        tag = cls.__struct_config__.tag_field
        return dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True)) | (
            {tag: None} if tag else {}
        )
    if dataclasses.is_dataclass(cls):
        return {field.name: field.name for field in dataclasses.fields(cls)}
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name: field.name for field in cls.__attrs_attrs__}
    if issubclass(cls, tuple):
        return {name: name for name in getattr(cls, "_fields", ())}
    keys: dict[str, str | None] = {}
    for name, field in getattr(cls, "model_computed_fields", {}).items():
        keys |= {name: None, field.alias or name: None}
    fields = model_fields(cls)
    keys |= {field.serialization_alias: name for name, field in fields.items() if field.serialization_alias}
    keys |= {name: name for name in fields}
    return keys | {path[0]: name for name, field in fields.items() for path in alias_paths(field)}


def optional_fields(cls: Any) -> set[str]:
    """The fields that have a default."""
    if issubclass(cls, msgspec.Struct):
        defaults = zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False)
        return {name for name, default in defaults if default is not msgspec.NODEFAULT}
    if dataclasses.is_dataclass(cls):
        missing = dataclasses.MISSING
        fields = dataclasses.fields(cls)
        return {field.name for field in fields if field.default is not missing or field.default_factory is not missing}
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name for field in cls.__attrs_attrs__ if field.default is not sys.modules["attr"].NOTHING}
    return set(getattr(cls, "_field_defaults", ()))


def model_fields(cls: Any) -> dict[str, Any]:
    return dict(getattr(cls, "model_fields", {})) if is_model(cls) else {}


def written_key(cls: Any, name: str) -> str:
    """The key that ``model_dump()`` of a pydantic model writes for the field ``name``."""
    uses_aliases = getattr(cls, "model_config", {}).get("serialize_by_alias")
    return (uses_aliases and model_fields(cls)[name].serialization_alias) or name


def alias_paths(field: Any) -> list[list[Any]]:
    """The places at which pydantic looks for a field that has an alias."""
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    return [getattr(alias, "path", [alias]) for alias in aliases if alias is not None]


def is_structure(wanted: Any) -> bool:
    return isinstance(wanted, type) and (
        dataclasses.is_dataclass(wanted)
        or is_typed_dict(wanted)
        or issubclass(wanted, msgspec.Struct)
        or is_model(wanted)
    )


def is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__total__")  # also that of typing_extensions


def is_model(wanted: Any) -> bool:
    return hasattr(wanted, "model_validate") and hasattr(wanted, "model_json_schema")


def is_pydantic_dataclass(cls: Any) -> bool:
    return "__pydantic_validator__" in vars(cls) and dataclasses.is_dataclass(cls)


def pydantic_leaf(annotation: Any) -> type | None:
    """The class of the values of one of pydantic's types for dates, such as ``AwareDatetime``. Otherwise None."""
    if getattr(annotation, "__module__", None) != "pydantic.types":
        return None
    return _PYDANTIC_LEAVES.get(getattr(annotation, "__name__", ""))


def is_text(cls: type) -> bool:
    """Whether ``cls(str(value))`` is ``value``: paths, addresses, and pydantic's URLs."""
    return issubclass(cls, TEXT_TYPES) or hasattr(cls, "unicode_string")
