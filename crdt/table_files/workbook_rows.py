"""Finds the rows of an Excel workbook (.xlsx) with openpyxl, which is an extra.

openpyxl streams the rows, where calamine would load a whole sheet. It is slow, so they are copied to a temporary file
in a single pass. It keeps the distinct texts of the workbook in memory.
"""

import errno
import pickle
import re
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from importlib.util import find_spec
from tempfile import TemporaryFile
from typing import IO, Any

from gossamer.crdt.table_files.decoding import SAVE_AS_UTF_8
from gossamer.crdt.table_files.grid import Grid, GridRow
from gossamer.crdt.table_files.merged_cells import Merge, SparseRow, unmerged
from gossamer.crdt.table_files.problems import BadFile, Problem, quoted
from gossamer.crdt.table_files.source import Source
from gossamer.crdt.table_files.workbook_cells import UNCOMPUTED, ErrorCell, text_of
from gossamer.crdt.table_files.workbook_sizes import check_sizes

ZIP_MARK = b"PK\x03\x04"  # .xlsx, but also .ods and other archives
OLD_WORKBOOK_MARK = b"\xd0\xcf\x11\xe0"  # .xls, and any workbook with a password
SHEET_ROWS_MAX = 1 << 20  # as in Excel
SHEETS_SHOWN = 20
SAVE_AS_XLSX = f"save it as .xlsx without a password, or {SAVE_AS_UTF_8}"

_ASKS_FOR_RESULTS = re.compile(rb'fullCalcOnLoad="(1|true)"')


def is_workbook(source: Source) -> bool:
    return source.head(4) in (ZIP_MARK, OLD_WORKBOOK_MARK)


def read_workbook(source: Source, sheet_name: str | None, cleanup: ExitStack) -> dict[str, Grid]:
    """The named sheet, or else the visible ones with content, by title. They last until ``cleanup`` ends.

    Raises ``BadFile``.
    """
    if source.head(4) == OLD_WORKBOOK_MARK:
        raise BadFile([Problem("this is an .xls workbook, or one with a password", SAVE_AS_XLSX)])
    spool = cleanup.enter_context(TemporaryFile())  # noqa: SIM115
    try:
        with warnings.catch_warnings(action="ignore"):  # warnings on styles and extensions that openpyxl would drop
            grids = _copy_sheets(source, sheet_name, spool)
    except BadFile:
        raise
    except Exception as error:  # openpyxl passes on whatever a damaged file causes
        if isinstance(error, OSError) and error.errno == errno.ENOSPC:
            raise
        reason = quoted(str(error.__cause__ or error))
        raise BadFile([Problem(f"the file is damaged, or not an .xlsx workbook ({reason})", SAVE_AS_XLSX)]) from None
    if not grids:
        text = "the workbook is empty" if sheet_name is None else f"the sheet {quoted(sheet_name)} is empty"
        raise BadFile([Problem(text, "check that this is the right file")])
    return grids


def sheet_remedy(titles: list[str]) -> str:
    return f"give --sheet one of: {', '.join(map(quoted, titles[:SHEETS_SHOWN]))}"


def _copy_sheets(source: Source, sheet_name: str | None, spool: IO[bytes]) -> dict[str, Grid]:
    with zipfile.ZipFile(source.file) as archive:
        check_sizes(archive, source.size)
        # Programs that cannot compute formulas store 0 as their results, and ask for this.
        has_false_zeros = _ASKS_FOR_RESULTS.search(archive.read("xl/workbook.xml")) is not None
    grids = {}
    with closing(_load(source)) as workbook:
        for sheet in _candidates(workbook, sheet_name):
            reader = _SheetReader(sheet, has_false_zeros=has_false_zeros)
            copy = _SheetCopy(spool, source)
            for row in reader.rows():
                copy.append(row)
                source.report("unpacking")
            if copy.count:
                grids[sheet.title] = copy.grid(reader.merges)
    return grids


def _load(source: Source) -> Any:
    # openpyxl uses defusedxml if it finds it, and without it expands the entities of XML.
    if not (find_spec("openpyxl") and find_spec("defusedxml")):
        remedy = f"install it: pip install '.[xlsx]' in the gossamer checkout, or {SAVE_AS_UTF_8}"
        raise BadFile([Problem("reading a workbook requires the xlsx extra", remedy)])
    import openpyxl

    return openpyxl.load_workbook(source.file, read_only=True, data_only=True, keep_links=False)


