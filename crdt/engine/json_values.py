"""Converts values to JSON text and back without loss. What JSON lacks is an object whose only key begins with ``$``."""

import base64
import binascii
import json
import math
import re
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import WHOLE_DEPTH_MAX, Value

TAGS = ("$bytes", "$float", "$dict")
_CONTROLS = re.compile("[\x7f-\x9f\u2028-\u202e\u2066-\u2069\ufeff]")  # editors and terminals act on these


def to_json(value: Value) -> str:
    """Return ``value`` as JSON text.

    Bytes become ``{"$bytes": base64}``, and infinity ``{"$float": "inf"}``. A dict that looks like one of these is
    wrapped as ``{"$dict": …}``.
    """
    return json.dumps(tagged(value), ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def from_json(text: str) -> Value:
    """Decode the result of ``to_json``. Raises ``InvalidValue``."""
    try:
        read = json.loads(text, parse_constant=_refuse)
    except InvalidValue:
        raise
    except (ValueError, RecursionError) as error:  # a number with thousands of digits raises a plain ValueError
        raise InvalidValue(f"invalid JSON: {error}") from None
    return _untagged(read, 0)


def tagged(value: Value) -> Any:
    if isinstance(value, bytes):
        return {"$bytes": base64.b64encode(value).decode("ascii")}
    if isinstance(value, float) and math.isinf(value):
        return {"$float": str(value)}
    if isinstance(value, list):
        return [tagged(item) for item in value]
    if isinstance(value, dict):
        entries = {key: tagged(item) for key, item in value.items()}
        return {"$dict": entries} if is_tag(value) else entries
    return value


def is_tag(value: dict[str, Any]) -> bool:
    return len(value) == 1 and next(iter(value)) in TAGS


def escape_controls(json_text: str) -> str:
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", json_text)


def _untagged(value: Any, depth: int) -> Value:
    if depth > WHOLE_DEPTH_MAX + 1:
        raise InvalidValue("JSON is nested too deeply")
    if isinstance(value, list):
        return [_untagged_item(at, item, depth) for at, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if len(value) == 1:
        ((key, inner),) = value.items()
        if key == "$dict" and isinstance(inner, dict):
            return {name: _untagged_item(name, item, depth) for name, item in inner.items()}
        if key == "$float" and inner in ("inf", "-inf"):
            return float(inner)
        if key == "$bytes" and isinstance(inner, str):
            try:
                return base64.b64decode(inner, validate=True)
            except binascii.Error, ValueError:
                raise InvalidValue("invalid base64 data") from None
        if key in TAGS:
            raise InvalidValue(f"invalid value for {key}")
    return {name: _untagged_item(name, item, depth) for name, item in value.items()}


def _untagged_item(at: str | int, value: Any, depth: int) -> Value:
    """Decode the item at the key or index ``at``, which is added to the path of an error."""
    try:
        return _untagged(value, depth + 1)
    except InvalidValue as error:
        error.below(at)
        raise


def _refuse(name: str) -> Any:
    raise InvalidValue(f"{name} is not valid JSON")
