"""Finds a time zone by its name, in the newer of the system's tz database and the package ``tzdata``."""

import zoneinfo
from contextlib import suppress
from datetime import UTC, tzinfo
from difflib import get_close_matches
from importlib import import_module
from importlib.resources import files
from pathlib import Path
from zoneinfo import ZoneInfo, available_timezones


def zone_of(given: str | tzinfo) -> tzinfo:
    """Return the time zone for ``given``. Raises ``ValueError`` and ``TypeError``. "UTC" needs no database."""
    if isinstance(given, ZoneInfo):
        return _newest(given)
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
        return _newest(ZoneInfo(given))
    except KeyError, ValueError, OSError:
        raise ValueError(_why_unknown(given)) from None


def _newest(zone: ZoneInfo) -> ZoneInfo:
    """Return the package's rules for ``zone`` if they are newer. ``zoneinfo`` always prefers those of the system."""
    with suppress(ImportError, OSError, ValueError):
        if zone.key and _system_release(zone.key) < import_module("tzdata").IANA_VERSION:
            with files("tzdata.zoneinfo").joinpath(zone.key).open("rb") as file:
                return ZoneInfo.from_file(file, zone.key)
    return zone


def _system_release(name: str) -> str:
    """Return the release of the database from which the system takes that zone, such as "2026a", or ""."""
    folders = [folder for folder in map(Path, zoneinfo.TZPATH) if (folder / name).is_file()]
    for folder in folders[:1]:
        for label in ("tzdata.zi", "+VERSION"):  # on Linux, and on macOS
            with suppress(OSError), (folder / label).open(encoding="ascii", errors="replace") as file:
                release = file.readline().removeprefix("# version").strip()
                return release if release[:4].isdecimal() else ""
    return ""


def _why_unknown(name: str) -> str:
    known = sorted(available_timezones())
    if not known:
        return f"the time zone {name!r:.80} is not known, since this machine has no tz database: `pip install tzdata`"
    spellings = {word.lower(): each for each in known for word in (each, each.rpartition("/")[2])}
    close = get_close_matches(name.lower(), spellings, 1, 0.8)
    remedy = f"did you mean {spellings[close[0]]!r}?" if close else 'use a name such as "Europe/Berlin"'
    return f"the time zone {name!r:.80} is not known: {remedy}"
