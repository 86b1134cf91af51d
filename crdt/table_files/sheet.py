"""A format-independent view of an imported file's rows, and the matching of its header to the fields of a model."""

import difflib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple

from gossamer.crdt.table_files.columns import Column, Columns, id_column_beside, loosely
from gossamer.crdt.table_files.problems import Problem, Problems, quoted

MISSING: Any = object()  # the cell of a key that a JSON object lacks
IGNORE_REMEDY = "--ignore-other-columns leaves it out"
NAMES_SHOWN = 20
BATCH_ROWS = 1024  # guess: enough to share the work for each column
BATCH_CHARS = 1 << 20


class SheetRow(NamedTuple):
    number: int
    cells: list[Any]  # one for each name of the sheet
    size: int  # in characters
    lacking: int = 0  # how many of the last cells were added as empty ones


class Batch(NamedTuple):
    """Neighbouring rows, by columns. ``problems`` has those between them that do not match the header."""

    numbers: Sequence[int]
    columns: list[Sequence[Any]]
    problems: list[Problem]
    lacking: dict[int, int]  # as in ``SheetRow``, by the number of each short row


@dataclass(frozen=True, slots=True)
class Sheet:
    """The header and rows of a file. ``name_rows`` has the first row of each name; ``unit`` is the word for a row.

    ``rows`` begins a pass through the file, and takes its stage for reports of progress. Only CSV has a ``separator``.
    """

    names: list[str]
    name_rows: list[int]
    rows: Callable[[str], Iterator[SheetRow | Problem]]
    unit: str = "row"
    separator: str = ""
    is_json: bool = False

    def batches(self, stage: str) -> Iterator[Batch]:
        """Iterate over all rows in batches, from the start of the file."""
        rows = self.rows(stage)
        while taken := _next_rows(rows):
            fitting = [row for row in taken if isinstance(row, SheetRow)]
            columns: list[Sequence[Any]] = [*zip(*[row.cells for row in fitting], strict=True)]
            problems = [row for row in taken if isinstance(row, Problem)]
            lacking = {row.number: row.lacking for row in fitting if row.lacking}
            yield Batch([row.number for row in fitting], columns or [()] * len(self.names), problems, lacking)


def _next_rows(rows: Iterator[SheetRow | Problem]) -> list[SheetRow | Problem]:
    taken = []
    size = 0
    for row in islice(rows, BATCH_ROWS):
        taken.append(row)
        size += row.size if isinstance(row, SheetRow) else 0
        if size >= BATCH_CHARS:
            break
    return taken


class ExpectedNames(NamedTuple):
    """The names that a header may have: those of the fields, that of the ids, and with ``ignores_others`` any."""

    columns: Columns
    id_name: str | None
    ignores_others: bool

    def is_known(self, name: str) -> bool:
        return self.columns.find(name) is not None or self.is_id(name)

    def is_id(self, name: str) -> bool:
        return self.id_name is not None and loosely(name) == loosely(self.id_name)

    def is_optional(self, name: str) -> bool:
        """Whether a row may lack this column."""
        column = self.columns.find(name)
        if column is None:
            return self.ignores_others and not self.is_id(name)
        return column.allows_none or not column.is_required


class SheetHeader:
    """Matches the names in a file with the fields of a model. ``is_partial``: it may lack required fields.

    Raises ``BadFile`` for names that are unknown, repeated or missing.
    """

    def __init__(self, sheet: Sheet, expected: ExpectedNames, *, is_partial: bool) -> None:
        self._sheet = sheet
        self._known = expected.columns
        self._problems = Problems(sheet.unit)
        self._ignored: list[str] = []
        self.ignores_others = expected.ignores_others
        self.columns: dict[int, Column] = {}  # by the index of their cell in a row
        self.id_index: int | None = None  # the index of the id column
        if sheet.names and expected.id_name is not None:  # JSON without an object has no names
            self.id_index = self._find_id(expected.id_name)
        for index, name in enumerate(sheet.names):
            self._add(index, name)
        self.id_column = None if self.id_index is None else self.columns.get(self.id_index)  # if the id is a field too
        self.absent = [column for column in self._known.fields if column not in self.columns.values()]
        if sheet.names and not is_partial:
            self._check_required()
        if self._ignored and not self.columns:
            self._problems.add(Problem("the file has no field of the model", "check --model"))
        self._problems.check()

    def notices(self) -> Iterator[str]:
        """Name the ignored columns, since one of them may be a misspelled field."""
        if names := [quoted(name) for name in self._ignored if name.strip()]:
            yield f"columns that are left out: {listed(names)}"

    def _find_id(self, id_name: str) -> int | None:
        names = self._sheet.names
        if id_name in names:
            return names.index(id_name)
        field = self._known.find(id_name)
        for index, name in enumerate(names):
            if loosely(name) == loosely(id_name) or (field is not None and self._known.find(name) is field):
                return index
        remedy = f"give --id one of: {listed(names)}"
        self._problems.add(Problem(f"there is no column {quoted(id_name)} for the ids", remedy))
        return None

    def _find(self, name: str) -> Column | None:
        """Return the field for a name. "Tax %" is the field ``tax`` only if the file has no column "Tax"."""
        column = self._known.find(name)
        if column is None or column.is_spelled(name):
            return column
        return None if any(map(column.is_spelled, self._sheet.names)) else column

    def _add(self, index: int, name: str) -> None:
        column = self._find(name)
        if column is None and index == self.id_index:
            return
        is_second_id = self.id_index is not None and loosely(name) == loosely(self._sheet.names[self.id_index])
        row = self._sheet.name_rows[index]
        is_other = column is None and not (is_second_id and name.strip())
        if is_other and self.ignores_others:
            self._ignored.append(name)
        elif is_other and (rival := self._known.find(name)):
            which = "an earlier" if rival in self.columns.values() else "a later"
            text = f"{which} column maps to the same field"
            self._problems.add(Problem(text, f"remove it; {IGNORE_REMEDY}", row, name))
        elif is_other:
            remedy = f"{self._remedy_for_unknown(name)}; {IGNORE_REMEDY}"
            self._problems.add(Problem("the model has no such field", remedy, row, name))
        elif column is None or column in self.columns.values():
            self._problems.add(Problem("an earlier column maps to the same field", "remove one of them", row, name))
        else:
            self.columns[index] = column

    def _remedy_for_unknown(self, name: str) -> str:
        if loosely(name) == loosely(id_column_beside(self._known.names())):
            return f"if it has the ids of the records, give --id {name.strip()}; otherwise remove it"
        keys = {loosely(column.key): column.key for column in self._known.fields}
        if near := difflib.get_close_matches(loosely(name), keys, 1, 0.7):
            return f"rename it to {keys[near[0]]}, or remove it"
        return f"remove it, or rename it to one of: {listed([*keys.values()])}"

    def _check_required(self) -> None:
        remedy = "add it, or give the field a default"
        for column in self.absent:
            if column.is_required:
                text = f"there is no column for the field {quoted(column.key)}"
                self._problems.add(Problem(text, remedy, self._sheet.name_rows[0]))


def listed(names: list[str]) -> str:
    return ", ".join(name[:40] for name in names[:NAMES_SHOWN]) + (", …" if len(names) > NAMES_SHOWN else "")
