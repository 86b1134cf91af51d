"""Parses times and durations on the command line, such as ``90m`` or ``2026-01-31``."""

import re
import time
from contextlib import suppress
from datetime import datetime
from typing import Any

import click

UNITS_S = {
    name: seconds
    for seconds, names in (
        (1, "s sec secs second seconds"), (60, "m min mins minute minutes"), (3600, "h hr hrs hour hours"),
        (86_400, "d day days"), (604_800, "w week weeks"),
    )
    for name in names.split()
}  # fmt: skip

_PART = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?) *([a-z]+) *")


def now_ms() -> int:
    """Return the time of this machine, in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def read_since(typed: str, now_ms: int | None = None) -> int:
    """Return the time of an age (90m, 1d12h) or of a date, in milliseconds since 1970. Raises ``BadParameter``."""
    if (age_s := duration_s(typed.strip().removesuffix(" ago"))) is None:
        return _date_ms(typed, "--since")
    return max(0, (time.time_ns() // 1_000_000 if now_ms is None else now_ms) - round(1000 * age_s))


def read_start(typed: str) -> dict[str, Any]:
    """Return the field of "task-submit" for a delay or a date. A number is seconds. Raises ``BadParameter``."""
    delay_s = duration_s(f"{typed}s" if re.fullmatch(r"[0-9.]{1,7}", typed) else typed.strip().removeprefix("in "))
    return {"at_ms": _date_ms(typed, ["--at", "--delay"])} if delay_s is None else {"delay": delay_s}


def read_duration_ms(typed: str, option: str) -> int:
    """Return a duration of a second to a hundred years. A number is seconds. Raises ``BadParameter``."""
    seconds = duration_s(f"{typed}s" if typed.isdigit() else typed.strip())
    if seconds is None or not 1 <= seconds <= 36_500 * UNITS_S["d"]:
        raise click.BadParameter(f"duration must be 1s to 36500d, such as 15m or 7d, got {typed!r}", param_hint=option)
    return round(1000 * seconds)


def duration_s(text: str) -> float | None:
    """Return the seconds of a text such as 1d12h, or None if it is not a duration."""
    text = text if text.endswith("M") else text.lower()  # an upper-case M may mean months
    parts = _PART.findall(text)
    if parts and not _PART.sub("", text) and all(unit in UNITS_S for _, unit in parts):
        return sum(float(number) * UNITS_S[unit] for number, unit in parts)
    return None


def _date_ms(typed: str, option: Any) -> int:
    """Parse a date into milliseconds since 1970. Without a time zone it is local time."""
    with suppress(ValueError, OverflowError, OSError):
        return max(0, round(datetime.fromisoformat(typed.strip()).timestamp() * 1000))
    text = f"invalid time {typed!r}; use a duration (30s, 15m, 2h, 1d, 1w), a date (2026-01-31), or 2026-01-31T14:00"
    raise click.BadParameter(text, param_hint=option)
