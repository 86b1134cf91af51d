"""Reads a CSV or JSON file, such as an export, as rows for a declared table.

There is no model to guide it. So a cell of CSV is stored as SQLite would store that text, unless an export writes NULL,
a number or bytes like that.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, cast

import msgspec

from gossamer.crdt.declared.layout import StoredColumn, TableLayout, layout_of
from gossamer.crdt.table_files.columns import Columns, id_column_beside
from gossamer.crdt.table_files.decoding import FileText
from gossamer.crdt.table_files.formulas import unprotected
from gossamer.crdt.table_files.ids import SeenIds
from gossamer.crdt.table_files.json_values import from_json, read_bytes, to_json
from gossamer.crdt.table_files.problems import BadCell, BadFile, Problem, Problems, quoted
from gossamer.crdt.table_files.reading import text_reader
from gossamer.crdt.table_files.sheet import MISSING, ExpectedNames, SheetHeader, SheetRow, listed
from gossamer.crdt.tables.cells import INTEGER_END, Cell


class TextTable:
    """Has the interface of a ``SqliteTable``, for the table ``name`` that exists in ``db``. It raises ``BadFile``."""

    statements = ()

    def __init__(
        self, text: FileText, file_name: str, db: sqlite3.Connection, name: str, *, ignores_other_columns: bool
    ) -> None:
        self.name = name
        self.row_number = 0  # of the latest row, as an editor shows it
        self._layout = layout = layout_of(db, name)
        self._stored = {column.name: column for column in layout.columns}
        declared = db.execute("SELECT name, upper(type) FROM pragma_table_info(?)", (name,)).fetchall()
        self._blobs = {column for column, declared_type in declared if "BLOB" in declared_type}
        self._notices: list[str] = []
        expected = ExpectedNames(_columns_of(layout), id_column_beside(layout.names), ignores_other_columns)
        self._sheet = text_reader(text, file_name)(expected, self._notices)
        if not any(map(expected.is_id, self._sheet.names)):
            expected = expected._replace(id_name=None)
        self._header = SheetHeader(self._sheet, expected, is_partial=True)
        self._places = {column.key: at for at, column in self._header.columns.items()}
        self.columns = [*self._places]
        self._has_key = {*layout.key} <= {*self.columns}
        self._uses_ids = layout.is_generated and not self._has_key and self._header.id_index is not None
        self.count = self._check()

    def rows(self, columns: list[str]) -> Iterator[tuple[Any, ...]]:
        for row in self._sheet.rows(""):
            if isinstance(row, Problem):  # the file has changed since its check
                raise BadFile([row], unit=self._sheet.unit)
            self.row_number = row.number
            yield self._cells(row, columns)

    def rows_with_ids(self, columns: list[str]) -> Iterator[tuple[Any, ...]] | None:
        """Returns None if the file has no column of ids."""
        return self.rows([*columns, self._layout.key[0]]) if self._uses_ids else None

    def notices(self) -> Iterator[str]:
        """The assumptions that the user has to see."""
        yield from dict.fromkeys(self._notices)
        yield from self._header.notices()
        if self._header.id_index is not None and not self._uses_ids and "id" not in map(str.lower, self._stored):
            yield "the column 'id' is left out, since the table has its own primary key"
        untyped = [name for name in self.columns if self._stored[name].affinity == "BLOB" and name not in self._blobs]
        if untyped and not self._sheet.is_json:
            yield (
                f"in the columns without a type ({listed(untyped)}), a cell such as 12 is read as a number, and "
                "Base64 as text; JSON Lines keeps the types"
            )

    def _check(self) -> int:
        """Return the number of rows. Of two with the same key, the later one would replace the other in silence."""
        problems = Problems(self._sheet.unit)
        key = [*self._layout.key] if self._has_key or self._uses_ids else []
        count = 0
        with closing(SeenIds()) as seen:
            for row in self._sheet.rows(""):
                if isinstance(row, Problem):
                    problems.add(row)
                    continue
                count += 1
                try:
                    parts = self._cells(row, [*key, *self.columns])[: len(key)]
                except BadFile as wrong:
                    problems.add(wrong.shown[0])
                    continue
                ids = [(self._layout.id_of(parts), row.number)] if key and None not in parts else []
                for id, _, first in seen.add(ids):
                    text = f"{self._sheet.unit} {first} has the key {quoted(id)} too"
                    problems.add(Problem(text, "remove one of them", row.number))
        problems.check()
        return count

    def _cells(self, row: SheetRow, columns: list[str]) -> tuple[Cell, ...]:
        cells = []
        for name in columns:
            place = self._places.get(name, self._header.id_index)
            assert place is not None
            try:
                given = row.cells[place]
                cells.append(self._cell(given, self._stored[name]) if name in self._places else self._id(given))
            except BadCell as wrong:
                problem = Problem(wrong.text, wrong.remedy, row.number, self._sheet.names[place])
                raise BadFile([problem], unit=self._sheet.unit) from None
        return tuple(cells)

    def _id(self, given: Any) -> Cell:
        key = self._layout.key_of(str(given))
        if key is None:
            raise BadCell("the id is not an integer", "correct it, or remove that column")
        return key[0]

    def _cell(self, given: Any, column: StoredColumn) -> Cell:
        if given is MISSING:
            return column.default
        if self._sheet.is_json:
            return _from_json(given)
        if not given:
            return None
        text = unprotected(given)
        if column.name in self._blobs:
            return read_bytes(text)
        return text if column.affinity == "TEXT" else _number_or_text(text)


def _columns_of(layout: TableLayout) -> Columns:
    """A column may have any name, and the field of a class may not."""
    names = {f"column_{at}_of_the_table": name for at, name in enumerate(layout.names)}
    return Columns(msgspec.defstruct("Row", [(field, Any, None) for field in names], rename=names))


def _from_json(given: Any) -> Cell:
    value = from_json(given, ())
    if isinstance(value, list | dict):
        try:
            return to_json(value)
        except TypeError:
            raise BadCell("a list or an object has bytes in it", "write them as text") from None
    if isinstance(value, int) and not -INTEGER_END <= value < INTEGER_END:
        raise BadCell("the integer has more than 64 bits", "put it in quotes")
    return cast("Cell", value)


def _number_or_text(text: str) -> Cell:
    """Only Python's own spelling counts as a number, so 007 stays a text."""
    with suppress(ValueError):
        if str(integer := int(text)) == text and -INTEGER_END <= integer < INTEGER_END:
            return integer
    with suppress(ValueError):
        if repr(number := float(text)) == text != "nan":
            return number
    return text
