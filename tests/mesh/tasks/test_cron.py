"""Times that repeat, beside a clock that looks at every minute."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from mesh.agents.cron import Cron, when


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


@pytest.mark.parametrize(
    ("cron", "after", "then"),
    [
        ("0 2 * * *", "2026-12-19T01:59:59", "2026-12-19T02:00Z"),
        ("0 2 * * *", "2026-12-19T02:00:00", "2026-12-20T02:00Z"),
        ("*/15 * * * *", "2026-12-31T23:50:00", "2027-01-01T00:00Z"),
        ("30 9 * * mon-fri", "2026-12-18T10:00:00", "2026-12-21T09:30Z"),
        ("0 0 1 * sun", "2026-12-02T00:00:00", "2026-12-06T00:00Z"),  # either day is enough
        ("0 0 29 feb *", "2026-01-01T00:00:00", "2028-02-29T00:00Z"),
        ("0 0 * * 7", "2026-12-19T00:00:00", "2026-12-20T00:00Z"),
        ("5,10-12 8/12 * * *", "2026-12-19T08:10:00", "2026-12-19T08:11Z"),
        ("@monthly", "2026-12-19T00:00:00", "2027-01-01T00:00Z"),
    ],
)
def test_the_next_time(cron: str, after: str, then: str) -> None:
    assert when(Cron(cron).next(ms(after))) == then


@pytest.mark.parametrize("cron", ["*/7 3-5 * * *", "0 */6 13 * 5", "59 23 31 */2 *"])
def test_it_leaves_out_no_minute(cron: str) -> None:
    minutes, hours, days, months, weekdays = cron.split()

    def fits(text: str, value: int, least: int) -> bool:
        span, _, step = text.partition("/")
        if span == "*":
            return (value - least) % int(step or 1) == 0
        low, _, high = span.partition("-")
        return int(low) <= value <= int(high or low)

    at, found = datetime(2026, 1, 1, tzinfo=UTC), []
    while len(found) < 6:
        at += timedelta(minutes=1)
        is_day, is_weekday = fits(days, at.day, 1), fits(weekdays, at.isoweekday() % 7, 0)
        is_on = is_day or is_weekday if "*" not in (days, weekdays) else is_day and is_weekday
        if fits(minutes, at.minute, 0) and fits(hours, at.hour, 0) and fits(months, at.month, 1) and is_on:
            found.append(round(at.timestamp() * 1000))
    times, now = Cron(cron), ms("2026-01-01T00:00:00")
    for each in found:
        now = times.next(now)
        assert when(now) == when(each)


@pytest.mark.parametrize("cron", ["", "* * * *", "60 * * * *", "* * 0 * *", "a * * * *", "*/0 * * * *", "0 0 30 2 *"])
def test_what_is_none(cron: str) -> None:
    with pytest.raises(ValueError):
        Cron(cron)
