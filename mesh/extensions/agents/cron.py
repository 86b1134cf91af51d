"""Parses and evaluates cron expressions for scheduled tasks: minute, hour, day, month and weekday, in a time zone.

cronsim finds the local times that match. Nodes must agree on each instant, so two things are decided here: the syntax,
which has ``~`` and ranges that wrap around, and changes of the clocks. Given a time zone, cronsim misses times where
clocks change by half an hour, and returns times that do not exist where they change at midnight.

Source: crontab(5) and cron(8) of Vixie cron and cronie.
"""

from bisect import bisect_left
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile
from zlib import crc32

ALIASES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
FIELDS = (("minute", 0, 59), ("hour", 0, 23), ("day", 1, 31), ("month", 1, 12), ("weekday", 0, 7))
SEARCH = timedelta(days=40 * 366)  # 29 February falls on the same weekday again after 40 years at most
RECENT_MS = 1_767_225_600_000  # 2026: a schedule has to match under today's rules for daylight saving time


class Cron:
    """A schedule: ``Cron("0 2 * * mon-fri").next(ms)``. Raises ``ValueError`` if it is invalid or never matches.

    If neither the day nor the weekday begins with ``*``, either one is enough. If the minute or the hour begins with
    ``*``, the schedule follows real time when the clocks of ``zone`` change. Otherwise its times are fixed: a skipped
    one is due at the end of the gap, and a repeated one only the first time.

    ``seed`` decides what ``~`` picks, so that all nodes pick the same.
    """

    def __init__(self, text: str, zone: tzinfo = UTC, seed: str = "") -> None:
        self.text, self.zone = text, zone
        parts = _split(text)
        try:
            self._expanded = " ".join(
                _expand(part, *field, crc32(f"{seed}/{field[0]}".encode()))
                for part, field in zip(parts, FIELDS, strict=True)
            )
        except ValueError as wrong:
            raise ValueError(f"the schedule {text!r} is not valid: {wrong}") from None
        self._is_fixed = not parts[0].startswith("*") and not parts[1].startswith("*")
        self.next(RECENT_MS)

    def next(self, after_ms: int) -> int:
        """Return the first scheduled time after ``after_ms``, as wall time in ms."""
        after = after_ms // 1000
        now = datetime.fromtimestamp(after, self.zone)
        # If the clocks are about to be set back, local times before ``now`` come again.
        repeated = timedelta(seconds=max(now.replace(fold=1).timestamp() - after, 0))
        due: list[int] = []
        for local in self._local_times(now.replace(tzinfo=None, fold=0) - repeated):
            instants = self._instants(local)
            due += [at for at in instants if at > after]
            if instants and instants[0] > after:
                return 1000 * min(due)  # no later local time is due before this one
        raise ValueError(f"the schedule {self.text!r} never runs: there is no such date or time in {self.zone}")

    def latest(self, after_ms: int, now_ms: int) -> int | None:
        """The last time after ``after_ms`` that is not later than ``now_ms``; None if there is none."""
        span = 60_000
        while now_ms - span > after_ms and self.next(now_ms - span) > now_ms:
            span *= 2
        found, at = None, self.next(max(after_ms, now_ms - span))
        while at <= now_ms:
            found, at = at, self.next(at)
        return found

    def name_of(self, due_ms: int) -> str:
        """Name the run that is due then. A fixed time has its local name, on which all tz databases agree."""
        if not self._is_fixed:
            return when(due_ms)
        from cronsim import CronSim

        # A time that the clocks skip is due at the end of the gap, so the search goes back from there.
        local = datetime.fromtimestamp(due_ms // 1000 + 1, self.zone).replace(tzinfo=None)
        return next(CronSim(self._expanded, local, reverse=True)).strftime("%Y-%m-%dT%H:%M")

    def _local_times(self, after: datetime) -> Iterator[datetime]:
        """The matching times on a calendar without a time zone, in order."""
        from cronsim import CronSim, CronSimError  # a program without schedules imports this module too

        try:
            times = CronSim(self._expanded, after)
        except CronSimError:  # the syntax is valid, so none of the months has such a day
            return iter(())
        return takewhile(lambda local: local - after < SEARCH, times)

    def _instants(self, local: datetime) -> tuple[int, ...]:
        """When a local time of the schedule is due, in seconds since 1970 and in order."""
        # By the offset before a change of the clocks, and by the offset after it (PEP 495).
        old = round(local.replace(tzinfo=self.zone, fold=0).timestamp())
        new = round(local.replace(tzinfo=self.zone, fold=1).timestamp())
        if old <= new:
            return (old,) if self._is_fixed else (old, new)
        if not self._is_fixed:
            return ()
        offset, gap = datetime.fromtimestamp(old, self.zone).utcoffset(), range(new, old + 1)
        return (
            gap[bisect_left(gap, True, key=lambda at: datetime.fromtimestamp(at, self.zone).utcoffset() == offset)],
        )


def _split(text: str) -> list[str]:
    if not isinstance(text, str):
        raise TypeError(f'cron must be a string such as "0 2 * * *", got {text!r:.80}')
    word = text.strip().lower()
    if word == "@reboot":
        raise ValueError("@reboot is not supported: use @agent.on_start to run a function when a node starts")
    if word.startswith(("cron_tz=", "tz=")):
        raise ValueError(f'{text!r} names a time zone: give that as in timezone="Europe/Berlin"')
    if word.startswith("@") and word not in ALIASES:
        raise ValueError(f"{text!r} is not one of {', '.join(ALIASES)}")
    parts = ALIASES.get(word, word).split()
    if len(parts) != len(FIELDS):
        raise ValueError(f'{text!r} must have five fields, as in "0 2 * * *": minute, hour, day, month, weekday')
    return ["*" if part == "?" else part for part in parts]


def _expand(text: str, name: str, least: int, most: int, pick: int) -> str:
    """Rewrite one field for cronsim, as a list of numbers and ``*/STEP``. ``pick`` stands for a random number."""
    terms: list[str] = []
    period = 7 if name == "weekday" else most - least + 1  # Sunday is 0 and 7
    for part in text.split(","):
        span, _, step = part.partition("/")
        if step and not (step.isdecimal() and int(step)):
            raise ValueError(f"the step of {part!r} must be a positive integer")
        first, sign, last = span.partition("~" if "~" in span else "-")
        if span == "*":
            terms.append(f"*/{int(step or 1)}")  # a leading star decides how the two day fields combine
            continue
        if sign == "~":
            low = _number(first, name, least, most) if first else least
            high = _number(last, name, least, most) if last else least + period - 1
        else:
            low = _number(first, name, least, most)
            high = _number(last, name, least, most) if last else most if step else low
        values = [least + (each - least) % period for each in range(low, high + 1 + period * (high < low))]
        every = int(step) if step else len(values) if sign == "~" else 1
        start = pick % min(every, len(values)) if sign == "~" else 0
        terms += map(str, values[start::every])
    return ",".join(terms)


def _number(text: str, name: str, least: int, most: int) -> int:
    names = {"month": MONTHS, "weekday": DAYS}.get(name, ())
    if text[:3] in names and text.isalpha():
        return names.index(text[:3]) + least
    if not text.isdecimal() or not least <= int(text) <= most:
        words = f", or {names[0]} to {names[-1]}" if names else ""
        raise ValueError(f"the {name} must be a number from {least} to {most}{words}, got {text!r}")
    return int(text)


def when(at_ms: int) -> str:
    """Format a time in UTC, as in the keys of runs that follow real time: 2026-12-19T02:00Z."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%MZ")