def _candidates(workbook: Any, name: str | None) -> list[Any]:
    sheets = workbook.worksheets
    if name is None:
        return [sheet for sheet in sheets if sheet.sheet_state == "visible"]
    if named := [sheet for sheet in sheets if sheet.title == name]:
        return named
    titles = [sheet.title for sheet in sheets]
    raise BadFile([Problem(f"the workbook has no sheet {quoted(name)}", sheet_remedy(titles))])


class _SheetReader:
    """Reads one sheet. ``merges`` is known after ``rows``, since a file lists them last.

    It uses the parser below openpyxl's ``iter_rows``. That method drops merged ranges, fills the gaps of each row, and
    gives either formulas or their results.
    """

    def __init__(self, sheet: Any, *, has_false_zeros: bool) -> None:
        self._sheet = sheet
        self._has_false_zeros = has_false_zeros
        self.merges: list[Merge] = []

    def rows(self) -> Iterator[SparseRow]:
        """The rows that have content."""
        previous = 0
        with self._sheet._get_source() as xml:
            parser = _parser(self._sheet, xml)
            for number, stored in parser.parse():
                if number > SHEET_ROWS_MAX:
                    raise BadFile([Problem(f"a sheet has more than {SHEET_ROWS_MAX:,} rows", SAVE_AS_UTF_8)])
                if number <= previous:
                    raise ValueError(f"row {number} follows row {previous}")
                previous = number
                if cells := {
                    cell.column: text for cell, has_formula in stored if (text := self._text(cell, has_formula))
                }:
                    yield number, cells
        ranges = parser.merged_cells.mergeCell if parser.merged_cells else ()
        self.merges = [Merge(cells.min_row, cells.min_col, cells.max_row, cells.max_col) for cells in ranges]

    def _text(self, cell: Any, has_formula: bool) -> str:
        if (
            has_formula
            and cell.data_type == "n"
            and (cell.value is None or (self._has_false_zeros and cell.value == 0))
        ):
            return ErrorCell(UNCOMPUTED)
        return text_of(cell)


def _parser(sheet: Any, xml: IO[bytes]) -> Any:
    """A parser that gives each stored cell with its result, and whether it has a formula."""
    from openpyxl.cell.read_only import ReadOnlyCell
    from openpyxl.worksheet._reader import FORMULA_TAG, WorkSheetParser

    class Parser(WorkSheetParser):  # type: ignore[misc]
        def parse_cell(self, element: Any) -> tuple[Any, bool]:
            return ReadOnlyCell(sheet, **super().parse_cell(element)), element.find(FORMULA_TAG) is not None

    workbook = sheet.parent
    return Parser(
        xml,
        sheet._shared_strings,
        data_only=True,
        epoch=workbook.epoch,
        date_formats=workbook._date_formats,
        timedelta_formats=workbook._timedelta_formats,
    )


class _SheetCopy:
    """The rows of one sheet, at the end of a temporary file that all sheets share."""

    def __init__(self, spool: IO[bytes], source: Source) -> None:
        self._spool = spool
        self._progress = source.progress
        self._start = spool.tell()
        self._columns: set[int] = set()
        self.count = 0

    def append(self, row: SparseRow) -> None:
        pickle.dump(row, self._spool)
        self._columns.update(row[1])
        self.count += 1

    def grid(self, merges: list[Merge]) -> Grid:
        """It has only the columns with content, so a stray cell adds one column, however far away it is."""
        columns = sorted(self._columns)
        size = self._spool.tell() - self._start

        def rows(stage: str) -> Iterator[GridRow]:
            stored = self._stored(stage, size)
            for number, cells in unmerged(stored, merges, columns) if merges else stored:
                yield number, [cells.get(column, "") for column in columns]

        return Grid(rows, columns=columns, merges=merges)

    def _stored(self, stage: str, size: int) -> Iterator[SparseRow]:
        self._spool.seek(self._start)
        for _ in range(self.count):
            yield pickle.load(self._spool)
            if stage:
                self._progress(stage, self._spool.tell() - self._start, size)
