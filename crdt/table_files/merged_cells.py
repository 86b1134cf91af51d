"""Gives each row of a merged cell its value. A workbook stores that only in the top left cell."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from gossamer.crdt.table_files.workbook_cells import COVERED, ErrorCell

type SparseRow = tuple[int, dict[int, str]]  # its number, and its filled cells by their column


class Merge(NamedTuple):
    """A merged range, with inclusive bounds. Rows and columns count from 1."""

    top: int
    left: int
    bottom: int
    right: int


def unmerged(rows: Iterable[SparseRow], merges: list[Merge], columns: list[int]) -> Iterator[SparseRow]:
    """Repeat the values of ``merges`` downwards, and mark the cells of ``columns`` that they cover to their right.

    A row that has nothing of its own stays empty. Otherwise a record that is two rows high would count twice.
    """
    waiting = deque(sorted(merges))
    active: list[tuple[Merge, str, list[int]]] = []  # each with its value and its columns
    for number, cells in rows:
        while waiting and waiting[0].top <= number:
            merge = waiting.popleft()
            value = cells.get(merge.left, "") if merge.top == number else ""
            active.append((merge, value, [column for column in columns if merge.left <= column <= merge.right]))
        active = [entry for entry in active if entry[0].bottom >= number]
        for merge, _, spanned in active:
            for column in spanned:
                if (number, column) != (merge.top, merge.left):
                    cells.pop(column, None)  # LibreOffice can keep a hidden value there
        if not cells:
            continue
        for merge, value, spanned in active:
            if value:
                cells |= dict.fromkeys(spanned, ErrorCell(COVERED))
                cells[merge.left] = value
        yield number, cells
