"""Finds a time zone by its name, in the database of the system or else in the package ``tzdata``."""

from __future__ import annotations

from datetime import UTC, tzinfo
from difflib import get_close_matches
from zoneinfo import ZoneInfo, available_timezones


def zone_of(given: str | tzinfo) -> tzinfo:
    """Return the time zone for ``given``. Raises ``ValueError`` and ``TypeError``. "UTC" needs no database."""
    if isinstance(given, tzinfo):
        if not hasattr(given, "localize"):
            return given
        given = str(given)  # a zone of pytz has a wrong offset in the constructor of ``datetime``
    if not isinstance(given, str):
        raise TypeError(f'timezone must be a name such as "Europe/Berlin" or a `ZoneInfo`, got {given!r:.80}')
    if given.upper() == "UTC":
        return UTC
    if given == "localtime":
        raise ValueError('the local time zone may differ between nodes: name one, such as "Europe/Berlin"')
    try:
        return ZoneInfo(given)
    except (KeyError, ValueError, OSError):
        raise ValueError(_why_unknown(given)) from None


def _why_unknown(name: str) -> str:
    known = sorted(available_timezones())
    if not known:
        return f"the time zone {name!r:.80} is not known, since this machine has no tz database: `pip install tzdata`"
    spellings = {word.lower(): each for each in known for word in (each, each.rpartition("/")[2])}
    close = get_close_matches(name.lower(), spellings, 1, 0.8)
    remedy = f"did you mean {spellings[close[0]]!r}?" if close else 'use a name such as "Europe/Berlin"'
    return f"the time zone {name!r:.80} is not known: {remedy}"
