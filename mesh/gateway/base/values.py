"""Converts the parts of a message to the arguments of a function, and its result to a message."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from mesh.messaging.content.part import Part

PART_FIELDS = frozenset(Part.__struct_fields__)


class NoParameter(ValueError):
    """Part of a message matches no parameter of the function."""


def to_json(value: Any) -> Any:
    """Convert ``value`` to JSON types.

    Bytes become base64, and numbers that are not finite get their protobuf names. A key without a usual text form, such
    as a tuple, becomes its JSON.
    """
    try:
        return _finite(msgspec.to_builtins(value, str_keys=True))
    except TypeError:
        if isinstance(value, dict):
            keys = (key if isinstance(key, str) else json.dumps(key) for key in map(to_json, value))
            return dict(zip(keys, map(to_json, value.values()), strict=True))
        if isinstance(value, list | tuple):
            return [*map(to_json, value)]
        raise


def _finite(value: Any) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, dict):
        return {key: _finite(each) for key, each in value.items()}
    return [_finite(each) for each in value] if isinstance(value, list | tuple) else value


def as_parts(value: Any) -> list[Part] | None:
    """``value`` as parts, if it is one or a list of them."""
    found = value if isinstance(value, list) else [value]
    if not found or not all(isinstance(each, dict) and each and each.keys() <= PART_FIELDS for each in found):
        return None
    try:
        return msgspec.convert(found, list[Part])
    except (msgspec.ValidationError, ValueError):
        return None


def to_parts(value: Any) -> list[Part]:
    """Convert a return value to parts: parts unchanged, text as text, and anything else as data."""
    if value is None:
        return []
    if (parts := as_parts(value)) is not None:
        return parts
    return [Part(text=value) if isinstance(value, str) else Part(data=value)]


def to_arguments(parts: Sequence[Part], schema: Mapping[str, Any], also: Mapping[str, str]) -> dict[str, Any]:
    """The arguments for a function with this JSON schema.

    A data part that is an object supplies arguments by name. The rest goes to the first free parameter that accepts it,
    as parts or else as text. ``also`` has the message's own fields, for parameters of these names.
    Raises ``NoParameter``.
    """
    properties = schema.get("properties", {})
    given: dict[str, Any] = {}
    rest = []
    for part in parts:
        if isinstance(part.data, dict) and (part.data.keys() <= properties.keys() or not properties):
            given |= part.data
        else:
            rest.append(part)
    free = [name for name in properties if name not in given and name not in also]
    free.sort(key=lambda name: name not in schema.get("required", ()))
    if rest:
        given |= _assign(rest, properties, free, schema)
    return given | {name: value for name, value in also.items() if name in properties and name not in given}


def _assign(
    rest: list[Part], properties: Mapping[str, Any], free: list[str], schema: Mapping[str, Any]
) -> dict[str, Any]:
    for name in free:
        wanted = properties[name]
        if _is_part(wanted.get("items", {}), schema):
            return {name: rest}
        if _is_part(wanted, schema) and len(rest) == 1:
            return {name: rest[0]}
    if all(each.text is not None for each in rest):
        text = "\n".join(each.text or "" for each in rest)
        for name in free:
            if _takes(properties[name], "string"):
                return {name: text}
        if not properties:
            return {}  # any text calls a function without parameters
    if len(rest) == 1 and rest[0].data is not None and free:
        return {free[0]: rest[0].data}
    names = ", ".join(properties) or "none"
    raise NoParameter(f"the function takes no such message; its parameters are: {names}. Send them by name, as data")


def _is_part(wanted: Any, schema: Mapping[str, Any]) -> bool:
    """Whether a schema is that of ``Part``."""
    if isinstance(wanted, dict) and "$ref" in wanted:
        wanted = schema.get("$defs", {}).get(wanted["$ref"].removeprefix("#/$defs/"), {})
    return isinstance(wanted, dict) and wanted.get("title") == Part.__name__ and {*wanted["properties"]} == PART_FIELDS


def _takes(wanted: Any, kind: str) -> bool:
    """Whether a schema accepts values of this JSON type."""
    if not isinstance(wanted, dict):
        return bool(wanted)
    choices = wanted.get("anyOf", [wanted])
    return any(
        ("type" not in each and "$ref" not in each) or kind in (each.get("type"), *_many(each)) for each in choices
    )


def _many(schema: Mapping[str, Any]) -> Sequence[str]:
    kinds = schema.get("type")
    return kinds if isinstance(kinds, list) else ()
