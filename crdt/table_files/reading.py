"""Makes checked records from a file: all of them, or none."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import PurePath
from typing import Any, NamedTuple

from crdt.core.errors import InvalidValue
from crdt.core.value import Value, canonical, check_key
from crdt.table_files.cells import ReadCell, reader_of
from crdt.table_files.columns import Column, Columns, loosely
from crdt.table_files.csv_rows import read_csv
from crdt.table_files.decoding import decode
from crdt.table_files.formulas import SHORTENED_NUMBER, unprotected
from crdt.table_files.json_rows import is_json_file, read_json
from crdt.table_files.json_values import from_json
from crdt.table_files.numbers import NumberReader, is_number, lost_digits
from crdt.table_files.problems import BadCell, BadFile, Problem, quoted
from crdt.table_files.sheet import MISSING, Sheet, SheetHeader, SheetRow
from crdt.table_files.times import DateReader
from crdt.table_files.totals import column_of_total
from crdt.tables.model import model_of
from crdt.typed.differences import differences

FILE_BYTES_MAX = 256 << 20  # a million rows of seven fields have about 140 MB as JSON Lines
ROWS_MAX = 1 << 20  # as in a spreadsheet; the command holds all of them in memory, with 1 KB for seven fields
JSON_SUFFIXES = (".json", ".jsonl", ".ndjson")
NUMBER_KINDS = ("int", "float", "number", "decimal")
MODEL_REMEDY = "correct it, or change the model"


class ImportedRecord(NamedTuple):
    """A record in its plain form, with the number of its row. Without a column of ids, ``id`` is None."""

    row: int
    id: str | None
    plain: Value


class ImportedTable(NamedTuple):
    """``unit`` is the word for a row of this format. ``notices`` are assumptions that the user has to see."""

    entries: list[ImportedRecord]
    unit: str
    notices: list[str]


def read_table(
    content: bytes,
    cls: Any,
    id_name: str | None = None,
    *,
    file_name: str = "",
    encoding: str | None = None,
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> ImportedTable:
    """The records of the class ``cls`` in a file. ``id_name`` is the column of their ids. Raises ``BadFile``."""
    if len(content) > FILE_BYTES_MAX:
        raise BadFile([Problem(f"the file has more than {FILE_BYTES_MAX >> 20} MiB", "split it")])
    columns = Columns(cls)

    def is_known(name: str) -> bool:
        return columns.find(name) is not None or (id_name is not None and loosely(name) == loosely(id_name))

    notices: list[str] = []
    text = decode(content, notices, encoding)
    if is_json_file(text) or PurePath(file_name).suffix.lower() in JSON_SUFFIXES:
        sheet = read_json(text)
    else:
        sheet = read_csv(text, is_known, notices)
    if len(sheet.rows) > ROWS_MAX:
        raise BadFile([Problem(f"the file has more than {ROWS_MAX:,} rows", "split it")])
    if not sheet.names:
        return ImportedTable([], sheet.problems.unit, notices)
    reader = _RowReader(sheet, SheetHeader(sheet, columns, id_name), cls)
    entries = []
    for done, row in enumerate(sheet.rows, 1):
        if entry := reader.read(row):
            entries.append(entry)
        progress(done, len(sheet.rows))
    reader.check_last_row()
    sheet.problems.check()
    return ImportedTable(entries, sheet.problems.unit, [*notices, *reader.notices()])


class _RowReader:
    """Reads the rows of one sheet, and adds to its problems."""

    def __init__(self, sheet: Sheet, header: SheetHeader, cls: Any) -> None:
        self._sheet = sheet
        self._header = header
        self._model = model_of(cls)
        self._is_csv = bool(sheet.separator)
        self._has_nested = any(column.kind in ("nested", "any") for column in header.columns.values())
        self._rows_by_id: dict[str, int] = {}
        self._numbers: dict[int, NumberReader] = {}
        self._readers = {index: self._reader(index, column) for index, column in header.columns.items()}
        # JSON has a decimal point. So has a file with commas between its cells, unless it shows a decimal comma.
        prefers_point = sheet.separator in ("", ",") and all(numbers.mark != "," for numbers in self._numbers.values())
        for numbers in self._numbers.values():
            numbers.prefers_point = prefers_point

    def _reader(self, index: int, column: Column) -> ReadCell:
        unit = self._sheet.problems.unit
        if column.kind in NUMBER_KINDS:
            numbers = NumberReader(column.kind, self._texts(index), unit)
            self._numbers[index] = numbers
            return lambda cell: numbers.read(cell.strip())
        read = reader_of(column, DateReader(self._texts(index) if column.kind in ("date", "datetime") else (), unit))
        classes = {option.cls for option in column.options}
        if column.kind == "any" and classes & {int, float, Decimal} and self._sheet.separator not in ("", ","):
            # A price or "on request". Only where commas separate the cells are such numbers written as in JSON.
            numbers = NumberReader("decimal" if Decimal in classes else "number", self._texts(index), unit)
            return lambda cell: numbers.read(cell.strip()) if is_number(cell.strip()) else read(cell)
        return read

    def _texts(self, index: int) -> Iterator[tuple[int, str]]:
        return ((number, cells[index]) for number, cells in self._sheet.rows if type(cells[index]) is str)

    def check_last_row(self) -> None:
        """Refuse a row of totals, as under a bank statement. As a record it would double each sum."""
        if not self._is_csv:
            return
        index = column_of_total(self._sheet.rows, self._numbers, self._header.id_index)
        if index is not None:
            remedy = "remove this row, or move it up if it is a record"
            self._refuse(self._sheet.rows[-1], index, "it is the sum of the rows above", remedy)

    def notices(self) -> Iterator[str]:
        if not self._is_csv:
            return
        for index, column in self._header.columns.items():
            place = f"column {quoted(self._sheet.names[index])}"
            numbers = self._numbers.get(index)
            if numbers and numbers.assumed:
                yield f"{place}: the point of {quoted(numbers.assumed)} is read as a decimal point"
            if column.kind not in ("text", "decimal"):
                continue
            for number, cell in self._texts(index):
                if SHORTENED_NUMBER.match(cell):
                    yield f"row {number}, {place}: {quoted(cell)} may be a number that has lost digits"
                    break

    def read(self, row: SheetRow) -> ImportedRecord | None:
        """Return the record in ``row``. If it has problems, add them to the sheet and return None."""
        given = {}
        is_readable = True
        for index, column in self._header.columns.items():
            try:
                value = self._value(row.cells[index], column, self._readers[index])
            except BadCell as wrong:
                self._refuse(row, index, wrong.text, wrong.remedy)
                is_readable = False
                continue
            if value is not MISSING:
                given[column.key] = value
        plain = self._checked(row, given) if is_readable else None
        id = None
        if self._header.id_index is not None:
            try:
                id = self._id(row, self._header.id_index, plain)
            except BadCell as wrong:
                self._refuse(row, self._header.id_index, wrong.text, wrong.remedy)
                return None
        return None if plain is None else ImportedRecord(row.number, id, plain)

    def _value(self, cell: Any, column: Column, read: ReadCell) -> Value:
        if self._is_csv:
            return read(unprotected(cell)) if cell.strip() else _empty_value(column, read)
        if cell is MISSING:
            if column.is_required:
                raise BadCell("it is missing", "add it, or give the field a default")
            return MISSING
        if type(cell) is str and column.kind not in ("any", "nested"):
            return read(cell)
        try:
            return from_json(cell, column.options)
        except RecursionError:
            raise BadCell("it is nested too deeply", "correct it") from None

    def _checked(self, row: SheetRow, given: dict[str, Value]) -> Value:
        try:
            record = self._model.record(given)
            plain = self._model.checked(record, {})
            canonical(plain)
        except InvalidValue as wrong:
            for misfit in _by_field(wrong):
                self._refuse_misfit(row, misfit)
            return None
        # A model ignores the keys that it does not know, but here they are data that would be lost.
        for difference in differences(given, record) if self._has_nested else ():
            if difference.dropped:
                unknown = InvalidValue(f"the model has no field {quoted(str(difference.dropped[0]))} here")
                unknown.path = tuple(re.findall(r"[^.\[\]']+", difference.path))
                self._refuse_misfit(row, unknown)
                return None
        return plain

    def _id(self, row: SheetRow, index: int, plain: Value) -> str | None:
        cell = row.cells[index]
        if cell is MISSING or cell is None or (self._is_csv and not cell.strip()):
            raise BadCell("the id is missing", "give each row an id")
        column = self._header.columns.get(index)
        if self._is_csv and (column is None or column.kind == "text") and SHORTENED_NUMBER.match(cell):
            raise lost_digits(cell)
        if column is not None:
            if plain is None:
                return None
            cell = plain.get(column.key)  # so that 1,234 and 1234 are the same id
        elif self._is_csv:
            cell = unprotected(cell)
        if type(cell) not in (str, int):
            raise BadCell("an id is a text or a whole number", "correct it, or give --id another column")
        try:
            id = check_key(str(cell))
        except InvalidValue as wrong:
            raise BadCell(wrong.rule, "use a shorter id") from None
        first = self._rows_by_id.get(id)
        if first is not None:
            text = f"{self._sheet.problems.unit} {first} has the id {quoted(id)} too"
            raise BadCell(text, "remove one of them, or change its id")
        self._rows_by_id[id] = row.number
        return id

    def _refuse_misfit(self, row: SheetRow, wrong: InvalidValue) -> None:
        for index, column in self._header.columns.items():
            if wrong.path and wrong.path[0] in column.names:
                self._refuse(row, index, wrong.rule if len(wrong.path) == 1 else str(wrong), MODEL_REMEDY)
                return
        self._refuse(row, None, str(wrong), MODEL_REMEDY)

    def _refuse(self, row: SheetRow, index: int | None, text: str, remedy: str) -> None:
        name = "" if index is None else self._sheet.names[index].strip()
        self._sheet.problems.add(Problem(text, remedy, row.number, name))


def _empty_value(column: Column, read: ReadCell) -> Value:
    # None comes before the default, or an export could not state it.
    if column.allows_none:
        return None
    if column.is_empty_cell_text:
        return read("")
    if column.is_required:
        raise BadCell("the cell is empty", "fill it, or give the field a default")
    return MISSING


def _by_field(wrong: InvalidValue) -> list[InvalidValue]:
    """Split an error that pydantic has caused into one for each field, so that each can name its column."""
    cause: BaseException | None = wrong
    while cause is not None and not type(cause).__module__.startswith("pydantic_core"):
        cause = cause.__cause__ or cause.__context__
    misfits = []
    for error in getattr(cause, "errors", list)():
        misfit = InvalidValue(error["msg"])
        misfit.path = (*wrong.path, *error["loc"])
        misfits.append(misfit)
    return misfits or [wrong]
