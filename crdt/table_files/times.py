"""Reads dates, times and durations, and returns them in the form of ISO 8601.

03/04/2026 is ambiguous. Another cell of its column has to settle the order, as 13/04/2026 does. With points, the day
comes first: no regional format of spreadsheets has them after a leading month. The user can state any other format.
"""

import re
import warnings
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

from gossamer.crdt.table_files.problems import BadCell, quoted

DATE_REMEDY = "write it as 2026-12-31 (YYYY-MM-DD in a spreadsheet), or give --date-format, such as %m/%d/%y"
SERIAL_REMEDY = "if it is a serial date, format its column as YYYY-MM-DD in the spreadsheet, and save the file again"
UNIX_REMEDY = "if it is a Unix timestamp, give --date-format %s, or %s%3N for milliseconds"
UNIX_UNITS = {"%s": 0, "%s%3N": 3, "%s%6N": 6, "%s%9N": 9}  # the formats of GNU date, with their digits below a second
MIDNIGHT = "00:00:00"
MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip

_MONTH_NUMBERS = {name[:size]: number for number, name in enumerate(MONTHS, 1) for size in (3, 4, len(name))}
_CLOCK = r"(?:(?:T|,?\s+)(?P<clock>\d.*))?"
_OPEN_ORDER = re.compile(r"(?P<first>\d\d?)([-/])(?P<second>\d\d?)\2(?P<year>\d{4}|\d\d)" + _CLOCK)
_KNOWN_ORDERS = [
    re.compile(pattern + _CLOCK, re.IGNORECASE)
    for pattern in (
        r"(?P<year>\d{4})([-/.])(?P<month>\d\d?)\2(?P<day>\d\d?)",
        r"(?P<day>\d\d?)\. ?(?P<month>\d\d?)\. ?(?P<year>\d{4}|\d\d)",
        r"(?P<day>\d\d?)\.?[- ](?P<month>[a-z]{3,9})\.?[- ](?P<year>\d{4}|\d\d)",
        r"(?P<month>[a-z]{3,9})\.? (?P<day>\d\d?),? (?P<year>\d{4}|\d\d)",
    )
]
_TIME = re.compile(
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d{1,9}))?)?"
    r"\s*(?:(?P<half>[ap])\.?m\.?)?\s*(?:(?P<utc>Z|UTC)|(?P<zone_hours>[-+]\d\d)(?::?(?P<zone_minutes>\d\d))?)?",
    re.IGNORECASE,
)
_DAYS = re.compile(r"(-?\d{1,9}) days?,? \+?")  # as Python and pandas write them; the rest is always added
_DURATION = re.compile(r"(-?)(\d{1,9}):([0-5]\d):([0-5]\d)(?:[.,](\d{1,9}))?")
_FINAL_TIME = re.compile(rf"(?:T|,?\s)(?P<clock>{_TIME.pattern})$", re.IGNORECASE)
_ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_SERIAL_DATE = re.compile(r"\d{5}([.,]\d+)?")  # a spreadsheet's count of days, for which strptime has no code
_NUMBER = re.compile(r"-?\d{1,20}([.,]\d{1,20})?", re.ASCII)
_UNIX_TIME = re.compile(r"\d{10}(\d{3})?([.,]\d+)?")  # of recent decades, in seconds or milliseconds
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SAMPLE = datetime(2026, 12, 31, 14, 30, tzinfo=UTC)


def check_date_format(format: str) -> None:
    """Raise ``ValueError`` unless ``strptime`` reads whole dates with ``format``. It would invent the missing parts."""
    if format in UNIX_UNITS:
        return
    if "%Z" in format:
        raise ValueError("%Z would drop the time zone; use %z, or give only the format of the date")
    with suppress(ValueError, re.error), warnings.catch_warnings(action="ignore"):  # Python warns of a missing year
        if datetime.strptime(_SAMPLE.strftime(format), format).date() == _SAMPLE.date():
            return
    raise ValueError(f"{quoted(format)} must have a day, a month and a year in the codes of strptime, such as %d/%m/%Y")


