"""Finds the rows of a table in a SQLite file."""

import base64
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

from gossamer.crdt.declared.layout import layout_of
from gossamer.crdt.mirror.mirror_database import quoted as quoted_name
from gossamer.crdt.table_files.columns import Column, Columns
from gossamer.crdt.table_files.json_values import DECODER
from gossamer.crdt.table_files.problems import BadCell, BadFile, Problem, quoted
from gossamer.crdt.table_files.sheet import Sheet, SheetRow, listed
from gossamer.crdt.table_files.source import Progress

SQLITE_MARK = b"SQLite format 3\0"
FETCHED_TOGETHER = 64


def is_sqlite_file(path: Path) -> bool:
    """Raises ``OSError``. It reads nothing from a pipe."""
    if str(path) == "-" or not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(SQLITE_MARK)) == SQLITE_MARK


class SqliteTable:
    """The table ``name`` of the file at ``path``, as it is now, until ``cleanup`` ends. It raises ``BadFile``."""

    def __init__(self, path: Path, name: str, cleanup: ExitStack) -> None:
        self.row_number = 0  # of the latest row that ``rows`` has yielded
        with _explaining_errors():
            self._database = sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)
            cleanup.callback(self._database.close)
            run = self._database.execute
            run("BEGIN")
            select = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
            found = run(f"{select} AND name = ? COLLATE NOCASE", (name,)).fetchone()
            if found is None:
                names = [name for (name,) in run(f"{select} ORDER BY name")]
                remedy = f"name one of: {listed(names)}" if names else "it has none"
                raise BadFile([Problem(f"the database has no table {quoted(name)}", remedy)])
            self.name: str = found[0]
            select = "SELECT type, name, sql FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND sql NOTNULL"
            schema = run(f"{select} ORDER BY type != 'table'", (self.name,)).fetchall()
            self.statements: list[str] = [sql for kind, _, sql in schema if kind != "trigger"]
            self.triggers: list[str] = [trigger for kind, trigger, _ in schema if kind == "trigger"]
            columns = run("SELECT name FROM pragma_table_info(?)", (self.name,))  # without the generated ones
            self.columns: list[str] = [column for (column,) in columns]
            self.user_version: int = run("PRAGMA user_version").fetchone()[0]
            self.count: int = run(f"SELECT count(*) FROM {quoted_name(self.name)} NOT INDEXED").fetchone()[0]

    def rows_with_ids(self, columns: list[str]) -> Iterator[tuple[Any, ...]]:
        """Like ``rows``, and each ends with its rowid. In a table without one, that is the number of the row."""
        with _explaining_errors():
            try:
                rowid = layout_of(self._database, self.name).rowid
            except ValueError:
                rowid = ""
        if rowid:
            return self.rows([*columns, rowid])
        return ((*row, number) for number, row in enumerate(self.rows(columns), 1))

    def rows(self, columns: list[str]) -> Iterator[tuple[Any, ...]]:
        select = f"SELECT {', '.join(map(quoted_name, columns))} FROM {quoted_name(self.name)} NOT INDEXED"
        with _explaining_errors():
            cursor = self._database.execute(select)
            self.row_number = 0
            while rows := cursor.fetchmany(FETCHED_TOGETHER):
                for row in rows:
                    self.row_number += 1
                    yield row

    def sheet(self, fields: Columns, progress: Progress, file_size: int) -> Sheet:
        """Return its rows as JSON would have them, since its values have types too."""
        targets = [fields.find(name) for name in self.columns]

        def rows(stage: str) -> Iterator[SheetRow | Problem]:
            for number, row in enumerate(self.rows(self.columns), 1):
                if stage and number % FETCHED_TOGETHER == 0:
                    progress(stage, file_size * number // self.count, file_size)
                size = sum(len(cell) for cell in row if type(cell) in (str, bytes))
                yield SheetRow(number, [*map(_as_in_json, row, targets)], size)

        return Sheet(self.columns, [0] * len(self.columns), rows, is_json=True)


def _as_in_json(cell: Any, field: Column | None) -> Any:
    if type(cell) is float:
        return Decimal(repr(cell))
    if type(cell) is bytes:
        return {"$bytes": base64.b64encode(cell).decode()}
    if type(cell) is str and field is not None and field.kind == "nested":
        try:
            return DECODER.decode(cell)
        except ValueError, RecursionError, BadCell:
            return cell  # the model refuses it
    return cell


@contextmanager
def _explaining_errors() -> Iterator[None]:
    try:
        yield
    except (sqlite3.Error, UnicodeDecodeError) as failed:
        problem = Problem(f"SQLite cannot read it ({failed!s:.200})", "stop its program, or repair the file")
        raise BadFile([problem]) from None
