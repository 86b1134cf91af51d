"""Finds the rows of a table's SQLite copy that may be equal in some columns, through an index on those (``unique``)."""

from collections.abc import Iterator, Sequence
from itertools import chain

from gossamer.crdt.mirror.mirror_database import PARAMETERS_MAX, placeholders
from gossamer.crdt.mirror.mirror_table import MirrorTable, TableNames
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.columns import INEXACT, UNFIT, StoredColumn
from gossamer.crdt.tables.listing import Row


class EqualRows:
    """Reads ``table``, which must be complete. Each row is an id and a packed record, and may come twice."""

    def __init__(self, table: MirrorTable, columns: Sequence[StoredColumn]) -> None:
        numbers = [table.layout.numbers[column.identity] for column in columns]
        self._table = table
        self._numbers = numbers
        self._names = TableNames(table.name)
        self._cells = [f"c{number}" for number in numbers]
        self._times = [number for number, column in zip(numbers, columns, strict=True) if column.is_time]
        self._indexed = f"{self._names.rows} INDEXED BY {table.index_on(numbers)}"

    def with_cells(self, wanted: Sequence[tuple[Cell, ...]]) -> Iterator[Row]:
        """Yield the rows that have one of these combinations of cells. None stands for an unfit value."""
        size = max(1, PARAMETERS_MAX // len(self._cells))
        for at in range(0, len(wanted), size):
            part = wanted[at : at + size]
            values = ", ".join([f"({placeholders(len(self._cells))})"] * len(part))
            yield from self._matching(f"VALUES {values}", [*chain.from_iterable(part)])
        yield from self._inexact_times()
        unfit = [number for place, number in enumerate(self._numbers) if any(it[place] is None for it in wanted)]
        yield from self._marked(unfit, UNFIT)

    def repeated(self) -> Iterator[Row]:
        """Yield the rows that share their cells with another. Finding them reads only the index."""
        named = ", ".join(f"{cell} AS column{place}" for place, cell in enumerate(self._cells, 1))
        present = " AND ".join(f"{cell} IS NOT NULL" for cell in self._cells)
        groups = f"GROUP BY {', '.join(self._cells)} HAVING count(*) > 1"
        yield from self._matching(f"SELECT {named} FROM {self._indexed} WHERE {present} {groups}", [])
        yield from self._inexact_times()
        yield from self._marked(self._numbers, UNFIT)

    def _matching(self, select: str, cells: Sequence[Cell]) -> Iterator[Row]:
        # SQLite never reorders a CROSS JOIN, so each combination is one lookup, whatever the statistics say.
        equal = " AND ".join(f"{cell} = wanted.column{place}" for place, cell in enumerate(self._cells, 1))
        join = f"SELECT id, record FROM ({select}) AS wanted CROSS JOIN {self._indexed} ON {equal}"
        yield from self._table.database.execute(join, cells)

    def _inexact_times(self) -> Iterator[Row]:
        """Equal values have equal cells, except for times that would leave their day or the calendar in UTC."""
        return self._marked(self._times, INEXACT)

    def _marked(self, numbers: Sequence[int], reason: int) -> Iterator[Row]:
        marked = f"SELECT id FROM {self._names.marks} WHERE number = ? AND reason = ?"
        select = f"SELECT id, record FROM {self._names.rows} WHERE id IN ({marked})"
        for number in numbers:
            if (number, reason) in self._table.layout.marked:
                yield from self._table.database.execute(select, (number, reason))
