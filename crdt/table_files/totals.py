"""Detects a totals row at the end of an imported file. Imported as a record, it would double each sum."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal

from gossamer.crdt.table_files.column_reader import ColumnReader
from gossamer.crdt.table_files.problems import BadCell
from gossamer.crdt.table_files.sheet import MISSING, Sheet

EXPONENT_MAX = 308  # as for a float

_LABEL = re.compile(r"\W*(grand |sub)?(tota|sum|somm|gesamt|razem|celkem|yhteensä|итого|合计|合計)", re.IGNORECASE)


def column_of_total(
    sheet: Sheet, last: Sequence[str], amounts: Mapping[int, ColumnReader], id_index: int | None
) -> int | None:
    """The index of a cell in the ``last`` row that is the sum of its column, if that row also differs from a record.

    The sum alone proves nothing, as in 1, 2, 3. ``amounts`` has the columns of numbers, by their index.
    """
    has_label = any(_LABEL.match(cell) for cell in last)
    has_id = id_index is not None and last[id_index].strip()
    # For each cell that the last row lacks, the number of rows that lack it.
    gaps = {index: 0 for index, cell in enumerate(last) if not cell.strip() and not has_id}
    if not amounts or not (has_label or gaps):
        return None
    sums = {index: _Sum(reader) for index, reader in amounts.items()}
    for batch in sheet.batches("adding"):
        for index in gaps:
            gaps[index] += sum(not cell.strip() for cell in batch.columns[index])
        if not has_label and min(gaps.values()) > 1:
            return None
        for index, column in sums.items():
            column.add(batch.numbers, batch.columns[index])
    return next((index for index, column in sums.items() if column.ends_with_total(may_round=has_label)), None)


class _Sum:
    """Adds up the cells of a column, except the last."""

    def __init__(self, reader: ColumnReader) -> None:
        self._reader = reader
        self._above = Decimal(0)
        self._last = Decimal(0)
        self._rows = 0
        self._amounts = 0  # number of amounts that are not zero
        self._is_readable = True

    def add(self, rows: Sequence[int], cells: Sequence[str]) -> None:
        for value in self._reader.read_all(rows, cells):
            is_empty = value is None or value is MISSING
            amount = Decimal("nan" if type(value) is BadCell else 0 if is_empty else str(value))
            # Arithmetic raises for an infinite amount, and for one with a huge exponent.
            if not amount.is_finite() or amount.adjusted() > EXPONENT_MAX:
                self._is_readable = False
                return
            self._above += self._last
            self._last = amount
            self._rows += 1
            self._amounts += bool(amount)

    def ends_with_total(self, *, may_round: bool) -> bool:
        # A spreadsheet adds the exact values, and saves them rounded.
        rounding = (self._rows - 1) * Decimal("0.005") if may_round else 0
        is_sum = abs(self._above - self._last) <= rounding
        return self._is_readable and bool(self._last) and self._amounts > 2 and is_sum
