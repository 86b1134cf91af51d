"""A stated format of dates, and columns that are ignored, in each file format."""

from __future__ import annotations

import csv
import io
import json
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt.table_files.problems import BadFile
from gossamer.crdt.table_files.times import check_date_format
from gossamer.crdt.tables.model import model_of
from tests.crdt.table_files.support import read_table
from tests.crdt.table_files.test_workbooks import saved, workbook_of  # skips without openpyxl

FILE_FORMATS = ("csv", "json", "jsonl", "xlsx")
DATE_FORMATS = ("%m/%d/%y", "%d/%m/%Y", "%m.%d.%Y", "%y-%m-%d", "%Y-%d-%m", "%Y%m%d", "%d%b%y", "%A, %d %B %Y")


@dataclass
class Place:
    town: str


@dataclass
class Entry:
    day: date | None = None
    at: datetime | None = None
    tax: int = 0
    temp_c: int = 0
    place: Place | None = None


def file_of(format: str, *rows: list[Any]) -> bytes:
    if format == "xlsx":
        return saved(workbook_of(*rows))
    if format == "csv":
        text = io.StringIO()
        csv.writer(text).writerows(rows)
        return text.getvalue().encode()
    objects = [dict(zip(rows[0], row, strict=True)) for row in rows[1:]]
    return (json.dumps(objects) if format == "json" else "\n".join(map(json.dumps, objects))).encode()


def entries(content: bytes, **options: Any) -> list[Entry]:
    return [model_of(Entry).record(entry.plain) for entry in read_table(content, Entry, **options).entries]


@pytest.mark.parametrize("format", FILE_FORMATS)
@given(st.sampled_from(DATE_FORMATS), st.datetimes(datetime(1969, 1, 1), datetime(2068, 12, 31)))
def test_dates_are_read_as_strftime_wrote_them(format: str, date_format: str, moment: datetime) -> None:
    row = [moment.strftime(date_format), moment.strftime(f"{date_format} %H:%M:%S.%f")]
    assert entries(file_of(format, ["day", "at"], row), date_format=date_format) == [Entry(moment.date(), moment)]


@pytest.mark.parametrize("format", FILE_FORMATS)
@pytest.mark.parametrize("cell", ["1/24/27", "03/04/2027", "20270124", "01.24.2027", "24.01.2027 14.30"])
def test_a_refused_date_names_the_option(format: str, cell: str) -> None:
    with pytest.raises(BadFile, match="--date-format"):
        entries(file_of(format, ["at"], [cell]))


@pytest.mark.parametrize(
    ("date_format", "cell"), [("%m/%d/%Y", "13/01/2027"), ("%m.%d.%Y", "13.01.2027"), ("%Y-%d-%m", "2027-01-13")]
)
def test_a_date_that_contradicts_the_format_is_refused(date_format: str, cell: str) -> None:
    with pytest.raises(BadFile, match=r"row 2, column 'day': .* is not a date in the format"):
        entries(file_of("csv", ["day"], [cell]), date_format=date_format)


@pytest.mark.parametrize(
    ("format", "date_format", "cell"),
    [("xlsx", "%Y-%d-%m", date(2027, 1, 2)), ("json", "%Y%m%d", 20270102), ("csv", "%d/%m/%y", "2027-01-02")],
)
def test_typed_cells_and_iso_dates_keep_their_meaning(format: str, date_format: str, cell: Any) -> None:
    assert entries(file_of(format, ["day"], [cell]), date_format=date_format) == [Entry(date(2027, 1, 2))]


@pytest.mark.parametrize("format", FILE_FORMATS)
@pytest.mark.parametrize(("date_format", "per_second"), [("%s", 1), ("%s%3N", 1000)])
@given(st.integers(-(10**12), 4 * 10**12))
def test_unix_timestamps_are_read_as_utc(format: str, date_format: str, per_second: int, milliseconds: int) -> None:
    cell = milliseconds if per_second == 1000 else milliseconds / 1000
    (entry,) = entries(file_of(format, ["day", "at"], [86_400 * per_second, cell]), date_format=date_format)
    assert (entry.day, entry.at) == (date(1970, 1, 2), datetime.fromtimestamp(milliseconds / 1000, UTC))


