"""Durations as programs give them: a number of seconds, or a ``timedelta``."""

from __future__ import annotations

from datetime import timedelta
from typing import overload


@overload
def to_seconds(duration: float | timedelta) -> float: ...


@overload
def to_seconds(duration: float | timedelta | None) -> float | None: ...


def to_seconds(duration: float | timedelta | None) -> float | None:
    """The seconds of a ``timedelta``. Any other value is returned as it is, so the caller checks its type and range."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
