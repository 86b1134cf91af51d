"""Parses VALUE on the command line, and formats values for terminals."""

import binascii
import json
import math
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from gossamer.mesh.base.escaping import escape as escape

DEPTH_MAX = 64  # nesting depth of what is read or shown here; replicated values are bounded tighter, by the protocol

_HARMLESS = re.compile("([\n\t\xa0\u2000-\u200a\u200c\u200d\u202f\u205f\u3000])")


class ValueUnreadable(ValueError):
    """VALUE looks like a tagged value, but is invalid. Nothing was sent."""


class _TooLarge(ValueUnreadable):
    """A number would become infinity."""


class Number(float):
    """A JSON number with a fraction or an exponent. ``text`` has the digits that were typed."""

    def __init__(self, text: str) -> None:
        self.text = text


def _finite(digits: str) -> float:
    if math.isinf(number := float(digits)):
        raise _TooLarge(f"{digits:.80} is too large for a float")
    return number


def parse(text: str, number: Callable[[str], float] = _finite) -> Any:
    """Parse ``text`` as JSON, or return it unchanged if it is not JSON.

    ``{"$bytes": BASE64}`` is bytes. NaN and Infinity are no JSON, hence plain strings, and so is a word like
    12345e678 that no float can hold. Raises ``ValueUnreadable`` for such a number in a list or an object, for a
    ``$bytes`` whose base64 is broken, and for JSON nested too deeply to be meant.
    """
    try:
        return json.loads(text, object_hook=_tagged, parse_constant=_no_constant, parse_float=number)
    except json.JSONDecodeError:
        return text
    except _NotJson:
        return text
    except _TooLarge:
        if text.lstrip().startswith(("[", "{")):
            raise
        return text
    except RecursionError:
        raise ValueUnreadable("the value is nested too deeply") from None
    except ValueUnreadable:
        raise
    except ValueError:  # Python's limit of some thousand digits
        raise ValueUnreadable("the value has an integer of more than 64 bits") from None


class _NotJson(Exception):
    """The text is not standard JSON, although Python's ``json`` accepts it."""


def _no_constant(name: str) -> Any:
    raise _NotJson(name)


def _tagged(fields: dict[str, Any]) -> Any:
    if set(fields) != {"$bytes"}:
        return fields
    try:
        return binascii.a2b_base64(fields["$bytes"], strict_mode=True)
    except binascii.Error, TypeError, ValueError:
        raise ValueUnreadable('{"$bytes": …} needs base64 text') from None


def plain(value: Any, depth: int = 0) -> Any:
    """Convert ``value`` to JSON types: bytes as ``{"$bytes": base64}``, infinity as ``{"$float": "inf"}``."""
    if depth > DEPTH_MAX:
        return "…"
    if isinstance(value, bytes | bytearray | memoryview):
        return {"$bytes": binascii.b2a_base64(value, newline=False).decode("ascii")}
    if isinstance(value, float) and not math.isfinite(value):
        return {"$float": str(value)}
    if isinstance(value, Mapping):
        return {key if isinstance(key, str) else str(key): plain(each, depth + 1) for key, each in value.items()}
    if isinstance(value, str) or not isinstance(value, Iterable):
        return value
    return [plain(each, depth + 1) for each in value]


def to_json(value: Any, *, indent: int | None = None) -> str:
    """Encode a value as ASCII-only JSON, so that no character from a peer reaches a terminal unescaped."""
    return json.dumps(plain(value), ensure_ascii=True, indent=indent, allow_nan=False).replace("\x7f", "\\u007f")


def ascii_json(text: str) -> str:
    """Escape the non-ASCII characters in JSON text, or in a part of it, so that no code page can change them."""
    return re.sub(r"[^\x00-\x7f]+", lambda found: json.dumps(found[0])[1:-1], text)


def show_lines(value: Any) -> str:
    """As ``show``, but a text keeps its lines, its tabs, and the spaces and joiners that languages and emoji need."""
    if not isinstance(value, str):
        return to_json(value)
    parts = _HARMLESS.split(value.replace("\r\n", "\n"))
    return "".join(part if number % 2 else escape(part) for number, part in enumerate(parts))


def show(value: Any) -> str:
    """Format ``value`` for display: text escaped and without quotes, everything else as JSON."""
    return escape(value) if isinstance(value, str) else to_json(value)