class DateReader:
    """Reads the dates of one column, after ``survey`` has seen its cells. Raises ``BadCell``."""

    def __init__(self) -> None:
        self._is_day_first: bool | None = None
        self._proof = ""  # the cell that proved the order, for error messages

    def survey(self, cells: Iterable[tuple[int, str]], unit: str) -> bool:
        """Search further cells, each with its row, for a proof of the order. Returns whether there is one."""
        for row, cell in cells:
            found = _OPEN_ORDER.fullmatch(cell.strip())
            readings = _readings(found) if found else {}
            if len(readings) == 1:
                (self._is_day_first,) = readings
                self._proof = f"{quoted(cell)} in {unit} {row}"
                return True
        return False

    def read_date(self, cell: str) -> str:
        day, clock = self._split(cell)
        if clock != MIDNIGHT:
            raise BadCell(f"{quoted(cell)} has a time, but the field is a date", "remove the time")
        return day.isoformat()

    def read_datetime(self, cell: str) -> str:
        day, clock = self._split(cell)
        return f"{day.isoformat()}T{clock}"

    def _split(self, cell: str) -> tuple[date, str]:
        found = next(filter(None, (pattern.fullmatch(cell) for pattern in (*_KNOWN_ORDERS, _OPEN_ORDER))), None)
        if found is None:
            raise BadCell(f"{quoted(cell)} is not a date", _remedy_for_number(cell) or DATE_REMEDY)
        if len(found["year"]) == 2:
            raise BadCell(f"{quoted(cell)} has a year without its century", DATE_REMEDY)
        if found.re is _OPEN_ORDER:
            day = self._in_proven_order(found)
        else:
            day = _date(found["year"], found["month"], found["day"])
        if day is None:
            raise BadCell(f"{quoted(cell)} is not a valid calendar date", DATE_REMEDY)
        try:
            return day, read_time(found["clock"]) if found["clock"] else MIDNIGHT
        except BadCell as wrong:
            raise BadCell(wrong.text, f"{wrong.remedy}, or give the whole cell's format with --date-format") from None

    def _in_proven_order(self, found: re.Match[str]) -> date | None:
        readings = _readings(found)
        if not readings:
            return None
        if self._is_day_first is None:
            if readings[True] != readings[False]:
                raise BadCell(f"{quoted(found[0])} can mean {readings[True]} or {readings[False]}", DATE_REMEDY)
            return readings[True]
        if self._is_day_first not in readings:
            raise BadCell(f"{quoted(found[0])} orders day and month differently from {self._proof}", DATE_REMEDY)
        return readings[self._is_day_first]


class FormattedDateReader(DateReader):
    """Reads dates in a ``format`` of ``strptime``, which a time may follow.

    One format serves all columns of a file, so dates in the form of ISO 8601 are accepted too.
    """

    def __init__(self, format: str) -> None:
        super().__init__()
        self._format = format
        self._contradicts_iso = format.startswith("%Y-%d")

    def survey(self, cells: Iterable[tuple[int, str]], unit: str) -> bool:
        return True  # the format is the proof

    def _split(self, cell: str) -> tuple[date, str]:
        with suppress(ValueError):
            moment = datetime.strptime(cell, self._format)
            return moment.date(), moment.timetz().isoformat()
        if found := _FINAL_TIME.search(cell):
            with suppress(ValueError):
                moment = datetime.strptime(cell[: found.start()].rstrip(), self._format)
                if moment.timetz() == time():
                    return moment.date(), read_time(found["clock"])
        if _ISO_DATE.match(cell) and not self._contradicts_iso:
            return super()._split(cell)
        text = f"{quoted(cell)} is not a date in the format {quoted(self._format)}"
        raise BadCell(text, _remedy_for_number(cell) or "correct it, or change --date-format")


