"""Excel workbooks: typed cells, formulas, several sheets, and damaged or hostile files."""

from __future__ import annotations

import io
import sys
import zipfile
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec
import pytest

from gossamer.crdt.table_files.problems import BadFile
from gossamer.crdt.tables.model import model_of
from tests.crdt.table_files.support import read_table
from tests.crdt.table_files.test_reading import Day

openpyxl = pytest.importorskip("openpyxl")

SHEET = "xl/worksheets/sheet1.xml"


def workbook_of(*rows: list[Any]) -> Any:
    workbook = openpyxl.Workbook()
    for row in rows:
        workbook.active.append(row)
    return workbook


def saved(workbook: Any) -> bytes:
    file = io.BytesIO()
    workbook.save(file)
    return file.getvalue()


def edited(content: bytes, part: str, old: bytes, new: bytes) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(content)) as before, zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as after:
        assert old in before.read(part)
        for name in before.namelist():
            after.writestr(name, before.read(name).replace(old, new) if name == part else before.read(name))
    return file.getvalue()


def values(content: bytes, annotation: Any, **options: Any) -> list[Any]:
    cls = msgspec.defstruct("Record", [("name", str), ("value", annotation)])
    return [model_of(cls).record(entry.plain).value for entry in read_table(content, cls, **options).entries]


def column(*cells: Any) -> Any:
    return workbook_of(["name", "value"], *(["a", cell] for cell in cells))


@pytest.mark.parametrize(
    ("annotation", "cells", "expected"),
    [
        (float, [1.234, "1.234", "0,5", 2, 1e300], [1.234, 1234, 0.5, 2, 1e300]),
        (Decimal, [1.234, 4.35 * 100, 1e-7], [Decimal("1.234"), 435, Decimal("0.0000001")]),
        (int, [3.0, -5, 4.35 * 100], [3, -5, 435]),
        (str, [7, 1.5, "007", "a_x000D_b", None], ["7", "1.5", "007", "a\rb", ""]),
        (bool, [True, False, 1], [True, False, True]),
        (date, [date(2026, 4, 3), "13/04/2026"], [date(2026, 4, 3), date(2026, 4, 13)]),
        (datetime, [datetime(2026, 4, 3), datetime(2026, 4, 3, 1, 2, 3, 4000)], None),
        (time, [time(0, 30), time(23, 59, 59)], None),
        (timedelta, [timedelta(hours=25.5), -timedelta(seconds=90)], None),
        (float | None, ["#N/A", None], [None, None]),
        (float | str, [1.234, "on request"], None),
    ],
)
def test_cells_are_read(annotation: Any, cells: list[Any], expected: list[Any] | None) -> None:
    assert values(saved(column(*cells)), annotation) == (expected or cells)


@pytest.mark.parametrize(
    ("annotation", "cell", "text"),
    [
        (str, "#DIV/0!", "has the error '#DIV/0!'"),
        (str, 1234567890123456, "may have lost digits"),
        (int, 2.5, "not a whole number"),
        (date, 46387, "is not a date"),
        (float, date(2026, 4, 3), "is not a number"),
        (float | None, "=1+1", "lacks the result of this formula"),
    ],
)
def test_a_cell_is_refused(annotation: Any, cell: Any, text: str) -> None:
    with pytest.raises(BadFile, match="row 2, column 'value'") as refused:
        values(saved(column(cell)), annotation)
    assert text in str(refused.value)


def test_a_formula_gives_its_stored_result_unless_that_is_a_placeholder() -> None:
    content = saved(column("=1+1", 0))
    assert values(edited(content, SHEET, b"</f><v", b"</f><v>2</v><v"), int) == [2, 0]
    zero = edited(content, SHEET, b"</f><v", b"</f><v>0</v><v")
    with pytest.raises(BadFile, match=r"row 2.*lacks the result"):
        values(zero, int)
    assert values(edited(zero, "xl/workbook.xml", b'fullCalcOnLoad="1"', b""), int) == [0, 0]


def test_formats_give_leading_zeros_and_hide_no_value() -> None:
    workbook = column(1067, 0.15, None)
    for place, format in (("B2", "00000"), ("B3", "0%"), ("B4", "0.00")):
        workbook.active[place].number_format = format
    assert values(saved(workbook), str) == ["01067", "0.15", ""]


def test_dates_that_count_from_1904_are_read() -> None:
    workbook = column(date(2026, 4, 3))
    workbook.epoch = datetime(1904, 1, 1)
    assert values(saved(workbook), date) == [date(2026, 4, 3)]


def test_rows_keep_their_numbers_below_a_title_and_beyond_the_stated_size() -> None:
    workbook = workbook_of([None, "Weather"], [], [None, "No", "Temp (C)", "Note"], [None, 7, 1.5], [], [None, 8, 2])
    content = edited(saved(workbook), SHEET, b'<dimension ref="A1:D6"', b'<dimension ref="A1:A1"')
    entries = read_table(content, Day, "no").entries
    assert [(entry.row, entry.id, entry.plain["temp_c"]) for entry in entries] == [(4, "7", 1.5), (6, "8", 2)]


def test_one_of_several_sheets_has_to_be_named() -> None:
    workbook = column(1)
    workbook.create_sheet("Empty")
    other = workbook.create_sheet("Other")
    other.append(["name", "value"])
    other.append(["b", 2])
    with pytest.raises(BadFile, match="several sheets: give --sheet one of: 'Sheet', 'Other'"):
        values(saved(workbook), int)
    with pytest.raises(BadFile, match="no sheet 'Otter'"):
        values(saved(workbook), int, sheet_name="Otter")
    with pytest.raises(BadFile, match="not a workbook"):
        values(b"name,value", int, sheet_name="Other")
    assert values(saved(workbook), int, sheet_name="Other") == [2]
    other.sheet_state = "hidden"
    assert values(saved(workbook), int) == [1]


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        (b"<sheetData>", b"<sheetData>" + b" " * (2 << 20), "too large"),
        (b"<worksheet", b'<!DOCTYPE a [<!ENTITY b "c">]><worksheet', "damaged"),
        (b"</sheetData>", b"", "damaged"),
        (b'<row r="2"', b'<row r="4000000000"', "more than 100 rows"),
    ],
    ids=["zip bomb", "entities", "cut", "far row"],
)
def test_a_hostile_workbook_is_refused(old: bytes, new: bytes, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.crdt.table_files.workbook_rows.SMALL_BYTES", 1 << 20)
    monkeypatch.setattr("gossamer.crdt.table_files.workbook_rows.SHEET_ROWS_MAX", 100)
    with pytest.raises(BadFile, match=text):
        values(edited(saved(column(1)), SHEET, old, new), int)


def test_an_old_workbook_is_refused() -> None:
    with pytest.raises(BadFile, match=r"save it as \.xlsx"):
        values(b"\xd0\xcf\x11\xe0", int)


def test_without_the_extra_the_error_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    content = saved(column(1))
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    with pytest.raises(BadFile, match=r"pip install '\.\[xlsx\]'"):
        values(content, int)
