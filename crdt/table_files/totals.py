"""Recognises a last row that totals the others. Imported as a record, it would double each sum."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal

from crdt.table_files.numbers import NumberReader
from crdt.table_files.problems import BadCell
from crdt.table_files.sheet import SheetRow

_LABEL = re.compile(r"\W*(grand |sub)?(tota|sum|somm|gesamt|razem|celkem|yhteensä|итого|合计|合計)", re.IGNORECASE)


def column_of_total(rows: list[SheetRow], numbers: Mapping[int, NumberReader], id_index: int | None) -> int | None:
    """The index of a cell in the last row that is the sum of its column, if that row also differs from a record.

    The sum alone proves nothing, as in 1, 2, 3.
    """
    if len(rows) < 3:
        return None
    *records, last = (row.cells for row in rows)
    has_label = any(_LABEL.match(cell) for cell in last)
    has_gap = any(not cell.strip() and all(cells[at].strip() for cells in records) for at, cell in enumerate(last))
    has_id = id_index is not None and last[id_index].strip()
    if has_label or (has_gap and not has_id):
        for index, column in numbers.items():
            with suppress(BadCell, ArithmeticError):
                amounts = [_amount(column, cells[index]) for cells in records]
                total = _amount(column, last[index])
                # A spreadsheet adds the exact values, and saves them rounded.
                rounding = len(amounts) * Decimal("0.005") if has_label else 0
                if total and sum(map(bool, amounts)) > 1 and abs(sum(amounts) - total) <= rounding:
                    return index
    return None


def _amount(column: NumberReader, cell: str) -> Decimal:
    return Decimal(str(column.read(cell.strip()))) if cell.strip() else Decimal(0)
