"""Times that repeat, beside a daemon that looks at the local clock every minute."""

from __future__ import annotations

import subprocess
import sys
import zoneinfo
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from importlib.resources import files
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.agents.cron import Cron, when
from gossamer.mesh.extensions.agents.time_zones import zone_of

MINUTE = timedelta(minutes=1)


def ms(text: str) -> int:
    return round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


def times(cron: Cron, after: int, until: int) -> Iterator[int]:
    while (after := cron.next(after)) <= until:
        yield after


@pytest.mark.parametrize(
    ("cron", "after", "then"),
    [
        ("0 2 * * *", "2026-12-19T01:59:59", "2026-12-19T02:00Z"),
        ("0 2 * * *", "2026-12-19T02:00:00", "2026-12-20T02:00Z"),
        ("*/15 * * * *", "2026-12-31T23:50:00", "2027-01-01T00:00Z"),
        ("30 9 * * mon-fri", "2026-12-18T10:00:00", "2026-12-21T09:30Z"),
        ("0 0 1 * sun", "2026-12-02T00:00:00", "2026-12-06T00:00Z"),  # either day is enough
        ("0 0 29 feb *", "2026-01-01T00:00:00", "2028-02-29T00:00Z"),
        ("0 0 29 feb */7", "2032-03-01T00:00:00", "2060-02-29T00:00Z"),  # both days have to match
        ("0 0 * * 7", "2026-12-19T00:00:00", "2026-12-20T00:00Z"),
        ("5,10-12 8/12 * * *", "2026-12-19T08:10:00", "2026-12-19T08:11Z"),
        ("@monthly", "2026-12-19T00:00:00", "2027-01-01T00:00Z"),
    ],
)
def test_the_next_time(cron: str, after: str, then: str) -> None:
    assert when(Cron(cron).next(ms(after))) == then


@pytest.mark.parametrize(
    ("cron", "zone", "after", "then"),
    [
        ("30 2 * * *", "Europe/Berlin", "2026-03-29T00:00", "2026-03-29T01:00Z"),  # the end of the gap
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T01:10", "2026-10-26T01:30Z"),  # not the 02:30 that has passed
        ("30 * * * *", "Europe/Berlin", "2026-10-25T00:40", "2026-10-25T01:30Z"),  # the second 02:30
        ("45 * * * *", "Australia/Lord_Howe", "2026-10-03T15:15", "2026-10-03T15:45Z"),  # after a gap of half an hour
        ("*/20 3 * * *", "Australia/Lord_Howe", "2026-10-03T14:00", "2026-10-03T16:00Z"),
        ("* 0 * * sun", "America/Santiago", "2026-09-04T12:00", "2026-09-13T03:00Z"),  # 6 September begins at 01:00
    ],
)
def test_the_next_time_when_the_clocks_change(cron: str, zone: str, after: str, then: str) -> None:
    assert when(Cron(cron, ZoneInfo(zone)).next(ms(after))) == then


