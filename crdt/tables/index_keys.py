"""Encodes the values of fields as bytes that sort as the values do. Equal values have equal keys.

The first byte is the kind of the value. A value without an order has a key that serves only to find equal ones.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple

from crdt.tables.query import NO_VALUE, UNORDERED, sort_key

NONE = b"\x00"
ORDERED = b"\x01"  # the keys of all values but None begin here
TEXT = b"\x01"
NUMBER = b"\x02"
ENUM = b"\xfc"
HASHED = b"\xfd"  # followed by Python's hash, which is valid only in this process
UNHASHABLE = b"\xfe"
END = b"\xff"  # after all keys

_SIGN = 1 << 63
_BITS = (1 << 64) - 1
_MICROSECOND = timedelta(microseconds=1)
_double = struct.Struct(">d").pack


class KeySpan(NamedTuple):
    """The rows with ``low <= key < high`` in a column."""

    column: int
    low: bytes
    high: bytes

    @property
    def has_one_key(self) -> bool:
        # Appending a zero byte gives the smallest key that is greater.
        return self.high == self.low + b"\0"


def key_of(value: Any) -> bytes:
    if type(value) is str:
        return TEXT + _text(value)
    if type(value) is int:
        return NUMBER + _number(value)
    kind, comparable = sort_key(value)
    if kind == NO_VALUE:
        return NONE
    if kind != UNORDERED and comparable == comparable:  # NaN equals nothing
        tag, encode = _ENCODINGS[kind]
        return tag + encode(comparable)
    if isinstance(value, Enum):
        return ENUM + _text(f"{type(value).__qualname__}.{value._name_}={value._value_!r}")
    try:
        return HASHED + hash(value).to_bytes(8, signed=True)
    except TypeError:
        return UNHASHABLE


def is_exact(value: Any, key: bytes) -> bool:
    """Whether all values with ``key``, which is that of ``value``, are equal to it."""
    # When daylight saving time ends, an hour repeats. Python treats a datetime in that hour as unequal to all of other
    # zones (PEP 495), although the same instant has the same key.
    has_changing_offset = isinstance(value, datetime) and not isinstance(value.tzinfo, timezone | None)
    return key < HASHED and not has_changing_offset


def kind_of(key: bytes) -> str:
    """The kind of the values with this key, as ``sort_key`` calls it."""
    return _KINDS.get(key[:1], UNORDERED)


def _text(value: str) -> bytes:
    return value.encode("utf-8", "surrogatepass")


def _number(value: int | float | Decimal) -> bytes:
    """Encode the nearest float. If that is inexact, append whether the value is below or above it, and its digits."""
    try:
        nearest = float(value) + 0.0  # turns -0.0 into 0.0
    except OverflowError:
        nearest = float(Decimal(value))
    bits = int.from_bytes(_double(nearest))
    # Floats sort as unsigned bytes once negative ones are inverted, and the others have their sign bit set.
    head = (bits ^ _BITS if bits & _SIGN else bits | _SIGN).to_bytes(8)
    if nearest == value:
        return head + b"\x01"
    exact = Decimal(value)
    return head + (b"\x00" if exact < Decimal.from_float(nearest) else b"\x02") + _digits(exact)


def _digits(value: Decimal) -> bytes:
    """Encode a finite decimal so that it sorts correctly among those with the same sign."""
    is_negative, digits, _ = value.as_tuple()
    magnitude = (value.adjusted() + _SIGN).to_bytes(8) + bytes(digit + 1 for digit in digits).rstrip(b"\1") + b"\0"
    return bytes(255 - byte for byte in magnitude) if is_negative else magnitude


def _duration(value: timedelta) -> bytes:
    return (value // _MICROSECOND + (1 << 71)).to_bytes(9)


def _datetime(value: datetime) -> bytes:
    return _duration(value.replace(tzinfo=None) - datetime.min - (value.utcoffset() or timedelta()))


def _time(value: time) -> bytes:
    return _datetime(datetime.combine(datetime.min, value))


_ENCODINGS: dict[str, tuple[bytes, Callable[[Any], bytes]]] = {
    "a text": (TEXT, _text),
    "a number": (NUMBER, _number),
    "a date": (b"\x03", lambda value: value.toordinal().to_bytes(4)),
    "a duration": (b"\x04", _duration),
    "bytes": (b"\x05", bytes),
    "a UUID": (b"\x06", lambda value: value.bytes),
    "a datetime without a time zone": (b"\x07", _datetime),
    "a datetime with a time zone": (b"\x08", _datetime),
    "a time without a time zone": (b"\x09", _time),
    "a time with a time zone": (b"\x0a", _time),
}
_KINDS = {NONE: NO_VALUE} | {tag: kind for kind, (tag, _) in _ENCODINGS.items()}
