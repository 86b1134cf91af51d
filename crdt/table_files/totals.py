"""Detects the rows of totals in an imported file. Imported as records, they would double each sum."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal

from gossamer.crdt.core.value import Value
from gossamer.crdt.table_files.column_reader import ColumnReader
from gossamer.crdt.table_files.problems import BadCell, Problem, quoted_row
from gossamer.crdt.table_files.sheet import MISSING, Batch, Sheet

EXPONENT_MAX = 308  # as for a float
LABEL_CHARS_MAX = 60
SUBTOTALS_MAX = 10_000  # rows with a label that are examined; bounds the memory
ROUNDING = Decimal("0.005")  # of each amount: a spreadsheet adds the exact values, and saves them rounded

_LABEL_START = re.compile(
    r"\W*(grand |sub)?(tota|sum|somm|gesamt|razem|celkem|yhteensä|итого|合计|合計)", re.IGNORECASE
)
# Above the last row only whole words count, or "Sumatra" would be examined in each list of coffees.
_WORDS = (
    "total", "totals", "totale", "totaal", "totalt", "subtotal", "sum", "suma", "summa", "summe", "somme", "gesamt",
    "insgesamt", "gesamtsumme", "zwischensumme", "ergebnis", "gesamtergebnis", "razem", "celkem", "yhteensä", "toplam",
    "итого", "合计", "合計", "小计", "小計",
)  # fmt: skip
_WORD = "|".join(_WORDS)
_LABEL = re.compile(rf"\W*(?:(?:{_WORD})\b.*|.*\b(?:{_WORD})\W*)")
_STEMS = [word for word in _WORDS if not any(other in word for other in _WORDS if other != word)]


def has_total_label(cells: Sequence[str]) -> bool:
    """Whether a cell begins or ends with a word such as "Total"."""
    return any(len(cell) <= LABEL_CHARS_MAX and _LABEL.fullmatch(cell.lower()) for cell in cells)


class Totals:
    """Finds the rows that have the sum of other rows, and also differ from a record by a label or a gap.

    The sum alone proves nothing, as in 1, 2, 3. ``amounts`` has the columns of numbers, by their index.
    """

    def __init__(self, sheet: Sheet, amounts: Mapping[int, ColumnReader], id_index: int | None) -> None:
        self._sheet = sheet
        self._amounts = amounts
        self._id_index = id_index
        self._labelled: dict[int, str] = {}  # the quoted rows that have a label, by their number
        self._last_number = -1
        self._last_cells: list[str] = []

    def note(self, batch: Batch) -> None:
        """Call it with each batch, in their order."""
        if not batch.numbers or not self._amounts:
            return
        self._last_number = batch.numbers[-1]
        self._last_cells = [cells[-1] for cells in batch.columns]
        for cells in batch.columns:
            text = "\n".join(cells).lower()
            if not any(stem in text for stem in _STEMS):  # much quicker than a look at each cell
                continue
            for at, cell in enumerate(cells):
                if len(self._labelled) < SUBTOTALS_MAX and has_total_label([cell]):
                    self._labelled[batch.numbers[at]] = quoted_row(column[at] for column in batch.columns)

    def may_be_total(self, number: int) -> bool:
        return number == self._last_number or number in self._labelled

    def find(self) -> dict[int, Problem]:
        """The problem of each row of totals, by its number. It reads the file again if there may be any."""
        last = self._last_cells
        labelled = dict(self._labelled)
        if any(map(_LABEL_START.match, last)):
            labelled[self._last_number] = quoted_row(last)
        has_id = self._id_index is not None and last and last[self._id_index].strip()
        # For each cell that the last row lacks, the number of rows that lack it.
        gaps = {index: 0 for index, cell in enumerate(last) if not cell.strip() and not has_id}
        if not (labelled or gaps):
            return {}
        sums = {index: _Sums(reader, labelled, self._last_number) for index, reader in self._amounts.items()}
        for batch in self._sheet.batches("adding"):
            for index in gaps:
                gaps[index] += sum(not cell.strip() for cell in batch.columns[index])
            if not labelled and min(gaps.values()) > 1:
                return {}
            for index, column in sums.items():
                column.add(batch.numbers, batch.columns[index])
        candidates = labelled | ({self._last_number: quoted_row(last)} if 1 in gaps.values() else {})
        problems: dict[int, Problem] = {}
        for index, column in sums.items():
            for number, where in column.totals().items():
                if number in candidates and number not in problems:
                    text = f"the cell is the sum of the rows {where}, so the row {candidates[number]} is a total"
                    remedy = "remove this row, or move it if it is a record"
                    problems[number] = Problem(text, remedy, number, self._sheet.names[index].strip())
        return problems


@dataclass(slots=True)
class _Sum:
    """The sum of some rows of a column."""

    value: Decimal = Decimal(0)
    rows: int = 0
    amounts: int = 0  # those that are not zero

    def add(self, amount: Decimal) -> None:
        self.value += amount
        self.rows += 1
        self.amounts += bool(amount)

    def equals(self, amount: Decimal, *, may_round: bool) -> bool:
        rounding = self.rows * ROUNDING if may_round else 0
        return bool(amount) and self.amounts > 1 and abs(self.value - amount) <= rounding


class _Sums:
    """Adds up one column, and compares the sums with the ``labelled`` rows and the last one."""

    def __init__(self, reader: ColumnReader, labelled: Collection[int], last_number: int) -> None:
        self._reader = reader
        self._labelled = labelled
        self._last_number = last_number
        self._all = _Sum()  # both leave out the totals that were found
        self._group = _Sum()  # since the latest total
        self._below = _Sum()  # all rows but the first
        self._first: tuple[int, Decimal] | None = None
        self._found: dict[int, str] = {}

    def add(self, rows: Sequence[int], cells: Sequence[str]) -> None:
        for number, value in zip(rows, self._reader.read_all(rows, cells), strict=True):
            amount = _amount(value)
            has_label = number in self._labelled
            is_candidate = has_label or number == self._last_number
            if is_candidate and any(part.equals(amount, may_round=has_label) for part in (self._group, self._all)):
                self._found[number] = "above"
                self._group = _Sum()
                continue
            self._all.add(amount)
            self._group.add(amount)
            if self._first is None:
                self._first = number, amount
            else:
                self._below.add(amount)

    def totals(self) -> dict[int, str]:
        """The rows that have a sum, each with the place of the rows that it adds."""
        if self._first and self._first[0] in self._labelled and self._below.equals(self._first[1], may_round=True):
            return {self._first[0]: "below"} | self._found
        return self._found


def _amount(value: Value) -> Decimal:
    """Zero for a cell that a spreadsheet would not add."""
    if value is None or value is MISSING or type(value) is BadCell:
        return Decimal(0)
    amount = Decimal(str(value))
    # Arithmetic raises for an infinite amount, and for one with a huge exponent.
    return amount if amount.is_finite() and amount.adjusted() <= EXPONENT_MAX else Decimal(0)