class UnixTimeReader(DateReader):
    """Reads Unix timestamps as times in UTC. Like ``FormattedDateReader``, it also accepts the form of ISO 8601."""

    def __init__(self, format: str) -> None:
        super().__init__()
        self._digits = UNIX_UNITS[format]

    def survey(self, cells: Iterable[tuple[int, str]], unit: str) -> bool:
        return True

    def read_date(self, cell: str) -> str:
        day, clock = self._split(cell)
        return day.isoformat() if clock == f"{MIDNIGHT}Z" else super().read_date(cell)

    def _split(self, cell: str) -> tuple[date, str]:
        if _ISO_DATE.match(cell):
            return super()._split(cell)
        if not _NUMBER.fullmatch(cell):
            raise BadCell(f"{quoted(cell)} is not a Unix timestamp", "correct it, or change --date-format")
        microseconds = round(Decimal(cell.replace(",", ".")).scaleb(6 - self._digits))
        try:
            moment = _EPOCH + timedelta(microseconds=microseconds)
        except OverflowError:
            remedy = "give --date-format %s%3N for milliseconds, %s%6N for microseconds, or %s%9N for nanoseconds"
            raise BadCell(f"{quoted(cell)} is a time outside of the years 1 to 9999", remedy) from None
        return moment.date(), f"{moment.time().isoformat()}Z"


def date_reader(format: str | None) -> DateReader:
    """Return the reader for one column. ``format`` has passed ``check_date_format``."""
    if format is None:
        return DateReader()
    return UnixTimeReader(format) if format in UNIX_UNITS else FormattedDateReader(format)


def _remedy_for_number(cell: str) -> str | None:
    if _SERIAL_DATE.fullmatch(cell):
        return SERIAL_REMEDY
    return UNIX_REMEDY if _UNIX_TIME.fullmatch(cell) else None


def _readings(found: re.Match[str]) -> dict[bool, date]:
    """The possible dates, by whether the day comes first."""
    readings = {
        True: _date(found["year"], found["second"], found["first"]),
        False: _date(found["year"], found["first"], found["second"]),
    }
    return {is_day_first: day for is_day_first, day in readings.items() if day is not None}


def _date(year: str, month: str, day: str) -> date | None:
    try:
        return date(int(year), _MONTH_NUMBERS.get(month.lower()) or int(month), int(day))
    except ValueError:
        return None


def read_time(cell: str) -> str:
    """Parse a time of day. Raises ``BadCell``."""
    found = _TIME.fullmatch(cell)
    if found is None:
        raise _not_a_time(cell)
    hour = int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12:
            raise _not_a_time(cell)
        hour = hour % 12 + (12 if found["half"] in "pP" else 0)
    try:
        text = time(hour, int(found["minute"]), int(found["second"] or 0)).isoformat()
    except ValueError:
        raise _not_a_time(cell) from None
    if (found["fraction"] or "").strip("0"):
        text += f".{found['fraction']}"
    if found["zone_hours"]:
        text += f"{found['zone_hours']}:{found['zone_minutes'] or '00'}"
    return text + "Z" if found["utc"] else text


def _not_a_time(cell: str) -> BadCell:
    return BadCell(f"{quoted(cell)} is not a time", "write it as 14:30 or 14:30:15")


def read_duration(cell: str) -> str:
    """Parse a duration. Raises ``BadCell``, also for 1:30, which may be hours or minutes."""
    if cell.lstrip("+-").startswith("P"):
        return cell
    days = _DAYS.match(cell)
    found = _DURATION.fullmatch(cell, days.end() if days else 0)
    if found is None or (days and found[1]):
        raise BadCell(f"{quoted(cell)} is not a duration", "write hours, minutes and seconds, as in 1:30:00")
    sign, hours, minutes, seconds, fraction = found.groups("0")
    total = Decimal(f"{sign}{int(hours) * 3600 + int(minutes) * 60 + int(seconds)}.{fraction}")
    total += int(days[1]) * 86_400 if days else 0
    return f"{'-' * (total < 0)}PT{abs(total):f}S"
