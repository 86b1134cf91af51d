"""Converts archive rows to database columns for users' own queries, without I/O. The mesh reads only the packed row."""

import base64
import json
import math
from collections.abc import Callable
from typing import Any, NamedTuple

from gossamer.mesh.integrations.archive.interface import Kind

DEPTH_MAX = 64  # MongoDB stores 100 levels. Deeper parts become "…"


class Table(NamedTuple):
    """The name of a kind's table after the prefix, and of the columns for ``ArchiveRow.id`` and ``name``."""

    suffix: str
    id: str
    name: str


TABLES: dict[Kind, Table] = {
    "task": Table("tasks", "task_id", "name"),
    "event": Table("events", "task_id", "name"),
    "call": Table("calls", "trace_id", "name"),
    "key": Table("keys", "key", "space"),
}

_ESCAPES = str.maketrans({"\0": "␀", "␀": "␛␀", "␛": "␛␛"})


def as_text(text: str) -> str:
    """``text`` without NUL, which databases refuse or take for its end. Different texts stay different."""
    return text.translate(_ESCAPES)


def as_json(value: Any) -> str:
    """As on the command line, bytes are ``{"$bytes": BASE64}`` and infinity ``{"$float": "inf"}``."""
    return json.dumps(converted(value, as_text, _json_scalar), ensure_ascii=False, separators=(",", ":"))


def _json_scalar(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"$bytes": base64.b64encode(value).decode()}
    return {"$float": str(value)} if isinstance(value, float) and not math.isfinite(value) else value


def converted(value: Any, key: Callable[[str], str], scalar: Callable[[Any], Any], depth: int = 0) -> Any:
    """``value`` with ``key`` applied to the keys of its dicts, and ``scalar`` to its numbers and bytes."""
    if isinstance(value, str):
        return as_text(value)
    if not isinstance(value, dict | list | tuple):
        return scalar(value)
    if depth >= DEPTH_MAX:
        return "…"
    if isinstance(value, dict):
        return {key(str(name)): converted(each, key, scalar, depth + 1) for name, each in value.items()}
    return [converted(each, key, scalar, depth + 1) for each in value]