def test_only_a_schedule_imports_cronsim() -> None:
    program = """
import sys
from gossamer.mesh.extensions.tasks import engine, schedule_requests
assert "cronsim" not in sys.modules
schedule_requests.Cron("@daily")
assert "cronsim" in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def daemon(cron: str, zone: ZoneInfo, begin: datetime, minutes: int) -> Iterator[int]:
    """The main loop of Vixie cron. Fixed jobs follow a virtual clock, which catches up and never goes back."""
    fields = cron.split()

    def fits(text: str, value: int, least: int) -> bool:
        if "," in text:
            return any(fits(each, value, least) for each in text.split(","))
        span, _, step = text.partition("/")
        if span == "*":
            return (value - least) % int(step or 1) == 0
        low, _, high = span.partition("-")
        return int(low) <= value <= int(high or low)

    def matches(at: datetime) -> bool:
        if not (fits(fields[0], at.minute, 0) and fits(fields[1], at.hour, 0) and fits(fields[3], at.month, 1)):
            return False
        days = fits(fields[2], at.day, 1), fits(fields[4], at.isoweekday() % 7, 0)
        return all(days) if "*" in (fields[2][0], fields[4][0]) else any(days)

    virtual = begin.astimezone(zone).replace(tzinfo=None)
    for number in range(1, minutes + 1):
        now = begin + number * MINUTE
        local, is_due = now.astimezone(zone).replace(tzinfo=None), False
        while virtual < local:
            virtual += MINUTE
            is_due |= matches(virtual)
        if matches(local) if "*" in (fields[0][0], fields[1][0]) else is_due:
            yield round(now.timestamp() * 1000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("UTC", "2026-03-13"),
        *(("Europe/Berlin", day) for day in ("2026-03-29", "2026-10-25")),
        *(("America/New_York", day) for day in ("2026-03-08", "2026-11-01")),
        *(("Australia/Lord_Howe", day) for day in ("2026-04-04", "2026-10-03")),  # by half an hour
        *(("America/Santiago", day) for day in ("2026-04-05", "2026-09-06")),  # at midnight
        *(("Antarctica/Troll", day) for day in ("2026-03-29", "2026-10-25")),  # by two hours
        ("America/St_Johns", "2010-11-07"),  # from 00:01 back to the day before
    ],
)
def test_it_runs_when_a_daemon_would(zone: str, day: str) -> None:
    begin, minutes = datetime.fromisoformat(day).replace(tzinfo=UTC) - timedelta(hours=12), 2 * 24 * 60
    first = ms(f"{day}T00:00") - 12 * 3_600_000
    for text in (
        "30 2 * * *", "0,15,45 0-3 * * *", "0 0 * * *", "30 23 * * *", "0 * * * *", "*/20 0-2,23 * * *",
        "10 */2 13 * 0", "59 1 * */2 *",
    ):  # fmt: skip
        cron, expected = Cron(text, ZoneInfo(zone)), [*daemon(text, ZoneInfo(zone), begin, minutes)]
        assert [*map(when, times(cron, first, first + minutes * 60_000))] == [*map(when, expected)], text
        for now in range(first, first + minutes * 60_000, 317 * 60_000 + 1):
            assert cron.latest(first, now) == max((each for each in expected if each <= now), default=None), text


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("0 9 * * sat-sun", "0 9 * * 0,6"),
        ("0 9 * * MON-SUN", "0 9 * * *"),
        ("0 9 * * 0-7", "0 9 * * *"),
        ("0 9 * * mon-sun/2", "0 9 * * 1,3,5,0"),
        ("0 9 * * Friday-Monday", "0 9 * * 5,6,0,1"),
        ("0 9 * * 7-2", "0 9 * * 0,1,2"),
        ("0 9 * * sun/2", "0 9 * * 0,2,4,6"),
        ("0 9 * * 7/2", "0 9 * * 0"),
        ("0 22-2/2 1 * *", "0 0,2,22 1 * *"),
        ("0 0 1 nov-feb ?", "0 0 1 1,2,11,12 *"),
        ("0 0 ? * 1", " 00\t0  * * mon\n"),
        ("0 0 30 2 mon", "0 0 * 2 mon"),  # the weekday is enough
        ("0 0 */10,5 * sun", "0 0 1,5,11,21,31 * */7"),  # a star in either field requires both
        ("@WEEKLY", "0 0 * * 0"),
    ],
)
def test_spellings_of_the_same_times(one: str, other: str) -> None:
    year = ms("2026-01-01T00:00"), ms("2027-01-01T00:00")
    assert [*times(Cron(one), *year)] == [*times(Cron(other), *year)]


def test_a_tilde_picks_one_value_of_its_range_by_the_name() -> None:
    def minutes(text: str, name: str) -> list[int]:
        return [each // 60_000 for each in times(Cron(text, seed=name), -1, 3_599_000)]

    assert {tuple(minutes("10~12 * * * *", f"task {number}")) for number in range(40)} == {(10,), (11,), (12,)}
    first, *others = minutes("~/20 * * * *", "report")
    assert others == [first + 20, first + 40]


@dataclass
class Options:
    language: str = "en"


async def report(ctx: TaskContext, topic: str) -> None: ...
async def printing(options: Options) -> None: ...


@pytest.mark.parametrize(
    ("options", "text"),
    [
        *(({"cron": each}, "five fields") for each in ("", "* * * *", "0 * * * * *")),
        *(({"cron": each}, "number from") for each in ("60 * * * *", "* * 0 * *", "a * * * *", "* * * * 8")),
        *(({"cron": each}, "number from") for each in ("0 0 L * *", "0 0 LW * *", "0 0 * * 5L", "0 0 * * 1#2")),
        ({"cron": "*/0 * * * *"}, "step"),
        ({"cron": "0 0 30 2 *"}, "never runs"),
        ({"cron": "* 2 25-31 3 */7", "timezone": "Europe/Berlin"}, "never runs"),  # always in the skipped hour
        ({"cron": "@reboot"}, "on_start"),
        ({"cron": "CRON_TZ=Europe/Berlin 0 2 * * *"}, "timezone="),
        ({"timezone": "Europe/Berln"}, "did you mean 'Europe/Berlin'"),
        *(({"timezone": each}, "not known") for each in ("", "Europe", "../x")),
        ({"arguments": None}, "missing required field `topic`.*arguments="),
        ({"arguments": {"topic": 1}}, r"\$\.topic"),
        ({"arguments": {"topic": "tea", "pages": 1}}, "`pages`"),
        ({"arguments": {"topic": object()}}, "not supported"),
        ({"cron": None}, "cron= too"),
        ({"cron": None, "arguments": None, "quorum": False}, "cron= too"),
    ],
)
def test_a_task_that_could_never_run_is_refused(options: dict, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        Agent("a").task("report", **{"cron": "@daily", "arguments": {"topic": "tea"}, **options})(report)


@pytest.mark.parametrize("arguments", [{"langage": "fr"}, {"options": {"langage": "fr"}}])
def test_a_misspelt_field_of_a_model_is_refused(arguments: dict) -> None:
    with pytest.raises(ValueError, match="no field `langage`"):
        Agent("a").task("print", cron="@daily", arguments=arguments)(printing)


@pytest.mark.parametrize(
    ("cron", "after", "name"),
    [
        ("30 2 * * *", "2026-03-27T12:00Z", "2026-03-28T02:30"),
        ("30 2 * * *", "2026-03-28T12:00Z", "2026-03-29T02:30"),  # the clocks skip it
        ("30 2 * * *", "2026-10-24T12:00Z", "2026-10-25T02:30"),  # they repeat it
        ("30 * * * *", "2026-10-25T01:00Z", "2026-10-25T01:30Z"),
    ],
)
def test_a_fixed_time_is_named_by_its_local_time(cron: str, after: str, name: str) -> None:
    schedule = Cron(cron, ZoneInfo("Europe/Berlin"))
    assert schedule.name_of(schedule.next(ms(after))) == name


@pytest.mark.parametrize(
    ("label", "text", "hours"),
    [("tzdata.zi", "# version 2023c", 5), ("tzdata.zi", "# version 2999a", 6), ("+VERSION", "2999a", 6), ("x", "", 5)],
)
def test_the_newer_tz_database_is_used(tmp_path: Path, label: str, text: str, hours: int) -> None:
    (tmp_path / "Asia").mkdir()
    (tmp_path / "Asia/Almaty").write_bytes(files("tzdata.zoneinfo").joinpath("Etc/GMT-6").read_bytes())
    (tmp_path / label).write_text(f"{text}\n")
    zoneinfo.reset_tzpath([tmp_path])
    ZoneInfo.clear_cache(only_keys=["Asia/Almaty"])
    try:
        for given in ("Asia/Almaty", ZoneInfo("Asia/Almaty")):
            zone = zone_of(given)
            assert (str(zone), zone.utcoffset(datetime(2025, 1, 1))) == ("Asia/Almaty", timedelta(hours=hours))
    finally:
        zoneinfo.reset_tzpath()
        ZoneInfo.clear_cache(only_keys=["Asia/Almaty"])


def test_a_machine_without_a_tz_database_has_utc_and_names_the_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("tzdata", "tzdata.zoneinfo", "tzdata.zoneinfo.Asia"):
        monkeypatch.setitem(sys.modules, name, None)
    zoneinfo.reset_tzpath([])
    ZoneInfo.clear_cache(only_keys=["Asia/Thimphu"])
    try:
        Agent("a").task("print", cron="@daily")(printing)
        with pytest.raises(ValueError, match="tzdata"):
            Agent("a").task("print", cron="@daily", timezone="Asia/Thimphu")(printing)
    finally:
        zoneinfo.reset_tzpath()
