"""Finds the header and the records in rows of text cells, as a CSV file or a workbook has them.

The names that the model expects decide which row is the header.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import dropwhile, islice, pairwise
from typing import NamedTuple, TypeAlias

from gossamer.crdt.table_files.formulas import unprotected
from gossamer.crdt.table_files.merged_cells import Merge
from gossamer.crdt.table_files.problems import BadFile, Problem, quoted, quoted_row
from gossamer.crdt.table_files.sheet import IGNORE_REMEDY, ExpectedNames, Sheet, SheetRow

GridRow: TypeAlias = tuple[int, list[str] | None]  # its number and its cells; None if its quotes do not match

TITLE_ROWS_MAX = 50  # guess: more than the heading of a bank statement

_NUMBER_WITH_COMMA = re.compile(r"[^\w,]*\d+(\.\d{3})*,\d+(\.\d+)?[^\w,]*")  # with any sign or currency symbol


@dataclass(frozen=True, slots=True)
class Grid:
    """Rows of text cells. ``rows(stage)`` begins a pass through all of them. It may skip empty ones."""

    rows: Callable[[str], Iterator[GridRow]]
    # Only for CSV:
    separator: str = ""
    has_line_end: Callable[[], bool] = lambda: True  # whether the last row has one; known after a pass
    has_quoted_one: bool = False  # a row begins with "1" in quotes, as the first one does if R has numbered them
    # Only for a workbook:
    columns: Sequence[int] = ()  # for each cell of a row, its column in the sheet, from 1
    merges: Sequence[Merge] = ()


class HeaderCandidate(NamedTuple):
    """A row that may be the header."""

    known: int  # how many of its names are expected
    separator: str
    number: int
    cells: list[str]

    def rank(self) -> tuple[int, ...]:
        """Return a key by which the likeliest header is greatest. A title may name a field too, but has fewer cells."""
        filled = sum(bool(cell.strip()) for cell in self.cells)
        return self.known, filled if self.known else 0, -self.number, len(self.cells)


def find_header(rows_by_separator: dict[str, Iterable[GridRow]], expected: ExpectedNames) -> HeaderCandidate:
    """The first of the rows with the most known names. Raises ``BadFile``."""
    candidates = []
    for separator, rows in rows_by_separator.items():
        filled = ((number, cells) for number, cells in rows if cells and _is_filled(cells))
        for number, cells in islice(filled, TITLE_ROWS_MAX + 1):
            known = {cell for cell in cells if cell.strip() and expected.is_known(unprotected(cell))}
            candidates.append(HeaderCandidate(len(known), separator, number, cells))
    if not candidates:
        raise BadFile([Problem("the file has no header", "put the names of the fields into its first row")])
    header = max(candidates, key=HeaderCandidate.rank)
    if not header.known:
        text = f"neither {quoted(header.cells[0])} nor a row below it names a field of the model"
        raise BadFile([Problem(text, "put the names of the fields above the rows, or check --model", header.number)])
    return header


def sheet_of(grid: Grid, header_number: int, expected: ExpectedNames, notices: list[str]) -> Sheet:
    """The rows below the header. Raises ``BadFile``. A pass through them may add to ``notices`` too."""
    body = _Body(grid, header_number, expected, notices)
    return Sheet(body.names, [header_number] * len(body.names), body.rows, separator=grid.separator)


class _Body:
    """The rows below a header. Columns without a name are dropped, unless other columns are ignored anyway."""

    def __init__(self, grid: Grid, header_number: int, expected: ExpectedNames, notices: list[str]) -> None:
        self._grid = grid
        self._header_number = header_number
        self._notices = notices
        self._header = self._read_header(expected)
        self._add_unnamed_column()
        has_row_names = not self._header[0].strip()
        has_ids_first = has_row_names and expected.id_name == ""
        self._is_numbered = has_row_names and not has_ids_first and self._numbers_rows()
        if self._is_numbered:
            notices.append("the first column has no name and only numbers the rows, as pandas and R do; it is left out")
        self._named = [at for at, name in enumerate(self._header) if name.strip() or (at == 0 and has_ids_first)]
        self._last_named = self._named[-1]
        first = 1 if self._is_numbered else 0
        self._unnamed = sorted({*range(first, len(self._header))} - {*self._named})
        self._used: list[int] | None = None  # the columns that are read, if others are ignored
        if expected.ignores_others:
            self._used = [at for at in self._named if expected.is_known(unprotected(self._header[at]))]
            self._named = [*range(len(self._header))]  # any column may have the label of a row of totals
        self.names = [unprotected(self._header[index]) for index in self._named]
        needed = [index + 1 for index in self._named if not expected.is_optional(unprotected(self._header[index]))]
        # A single cell below several columns is as likely a note or a subtitle.
        self._cells_min = max([*needed, 2 if len(self._named) > 2 else 1])
        self._header_end = self._merged_header_end(expected)

    def _merged_header_end(self, expected: ExpectedNames) -> int:
        """The last row into which a name of the header is merged."""
        known = {
            column for column, name in zip(self._grid.columns, self._header, strict=False) if expected.is_known(name)
        }
        bottoms = [
            merge.bottom for merge in self._grid.merges if merge.top <= self._header_number and merge.left in known
        ]
        return max([self._header_number, *bottoms])

    def _read_header(self, expected: ExpectedNames) -> list[str]:
        title = ""
        for number, cells in self._grid.rows(""):
            if number == self._header_number:
                break
            filled = [cell for cell in cells or () if cell.strip()]
            if sum(map(expected.is_known, self._unmerged_with_header(number, cells or []))) > 1:
                text = f"this row and row {self._header_number} both look like the header"
                raise BadFile([Problem(text, "keep one header, or import the parts of the file one by one", number)])
            title = title or next(iter(filled), "")
        if cells is None:
            raise BadFile([_bad_quotes(number)])
        if title:
            self._notices.append(f"the header is row {number}; the rows above it are left out, such as {quoted(title)}")
        return cells

    def _unmerged_with_header(self, number: int, cells: list[str]) -> list[str]:
        """The filled cells of a row above the header, without those that reach down into it."""
        tall = {merge.left for merge in self._grid.merges if merge.top <= number < self._header_number <= merge.bottom}
        return [cell for at, cell in enumerate(cells) if cell.strip() and self._column(at) not in tall]

    def _column(self, index: int) -> int:
        return self._grid.columns[index] if self._grid.columns else index + 1

    def _letters(self, index: int) -> str:
        return _letters(self._column(index) - 1)

    def _filled(self, stage: str) -> Iterator[GridRow]:
        for number, cells in dropwhile(lambda row: row[0] <= self._header_number, self._grid.rows(stage)):
            if cells is None:
                yield number, None
                return  # where the next row begins is unknown
            if _is_filled(cells):
                yield number, cells

    def _count_if_all(self, holds: Callable[[int, list[str]], bool]) -> int:
        """The number of rows if all meet a condition on their index and their cells, and else 0."""
        count = 0
        for _, cells in self._filled(""):
            if cells is not None and not holds(count, cells):
                return 0
            count += 1
        return count

    def _add_unnamed_column(self) -> None:
        """Add a column that the writing program has put into each row, but not into the header."""
        width = len(self._header) + 1
        ending_empty = self._count_if_all(lambda _, cells: len(cells) == width and not cells[-1])
        if ending_empty > 1:
            self._header.append("")  # each row ends with a separator
        elif self._grid.has_quoted_one and self._count_if_all(
            lambda index, cells: len(cells) == width and cells[0] == str(index + 1)
        ):
            self._header.insert(0, "")  # R's write.table
        elif ending_empty and self._count_if_all(lambda _, cells: self._split_number(cells) is None):
            # No second row confirms the pattern, so a separator in a text may have moved the cells instead.
            self._header.append("")
            self._notices.append("the row has an empty cell too many; check that no value contains the separator")

    def _numbers_rows(self) -> bool:
        """Whether the first column counts from 0, as in pandas, or from 1, as in R."""
        from_zero = self._count_if_all(lambda index, cells: cells[0] == str(index))
        return bool(from_zero or self._count_if_all(lambda index, cells: cells[0] == str(index + 1)))

    def rows(self, stage: str) -> Iterator[SheetRow | Problem]:
        named = self._named
        width = named[-1] + 1
        short_rows = 0
        first_short = 0
        unnamed_rows = 0
        first_unnamed = ""
        number = 0
        for number, cells in self._filled(stage):
            if cells is not None and (unnamed := self._filled_unnamed(cells)):
                unnamed_rows += 1
                at = unnamed[0]
                first_unnamed = first_unnamed or f"{quoted(cells[at])} in row {number}, column {self._letters(at)}"
            if cells is None:
                yield _bad_quotes(number)
            elif self._is_numbered and not _is_filled(cells[1:]):
                continue
            elif problem := self._misfit(number, cells):
                yield problem
            elif self._used is not None and not _is_filled([cells[at] for at in self._used if at < len(cells)]):
                continue  # such as a note beside the table
            else:
                lacking = 0
                if len(cells) < width:
                    lacking = sum(index >= len(cells) for index in named)
                    short_rows += 1
                    first_short = first_short or number
                    cells += [""] * (width - len(cells))
                kept = cells if len(cells) == len(named) else [cells[index] for index in named]
                yield SheetRow(number, kept, len("".join(kept)), lacking)
        if unnamed_rows:
            self._notices.append(
                f"rows with a cell that is left out, since its column has no name: {unnamed_rows:,}, "
                f"such as {first_unnamed}"
            )
        if short_rows and first_short == number and not self._grid.has_line_end():
            remedy = "check that the file is complete, and add the missing cells or a line end"
            yield Problem("the file ends before the last cell of this row", remedy, number)
        elif short_rows:
            self._notices.append(
                "rows that lack their last cells, which in a new record count as empty: "
                f"{short_rows:,}, such as row {first_short}"
            )

    def _misfit(self, number: int, cells: list[str]) -> Problem | None:
        """Return the problem of a row that does not match the header, if any."""
        # Even an empty cell too many counts: a separator in a value may have moved the others to the right.
        if len(cells) > len(self._header):
            remedy = "put quotes around a value that contains the separator, or add the column to the header"
            return Problem(f"the row has {len(cells)} cells, but the header has {len(self._header)}", remedy, number)
        if len(cells) < self._cells_min:
            remedy = f"remove {quoted_row(cells)} if it is not a record, or add the missing cells, which may be empty"
            return Problem(f"the row has only {len(cells)} of the header's {self._named[-1] + 1} cells", remedy, number)
        if cells == self._header:
            return Problem("the row repeats the header", "remove it", number)
        if number <= self._header_end:
            return Problem("the row is merged with the header", "put the names of the fields into one row", number)
        for index in self._filled_unnamed(cells):
            if index > self._last_named and (split := self._split_number(cells[index - 1 : index + 1])):
                remedy = f"put quotes around {quoted(split)} if it is one number, or else name the column"
                return _unnamed(number, self._letters(index), cells[index], remedy)
            if self._used is None:
                as_ids = '; if it has the ids, give --id ""' if index == 0 else ""
                remedy = f"name the column, or remove it{as_ids}; {IGNORE_REMEDY}"
                return _unnamed(number, self._letters(index), cells[index], remedy)
        return None

    def _filled_unnamed(self, cells: list[str]) -> list[int]:
        """The indexes of the cells that have content, but no name in the header."""
        return [at for at in self._unnamed if at < len(cells) and cells[at].strip()]

    def _split_number(self, cells: list[str]) -> str | None:
        """Return two neighbouring cells that may be one number without its quotes, such as 1,200.00."""
        if self._grid.separator != ",":
            return None
        return next(filter(_NUMBER_WITH_COMMA.fullmatch, map(",".join, pairwise(cells))), None)


def _is_filled(cells: list[str]) -> bool:
    return any(map(str.strip, cells))


def _unnamed(number: int, letters: str, cell: str, remedy: str) -> Problem:
    return Problem(f"{quoted(cell)} is in column {letters}, which has no name", remedy, number)


def _bad_quotes(number: int) -> Problem:
    remedy = 'end the cell with a quote, and write a quote inside it as ""'
    return Problem("a cell begins with a quote, but does not end with one", remedy, number)


def _letters(index: int) -> str:
    """The name of a column in a spreadsheet."""
    higher, last = divmod(index, 26)
    return (_letters(higher - 1) if higher else "") + chr(ord("A") + last)
