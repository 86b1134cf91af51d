"""Writes records as CSV or JSON Lines, so that importing the file gives the same records."""

import base64
import csv
import io
import re
from collections.abc import Iterable, Sequence
from types import NoneType

from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.json_values import tagged
from gossamer.crdt.table_files.cells import is_json
from gossamer.crdt.table_files.columns import Column
from gossamer.crdt.table_files.formulas import all_protected, protected
from gossamer.crdt.table_files.json_values import to_json

BYTE_ORDER_MARK = "\ufeff"  # without it, Excel reads UTF-8 in the code page of its machine

_NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][-+]?\d+)?", re.ASCII)


class CsvWriter:
    """RFC 4180, with the ids first. A field without a ``Column`` is given by its name: there is no model."""

    def __init__(self, id_name: str, fields: Sequence[Column | str]) -> None:
        self._id_name = id_name
        self._columns = {field.key: field for field in fields if isinstance(field, Column)}
        self._keys = [field.key if isinstance(field, Column) else field for field in fields]

    def header(self) -> str:
        return BYTE_ORDER_MARK + _lines([map(protected, (self._id_name, *self._keys))])

    def rows(self, ids: Sequence[str], plains: Sequence[dict[str, Value]]) -> str:
        columns = [_cells([plain.get(key) for plain in plains], self._columns.get(key)) for key in self._keys]
        return _lines(zip(all_protected(ids), *columns, strict=True))


class JsonLinesWriter:
    """One object on each line, with the id first."""

    def __init__(self, id_name: str) -> None:
        self._id_name = id_name

    def header(self) -> str:
        return ""

    def rows(self, ids: Sequence[str], plains: Sequence[dict[str, Value]]) -> str:
        records = zip(ids, plains, strict=True)
        return "".join(to_json(tagged({self._id_name: id, **plain})) + "\n" for id, plain in records)


def _lines(rows: Iterable[Iterable[str]]) -> str:
    text = io.StringIO(newline="")
    csv.writer(text).writerows(rows)
    return text.getvalue()


def _cells(values: list[Value], column: Column | None) -> Iterable[str]:
    classes = set(map(type, values))
    if classes == {int}:
        return map(str, values)
    is_any = column is not None and column.kind == "any"
    if classes == {str} and not is_any and all_protected(values) is values:
        return values
    if classes <= {str, bool, NoneType}:  # among these, equal values have equal cells, unlike 1 and True
        return map({value: _cell(value, column) for value in set(values)}.__getitem__, values)
    return [_cell(value, column) for value in values]


def _cell(value: Value, column: Column | None) -> str:
    kind = None if column is None else column.kind
    if value is None:
        return ""
    if type(value) is bytes and kind in (None, "bytes"):
        value = base64.b64encode(value).decode()
    if type(value) is int or (type(value) is float and kind != "any"):
        value = repr(value)
    elif type(value) is not str or (kind == "any" and is_json(value)):
        value = to_json(tagged(value))
    elif not value and column is not None and column.is_empty_cell_text:
        return ""
    elif kind not in (None, "decimal", "choice"):  # a stored Decimal is a text, but has to stay a number
        return protected(value)
    return value if _NUMBER.fullmatch(value) else protected(value)
