"""Writes the output of ``gossamer table export``, and tracks the records and fields that it has to omit."""

import sys
from collections.abc import Iterator
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, unpack
from gossamer.crdt.table_files.columns import Columns, id_column_beside
from gossamer.crdt.table_files.problems import PROBLEMS_SHOWN, quoted
from gossamer.crdt.table_files.writing import BYTE_ORDER_MARK, CsvWriter, JsonLinesWriter
from gossamer.crdt.tables.model import model_of
from gossamer.mesh.base.escaping import escape_lines
from gossamer.mesh.cli.output.values import ascii_json
from gossamer.mesh.control.errors import ControlError
from gossamer.transport.system.console import keeps_unicode


class TableFile:
    """Prints a table to standard output. The columns are the fields of the model ``cls``, or else ``stored_fields``."""

    def __init__(self, cls: Any, stored_fields: list[str], *, is_json: bool) -> None:
        columns = None if cls is None else Columns(cls)
        self._model = None if cls is None else model_of(cls)
        self._is_json = is_json
        self._known = set(stored_fields if columns is None else columns.names())
        id_name = id_column_beside(self._known)
        fields = stored_fields if columns is None else columns.fields
        self._writer = JsonLinesWriter(id_name) if is_json else CsvWriter(id_name, fields)
        self.unknown_fields: set[str] = set()
        self.misfits = 0
        self.first_misfits: list[str] = []
        self._write(self._writer.header())

    def print(self, part: list[bytes]) -> None:
        """Print the records in ``part``, which has packed pairs of an id and a record."""
        stored = dict(map(unpack, part))
        plains = self._converted(stored)
        if plains is None:
            plains = dict(self._fitting(stored))
        self._write(self._writer.rows([*plains], [*plains.values()]))

    def _converted(self, stored: dict[str, Value]) -> dict[str, Value] | None:
        """All records as the model has them, or None if they have to be converted one by one."""
        records = None if self._model is None else self._model.records([*stored.values()])
        plains = None if self._model is None or records is None else self._model.checked_all(records)
        if plains is None:
            return None
        self.unknown_fields |= set().union(*stored.values()) - self._known
        return dict(zip(stored, plains, strict=True))

    def _fitting(self, stored: dict[str, Value]) -> Iterator[tuple[str, Value]]:
        for id, record in stored.items():
            try:
                yield id, self._plain(record)
            except InvalidValue as wrong:
                self.misfits += 1
                if self.misfits <= PROBLEMS_SHOWN:
                    self.first_misfits.append(f"record {quoted(id)}: {wrong}")

    def _plain(self, stored: Value) -> Value:
        if type(stored) is not dict:
            raise InvalidValue("the record is a single value, and has no fields")
        unknown = stored.keys() - self._known
        if self._model is None:
            if unknown:
                raise ControlError("a field was added to the table during the export", "export it again")
            return stored
        plain = self._model.plain(self._model.record(stored), {})
        self.unknown_fields |= unknown
        return {key: value for key, value in plain.items() if key in self._known}

    def _write(self, text: str) -> None:
        if sys.stdout.isatty():
            sys.stdout.write(escape_lines(text.removeprefix(BYTE_ORDER_MARK).replace("\r\n", "\n")))
            return
        if self._is_json and not keeps_unicode(sys.stdout):
            text = ascii_json(text)
        sys.stdout.buffer.write(text.encode())
