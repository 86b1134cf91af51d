"""Converts the parts of a message to the arguments of a function, and its result to a message.

Values arrive from the mesh as plain values, in which a ``Part`` is a dict. ``with_parts`` gives it its type again.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from mesh.agents.large_values import VALUE_BYTES_MAX, pack
from mesh.agents.values.plain import plain
from mesh.gateway.base.schemas import Schema, is_part, is_untyped, items_of, options_of, takes
from mesh.messaging.content.part import Part, is_parts
from mesh.transport.errors import ValueRefused

REQUEST_BYTES_MAX = 2 * VALUE_BYTES_MAX  # holds the largest value as JSON, where a file takes a third more
PART_FIELDS = frozenset(Part.__struct_fields__)
RAW = "$a2a"  # the key of a value that carries an event of an ``AgentExecutor``
DECLARED = "gossamer.result"  # in the metadata of a last part: its data is the declared result, and files came with it


class NoParameter(ValueError):
    """A message cannot become the arguments of the function. It is the client's error."""


class TooLarge(NoParameter):
    """A value has more than ``VALUE_BYTES_MAX``."""


def check_size(value: Any, what: str) -> None:
    """Raise ``TooLarge`` if ``value`` may not pass a gateway. ``what`` names it, as in "the result"."""
    try:
        pack(plain(value), what)
    except ValueRefused as refused:
        raise TooLarge(str(refused)) from None


def result_refusal(value: Any, task: str) -> str:
    """Why the result of this task may not pass a gateway, or "" if it may."""
    try:
        check_size(value, "the result")
    except TooLarge as large:
        return f"{large}. The task has completed, and `gossamer task watch {task}` shows its result"
    return ""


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


# -- results ---------------------------------------------------------------------------------------------------------


def with_parts(value: Any, was_parts: bool | None, schema: Schema | None = None) -> Any:
    """``value``, with its parts as ``Part`` again. The first two arguments are the fields of a ``Marked``.

    ``schema`` is that of its declared type. A dict counts as a part if that type allows no other dict, since a function
    may pass on the plain result of a call. Keys decide only for a value from 457a18f whose type is not declared.
    """
    schema, is_list = schema or {}, isinstance(value, list | tuple)
    wanted = items_of(schema, schema) if is_list else options_of(schema, schema)
    allows_data = any(takes(each, "object", schema) for each in wanted if not is_part(each))
    if was_parts or (any(map(is_part, wanted)) and (was_parts is None or not allows_data)):
        parts = as_parts([Part(text=each) if isinstance(each, str) else each for each in value] if is_list else value)
    else:
        parts = as_parts(value) if was_parts is None and any(map(is_untyped, wanted)) else None
    return value if parts is None else parts if is_list else parts[0]


def to_parts(value: Any) -> list[Part]:
    """Convert a value to parts: parts unchanged, text as text, anything else as data, and None to no part."""
    if value is None:
        return []
    return parts_in(value) or [Part(text=value) if isinstance(value, str) else Part(data=value)]


def to_reply(value: Any) -> list[Part]:
    """Like ``to_parts``, for a message or an artifact, which has at least one part. None becomes an empty text."""
    return to_parts(value) or [Part(text="")]


def parts_in(value: Any) -> list[Part]:
    """The parts that ``value`` consists of; none if it is text or data."""
    if not is_parts(value):
        return []
    items = [value] if isinstance(value, Part) else value
    return [Part(text=each) if isinstance(each, str) else each for each in items]


def as_parts(value: Any) -> list[Part] | None:
    """Read a value whose type is known to allow ``Part`` or a list of them. None if it is something else."""
    found = value if isinstance(value, list | tuple) else [value]
    if not found or not all(isinstance(each, Part) or _has_part_fields(each) for each in found):
        return None
    try:
        return msgspec.convert(found, list[Part], builtin_types=(bytes,))
    except (msgspec.ValidationError, ValueError):
        return None


def _has_part_fields(value: Any) -> bool:
    return isinstance(value, dict) and value.keys() <= PART_FIELDS


# -- arguments -------------------------------------------------------------------------------------------------------


def to_arguments(parts: Sequence[Part], schema: Schema, also: Mapping[str, str]) -> dict[str, Any]:
    """The arguments for a function with this JSON schema.

    A data part that is an object supplies arguments by name. The rest goes to the free parameters that accept it, as
    parts or as text. ``also`` has the message's own fields, for parameters of these names. Raises ``NoParameter``.
    """
    given = _only_part(parts) if is_part(schema) else _by_name(parts, schema, also)
    check_size(given, "the arguments")
    return given


def _only_part(parts: Sequence[Part]) -> dict[str, Any]:
    """A function whose only parameter is a ``Part`` takes its fields, like those of any other structure."""
    if len(parts) != 1:
        raise NoParameter(f"the function takes one part, and the message has {len(parts)}. Send only the file")
    return dict(plain(parts[0]))


def _by_name(parts: Sequence[Part], schema: Schema, also: Mapping[str, str]) -> dict[str, Any]:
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
        given |= _assign(rest, {name: properties[name] for name in free}, schema)
    return given | {name: value for name, value in also.items() if name in properties and name not in given}


def _assign(rest: list[Part], free: Mapping[str, Any], schema: Schema) -> dict[str, Any]:
    """Text goes with the files if it fits there, unless a parameter for text is required or comes first."""
    texts = [each.text for each in rest if each.text is not None]
    others = [each for each in rest if each.text is None]
    whole = _as_files(rest, free, schema)
    name = next((name for name, each in free.items() if takes(each, "string", schema)), None)
    if texts and name is not None:
        is_first = whole is None or name in schema.get("required", ()) or min((name, *whole), key=[*free].index) == name
        files = _as_files(others, {key: each for key, each in free.items() if key != name}, schema)
        if is_first and files is not None:
            return {name: "\n".join(texts), **files}
    if whole is not None:
        return whole
    if not others and not schema.get("properties"):
        return {}  # any text calls a function without parameters
    if len(rest) == 1 and rest[0].data is not None and free:
        return {next(iter(free)): rest[0].data}
    names = ", ".join(schema.get("properties", ())) or "none"
    raise NoParameter(f"the function takes no such message; its parameters are: {names}. Send them by name, as data")


def _as_files(parts: list[Part], free: Mapping[str, Any], schema: Schema) -> dict[str, Any] | None:
    """Give one part to each parameter of the type ``Part``, and the rest to a list. None if some are left over."""
    given: dict[str, Any] = {}
    for name, wanted in free.items():
        if parts and any(map(is_part, items_of(wanted, schema))):
            given[name], parts = parts, []
        elif parts and any(map(is_part, options_of(wanted, schema))):
            given[name], *parts = parts
    return None if parts else given
