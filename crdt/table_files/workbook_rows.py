"""Finds the rows of an Excel workbook (.xlsx) with openpyxl, which is an extra.

openpyxl streams the rows, where calamine would load a whole sheet. It is slow, so they are copied to a temporary file
in a single pass. It keeps the distinct texts of the workbook in memory.
"""

from __future__ import annotations

import pickle
import re
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from importlib.util import find_spec
from itertools import islice
from tempfile import TemporaryFile
from typing import Any

from gossamer.crdt.table_files.decoding import SAVE_AS_UTF_8
from gossamer.crdt.table_files.grid import Grid, GridRow
from gossamer.crdt.table_files.problems import BadFile, Problem, quoted
from gossamer.crdt.table_files.source import Source
from gossamer.crdt.table_files.workbook_cells import UNCOMPUTED, ErrorCell, text_of

ZIP_MARK = b"PK\x03\x04"  # .xlsx, but also .ods and other archives
OLD_WORKBOOK_MARK = b"\xd0\xcf\x11\xe0"  # .xls, and any workbook with a password
SHEET_ROWS_MAX = 1 << 20  # as in Excel
SHEETS_SHOWN = 20
RATIO_MAX = 100  # unpacked size divided by file size; ordinary workbooks have about 10
SMALL_BYTES = 32 << 20  # unpacked; below this, any ratio is accepted
LOADED_BYTES_MAX = 256 << 20  # unpacked, of the parts that openpyxl keeps in memory
SAVE_AS_XLSX = f"save it as .xlsx without a password, or {SAVE_AS_UTF_8}"

_ASKS_FOR_RESULTS = re.compile(rb'fullCalcOnLoad="(1|true)"')


def is_workbook(source: Source) -> bool:
    return source.head(4) in (ZIP_MARK, OLD_WORKBOOK_MARK)


def read_workbook(source: Source, sheet_name: str | None, cleanup: ExitStack) -> Grid:
    """The rows of the named sheet, or else of the only one. They last until ``cleanup`` ends. Raises ``BadFile``."""
    if source.head(4) == OLD_WORKBOOK_MARK:
        raise BadFile([Problem("this is an .xls workbook, or one with a password", SAVE_AS_XLSX)])
    spool = cleanup.enter_context(TemporaryFile())  # noqa: SIM115
    count = 0
    width = 0
    with warnings.catch_warnings(action="ignore"):  # warnings on styles and extensions that openpyxl would drop
        for cells in _checked_rows(source, sheet_name):
            pickle.dump(cells, spool)
            count += 1
            width = max(width, len(cells))
    copy = Source(spool, source.progress)

    def rows(stage: str) -> Iterator[GridRow]:
        spool.seek(0)
        for number in range(1, count + 1):
            cells = pickle.load(spool)
            yield number, cells + [""] * (width - len(cells))
            copy.report(stage)

    return Grid(rows)


def _checked_rows(source: Source, sheet_name: str | None) -> Iterator[list[str]]:
    try:
        yield from _rows(source, sheet_name)
    except BadFile:
        raise
    except Exception as error:  # noqa: BLE001 - openpyxl passes on whatever a damaged file causes
        reason = quoted(str(error.__cause__ or error))
        raise BadFile([Problem(f"the file is damaged, or not an .xlsx workbook ({reason})", SAVE_AS_XLSX)]) from None


def _rows(source: Source, sheet_name: str | None) -> Iterator[list[str]]:
    with zipfile.ZipFile(source.file) as archive:
        _check_sizes(archive, source.size)
        # Programs that cannot compute formulas store 0 as their results, and ask for this.
        has_false_zeros = _ASKS_FOR_RESULTS.search(archive.read("xl/workbook.xml")) is not None
    with closing(_load(source, has_results=True)) as workbook:
        sheet = _choose_sheet(workbook, sheet_name)
        with closing(_Formulas(source, sheet.title)) as formulas:
            for number, row in enumerate(_all_rows(sheet), 1):
                cells = [*map(text_of, row)]
                for index, cell in enumerate(row):
                    is_doubtful = cell.value is None or (has_false_zeros and cell.value == 0)
                    is_stored = hasattr(cell, "row")  # the gaps of a row are filled with one empty object
                    if is_doubtful and is_stored and cell.data_type == "n" and formulas.has(number, index):
                        cells[index] = ErrorCell(UNCOMPUTED)
                while cells and not cells[-1]:
                    cells.pop()
                yield cells
                source.report("unpacking")


