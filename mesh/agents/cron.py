"""Cron expressions: minute, hour, day of the month, month, day of the week; in UTC."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta

ALIASES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
FIELDS = (("minute", 0, 59), ("hour", 0, 23), ("day", 1, 31), ("month", 1, 12), ("weekday", 0, 7))
SEARCH_DAYS = 8 * 366 + 1  # 29 February comes again after eight years at most


class Cron:
    """A schedule: ``Cron("0 2 * * mon-fri").next(ms)``. Raises ``ValueError`` if it is invalid or never matches.

    Where both days are given, either is enough, as in crontab(5).
    """

    def __init__(self, text: str) -> None:
        self.text = text
        parts = ALIASES.get(text.strip().lower(), text).lower().split()
        if len(parts) != len(FIELDS):
            raise ValueError(f'{text!r} has to have five fields, as in "0 2 * * *": minute, hour, day, month, weekday')
        minutes, hours, self._days, self._months, weekdays = (
            _field(part, *field) for part, field in zip(parts, FIELDS, strict=True)
        )
        self._times = [(hour, minute) for hour in sorted(hours) for minute in sorted(minutes)]
        self._weekdays = {day % 7 for day in weekdays}
        self._is_either = not parts[2].startswith("*") and not parts[4].startswith("*")
        self.next(0)

    def next(self, after_ms: int) -> int:
        """Return the first scheduled time after ``after_ms``, as wall time in ms."""
        after = datetime.fromtimestamp(after_ms / 1000, UTC)
        for number in range(SEARCH_DAYS):
            day = after.date() + timedelta(days=number)
            if self._is_on(day):
                for hour, minute in self._times:
                    at = datetime(day.year, day.month, day.day, hour, minute, tzinfo=UTC)
                    if at > after:
                        return round(at.timestamp() * 1000)
        raise ValueError(f"{self.text!r} never comes")

    def latest(self, after_ms: int, now_ms: int) -> int | None:
        """The last time after ``after_ms`` that is not later than ``now_ms``; None if there is none."""
        span = 60_000
        while now_ms - span > after_ms and self.next(now_ms - span) > now_ms:
            span *= 2
        found, at = None, self.next(max(after_ms, now_ms - span))
        while at <= now_ms:
            found, at = at, self.next(at)
        return found

    def _is_on(self, day: date) -> bool:
        if day.month not in self._months:
            return False
        is_day, is_weekday = day.day in self._days, day.isoweekday() % 7 in self._weekdays
        return is_day or is_weekday if self._is_either else is_day and is_weekday


def _field(text: str, name: str, least: int, most: int) -> set[int]:
    found: set[int] = set()
    for part in text.split(","):
        span, _, step = part.partition("/")
        first, _, last = span.partition("-")
        if span == "*":
            low, high = least, most
        else:
            low = _number(first, name)
            high = _number(last, name) if last else most if step else low
        if not least <= low <= high <= most or (step and not (step.isdecimal() and int(step))):
            raise ValueError(f"{part!r} is no {name}: they go from {least} to {most}")
        found.update(range(low, high + 1, int(step or 1)))
    return found


def _number(text: str, name: str) -> int:
    names = {"month": MONTHS, "weekday": DAYS}.get(name, ())
    if text[:3] in names and text.isalpha():
        return names.index(text[:3]) + (name == "month")
    if not text.isdecimal():
        raise ValueError(f"{text!r} is no {name}")
    return int(text)


def when(at_ms: int) -> str:
    """Format a time as in the keys of scheduled tasks: 2026-12-19T02:00Z."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%MZ")
