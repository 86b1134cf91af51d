"""Names a row that is no record as a whole: a total, a subheading or a footnote.

Its cells are not at fault, and the advice to fill them would turn it into a record.
"""

from collections.abc import Sequence
from itertools import groupby

from gossamer.crdt.table_files.problems import Problem, quoted, quoted_row
from gossamer.crdt.table_files.sheet import Batch
from gossamer.crdt.table_files.totals import has_total_label
from gossamer.crdt.table_files.workbook_cells import COVERED, ErrorCell

REMEDY = "remove the row if it is a total, a heading or a note"


def as_whole_rows(batch: Batch, problems: list[Problem]) -> list[Problem]:
    """Replace the problems of each row that does not look like a record by a single one. They are sorted by row."""
    if not problems:
        return problems
    positions = {number: position for position, number in enumerate(batch.numbers)}
    named = []
    for number, group in groupby(problems, lambda problem: problem.row):
        of_row = [*group]
        cells = [column[positions[number]] for column in batch.columns] if number in positions else []
        if cells and _is_no_record(cells, of_row):
            first = of_row[0]
            cause = f"column {quoted(first.column)}: {first.text}" if first.column else first.text
            text = f"the row {quoted_row(cells)} does not fit the model ({cause})"
            named.append(Problem(text, f"{REMEDY}; otherwise {first.remedy}", number))
        else:
            named += of_row
    return named


def _is_no_record(cells: Sequence[str], problems: list[Problem]) -> bool:
    if has_total_label(cells) or any(type(cell) is ErrorCell and cell == COVERED for cell in cells):
        return True
    filled = sum(bool(cell.strip()) for cell in cells)
    is_single_cell = filled == 1 and len(cells) > 2
    return is_single_cell or (len(problems) > 1 and filled <= len(cells) / 2)
