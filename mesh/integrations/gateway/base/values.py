"""Converts the parts of a message to the arguments of a function, and its result to a message.

Values arrive from the mesh as plain values, in which a ``Part`` is a dict. ``with_parts`` gives it its type again.
"""

import json
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from difflib import get_close_matches
from itertools import islice
from typing import Any

import msgspec

from gossamer.crdt.typed.plain import plain
from gossamer.crdt.typed.schema_reader import Schema, choices_of, is_untyped, items_of, kinds_of, options_of, takes
from gossamer.mesh.extensions.agents.large_values import pack, within_limit
from gossamer.mesh.integrations.gateway.base.schemas import is_bytes, is_part
from gossamer.mesh.messaging.content.part import Part, is_parts
from gossamer.transport.errors import ValueRefused

PART_FIELDS = frozenset(Part.__struct_fields__)
RAW = "$a2a"  # the key of a value that carries an event of an ``AgentExecutor``
DECLARED = "gossamer.result"  # in the metadata of a last part: its data is the declared result, and files came with it
NOTHING = "gossamer.null"  # in the metadata of an empty text: it stands for data that is null, which a ``Part`` lacks
# Parameters of these names are meant for the content of a message.
TEXT = "text"
PARTS = "parts"
SIMILAR = 0.8  # from this likeness on, a key counts as a misspelt name; "dryRun" and "dry_run" have 0.92
KEYS_MAX = 100  # at most this many keys of a data part are compared in that way, which is slow
YES_OR_NO = {"yes": True, "y": True, "true": True, "no": False, "n": False, "false": False}  # as people answer
NONE = "gossamer.none"  # in the metadata of an empty text: it stands for None


class NoParameter(ValueError):
    """A message cannot become the arguments of the function. It is the client's error."""


class TooLarge(NoParameter):
    """A value has more than ``VALUE_BYTES_MAX``."""


