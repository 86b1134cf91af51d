"""Converts the dates and times of other libraries, such as ``pandas.Timestamp``, to those of Python, and back."""

import sys
from datetime import date, datetime, time, timedelta
from enum import Enum
from typing import Any

_DATE = ("year", "month", "day")
_TIME = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
# The arguments of each constructor. A datetime is also a date, so it comes first.
_ARGUMENTS: dict[type, tuple[str, ...]] = {
    datetime: (*_DATE, *_TIME),
    date: _DATE,
    time: _TIME,
    timedelta: ("days", "seconds", "microseconds"),
}
_FINER_UNITS = ("ns", "ps", "fs", "as")  # numpy units that are finer than Python's microseconds


def time_base(cls: type) -> type | None:
    """Return the class of the module ``datetime`` that ``cls`` is a subclass of, or None."""
    if cls in _ARGUMENTS or issubclass(cls, Enum):
        return None
    return next((base for base in _ARGUMENTS if issubclass(cls, base)), None)


def rebuilt_as(cls: type, base: type, value: Any) -> Any:
    """Return a ``cls`` with the fields that ``value`` has as a ``base``."""
    return cls(**{name: getattr(value, name) for name in _ARGUMENTS[base]})


def as_base(base: type, value: Any) -> Any:
    """Convert an instance of a subclass to ``base``. Raises ``TypeError`` if that would lose anything."""
    try:
        simple = rebuilt_as(base, base, value)
    except TypeError, ValueError, OverflowError:
        raise _loss(value, base) from None
    has_attributes = any(not name.startswith("_") for name in getattr(value, "__dict__", ()))
    if has_attributes or value != simple:  # only the subclass knows of its finer units
        raise _loss(value, base)
    return simple


def from_numpy(base: type, value: Any) -> Any:
    """Convert a ``datetime64`` or ``timedelta64``. Raises ``TypeError`` if that would lose anything."""
    unit, _ = sys.modules["numpy"].datetime_data(value.dtype)
    rounded = value.astype(f"{value.dtype.kind}8[us]") if unit in _FINER_UNITS else value
    simple = rounded.item()  # an integer or None if Python has no such value
    if not isinstance(simple, date | timedelta) or rounded != value:
        raise _loss(value, base)
    return simple


def _loss(value: Any, base: type) -> TypeError:
    return TypeError(
        f"the `{type(value).__name__}` {value!s:.60} cannot be stored as a `{base.__name__}` without a loss: round it "
        "to microseconds, use None for a missing value, or add its type with `gossamer.register_type`"
    )
