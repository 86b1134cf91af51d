"""Encodes values as JSON for the live page, without loss. This does no I/O.

As on the command line, bytes are ``{"$bytes": BASE64}`` and infinity is ``{"$float": "inf"}``. JavaScript rounds large
integers, so the page receives one as ``{"$int": DIGITS}``. It also sorts keys and has no 1.0, so the page receives the
values of programs as finished text.
"""

import base64
import json
import math
from collections.abc import Mapping
from typing import Any

SAFE_INTEGER_MAX = (1 << 53) - 1
DEPTH_MAX = 200  # deeper parts are shown as "…"
LINE_CHARS = 60  # a longer list or dict has a line for each item


def dumps(value: Any) -> str:
    """``value`` as JSON for the page."""
    return json.dumps(_plain(value, 0), separators=(",", ":"))


def as_text(value: Any) -> str:
    """``value`` for a person to read: like JSON, but keys keep their types, and a text by itself keeps its lines."""
    return f'"""\n{value}\n"""' if isinstance(value, str) and "\n" in value else _text(value, "", 0)


def as_line(value: Any) -> str:
    """Like ``as_text``, but in one line."""
    return _text(value, None, 0)


def _text(value: Any, indent: str | None, depth: int) -> str:
    inner = None if indent is None else f"{indent}  "
    if depth > DEPTH_MAX:
        return "…"
    if isinstance(value, Mapping):
        items = value.items()
        ends = "{}"
        parts = [f"{_text(key, None, depth + 1)}: {_text(each, inner, depth + 1)}" for key, each in items]
    elif isinstance(value, list | tuple):
        ends = "[]"
        parts = [_text(each, inner, depth + 1) for each in value]
    else:
        return json.dumps(value if isinstance(value, int) else _plain(value, 0), ensure_ascii=False)
    line = ", ".join(parts)
    if indent is not None and (len(line) >= LINE_CHARS or "\n" in line):
        line = ",".join(f"\n{inner}{each}" for each in parts) + f"\n{indent}"
    return ends[0] + line + ends[1]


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