@pytest.mark.parametrize(
    ("date_format", "column", "cell", "text"),
    [
        (None, "at", "1798761600", "--date-format %s"),
        ("%s", "at", "1798761600000", "%s%3N for milliseconds"),
        ("%s", "at", "1e999999", "not a Unix timestamp"),
        ("%s", "day", "1798761601", "has a time"),
    ],
)
def test_a_timestamp_in_another_unit_names_the_format(date_format: str, column: str, cell: str, text: str) -> None:
    with pytest.raises(BadFile, match=text):
        entries(file_of("csv", [column], [cell]), date_format=date_format)


def test_a_format_may_have_a_time_and_a_zone() -> None:
    (entry,) = entries(b"at\n2.1.27 14.30 +0100\n", date_format="%d.%m.%y %H.%M %z")
    assert entry.at == datetime(2027, 1, 2, 13, 30, tzinfo=UTC)


@pytest.mark.parametrize("date_format", ["", "DD/MM/YYYY", "%d/%m", "%d/%M/%Y", "%d/%d/%Y", "%Q", "%Y%m%d %Z"])
def test_a_format_that_would_lose_a_part_is_refused(date_format: str) -> None:
    with pytest.raises(ValueError, match=r"strptime|time zone"):
        check_date_format(date_format)


@pytest.mark.parametrize("format", FILE_FORMATS)
@given(st.lists(st.sampled_from(["#", "", "Balance", "Tax %", "id"]), min_size=1, max_size=4), st.data())
def test_ignored_columns_change_no_record(format: str, others: list[str], data: st.DataObject) -> None:
    cells = {"Tax": 7, "Temp (C)": 21}
    names = data.draw(st.permutations([*cells, *others]))
    content = file_of(format, names, [cells.get(name, "other") for name in names])
    with pytest.raises(BadFile, match="--ignore-other-columns"):
        entries(content)
    assert entries(content, ignores_other_columns=True) == [Entry(tax=7, temp_c=21)]


def test_a_row_with_only_ignored_cells_is_no_record() -> None:
    table = read_table(b"tax,note\n1,\n,checked\n", Entry, ignores_other_columns=True)
    assert [entry.row for entry in table.entries] == [2]
    assert table.notices == ["columns that are left out: 'note'"]


def test_unknown_keys_of_a_nested_record_are_ignored_too() -> None:
    content = b'{"place": {"town": "Kiel", "zip": 1}}'
    with pytest.raises(BadFile, match="--ignore-other-columns"):
        entries(content)
    assert entries(content, ignores_other_columns=True) == [Entry(place=Place("Kiel"))]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b",tax\n,1\n,4\nTotal,5\n", "sum of the rows"),
        (b"tax,note\n1,200,x\n", "has 3 cells"),
        (b"note,tax,\nTea,4,\nRent,1,200.00\n", "row 3: .* put quotes around '1,200.00'"),
        (b"tax,\n-1,200\n", "put quotes around '-1,200'"),
        (b"tax,Tax\n1,2\n", "same field"),
        (b'{"other": 1}', "no field of the model"),
    ],
)
def test_ignoring_columns_hides_no_other_problem(content: bytes, problem: str) -> None:
    with pytest.raises(BadFile, match=problem):
        entries(content, ignores_other_columns=True)


@pytest.mark.parametrize("format", ["csv", "xlsx"])
def test_ignored_cells_without_a_name_are_reported(format: str) -> None:
    content = file_of(format, ["tax", ""], [1, ""], [2, "late"], [3, "paid"])
    (notice,) = read_table(content, Entry, ignores_other_columns=True).notices
    assert notice.endswith("has no name: 2, such as 'late' in row 3, column B")


@pytest.mark.parametrize("count", [1, 2])
def test_rows_may_end_with_a_separator(count: int) -> None:
    content = b"day,tax,temp_c\n" + b"2027-01-02,4,,\n" * count
    assert entries(content) == [Entry(date(2027, 1, 2), tax=4)] * count
    assert bool(read_table(content, Entry).notices) == (count == 1)


@pytest.mark.parametrize("format", ["csv", "xlsx"])
@pytest.mark.parametrize("date_format", [None, "%m/%d/%y"])
@pytest.mark.parametrize("cell", [46387, 46387.5])
def test_a_serial_date_has_a_remedy_that_works(format: str, date_format: str | None, cell: float) -> None:
    with pytest.raises(BadFile, match="format its column") as refused:
        entries(file_of(format, ["at"], [cell]), date_format=date_format)
    assert "--date-format" not in str(refused.value)
