"""Parses command-line strings whose JSON schema has a ``format``, such as dates and times."""

from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec


class Format(NamedTuple):
    """One string format. ``read`` accepts the spellings that people type, which are more than a node accepts."""

    cls: type
    read: Callable[[str], Any]
    words: str


FORMATS = {
    "date-time": Format(datetime, datetime.fromisoformat, "a time such as 2026-01-31T14:00"),
    "date": Format(date, date.fromisoformat, "a date such as 2026-01-31"),
    "time": Format(time, time.fromisoformat, "a time of day such as 14:00"),
    "decimal": Format(Decimal, Decimal, "a number"),
}


def in_format(text: str, name: str) -> str | None:
    """``text`` as a node reads the format ``name``, or None if it is no such value."""
    cls, read, _ = FORMATS[name]
    with suppress(ValueError, msgspec.ValidationError):
        msgspec.convert(text, cls)
        return text
    if text.isdecimal():  # a model reads it as seconds, and Python might read it as a date
        return text
    with suppress(ValueError, ArithmeticError):
        return str(msgspec.to_builtins(read(text)))
    return None