def _check_sizes(archive: zipfile.ZipFile, file_bytes: int) -> None:
    """Refuse a zip bomb. ``zipfile`` returns no more than the sizes that are stated here."""
    parts = archive.infolist()
    unpacked = sum(part.file_size for part in parts)
    loaded = sum(part.file_size for part in parts if not part.filename.startswith(("xl/worksheets/", "xl/media/")))
    if unpacked > max(SMALL_BYTES, RATIO_MAX * file_bytes) or loaded > LOADED_BYTES_MAX:
        raise BadFile([Problem(f"the workbook is too large: unpacked, it has {unpacked >> 20:,} MiB", SAVE_AS_UTF_8)])


def _load(source: Source, *, has_results: bool) -> Any:
    # openpyxl uses defusedxml if it finds it, and without it expands the entities of XML.
    if not (find_spec("openpyxl") and find_spec("defusedxml")):
        remedy = f"install it: pip install '.[xlsx]' in the gossamer checkout, or {SAVE_AS_UTF_8}"
        raise BadFile([Problem("reading a workbook requires the xlsx extra", remedy)])
    import openpyxl

    return openpyxl.load_workbook(source.file, read_only=True, data_only=has_results, keep_links=False)


def _choose_sheet(workbook: Any, name: str | None) -> Any:
    sheets = workbook.worksheets
    if name is None:
        sheets = [sheet for sheet in sheets if sheet.sheet_state == "visible" and _has_content(sheet)]
        if not sheets:
            raise BadFile([Problem("the workbook is empty", "check that this is the right file")])
        if len(sheets) == 1:
            return sheets[0]
    for sheet in sheets:
        if sheet.title == name:
            return sheet
    text = "the workbook has several sheets" if name is None else f"the workbook has no sheet {quoted(name)}"
    titles = ", ".join(quoted(sheet.title) for sheet in sheets[:SHEETS_SHOWN])
    raise BadFile([Problem(text, f"give --sheet one of: {titles}")])


def _has_content(sheet: Any) -> bool:
    return any(cell.value is not None for row in _all_rows(sheet) for cell in row)


def _all_rows(sheet: Any) -> Iterator[tuple[Any, ...]]:
    sheet.reset_dimensions()  # some programs state too few rows, and openpyxl would stop there
    for number, row in enumerate(sheet.iter_rows(), 1):
        if number > SHEET_ROWS_MAX:
            raise BadFile([Problem(f"a sheet has more than {SHEET_ROWS_MAX:,} rows", SAVE_AS_UTF_8)])
        yield row


class _Formulas:
    """Finds the cells that have a formula. openpyxl gives either formulas or results, so this reads the sheet again."""

    def __init__(self, source: Source, title: str) -> None:
        self._source = source
        self._title = title
        self._workbook: Any = None  # loaded on first use, which most files never need
        self._rows: Iterator[tuple[Any, ...]] = iter(())
        self._row: tuple[Any, ...] = ()
        self._number = 0  # the number of that row

    def has(self, number: int, index: int) -> bool:
        """Whether this cell has a formula. Calls must come in ascending order of rows."""
        if self._workbook is None:
            self._workbook = _load(self._source, has_results=False)
            self._rows = _all_rows(self._workbook[self._title])
        if number > self._number:
            self._row = next(islice(self._rows, number - self._number - 1, None))
            self._number = number
        return bool(self._row[index].data_type == "f")

    def close(self) -> None:
        if self._workbook is not None:
            self._workbook.close()
