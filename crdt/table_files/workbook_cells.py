"""Converts Excel cells to the text that CSV would have. Numbers, dates and errors get classes of their own."""

import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

from gossamer.crdt.table_files.number_formats import padded
from gossamer.crdt.table_files.problems import BadCell, quoted

DIGITS_KEPT = 15  # by a spreadsheet, in a number
UNCOMPUTED = "=…"
COVERED = ""  # by a merged cell that begins further left

_ESCAPED_CONTROL = re.compile(r"_x(00[01][0-9A-F])_")  # such as a carriage return; openpyxl leaves these as they are


class NumberCell(str):
    """A number in Python's notation. Unlike in a text, its point is certainly a decimal point."""

    __slots__ = ()

    def as_shown(self) -> str:
        """Without the error of binary fractions, so that 0.1 + 0.2 is 0.3. Raises ``BadCell``."""
        number = float(self)
        if not abs(number) < 10**DIGITS_KEPT:
            text = f"{quoted(self)} may have lost digits, as a spreadsheet keeps only {DIGITS_KEPT}"
            raise BadCell(text, 'format the column as "Text", and enter its numbers again')
        whole, point, fraction = f"{Decimal(f'{number:.{DIGITS_KEPT}g}'):f}".partition(".")
        width = self.index(".") if self.lstrip("-").startswith("0") else 0  # the leading zeros of its format
        return whole.zfill(width) + point + fraction


class DateCell(str):
    """A date or a time in the form of ISO 8601, whatever format the texts of its column have."""

    __slots__ = ()


class ErrorCell(str):
    """An error such as #DIV/0!, ``UNCOMPUTED`` for a formula whose result the file lacks, or ``COVERED``."""

    __slots__ = ()

    def problem(self) -> BadCell:
        if self == UNCOMPUTED:
            remedy = "open the file in a spreadsheet, recalculate it, and save it"
            return BadCell("the file lacks the result of this formula", remedy)
        if self == COVERED:
            return BadCell("the cell is merged with the one to its left", "unmerge them, and give each its value")
        return BadCell(f"the cell has the error {quoted(self)}", "correct it in the spreadsheet")


def text_of(cell: Any) -> str:
    """The text for a cell of openpyxl."""
    match cell.value:
        case None:
            return ""
        case str(text) if cell.data_type == "e":
            return ErrorCell(text)
        case str(text):
            return _ESCAPED_CONTROL.sub(lambda found: chr(int(found[1], 16)), text)
        case bool(truth):
            return "TRUE" if truth else "FALSE"
        case datetime() as moment:
            return DateCell(moment.date().isoformat() if moment.time() == time() else moment.isoformat())
        case date() | time() as moment:
            return DateCell(moment.isoformat())
        case timedelta() as duration:
            return _hours(duration)
        case number if abs(number) < 10**DIGITS_KEPT and number == int(number):
            return padded(int(number), cell.number_format)
        case number:
            return NumberCell(padded(number, cell.number_format))


def _hours(duration: timedelta) -> str:
    hours, rest = divmod(abs(duration), timedelta(hours=1))
    minutes = (datetime.min + rest).time().isoformat().removeprefix("00")
    return f"{'-' * (duration < timedelta())}{hours}{minutes}"
