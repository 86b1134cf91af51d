"""Durations as programs give them: a number of seconds, or a ``timedelta``."""

from contextvars import ContextVar
from datetime import timedelta
from typing import overload

SECONDS_MAX = 1e11  # about 3,000 years; a longer duration is reduced to this


class DefaultLimit(float):
    """A time limit in seconds that the program has not given. It yields where it would decide a result."""


CALL_S: float = DefaultLimit(30.0)  # the default timeout for the call of an agent

ONCE_CALL_S: ContextVar[float] = ContextVar("gossamer.once_call_s", default=0.0)
"""How long a call or request without a timeout is awaited in a ``once``, and in the capabilities that serve one.

Elsewhere it is 0. A ``once`` is not tried again, and its undo would overtake a function that is still running.
"""


@overload
def to_seconds(duration: float | timedelta) -> float: ...


@overload
def to_seconds(duration: float | timedelta | None) -> float | None: ...


def to_seconds(duration: float | timedelta | None) -> float | None:
    """The seconds of a ``timedelta``. Any other value is returned as it is, so the caller checks its type and range."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def seconds(what: str, given: float | timedelta) -> float:
    """A duration in seconds; a negative one is 0. Raises ``TypeError``, which names it as ``what``."""
    found = to_seconds(given)
    if not isinstance(found, int | float) or found != found:  # only NaN differs from itself
        raise TypeError(f"{what} must be a number of seconds or a timedelta, not {given!r:.80}")
    return min(max(0.0, found), SECONDS_MAX)


def positive_seconds(what: str, given: float | timedelta) -> float:
    """Like ``seconds``, but raise ``ValueError`` unless the duration is above 0."""
    is_nan = given != given
    found = 0.0 if is_nan else seconds(what, given)
    if not found:
        raise ValueError(f"{what} must be a positive number of seconds or None, not {given!r}")
    return found
