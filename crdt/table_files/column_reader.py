"""Parses one column of an imported file in batches, and tracks the number and date format that its cells share."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any

from gossamer.crdt.core.value import Value
from gossamer.crdt.table_files.cells import reader_of
from gossamer.crdt.table_files.columns import Column
from gossamer.crdt.table_files.formulas import SHORTENED_NUMBER, unprotected
from gossamer.crdt.table_files.json_values import from_json
from gossamer.crdt.table_files.numbers import NumberReader, is_number
from gossamer.crdt.table_files.problems import BadCell, quoted
from gossamer.crdt.table_files.sheet import MISSING, Sheet
from gossamer.crdt.table_files.times import UNIX_UNITS, DateReader, date_reader
from gossamer.crdt.table_files.workbook_cells import DateCell, ErrorCell, NumberCell

NUMBER_KINDS = ("int", "float", "number", "decimal")
DATE_KINDS = ("date", "datetime")
# What R, pandas, spreadsheets and databases write for a missing value.
NO_VALUE = frozenset({"na", "n/a", "#n/a", "<na>", "nan", "nat", "null", "\\n"})


class ColumnReader:
    """Reads the cells for ``column``, which the file calls ``name``. ``survey`` has to see them first."""

    def __init__(self, sheet: Sheet, name: str, column: Column, date_format: str | None) -> None:
        self.column = column
        self._name = name
        self._is_json = sheet.is_json
        self._unit = sheet.unit
        self.numbers = _number_reader(sheet, column)
        self._dates = date_reader(date_format)
        self._has_date_format = date_format is not None and column.kind in DATE_KINDS
        self._is_unix_time = self._has_date_format and date_format in UNIX_UNITS
        self._read_other = str if column.kind in NUMBER_KINDS else reader_of(column, self._dates)
        self._unproven = self._dates if column.kind in DATE_KINDS else self.numbers
        self._no_value = ""  # the first cell such as NA that was read as None
        self._shortened: tuple[int, str] | None = None  # the first cell that may have lost digits, with its row

    @property
    def needs_survey(self) -> bool:
        """Whether a further cell could still prove the decimal mark, or the order of day and month."""
        return self._unproven is not None

    def survey(self, rows: Sequence[int], cells: Sequence[Any]) -> None:
        # Digits alone prove nothing.
        texts = ((row, cell) for row, cell in zip(rows, cells, strict=True) if type(cell) is str and not cell.isdigit())
        if self._unproven is not None and self._unproven.survey(texts, self._unit):
            self._unproven = None

    def read_all(self, rows: Sequence[int], cells: Sequence[Any]) -> Sequence[Value]:
        """Return for each cell its plain value, or ``MISSING`` for the field's default, or else a ``BadCell``."""
        if set(map(type, cells)) != {str}:
            # Other cells may be equal without meaning the same, as 1 and true are.
            return [*map(self._value_or_problem, cells)]
        joined = "".join(cells)
        if "E+" in joined and self._shortened is None and self.column.kind in ("text", "decimal"):
            pairs = zip(rows, cells, strict=True)
            self._shortened = next(((row, cell) for row, cell in pairs if SHORTENED_NUMBER.match(cell)), None)
        if self.column.kind == "text" and "'" not in joined and all(map(str.strip, cells)):
            return cells
        if self.column.kind in NUMBER_KINDS and self.numbers and (numbers := self.numbers.read_digits(cells)):
            return numbers
        values = {cell: self._value_or_problem(cell) for cell in dict.fromkeys(cells)}
        return [*map(values.__getitem__, cells)]

    def notices(self) -> Iterator[str]:
        place = f"column {quoted(self._name)}"
        if self._no_value:
            yield f"{place}: {quoted(self._no_value)} is read as None"
        if self._is_json:
            return
        if self.numbers and self.numbers.assumed:
            yield f"{place}: the point of {quoted(self.numbers.assumed)} is read as a decimal point"
        if self._shortened:
            row, cell = self._shortened
            yield f"row {row}, {place}: {quoted(cell)} may be a number that has lost digits"

    def _value_or_problem(self, cell: Any) -> Value:
        try:
            return self._json_value(cell) if self._is_json else self._grid_value(cell)
        except BadCell as wrong:
            if not (isinstance(cell, str) and cell.strip().casefold() in NO_VALUE):
                return wrong
            if not self.column.allows_none:
                return BadCell(wrong.text, "fill in a value, or let the field be None")
            self._no_value = self._no_value or cell
            return None

    def _grid_value(self, cell: str) -> Value:
        if type(cell) is str:
            return self._read_text(unprotected(cell)) if cell.strip() else self._empty_value()
        if type(cell) is DateCell:
            read = reader_of(self.column, DateReader()) if self._has_date_format else self._read_text
            return read(str(cell))
        if type(cell) is ErrorCell:
            raise cell.problem()
        assert type(cell) is NumberCell
        if self._is_unix_time:
            return self._read_text(f"{Decimal(cell):f}")
        text = str(cell) if self.column.kind in ("float", "number") else cell.as_shown()
        return self.numbers.convert(text, text) if self.numbers else self._read_other(text)

    def _empty_value(self) -> Value:
        # None comes before the default, or an export could not state it.
        if self.column.allows_none:
            return None
        if self.column.is_empty_cell_text:
            return self._read_text("")
        if self.column.is_required:
            raise BadCell("the cell is empty", "fill it, or give the field a default")
        return MISSING

    def _json_value(self, cell: Any) -> Value:
        if cell is MISSING:
            return MISSING
        if type(cell) is str and self.column.kind not in ("any", "nested"):
            return self._read_text(cell)
        if type(cell) is int and self._has_date_format:  # such as 20261231
            return self._read_text(str(cell))
        if type(cell) in (float, Decimal) and self._is_unix_time:
            return self._read_text(f"{Decimal(str(cell)):f}")
        try:
            return from_json(cell, self.column.options)
        except RecursionError:
            raise BadCell("the value is nested too deeply", "correct it") from None

    def _read_text(self, text: str) -> Value:
        if self.numbers and (self.column.kind != "any" or is_number(text.strip())):
            return self.numbers.read(text.strip())
        return self._read_other(text)


def _number_reader(sheet: Sheet, column: Column) -> NumberReader | None:
    if column.kind in NUMBER_KINDS:
        return NumberReader(column.kind)
    classes = {option.cls for option in column.options}
    if column.kind == "any" and classes & {int, float, Decimal} and sheet.separator not in ("", ","):
        # A price or "on request". Only where commas separate the cells are such numbers written as in JSON.
        return NumberReader("decimal" if Decimal in classes else "number")
    return None
