"""Reads numbers with a decimal point or a decimal comma, and with separators between thousands.

"1,234" is ambiguous. Another cell has to settle the format, as "4,20" and "1,234,567" do. Cells in the same column take
precedence. Otherwise the other columns of numbers count, if they agree.
"""

import math
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from decimal import Decimal

from gossamer.crdt.core.value import INT_MAX, INT_MIN, Value
from gossamer.crdt.table_files.columns import Kind
from gossamer.crdt.table_files.problems import BadCell, quoted

SAFE_DIGITS = 18  # always fit into 64 bits

_FROM_DIGITS: dict[Kind, Callable[[str], Value]] = {"int": int, "number": int, "float": float, "decimal": str}
_MARK_NAMES = {".": "point", ",": "comma"}
_TYPOGRAPHY = str.maketrans("\u2212\u00a0\u202f\u2009\u2019", "-   '")
_INFINITY = re.compile(r"[-+]?inf(inity)?", re.IGNORECASE)
_CURRENCY = r"(?:[A-Z]{0,2}[$¢£¤¥\u20a0-\u20c0]|CHF|EUR|USD|GBP|zł|Kč|Ft|kr\.?)"
_WITH_CURRENCY = re.compile(
    rf"(?P<sign>[-+\u2212]?)(?P<before>{_CURRENCY})\s?(?P<rest>.+)|(?P<number>.+?)\s?(?P<after>{_CURRENCY})"
)
_EXPONENT = re.compile("[eE]")


def _pattern(mark: str, other: str) -> re.Pattern[str]:
    # Groups of two digits are those of India.
    grouped = rf"[1-9]\d{{0,2}}(?P<group>[{other} '])(?:(?:\d{{3}}(?P=group))*|(?:\d\d(?P=group))+)\d{{3}}"
    return re.compile(rf"[-+]?(?:(?:\d+|{grouped})(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][-+]?\d{{1,9}})?", re.ASCII)


_PATTERNS = {".": _pattern(".", ","), ",": _pattern(",", ".")}  # by the decimal mark


class NumberReader:
    """Reads the numbers of one column, after ``survey`` has seen its cells."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self.mark = ""  # the decimal mark, if the file proves it
        self.prefers_point = False  # without a proof, "1.234" is a fraction
        self.assumed = ""  # the first cell that was read by that preference
        self._proof = ""  # the cell that proved the mark, for error messages
        self._currency = ""  # the first one in the column

    def survey(self, cells: Iterable[tuple[int, str]], unit: str) -> bool:
        """Search further cells, each with its row, for a proof of the decimal mark. Returns whether there is one."""
        for row, cell in cells:
            number, _ = _without_currency(cell.strip())
            readings = _readings(number)
            if len(readings) == 1:
                (self.mark,) = readings
                self._proof = f"{quoted(cell)} in {unit} {row}"
                return True
        return False

    def read_digits(self, cells: Sequence[str]) -> list[Value] | None:
        """Read all cells at once if they have only digits, which leave nothing to decide."""
        if not (all(map(str.isdigit, cells)) and "".join(cells).isascii() and max(map(len, cells)) <= SAFE_DIGITS):
            return None
        return [*map(_FROM_DIGITS[self._kind], cells)]

    def read(self, cell: str) -> Value:
        """Parse one cell as a number. Raises ``BadCell``."""
        if self._kind != "int" and _INFINITY.fullmatch(cell):
            return cell if self._kind == "decimal" else float(cell)
        return self.convert(self._reading(cell), cell)

    def convert(self, number: str, cell: str) -> Value:
        """The value of ``number``, which is ``cell`` in Python's notation. Raises ``BadCell``."""
        if self._kind == "decimal":
            return number
        if self._kind == "int" or (self._kind == "number" and number.lstrip("+-").isdigit()):
            return _integer(number, cell)
        if math.isinf(float(number)):
            raise BadCell(f"{quoted(cell)} is too large for a float", "correct it")
        return float(number)

    def _reading(self, cell: str) -> str:
        number, currency = _without_currency(cell)
        self._currency = self._currency or currency
        if currency not in ("", self._currency):
            text = f"{quoted(cell)} has a different currency from {quoted(self._currency)} above it"
            raise BadCell(text, "put the currencies into a column of their own")
        readings = _readings(number)
        if not readings:
            raise BadCell(f"{quoted(cell)} is not a number", "write or format it like -1234.5, without a unit")
        if self.mark in readings:
            return readings[self.mark]
        if self.mark:
            text = f"{quoted(cell)} does not have the decimal {_MARK_NAMES[self.mark]} of {self._proof}"
            raise BadCell(text, "use one number format for the whole column")
        if readings["."] == readings[","]:
            return readings["."]
        if self.prefers_point and not currency and "." in cell and self._kind != "int":
            self.assumed = self.assumed or cell
            return readings["."]
        whole = min(readings.values(), key=len)
        clear = whole if self._kind == "int" else f"{whole} or {number}0"
        remedy = f"write {clear}, or format the column without separators between thousands"
        raise BadCell(f"{quoted(cell)} can mean {whole}, or a number with three decimals", remedy)


def share_decimal_mark(columns: Collection[NumberReader], *, prefers_point: bool) -> None:
    """Give the columns without a proof the decimal mark of the others. Call it after their surveys."""
    marks = {column.mark for column in columns if column.mark}
    for column in columns:
        column.prefers_point = prefers_point and "," not in marks
        if len(marks) == 1:
            (column.mark,) = marks


def is_number(cell: str) -> bool:
    """Whether ``cell`` is a number with either decimal mark. A code such as 007 is not."""
    number, _ = _without_currency(cell)
    return bool(_readings(number)) and not re.match(r"0\d", cell)


def lost_digits(cell: str) -> BadCell:
    remedy = 'format the column as "Number" without decimals, check its digits, and save it again'
    return BadCell(f"{quoted(cell)} has lost digits, as spreadsheets shorten long numbers", remedy)


def _without_currency(cell: str) -> tuple[str, str]:
    """The number, and the currency that a spreadsheet has shown beside it, if any."""
    found = None if cell[-1:].isdigit() and cell[:1].isdigit() else _WITH_CURRENCY.fullmatch(cell)
    if found is None:
        return cell, ""
    if found["before"]:
        return found["sign"] + found["rest"], found["before"]
    return found["number"], found["after"]


def _readings(cell: str) -> dict[str, str]:
    """Return the number in Python's notation, for each decimal mark with which ``cell`` is valid."""
    if not cell.isascii():
        cell = cell.translate(_TYPOGRAPHY)
    elif cell.isdigit():
        return {".": cell, ",": cell}
    readings = {}
    for mark, pattern in _PATTERNS.items():
        if found := pattern.fullmatch(cell):
            ungrouped = cell.replace(found["group"], "") if found["group"] else cell
            readings[mark] = ungrouped.replace(mark, ".")
    return readings


def _integer(number: str, cell: str) -> int:
    if _EXPONENT.search(number):
        raise lost_digits(cell)
    exact = Decimal(number)
    if not INT_MIN <= exact <= INT_MAX:
        raise BadCell(f"{quoted(cell)} has more than 64 bits", "correct it, or make the field a Decimal or a str")
    if exact != int(exact):
        raise BadCell(f"{quoted(cell)} is not a whole number", "correct it, or make the field a Decimal")
    return int(exact)
