"""Converts the rows of an imported file to records, and validates them with the table's model."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import NoneType
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, canonical, check_key
from gossamer.crdt.table_files.column_reader import ColumnReader
from gossamer.crdt.table_files.formulas import SHORTENED_NUMBER, unprotected
from gossamer.crdt.table_files.ids import SeenIds
from gossamer.crdt.table_files.items import imported_value
from gossamer.crdt.table_files.numbers import lost_digits
from gossamer.crdt.table_files.problems import BadCell, Problem, quoted
from gossamer.crdt.table_files.sheet import IGNORE_REMEDY, MISSING, Batch, Sheet, SheetHeader
from gossamer.crdt.table_files.workbook_cells import COVERED, ErrorCell, NumberCell
from gossamer.crdt.tables.flat import are_rows
from gossamer.crdt.tables.item_marks import without_lacking
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.shape import options_of
from gossamer.crdt.typed.differences import differences
from gossamer.crdt.typed.fields import has_fields, keys_of
from gossamer.crdt.typed.forms import Form

type Fields = dict[str, Value]
type LookUp = Callable[[list[str]], Mapping[str, Value]]  # returns the stored records among these ids

MODEL_REMEDY = "correct it, or change the model"


class ImportedRecord(NamedTuple):
    """A record in its plain form, with the number of its row. Without a column of ids, ``id`` is None.

    In an update, only the fields ``to_write`` are written to a record that exists.
    """

    row: int
    id: str | None
    plain: Value
    to_write: Sequence[str] = ()


class RecordReader:
    """Reads the batches of one sheet in their order. With ``look_up``, a row updates the stored record with its id."""

    def __init__(
        self,
        sheet: Sheet,
        header: SheetHeader,
        cls: Any,
        seen: SeenIds,
        look_up: LookUp | None,
        date_format: str | None,
    ) -> None:
        self._sheet = sheet
        self._header = header
        self._model = model_of(cls)
        self._seen = seen
        self._look_up = look_up
        self.readers = {
            at: ColumnReader(sheet, sheet.names[at], column, date_format) for at, column in header.columns.items()
        }
        self._keys = [column.key for column in header.columns.values()]
        self._has_nested = any(column.kind in ("nested", "any") for column in header.columns.values())
        self._problems: list[Problem] = []  # found in the current batch

    def read(self, batch: Batch) -> tuple[list[ImportedRecord], list[Problem]]:
        """Return the records of the rows that have no problem, and the problems in the order of their rows."""
        self._problems = [*batch.problems]
        given = self._given(batch)
        if self._has_nested:
            given = {row: imported_value(self._model.shape, fields) for row, fields in given.items()}
        to_write: dict[int, list[str]] = {}
        if self._look_up is None:
            plains = self._checked(given, given)
        else:
            plains, to_write = self._updated(batch, given, self._look_up)
        ids = self._ids(batch, plains)
        records = [
            ImportedRecord(row, ids[row], plain, to_write.get(row, ())) for row, plain in plains.items() if row in ids
        ]
        return records, sorted(self._problems, key=lambda problem: problem.row)

    def _given(self, batch: Batch) -> dict[int, Fields]:
        """The fields of each row whose cells can all be read, by its number."""
        columns = [reader.read_all(batch.numbers, batch.columns[index]) for index, reader in self.readers.items()]
        rows = zip(batch.numbers, *columns, strict=True)
        given = {row: dict(zip(self._keys, values, strict=False)) for row, *values in rows}
        for index, key, values in zip(self.readers, self._keys, columns, strict=True):
            if {BadCell, type(MISSING)}.isdisjoint(map(type, values)):
                continue
            for row, value in zip(batch.numbers, values, strict=True):
                if type(value) is BadCell:
                    self._refuse(row, index, value.text, value.remedy)
                    given.pop(row, None)
                elif value is MISSING and row in given:
                    del given[row][key]
        return given

    def _updated(
        self, batch: Batch, given: dict[int, Fields], look_up: LookUp
    ) -> tuple[dict[int, Value], dict[int, list[str]]]:
        """Return the whole records after an update, since a validator may need all fields, and the fields to write."""
        assert self._header.id_index is not None
        ids = {}
        for row, cell in zip(batch.numbers, batch.columns[self._header.id_index], strict=True):
            with suppress(BadCell):  # ``_ids`` reports it
                if (id := self._id(cell, given.get(row))) is not None and row in given:
                    ids[row] = id
        stored = {id: plain for id, plain in look_up([*ids.values()]).items() if type(plain) is dict}
        before = {row: self._model.normalised(stored[id]) for row, id in ids.items() if id in stored}
        # An empty cell states the default, whereas a cell or a key that a row lacks states nothing.
        stated = {row: [*fields] if self._sheet.is_json else self._keys for row, fields in given.items()}
        for row in batch.lacking.keys() & given.keys():
            count = len(batch.columns) - batch.lacking[row]
            stated[row] = [column.key for at, column in self._header.columns.items() if at < count]
        merged = {row: self._merged(old, given[row], stated[row]) for row, old in before.items()}
        plains = self._checked(given | merged, given)
        to_write = dict(stated)  # also for a new record, which another writer may create meanwhile
        for row in plains.keys() & before.keys():
            plain = plains[row]
            old: Fields = before[row]
            # The model's own code may derive further fields, such as a total from a price.
            to_write[row] = [key for key, value in plain.items() if key in stated[row] or value != old.get(key, value)]
        return plains, to_write

    def _merged(self, old: Fields, given: Fields, stated: list[str]) -> Fields:
        merged = {key: value for key, value in old.items() if key not in stated}
        for column in self._header.columns.values():
            if column.key in stated and column.key in given:
                merged[column.key] = _overlaid(old.get(column.key), given[column.key], column.options)
        return merged

    def _checked(self, fields: dict[int, Fields], given: dict[int, Fields]) -> dict[int, Value]:
        """The plain form of each record that the model accepts. ``given`` has the part of it that is from the file."""
        records = self._model.records([*fields.values()])
        plains = None if records is None else self._model.checked_all(records)
        if records is None or plains is None or not are_rows(self._model.shape, plains):
            checked = {row: pair for row in fields if (pair := self._checked_alone(row, fields[row]))}
        else:
            checked = dict(zip(fields, zip(records, plains, strict=True), strict=True))
        return {
            row: plain
            for row, (record, plain) in checked.items()
            if not self._has_nested or self._header.ignores_others or self._keeps_all(row, given[row], record)
        }

    def _checked_alone(self, row: int, fields: Fields) -> tuple[Any, Value] | None:
        """Return the record and its plain form. If the model refuses it, note why, and return None."""
        if self._lacks_fields(row, fields):
            return None
        try:
            record = self._model.record(fields)
            plain = self._model.checked_stored(record)
            canonical(plain)
        except InvalidValue as wrong:
            for misfit in _by_field(wrong):
                self._refuse_misfit(row, misfit)
            return None
        return record, plain

    def _lacks_fields(self, row: int, fields: Fields) -> bool:
        lacking = [at for at, column in self._header.columns.items() if column.is_required and column.key not in fields]
        for index in lacking:
            self._refuse(row, index, "a required field is missing", "add it, or give the field a default")
        absent = [column.key for column in self._header.absent if column.is_required and column.key not in fields]
        if absent:
            text = f"no record with this id has the field {quoted(absent[0])}, and the file has no column for it"
            self._refuse(row, self._header.id_index, text, "correct the id, or add the column for new records")
        return bool(lacking or absent)

    def _keeps_all(self, row: int, given: Fields, record: Any) -> bool:
        """A model ignores the keys that it does not know, but here they are data that would be lost."""
        for difference in differences(without_lacking(given), record):
            if difference.dropped:
                unknown = InvalidValue(f"the model has no field {quoted(str(difference.dropped[0]))} here")
                unknown.path = tuple(re.findall(r"[^.\[\]']+", difference.path))
                self._refuse_misfit(row, unknown, f"{MODEL_REMEDY}; {IGNORE_REMEDY}")
                return False
        return True

    def _ids(self, batch: Batch, plains: dict[int, Value]) -> Mapping[int, str | None]:
        """The id of each row that has a valid one which no earlier row has."""
        index = self._header.id_index
        if index is None:
            return dict.fromkeys(plains)
        ids = {}
        for row, cell in zip(batch.numbers, batch.columns[index], strict=True):
            try:
                if (id := self._id(cell, plains.get(row))) is not None:
                    ids[row] = id
            except BadCell as wrong:
                self._refuse(row, index, wrong.text, wrong.remedy)
        for id, row, first in self._seen.add([(id, row) for row, id in ids.items()]):
            text = f"{self._sheet.unit} {first} has the id {quoted(id)} too"
            self._refuse(row, index, text, "remove one of them, or change its id")
            del ids[row]
        return ids

    def _id(self, cell: Any, fields: Fields | None) -> str | None:
        """The id in ``cell``. If that is also a field, it comes from ``fields``, if any. Raises ``BadCell``."""
        is_grid = not self._sheet.is_json
        if type(cell) is ErrorCell and cell == COVERED:
            raise cell.problem()
        if cell is MISSING or cell is None or (is_grid and not cell.strip()):
            raise BadCell("the id is missing", "give each row an id")
        column = self._header.id_column
        if is_grid and "E+" in cell and (column is None or column.kind == "text") and SHORTENED_NUMBER.match(cell):
            raise lost_digits(cell)
        if column is not None:
            if fields is None:
                return None
            cell = fields.get(column.key)  # so that 1,234 and 1234 are the same id
        elif type(cell) is ErrorCell:
            raise cell.problem()
        elif is_grid:
            cell = cell.as_shown() if type(cell) is NumberCell else unprotected(str(cell))
        if type(cell) not in (str, int):
            raise BadCell("an id must be a string or an integer", "correct it, or give --id another column")
        try:
            return check_key(str(cell))
        except InvalidValue as wrong:
            raise BadCell(wrong.rule, "use a shorter id") from None

    def _refuse_misfit(self, row: int, wrong: InvalidValue, remedy: str = MODEL_REMEDY) -> None:
        for index, column in self._header.columns.items():
            if wrong.path and wrong.path[0] in column.names:
                self._refuse(row, index, wrong.rule if len(wrong.path) == 1 else str(wrong), remedy)
                return
        self._refuse(row, None, str(wrong), remedy)

    def _refuse(self, row: int, index: int | None, text: str, remedy: str) -> None:
        name = "" if index is None else self._sheet.names[index].strip()
        self._problems.append(Problem(text, remedy, row, name))


def _overlaid(old: Value, new: Value, options: Sequence[Form]) -> Value:
    """``new``, with the fields of ``old`` that it lacks if both are nested records of one class."""
    if type(old) is not dict or type(new) is not dict:
        return new
    forms = [option for option in options if option.cls is not NoneType]
    if len(forms) != 1 or forms[0].kind not in ("structure", "model") or not has_fields(forms[0].cls):
        return new
    names = keys_of(forms[0].cls)  # a file may use an alias of the stored key
    stored_keys = {names[key]: key for key in old if names.get(key)}
    field_forms = {field.name: field.form for field in forms[0].fields}
    merged = dict(old)
    for key, value in new.items():
        name = names.get(key)
        stored = merged.pop(stored_keys[name], None) if name in stored_keys else None
        merged[key] = _overlaid(stored, value, options_of(field_forms[name])) if name in field_forms else value
    return merged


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
