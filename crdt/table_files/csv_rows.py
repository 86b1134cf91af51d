"""Finds the separator and the rows of a CSV file.

The separator is the one that gives the best header. ``csv.Sniffer`` guesses it from frequencies, and takes decimal
commas for separators.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Iterator
from itertools import count, islice

from gossamer.crdt.table_files.decoding import FileText
from gossamer.crdt.table_files.grid import Grid, GridRow, find_header, sheet_of
from gossamer.crdt.table_files.problems import BadFile, Problem
from gossamer.crdt.table_files.sheet import ExpectedNames, Sheet
from gossamer.crdt.table_files.source import ROW_CHARS_MAX

# The first one is in no file, so it wins where the header has a single name. Then "4,20" stays one cell.
SEPARATORS = ("\udfff", ",", ";", "\t", "|")

_SEPARATOR_LINE = re.compile(r'"?sep=([^"\r\n])"?[,;\t ]*(?:\r\n|\r|\n)', re.IGNORECASE)


def read_csv(text: FileText, expected: ExpectedNames, notices: list[str]) -> Sheet:
    """Find the header of ``text``. Raises ``BadFile``."""
    csv.field_size_limit(ROW_CHARS_MAX)
    declared = _SEPARATOR_LINE.match(text.head)  # a spreadsheet does not count this line as a row
    head = text.head[declared.end() :] if declared else text.head
    separators = (declared[1],) if declared else SEPARATORS
    header = find_header({separator: _rows(_split(head), separator) for separator in separators}, expected)
    is_padded = len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:] if cell)
    lines = _Lines(text)

    def rows(stage: str) -> Iterator[GridRow]:
        return _rows(islice(lines.read(stage), bool(declared), None), header.separator, is_padded=is_padded)

    grid = Grid(rows, header.separator, lambda: lines.has_line_end, f'\n"1"{header.separator}' in head)
    return sheet_of(grid, header.number, expected, notices)


class _Lines:
    """The lines of a text, with their ends."""

    def __init__(self, text: FileText) -> None:
        self._text = text
        self.has_line_end = True  # whether the last line has one; known after a pass

    def read(self, stage: str) -> Iterator[str]:
        last = ""  # it may continue in the next block, even after a carriage return
        number = 1
        for block in filter(None, self._text.blocks(stage)):
            *lines, last = _split(last + block)
            yield from lines
            number += len(lines)
            if len(last) > ROW_CHARS_MAX:
                problem = Problem(f"the line exceeds {ROW_CHARS_MAX:,} characters", "check that this is CSV", number)
                raise BadFile([problem], unit="line")
        self.has_line_end = last.endswith(("\r", "\n"))
        yield last


def _split(text: str) -> Iterator[str]:
    """Unlike ``str.splitlines``, this splits only at carriage returns and line feeds."""
    return io.StringIO(text, newline="")


def _rows(lines: Iterable[str], separator: str, *, is_padded: bool = False) -> Iterator[GridRow]:
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=is_padded, strict=True)
    for number in count(1):
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error:
            yield number, None
        else:
            yield number, cells
