"""Excel workbooks: typed cells, formulas, several sheets, and damaged or hostile files."""

from __future__ import annotations

import io
import sys
import zipfile
from contextlib import ExitStack
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec
import pytest

from gossamer.crdt.table_files.problems import BadFile
from gossamer.crdt.table_files.source import Source
from gossamer.crdt.table_files.workbook_rows import read_workbook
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


@pytest.mark.parametrize(
    ("number", "format", "shown"),
    [
        (21341234, r"00000\-0000", "021341234"),
        (12345678, "000-00-0000", "012345678"),
        (612345678, '0#" "##" "##" "##" "##', "0612345678"),
        (2134, r"[<=99999]00000;00000\-0000", "02134"),
        (21341234, r"[<=99999]00000;00000\-0000", "021341234"),
        (42, "[$-409][Color10]0000_0;@", "0042"),
        (-42, "00000;(000)", "-042"),
        (42, '"No. 10;"0000', "0042"),
        (171555, r"\0General", "0171555"),
        (171555, '"(0"###")" ###', "0171555"),
        (8.45, "000.00", "008.45"),
        (42, "#,##0.00", "42"),
        (42, "000%", "42"),
        (42, "000.0E+00", "42"),
        (42, "0000,", "42"),
        (0, "#", "0"),
    ],
)
def test_each_format_gives_its_leading_zeros(number: float, format: str, shown: str) -> None:
    workbook = column(number)
    workbook.active["B2"].number_format = format
    content = saved(workbook)
    assert values(content, str) == [shown]
    assert values(content, float) == [number]
    assert values(content, Decimal) == [Decimal(str(number))]


class Product(msgspec.Struct):
    name: str
    tax: int = 0
    cents: int = 0


def products(rows: list[list[Any]], *merged: str, **options: Any) -> list[tuple[Any, ...]]:
    """The ranges are merged as by LibreOffice, which can keep the values that they hide."""
    ranges = "".join(f'<mergeCell ref="{cells}"/>' for cells in merged)
    end = f"</sheetData><mergeCells>{ranges}</mergeCells>".encode()
    content = edited(saved(workbook_of(*rows)), SHEET, b"</sheetData>", end)
    return [tuple(entry.plain.values()) for entry in read_table(content, Product, **options).entries]


HEADER = ["name", "tax", "cents"]


@pytest.mark.parametrize(
    ("rows", "merged"),
    [
        ([HEADER, ["tea", 7, 1], ["cake", None, 2]], ["B2:B3"]),
        ([HEADER, ["tea", 7, 1], ["cake", 19, 2]], ["B2:B1048576"]),
        ([HEADER, ["tea", 7, 1], [], ["cake", 7, 2]], ["A2:A3", "B2:B3", "C2:C3"]),
        ([["Prices"], HEADER, ["tea", 7, 1], ["cake", 7, 2]], ["A1:C1"]),
        ([HEADER, [], ["tea", 7, 1], ["cake", 7, 2]], ["A1:A2", "B1:B2", "C1:C2"]),
        ([["name", "tax", "Price"], [None, None, "cents"], ["tea", 7, 1], ["cake", 7, 2]], ["A1:A2", "B1:B2"]),
        (
            [["name", None, "tax", "cents"], ["tea", None, 7, 1], ["cake", None, None, 2]],
            ["A1:B1", "A2:B2", "A3:B3", "C2:C3"],
        ),
    ],
    ids=["rows", "hidden value", "tall record", "title", "tall header", "header of two rows", "wide column"],
)
def test_a_merged_cell_has_its_value_in_each_row(rows: list[list[Any]], merged: list[str]) -> None:
    assert products(rows, *merged) == [("tea", 7, 1), ("cake", 7, 2)]


@pytest.mark.parametrize(
    ("rows", "merged", "text"),
    [
        ([HEADER, ["Drinks"], ["tea", 7, 1]], "A2:C2", "row 2: the row 'Drinks' does not fit"),
        ([HEADER, ["tea", 7]], "B2:C2", r"row 2: .*column 'cents': the cell is merged"),
        ([HEADER, [None, 0, 0], ["tea", 7, 1]], "A1:A2", "row 2: the row is merged with the header"),
    ],
    ids=["subheading", "two fields", "header"],
)
def test_a_cell_that_is_merged_over_two_meanings_is_refused(rows: list[list[Any]], merged: str, text: str) -> None:
    with pytest.raises(BadFile, match=text) as refused:
        products(rows, merged)
    assert refused.value.count == 1


@pytest.mark.parametrize("stray", ["XFD1", "XFD2", "XFD1048576"])
def test_a_stray_cell_pads_no_rows(stray: str) -> None:
    workbook = column(1, 2)
    workbook.active[stray] = "x"
    content = saved(workbook)
    with ExitStack() as cleanup:
        (grid,) = read_workbook(Source(io.BytesIO(content), lambda *_: None), None, cleanup).values()
        assert sum(len(cells or ()) for _, cells in grid.rows("")) <= 12
    assert values(content, int, ignores_other_columns=True) == [1, 2]
    with pytest.raises(BadFile, match=r"column (XFD|'x')"):
        values(content, int)


def test_the_only_sheet_that_fits_is_read() -> None:
    workbook = workbook_of(["Counted on Monday."])
    legend = workbook.create_sheet("Legend")
    legend.append(["name", "as on the label"])
    with pytest.raises(BadFile, match=r"(?s)sheet 'Sheet': row 1: neither.*sheet 'Legend': row 1, column 'as on"):
        read_table(saved(workbook), Product)
    stock = workbook.create_sheet("Stock")
    stock.append(["name", "tax"])
    stock.append(["tea", 7])
    workbook.create_sheet("Names").append(["name"])
    entries, notices = read_table(saved(workbook), Product, "name")
    assert [entry.id for entry in entries] == ["tea"]
    assert notices == ["only the sheet 'Stock' fits the model; the others are left out"]


@pytest.mark.parametrize("is_shared", [False, True], ids=["inline", "shared"])
def test_an_oversized_cell_is_named(is_shared: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.crdt.table_files.workbook_sizes.ROW_CHARS_MAX", 500)
    monkeypatch.setattr("gossamer.crdt.table_files.workbook_sizes.BLOCK_BYTES", 7)
    content = saved(column(*["short"] * 20, "long"))
    assert len(values(content, str)) == 21
    if is_shared:
        file = io.BytesIO(edited(content, SHEET, b'"inlineStr"><is><t>long</t></is>', b'"s"><v>2</v>'))
        with zipfile.ZipFile(file, "a") as archive:
            archive.writestr("xl/sharedStrings.xml", f"<sst><si/><si><t>a</t></si><si><t>{'x' * 1000}</t></si></sst>")
        content = file.getvalue()
    else:
        content = edited(content, SHEET, b"long", b"x" * 1000)
    with pytest.raises(BadFile, match="the cell B22 exceeds 500 bytes"):
        values(content, str)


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
    with pytest.raises(BadFile, match="fits several sheets: give --sheet one of: 'Sheet', 'Other'"):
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
    monkeypatch.setattr("gossamer.crdt.table_files.workbook_sizes.SMALL_BYTES", 1 << 20)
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
