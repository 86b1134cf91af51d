"""Converts between ``Part`` and the part of an A2A message. They differ only in values that JSON lacks.

A2A carries data and metadata as JSON, where each number is a float and there are no bytes. A value that JSON would
change is sent a second time as MessagePack, under a metadata key that other programs ignore. So each part survives a
round trip in both directions.
"""

from __future__ import annotations

import base64
import binascii
import math
from typing import Any

import msgpack
from a2a.types import Part as A2APart
from google.protobuf.json_format import ParseDict
from google.protobuf.struct_pb2 import Struct, Value

from mesh.gateway.base.values import to_json
from mesh.messaging.content.part import Part

EXACT = "gossamer.exact"  # data and metadata as MessagePack
NOTHING = "gossamer.null"  # data that is null: a ``Part`` has none
WHOLE_MAX = 1 << 53  # above it not every whole number is a float


def to_a2a(part: Part) -> Any:
    """Convert a part to its A2A form."""
    made = A2APart(filename=part.filename, media_type=part.media_type)
    metadata = dict(part.metadata)
    if metadata.pop(NOTHING, False):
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
        made.metadata.update(to_json(metadata))
    return made


def from_a2a(part: Any) -> Part:
    """Convert an A2A part to a ``Part``."""
    kind = part.WhichOneof("content")
    metadata = from_value(part.metadata)
    data = from_value(part.data) if kind == "data" else None
    if isinstance(packed := metadata.pop(EXACT, None), str):
        try:
            data, metadata = msgpack.unpackb(base64.b64decode(packed), strict_map_key=False)
        except (binascii.Error, ValueError, TypeError):
            pass  # another program wrote this key
    fields: dict[str, Any] = {"filename": part.filename, "media_type": part.media_type, "metadata": metadata}
    if kind == "data" and data is None:
        return Part(text="", **{**fields, "metadata": {**metadata, NOTHING: True}})
    if kind is None:
        return Part(text="", **fields)
    fields[kind] = data if kind == "data" else getattr(part, kind)
    return Part(**fields)


def to_value(value: Any) -> Any:
    """Convert ``value`` to a JSON value of protobuf."""
    return ParseDict(to_json(value), Value())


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
    return number.is_integer() and abs(number) <= WHOLE_MAX and str(number) != "-0.0"


def _is_exact(value: Any) -> bool:
    """Whether ``value`` comes back from JSON as it is."""
    match value:
        case None | bool() | str():
            return True
        case int():
            return abs(value) <= WHOLE_MAX
        case float():
            return math.isfinite(value) and not _is_whole(value)
        case list():
            return all(map(_is_exact, value))
        case dict():
            return all(isinstance(key, str) and _is_exact(each) for key, each in value.items())
        case _:
            return False