def check_size(value: Any, what: str) -> None:
    """Raise ``TooLarge`` if ``value`` may not pass a gateway. ``what`` names it, as in "the result"."""
    try:
        pack(plain(within_limit(value, what)), what)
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
    may pass on the plain result of a call. Keys decide only for a value of format 2 whose type is not declared.
    """
    schema = schema or {}
    is_list = isinstance(value, list | tuple)
    wanted = items_of(schema, schema) if is_list else options_of(schema, schema)
    allows_data = any(takes(each, "object", schema) for each in wanted if not is_part(each))
    if was_parts or (any(map(is_part, wanted)) and (was_parts is None or not allows_data)):
        parts = as_parts([Part(text=each) if isinstance(each, str) else each for each in value] if is_list else value)
    else:
        parts = as_parts(value) if was_parts is None and any(map(is_untyped, wanted)) else None
    return value if parts is None else parts if is_list else parts[0]


def is_raw(value: Any) -> bool:
    """Whether ``value`` carries an event of an ``AgentExecutor``, which only an A2A gateway can read."""
    return isinstance(value, dict) and RAW in value and isinstance(value.get("bytes"), bytes)


def to_parts(value: Any) -> list[Part]:
    """Convert a value to parts: parts unchanged, text as text, anything else as data, and None to no part."""
    if value is None:
        return []
    return parts_in(value) or [Part(text=value) if isinstance(value, str) else Part(data=value)]


def to_reply(value: Any) -> list[Part]:
    """Like ``to_parts``, for a message or an artifact, which has at least one part. None becomes an empty text."""
    return to_parts(value) or [Part(text="", metadata={NONE: True})]


def parts_in(value: Any) -> list[Part]:
    """The parts that ``value`` consists of; none if it is text or data."""
    if not is_parts(value):
        return []
    items = [value] if isinstance(value, Part) else value
    return [Part(text=each) if isinstance(each, str) else each for each in items]


def is_file(part: Part) -> bool:
    """Whether a part is a file. A text is one if it has a file name."""
    return part.raw is not None or part.url is not None or bool(part.filename)


def as_parts(value: Any) -> list[Part] | None:
    """Read a value whose type is known to allow ``Part`` or a list of them. None if it is something else."""
    found = value if isinstance(value, list | tuple) else [value]
    if not found or not all(isinstance(each, Part) or _has_part_fields(each) for each in found):
        return None
    try:
        return msgspec.convert(found, list[Part], builtin_types=(bytes,))
    except msgspec.ValidationError, ValueError:
        return None


def _has_part_fields(value: Any) -> bool:
    return isinstance(value, dict) and value.keys() <= PART_FIELDS


# -- arguments -------------------------------------------------------------------------------------------------------


def to_arguments(parts: Sequence[Part], schema: Schema, also: Mapping[str, str]) -> dict[str, Any]:
    """The arguments for a function with this JSON schema.

    A data part that is an object supplies arguments by name. The rest goes to the free parameters that accept it, as
    parts or as text. ``also`` has the message's own fields, for parameters of these names. Raises ``NoParameter``,
    also if the message can be read in two ways.
    """
    given = _only_part(parts) if is_part(schema) else _by_name(parts, schema, also)
    check_size(given, "the arguments")
    return given


def to_answer(parts: Sequence[Part], returns: Any) -> Any:
    """Convert parts to an answer of the type that the question expects. ``returns`` is its schema, or None."""
    if _is_null(parts):
        return None
    schema = returns if isinstance(returns, dict) else {}
    if len(parts) == 1 and is_bytes(schema, schema) and (content := _bytes_of(parts[0])) is not None:
        return content
    value = _as_value(parts, schema)
    options = options_of(schema, schema)
    has_other_types = any(not _takes_parts(each, schema) and each.get("type") != "null" for each in options)
    if not _takes_parts(schema, schema) or (has_other_types and not any(map(is_file, parts))):
        return value
    found = as_parts(value) or list(parts)  # data may have the fields of parts
    return found[0] if len(found) == 1 and any(map(is_part, options)) else found


def _as_value(parts: Sequence[Part], schema: Schema) -> Any:
    """Data unchanged, and text as text or, if the schema does not accept that, as JSON."""
    if len(parts) == 1 and parts[0].data is not None:
        return parts[0].data
    if any(each.text is None for each in parts):
        return list(parts)
    text = "\n".join(each.text or "" for each in parts)
    if not any(_takes_as_text(option, text, schema) for option in options_of(schema, schema)):
        with suppress(ValueError):
            return json.loads(text)
        if any("boolean" in kinds_of(option) for option in options_of(schema, schema)):
            return YES_OR_NO.get(text.strip().rstrip(".!").lower(), text)
    return text


def _takes_as_text(option: Schema, text: str, root: Schema) -> bool:
    choices = choices_of(option)
    return takes(option, "string", root) if choices is None else text in choices


def _is_null(parts: Sequence[Part]) -> bool:
    return len(parts) == 1 and parts[0].text == "" and bool(parts[0].metadata.get(NOTHING))


def _bytes_of(part: Part) -> bytes | str | None:
    """The content of a file. Any other text is base64, which the node of the function decodes."""
    return part.raw if part.text is None else part.text.encode() if part.filename else part.text


def _only_part(parts: Sequence[Part]) -> dict[str, Any]:
    """A function whose only parameter is a ``Part`` takes its fields, like those of any other structure."""
    if len(parts) != 1:
        raise NoParameter(f"the function takes one part, and the message has {len(parts)}. Send only the file")
    return dict(plain(parts[0]))


def _by_name(parts: Sequence[Part], schema: Schema, also: Mapping[str, str]) -> dict[str, Any]:
    properties = schema.get("properties", {})
    own = [name for name in properties if name not in also]
    own.sort(key=lambda name: name not in schema.get("required", ()))
    given: dict[str, Any] = {}
    rest = []
    for part in parts:
        if isinstance(part.data, dict) and _has_arguments(part.data, own, schema):
            if twice := [key for key, each in part.data.items() if key in given and given[key] != each]:
                raise NoParameter(f"the message has two values for {twice[0]!r:.80}. Send only one")
            given |= part.data
        else:
            rest.append(part)
    if rest:
        given |= _assign(rest, own, {name: properties[name] for name in own if name not in given}, schema)
    return given | {name: value for name, value in also.items() if name in properties and name not in given}


def _has_arguments(data: Mapping[Any, Any], own: list[str], schema: Schema) -> bool:
    """Whether ``data`` has arguments by name, or else is one value. Raises ``NoParameter`` if it seems to be both."""
    properties = schema.get("properties", {})
    if not properties or data.keys() <= properties.keys():
        return True
    names = {*own}
    if any(_takes_parts(properties[name], schema) for name in own):
        names -= {TEXT, PARTS}  # it takes any message, whatever keys its data has
    named = names & data.keys()
    if schema.get("additionalProperties", False) is not False and (named or not schema.get("required")):
        return True
    if named:
        is_typed = len(own) == 1 and not any(map(is_untyped, options_of(properties[own[0]], schema)))
        if is_typed and takes(properties[own[0]], "object", schema) and not isinstance(data[own[0]], dict):
            return False  # as in {"user": "ada", "age": 36} for ``user: dict``
    # A required parameter that is the only one needs no name. So {"items": …} is the value of ``item: dict``.
    needs_no_name = len(own) == 1 and own[0] in schema.get("required", ())
    lowered = [] if needs_no_name else [name.lower() for name in names]
    if named or any(get_close_matches(str(key).lower(), lowered, 1, SIMILAR) for key in islice(data, KEYS_MAX)):
        raise _refusal(_unknown_key(data, schema), schema)
    return False


def _assign(rest: list[Part], own: list[str], free: Mapping[str, Any], schema: Schema) -> dict[str, Any]:
    """Text goes with the files if it fits there, unless a parameter for text is required or comes first.

    Nothing moves on to an optional parameter because the one before it was given by name. A text with a file name is
    a file, unless no parameter takes it as one, or a required parameter would have no text without it.
    """
    properties = schema.get("properties", {})
    required = schema.get("required", ())
    open_to_any = [name for name in free if name in (*required, own[0])]
    takers = {name: each for name, each in free.items() if name in open_to_any or not is_bytes(each, schema)}
    whole = _as_files(rest, takers, schema)
    if _is_null(rest) and open_to_any and not any(_takes_parts(each, schema) for each in free.values()):
        return {open_to_any[0]: None}
    for_text = [
        name for name in own if takes(properties[name], "string", schema) and not is_bytes(properties[name], schema)
    ]
    meant = [name for name in for_text if name in required or name == TEXT] or for_text[:1]
    name = next((name for name in meant if name in free), None)
    others = [each for each in rest if each.text is None or is_file(each)]
    if _as_files(others, takers, schema) is None or (name in required and others == rest):
        others = [each for each in rest if each.text is None]
    apart = {*map(id, others)}
    texts = [each.text for each in rest if each.text is not None and id(each) not in apart]
    if texts and name is not None:
        is_first = whole is None or name in required or min((name, *whole), key=[*free].index) == name
        files = _as_files(others, {key: each for key, each in takers.items() if key != name}, schema)
        if is_first and files is not None:
            return {name: "\n".join(texts), **files}
    if whole is not None:
        return whole
    if not others:
        if not properties or (len(free) < len(own) and not any(texts)):
            return {}  # any text calls a function without parameters, and an empty one beside data is ignored
        raise _refusal("the function has no parameter left for the text of the message", schema)
    name = next(iter(open_to_any), None)
    data = others[0].data
    is_object = isinstance(data, dict)
    is_alone = len(rest) == 1 and data is not None
    if is_alone and name and (not is_object or takes(free[name], "object", schema)):
        return {name: data}
    raise _refusal(_unknown_key(data, schema) if is_object else "the message does not match the function", schema)


def _unknown_key(data: Mapping[Any, Any], schema: Schema) -> str:
    key = min(data.keys() - schema["properties"].keys(), key=str)  # protobuf keeps no order
    return f"the function has no parameter {key!r:.80}"


def _refusal(cause: str, schema: Schema) -> NoParameter:
    names = ", ".join(schema.get("properties", ())) or "none"
    return NoParameter(f"{cause}; its parameters are: {names}. Send them by name, as data")


def _takes_parts(wanted: Any, schema: Schema) -> bool:
    return any(map(is_part, (*options_of(wanted, schema), *items_of(wanted, schema))))


def _as_files(parts: list[Part], free: Mapping[str, Any], schema: Schema) -> dict[str, Any] | None:
    """Give one part to each parameter of the type ``Part``, and the rest to a list, or else one to each for ``bytes``.

    Returns None if some are left over.
    """
    given: dict[str, Any] = {}
    for name, wanted in free.items():
        if parts and any(map(is_part, items_of(wanted, schema))):
            given[name] = parts
            parts = []
        elif parts and any(map(is_part, options_of(wanted, schema))):
            given[name], *parts = parts
    for name, wanted in free.items():
        if parts and name not in given and is_bytes(wanted, schema) and (content := _bytes_of(parts[0])) is not None:
            given[name] = content
            parts = parts[1:]
    return None if parts else given
