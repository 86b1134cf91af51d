"""Finds the separator, the header and the rows of a CSV file.

The names that the model expects decide what the separator and the header are. ``csv.Sniffer`` guesses both from
frequencies, and takes decimal commas for separators.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from crdt.table_files.formulas import unprotected
from crdt.table_files.problems import BadFile, Problem, Problems, quoted
from crdt.table_files.sheet import Sheet, SheetRow

# The first one is in no file, so it wins where the header has a single name. Then "4,20" stays one cell.
SEPARATORS = ("\udfff", ",", ";", "\t", "|")
TITLE_ROWS_MAX = 50  # guess: more than the heading of a bank statement
TITLE_CHARS_MAX = 1 << 20
CELL_CHARS_MAX = (1 << 31) - 1  # the size of the file is the limit

_SEPARATOR_LINE = re.compile(r'"?sep=([^"\r\n])"?[,;\t ]*(?:\r\n|\r|\n)', re.IGNORECASE)


class _HeaderCandidate(NamedTuple):
    """A row that may be the header."""

    known: int  # how many of its names are expected
    separator: str
    number: int
    cells: list[str]

    def rank(self) -> tuple[int, ...]:
        """Return a key by which the likeliest header is greatest. A title may name a field too, but has fewer cells."""
        filled = sum(bool(cell.strip()) for cell in self.cells)
        return self.known, filled if self.known else 0, -self.number, len(self.cells)


def read_csv(text: str, is_known: Callable[[str], bool], notices: list[str]) -> Sheet:
    """Split ``text`` into a header and rows. ``is_known`` recognises the names of columns. Raises ``BadFile``."""
    csv.field_size_limit(max(csv.field_size_limit(), CELL_CHARS_MAX))
    separators: tuple[str, ...] = SEPARATORS
    if declared := _SEPARATOR_LINE.match(text):
        separators = (declared[1],)
        text = text[declared.end() :]  # a spreadsheet does not count this line as a row
    header = _find_header(text[:TITLE_CHARS_MAX], separators, is_known)
    is_padded = len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:] if cell)
    rows = _rows(text, header.separator, is_padded=is_padded)
    *above, (_, names) = islice(rows, header.number)
    for number, cells in above:
        if sum(bool(cell.strip()) and is_known(cell) for cell in cells or ()) > 1:
            remedy = "keep one header, or import the parts of the file one by one"
            raise BadFile([Problem(f"this row and row {header.number} both look like the header", remedy, number)])
    if titles := [cell for _, cells in above for cell in cells or () if cell.strip()]:
        notices.append(
            f"the header is row {header.number}; the rows above it are left out, such as {quoted(titles[0])}"
        )
    if names is None:
        raise BadFile([_bad_quotes(header.number)])
    named = [index for index, name in enumerate(names) if name.strip()]
    problems = Problems("row")
    sheet = Sheet(
        [unprotected(names[index]) for index in named], [header.number] * len(named), [], problems, header.separator
    )
    body = list(rows)
    _drop_padding(names, [cells for _, cells in body if cells and _is_filled(cells)], notices)
    for number, cells in body:
        if cells is None:
            problems.add(_bad_quotes(number))
            break  # where the next row begins is unknown
        if not _is_filled(cells):
            continue
        if problem := _misfit(number, cells, names, named):
            problems.add(problem)
        else:
            sheet.rows.append(
                SheetRow(number, cells if len(cells) == len(named) else [cells[index] for index in named])
            )
    return sheet


def _drop_padding(names: list[str], filled: list[list[str]], notices: list[str]) -> None:
    """Make a column that only the writing program has added into an empty one without a name."""
    if len(filled) > 1 and all(len(cells) == len(names) + 1 and not cells[-1] for cells in filled):
        names.append("")  # each row ends with a separator
    if not names[0].strip() and filled and all(cells[0] == str(at) for at, cells in enumerate(filled)):
        notices.append("the first column has no name and only numbers the rows, as pandas does; it is left out")
        for cells in filled:
            cells[0] = ""


def _rows(text: str, separator: str, *, is_padded: bool = False) -> Iterator[tuple[int, list[str] | None]]:
    """The number and the cells of each row. None: its quotes do not match."""
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=is_padded, strict=True)
    number = 0
    while True:
        number += 1
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error:
            yield number, None
        else:
            yield number, cells


def _find_header(text: str, separators: tuple[str, ...], is_known: Callable[[str], bool]) -> _HeaderCandidate:
    """The first of the rows with the most known names."""
    candidates = []
    for separator in separators:
        filled = ((number, cells) for number, cells in _rows(text, separator) if cells and _is_filled(cells))
        for number, cells in islice(filled, TITLE_ROWS_MAX + 1):
            known = {cell for cell in cells if cell.strip() and is_known(unprotected(cell))}
            candidates.append(_HeaderCandidate(len(known), separator, number, cells))
    if not candidates:
        raise BadFile([Problem("the file has no header", "put the names of the fields into its first row")])
    header = max(candidates, key=_HeaderCandidate.rank)
    if not header.known:
        text = f"neither {quoted(header.cells[0])} nor a row below it names a field of the model"
        raise BadFile([Problem(text, "put the names of the fields above the rows, or check --model", header.number)])
    return header


def _is_filled(cells: list[str]) -> bool:
    return any(map(str.strip, cells))


def _misfit(number: int, cells: list[str], names: list[str], named: list[int]) -> Problem | None:
    """Return the problem of a row that does not match the header, if any."""
    # Even an empty cell too many counts: a separator in a value may have moved the others to the right.
    if len(cells) > len(names):
        remedy = "put quotes around a value that contains the separator, or add the column to the header"
        return Problem(f"it has {len(cells)} cells, but the header has {len(names)}", remedy, number)
    if len(cells) <= named[-1]:
        remedy = "add the missing cells, which may be empty"
        return Problem(f"it has only {len(cells)} of the header's {named[-1] + 1} cells", remedy, number)
    if cells == names:
        return Problem("it repeats the header", "remove it", number)
    if len(cells) > len(named):
        for index, cell in enumerate(cells):
            if cell.strip() and not names[index].strip():
                text = f"{quoted(cell)} is in column {_letters(index)}, which has no name"
                return Problem(text, "name the column, or remove it", number)
    return None


def _bad_quotes(number: int) -> Problem:
    remedy = 'end the cell with a quote, and write a quote inside it as ""'
    return Problem("a cell begins with a quote, but does not end with one", remedy, number)


def _letters(index: int) -> str:
    """The name of a column in a spreadsheet."""
    higher, last = divmod(index, 26)
    return (_letters(higher - 1) if higher else "") + chr(ord("A") + last)
