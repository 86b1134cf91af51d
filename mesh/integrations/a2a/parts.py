"""Converts between ``Part`` and the part of an A2A message. They differ only in values that JSON lacks.

A2A carries data and metadata as JSON, where each number is a float and there are no bytes. A value that JSON would
change is sent a second time as MessagePack, under a metadata key that other programs ignore. So each part survives a
round trip in both directions. That copy only restores types: where a program has changed the JSON, the JSON counts.
"""

import base64
import math
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgpack
from a2a.types import Part as A2APart
from a2a.utils.errors import InvalidParamsError
from google.protobuf.json_format import ParseDict
from google.protobuf.struct_pb2 import Struct, Value

from gossamer.mesh.extensions.http.numbers import SAFE_MAX, may_be_rounded
from gossamer.mesh.integrations.gateway.base.values import NOTHING, to_json
from gossamer.mesh.messaging.content.part import Part

EXACT = "gossamer.exact"  # data and metadata as MessagePack


def to_a2a(part: Part) -> Any:
    """Convert a part to its A2A form."""
    made = A2APart(filename=part.filename, media_type=part.media_type)
    metadata = dict(part.metadata)
    if metadata.pop(NOTHING, False) and part.text == "":
        made.data.null_value = 0
    elif part.text is not None:
        made.text = part.text
    elif part.raw is not None:
        made.raw = part.raw
    elif part.url is not None:
        made.url = part.url
    else:
        made.data.CopyFrom(to_value(part.data))
    if not (_is_exact(part.data) and _is_exact(metadata)):
        packed = msgpack.packb([part.data, metadata])
        metadata = {EXACT: base64.b64encode(packed).decode(), **metadata}
    if metadata:
        made.metadata.update(_for_floats(to_json(metadata)))
    return made


def from_a2a(part: Any) -> Part:
    """Convert an A2A part to a ``Part``."""
    kind = part.WhichOneof("content")
    data, metadata = _read(part)
    fields: dict[str, Any] = {"filename": part.filename, "media_type": part.media_type, "metadata": metadata}
    if kind == "data" and data is None:
        return Part(text="", **{**fields, "metadata": {**metadata, NOTHING: True}})
    if kind is None:
        return Part(text="", **fields)
    fields[kind] = data if kind == "data" else getattr(part, kind)
    return Part(**fields)


def parts_of(message: Any) -> list[Part]:
    """The parts of a client's message. Raises ``InvalidParamsError`` for one whose content the SDK has skipped."""
    if any(each.WhichOneof("content") is None for each in message.parts):
        raise InvalidParamsError(
            'a part of the message has none of "text", "raw", "url" and "data". In A2A 1.0 a file is '
            '{"raw": BASE64, "filename": NAME} or {"url": URL}; the key "file" belongs to A2A 0.3'
        )
    return [*map(from_a2a, message.parts)]


def doubtful_in(parts: Iterable[Any]) -> set[float]:
    """The numbers in the data of these A2A parts that may be integers which have lost digits."""
    found: set[float] = set()
    for part in parts:
        if large := {*_large_floats(from_value(part.data))}:
            exact, _ = _exact_copy(part)
            found |= {*_large_floats(_read(part)[0])} & (large - {*_large_floats(exact)})
    return found


def _large_floats(value: Any) -> Iterator[float]:
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _large_floats(each)
    elif isinstance(value, float) and may_be_rounded(value):
        yield value


def _read(part: Any) -> tuple[Any, Any]:
    """The data and the metadata of an A2A part."""
    data = from_value(part.data)
    metadata = from_value(part.metadata)
    if metadata.pop(EXACT, None) is not None:
        with suppress(TypeError, ValueError, RecursionError):  # another program wrote this key
            exact_data, exact_metadata = _exact_copy(part)
            return _restored(data, exact_data), _restored(metadata, exact_metadata)
    return data, metadata


def _exact_copy(part: Any) -> tuple[Any, Any]:
    if EXACT in part.metadata:
        with suppress(TypeError, ValueError):
            data, metadata = msgpack.unpackb(base64.b64decode(part.metadata[EXACT]), strict_map_key=False)
            return data, metadata
    return None, None


def _restored(seen: Any, exact: Any) -> Any:
    """Return the JSON value ``seen``, with the original types from ``exact`` wherever the JSON is unchanged."""
    if isinstance(seen, dict) and isinstance(exact, dict):
        names = {key: key if isinstance(key, str) else next(iter(to_json({key: None}))) for key in exact}
        shown = {name: key for key, name in names.items()}  # of the keys 1 and "1", JSON has only the last
        known = {
            key: _restored(seen[name], exact[key]) if shown[name] == key else exact[key]
            for key, name in names.items()
            if name in seen
        }
        return known | {name: each for name, each in seen.items() if name not in shown}
    if isinstance(seen, list) and isinstance(exact, list):
        return [*map(_restored, seen, exact), *seen[len(exact) :]]
    if isinstance(seen, bool) or isinstance(exact, bool | dict | list):
        return seen
    is_rounded = isinstance(exact, int) and seen == float(exact)  # a sender may round a large integer
    return exact if is_rounded or seen == _for_floats(to_json(exact)) else seen


def to_value(value: Any) -> Any:
    return ParseDict(_for_floats(to_json(value)), Value())


def _for_floats(value: Any) -> Any:
    """A JSON value in which integers that a float would round are texts, as protobuf writes those of 64 bits."""
    if isinstance(value, dict):
        return {key: _for_floats(each) for key, each in value.items()}
    if isinstance(value, list):
        return [*map(_for_floats, value)]
    return str(value) if isinstance(value, int) and abs(value) > SAFE_MAX else value


def from_value(value: Any) -> Any:
    """A JSON value or object of protobuf, its whole numbers as ``int``."""
    if isinstance(value, Struct):
        return {key: from_value(each) for key, each in value.fields.items()}
    match value.WhichOneof("kind"):
        case "struct_value":
            return from_value(value.struct_value)
        case "list_value":
            return [from_value(each) for each in value.list_value.values]
        case "number_value":
            number = value.number_value
            return int(number) if _is_whole(number) else number
        case None | "null_value":
            return None
        case kind:
            return getattr(value, kind)


def _is_whole(number: float) -> bool:
    """Whether ``number``, out of JSON, is read as an ``int``; -0.0 has none."""
    return number.is_integer() and abs(number) <= SAFE_MAX and str(number) != "-0.0"


def _is_exact(value: Any) -> bool:
    """Whether ``value`` comes back from JSON as it is."""
    match value:
        case None | bool() | str():
            return True
        case int():
            return abs(value) <= SAFE_MAX
        case float():
            return math.isfinite(value) and not _is_whole(value) and not may_be_rounded(value)
        case list():
            return all(map(_is_exact, value))
        case dict():
            return all(isinstance(key, str) and _is_exact(each) for key, each in value.items())
        case _:
            return False
