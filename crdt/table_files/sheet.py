"""The rows of a file, whatever its format, and the meaning of the names above them."""

from __future__ import annotations

import difflib
from dataclasses import dataclass
from typing import Any, NamedTuple

from crdt.table_files.columns import Column, Columns, id_column_beside, loosely
from crdt.table_files.problems import Problem, Problems, quoted

MISSING: Any = object()  # the cell of a key that a JSON object lacks
NAMES_SHOWN = 20


class SheetRow(NamedTuple):
    number: int
    cells: list[Any]  # one for each name of the sheet


@dataclass(frozen=True, slots=True)
class Sheet:
    """``separator`` is empty for JSON. ``name_rows`` has the row in which each name first appears."""

    names: list[str]
    name_rows: list[int]
    rows: list[SheetRow]
    problems: Problems
    separator: str = ""


class SheetHeader:
    """Matches the names in a file with the fields of a model.

    Raises ``BadFile`` for names that are unknown, repeated or missing.
    """

    def __init__(self, sheet: Sheet, columns: Columns, id_name: str | None) -> None:
        self._sheet = sheet
        self._known = columns
        self._id_name = id_name
        self._problems = Problems(sheet.problems.unit)
        self.columns: dict[int, Column] = {}  # by the index of their cell in a row
        self.id_index = None if id_name is None else self._find_id(id_name)  # of the cell with the id
        for index, name in enumerate(sheet.names):
            self._add(index, name)
        self._check_required()
        self._problems.check()

    def _find_id(self, id_name: str) -> int | None:
        names = self._sheet.names
        if id_name in names:
            return names.index(id_name)
        field = self._known.find(id_name)
        for index, name in enumerate(names):
            if loosely(name) == loosely(id_name) or (field is not None and self._known.find(name) is field):
                return index
        remedy = f"give --id one of: {_listed(names)}"
        self._problems.add(Problem(f"there is no column {quoted(id_name)} for the ids", remedy))
        return None

    def _add(self, index: int, name: str) -> None:
        column = self._known.find(name)
        if column is None and index == self.id_index:
            return
        is_second_id = self.id_index is not None and loosely(name) == loosely(self._sheet.names[self.id_index])
        row = self._sheet.name_rows[index]
        if column is None and not is_second_id:
            self._problems.add(Problem("the model has no such field", self._remedy_for_unknown(name), row, name))
        elif column is None or column in self.columns.values():
            self._problems.add(Problem("an earlier column has the same meaning", "remove one of them", row, name))
        else:
            self.columns[index] = column

    def _remedy_for_unknown(self, name: str) -> str:
        if loosely(name) == loosely(id_column_beside(self._known.names())):
            return f"if it has the ids of the records, give --id {name.strip()}; otherwise remove it"
        keys = {loosely(column.key): column.key for column in self._known.fields}
        if near := difflib.get_close_matches(loosely(name), keys, 1, 0.7):
            return f"rename it to {keys[near[0]]}, or remove it"
        return f"remove it, or rename it to one of: {_listed([*keys.values()])}"

    def _check_required(self) -> None:
        for column in self._known.fields:
            if column.is_required and column not in self.columns.values():
                text = f"there is no column for the field {quoted(column.key)}"
                self._problems.add(Problem(text, "add it, or give the field a default", self._sheet.name_rows[0]))


def _listed(names: list[str]) -> str:
    return ", ".join(name[:40] for name in names[:NAMES_SHOWN]) + (", …" if len(names) > NAMES_SHOWN else "")
