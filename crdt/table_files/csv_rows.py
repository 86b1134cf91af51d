"""Finds the separator and the rows of a CSV file.

The separator is the one that gives the best header. ``csv.Sniffer`` guesses it from frequencies, and takes decimal
commas for separators.
"""

import csv
import io
import re
from collections.abc import Iterable, Iterator
from itertools import count, islice

from gossamer.crdt.table_files.decoding import HEAD_CHARS, FileText
from gossamer.crdt.table_files.grid import Grid, GridRow, find_header, sheet_of
from gossamer.crdt.table_files.problems import OversizedRow, Problem
from gossamer.crdt.table_files.sheet import ExpectedNames, Sheet
from gossamer.crdt.table_files.source import ROW_CHARS_MAX

# The first one is in no file, so it wins where the header has a single name. Then "4,20" stays one cell.
SEPARATORS = ("\udfff", ",", ";", "\t", "|")

# A cell takes some 60 bytes, so the limit on characters alone would let a row of short cells take 150 MB.
ROW_CELLS_MAX = 100_000

_IN_QUOTES = r'(?:[^"]++|"")*+'  # the text of a cell, up to its closing quote
_SEPARATOR_LINE = re.compile(r'"?sep=([^"\r\n])"?[,;\t ]*(?:\r\n|\r|\n)', re.IGNORECASE)


def read_csv(text: FileText, expected: ExpectedNames, notices: list[str]) -> Sheet:
    """Find the header of ``text``. Raises ``BadFile``."""
    csv.field_size_limit(2 * ROW_CHARS_MAX)  # ``_Lines`` refuses first, and names the limit
    declared = _SEPARATOR_LINE.match(text.head)  # a spreadsheet does not count this line as a row
    head = text.head[declared.end() :] if declared else text.head
    lines = _Lines(text)
    if len(text.head) >= HEAD_CHARS:
        # The last line is incomplete. If it is the only one, it may be oversized, which its header would hide.
        whole = head[: max(head.rfind("\n"), head.rfind("\r")) + 1]
        if not whole.strip():
            next(filter(str.strip, islice(lines.read(""), bool(declared), None)), None)
        head = whole if whole.strip() else head
    separators = (declared[1],) if declared else SEPARATORS
    header = find_header({separator: _rows(_split(head), separator) for separator in separators}, expected)
    is_padded = len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:] if cell)

    def rows(stage: str) -> Iterator[GridRow]:
        read = lines.read(stage, _CellCounter(header.separator, is_padded))
        lines.has_row_ended = True
        if declared:
            next(read, None)
            lines.has_row_ended = True
        for row in _rows(read, header.separator, is_padded=is_padded):
            lines.has_row_ended = True
            yield row

    grid = Grid(rows, header.separator, lambda: lines.has_line_end, f'\n"1"{header.separator}' in head)
    return sheet_of(grid, header.number, expected, notices)


class _CellCounter:
    """Counts the cells of a line before ``csv.reader`` builds them."""

    def __init__(self, separator: str, is_padded: bool) -> None:
        separator = re.escape(separator)
        padding = " *+" if is_padded else ""
        cell = f'{padding}(?:"{_IN_QUOTES})?[^{separator}]*+'
        self._first = re.compile(cell)
        self._continued = re.compile(f"{_IN_QUOTES}[^{separator}]*+")
        self._further = re.compile(separator + cell)

    def add(self, cells: int, line: str, *, begins_row: bool) -> int:
        """Return ``cells`` plus those that ``line`` adds to its first. Raises ``_LongRow`` if that is too many."""
        cell = (self._first if begins_row else self._continued).match(line)
        while cell is not None and (cell := self._further.match(line, cell.end())):
            cells += 1
            if cells >= ROW_CELLS_MAX:
                raise _LongRow(f"{ROW_CELLS_MAX:,} cells")
        return cells


class _Lines:
    """The lines of a text, with their ends. Raises ``BadFile`` for an oversized line or row."""

    def __init__(self, text: FileText) -> None:
        self._text = text
        self.has_line_end = True  # whether the last line has one; known after a pass
        self.has_row_ended = False  # set by the reader, since a cell in quotes may span lines

    def read(self, stage: str, counter: _CellCounter | None = None) -> Iterator[str]:
        """With ``counter``, the caller sets ``has_row_ended`` before each row, and may get a cell's lines as one."""
        last: list[str] = []  # the parts of a line that may continue in the next block, even after a carriage return
        last_chars = 0
        row_chars = 0  # of the lines that the unfinished row has so far
        row_cells = 0  # counted only once the row is long enough to have too many
        number = 1
        for block in filter(None, self._text.blocks(stage)):
            if "\n" in block or "\r" in block or (last and last[-1].endswith("\r")):
                # The parts may be megabytes, so they are joined once, and stay out of the wide buffer of ``_split``.
                text = "".join([*last[-1:], block])
                end = max(text.rfind("\n"), text.rfind("\r", 0, -1)) + 1
                lines = _split(text[:end]).readlines()
                number += len(lines)
                is_in_quotes = counter is not None and not self.has_row_ended and len(last) <= 1
                if is_in_quotes and lines and '"' not in text.replace('""', ""):
                    lines = [text[:end]]  # the cell does not end here, and may have millions of lines
                if lines:
                    lines[0] = "".join([*last[:-1], lines[0]])
                    last.clear()
                else:
                    del last[-1:]
                for line in lines:
                    if self.has_row_ended:
                        row_chars = 0
                        row_cells = 0
                    row_chars += len(line)
                    if row_chars > ROW_CHARS_MAX:
                        raise _LongRow(f"{ROW_CHARS_MAX:,} characters")
                    if row_chars >= ROW_CELLS_MAX and counter is not None:
                        row_cells = counter.add(row_cells, line, begins_row=self.has_row_ended)
                    self.has_row_ended = False
                    yield line
                row_chars = 0 if self.has_row_ended else row_chars
                last.append(text[end:])
                last_chars = sum(map(len, last))
            else:
                last.append(block)
                last_chars += len(block)
            if last_chars > ROW_CHARS_MAX:
                problem = Problem(f"the line exceeds {ROW_CHARS_MAX:,} characters", "check that this is CSV", number)
                raise OversizedRow([problem], unit="line")
            if row_chars + last_chars > ROW_CHARS_MAX:
                raise _LongRow(f"{ROW_CHARS_MAX:,} characters")
        line = "".join(last)
        self.has_line_end = not line or line.endswith("\r")
        if line and counter is not None:
            counter.add(0 if self.has_row_ended else row_cells, line, begins_row=self.has_row_ended)
        if line:
            yield line


class _LongRow(Exception):
    """A row exceeds the limit that the message states. Only the reader knows the number of that row."""


def _split(text: str) -> io.StringIO:
    """Unlike ``str.splitlines``, this splits only at carriage returns and line feeds."""
    return io.StringIO(text, newline="")


def _rows(lines: Iterable[str], separator: str, *, is_padded: bool = False) -> Iterator[GridRow]:
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=is_padded, strict=True)
    for number in count(1):
        try:
            cells = next(reader)
        except StopIteration:
            return
        except _LongRow as limit:
            remedy = "shorten it, or check that each cell that begins with a quote ends with one"
            raise OversizedRow([Problem(f"the row exceeds {limit}", remedy, number)]) from None
        except csv.Error:
            yield number, None
        else:
            yield number, cells
