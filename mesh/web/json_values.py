"""The JSON between the page and its server, in which no value changes. Pure.

As on the command line, bytes are ``{"$bytes": BASE64}`` and infinity is ``{"$float": "inf"}``. JavaScript rounds large
integers, so the page receives one as ``{"$int": DIGITS}``, and sends what a person typed as ``{"$json": TEXT}``.
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Mapping
from typing import Any

SAFE_INTEGER_MAX = (1 << 53) - 1
DEPTH_MAX = 200  # deeper parts are shown as "…"


def dumps(value: Any) -> str:
    """``value`` as JSON for the page."""
    return json.dumps(_plain(value, 0), separators=(",", ":"))


def loads(text: str | bytes) -> Any:
    """The value that the page sent. Raises ``ValueError``."""
    try:
        return json.loads(text, object_hook=_from_page)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _plain(value: Any, depth: int) -> Any:
    if depth > DEPTH_MAX:
        return "…"
    if value is None or isinstance(value, str | bool):
        return value
    if isinstance(value, int):
        return value if abs(value) <= SAFE_INTEGER_MAX else {"$int": str(value)}
    if isinstance(value, float):
        return value if math.isfinite(value) else {"$float": str(value)}
    if isinstance(value, bytes):
        return {"$bytes": base64.b64encode(value).decode()}
    if isinstance(value, Mapping):
        return {str(key): _plain(each, depth + 1) for key, each in value.items()}
    return [_plain(each, depth + 1) for each in value] if isinstance(value, list | tuple) else repr(value)


def _from_page(fields: dict[str, Any]) -> Any:
    match fields:
        case {"$json": str(text)} if len(fields) == 1:
            return json.loads(text, object_hook=_with_bytes)
    return _with_bytes(fields)


def _with_bytes(fields: dict[str, Any]) -> Any:
    match fields:
        case {"$bytes": str(text)} if len(fields) == 1:
            return base64.b64decode(text, validate=True)
    return fields
