"""Reads validated records from a CSV, JSON, Excel or SQLite file of any size, in bounded memory.

The file is read in passes. The first ones find the encoding, the header, and the cells that prove how numbers and dates
are written; each ends as soon as it can. The last one makes the records. Only its end shows that the file is good.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath
from typing import IO, Any, NamedTuple

from gossamer.crdt.table_files.column_reader import NUMBER_KINDS
from gossamer.crdt.table_files.columns import Columns
from gossamer.crdt.table_files.csv_rows import read_csv
from gossamer.crdt.table_files.decoding import FileText
from gossamer.crdt.table_files.grid import Grid, find_header, sheet_of
from gossamer.crdt.table_files.ids import SeenIds
from gossamer.crdt.table_files.json_rows import is_json_file, read_json
from gossamer.crdt.table_files.misfit_rows import as_whole_rows
from gossamer.crdt.table_files.numbers import share_decimal_mark
from gossamer.crdt.table_files.problems import PROBLEMS_SHOWN, BadFile, OversizedRow, Problem, Problems, quoted
from gossamer.crdt.table_files.records import ImportedRecord, LookUp, RecordReader
from gossamer.crdt.table_files.sheet import ExpectedNames, Sheet, SheetHeader
from gossamer.crdt.table_files.source import Progress, Source
from gossamer.crdt.table_files.sqlite_rows import SQLITE_MARK, SqliteTable
from gossamer.crdt.table_files.totals import Totals
from gossamer.crdt.table_files.workbook_rows import is_workbook, read_workbook, sheet_remedy

JSON_SUFFIXES = (".json", ".jsonl", ".ndjson")

type _FindSheet = Callable[[ExpectedNames, list[str]], Sheet]  # it may add notices to the list


@contextmanager
def open_table(
    file: IO[bytes],
    cls: Any,
    id_name: str | None = None,
    *,
    file_name: str = "",
    sqlite_table: SqliteTable | None = None,
    encoding: str | None = None,
    sheet_name: str | None = None,
    date_format: str | None = None,
    ignores_other_columns: bool = False,
    look_up: LookUp | None = None,
    progress: Progress = lambda stage, done, total: None,
) -> Iterator[ImportedTable]:
    """Open a seekable file with records of the class ``cls``. ``id_name`` is the column of their ids.

    For a SQLite file, pass its ``sqlite_table``. With ``look_up``, its rows update the stored records.
    Raises ``BadFile``, and ``OSError`` for temporary files too.
    """
    source = Source(file, progress)
    with ExitStack() as cleanup:
        matcher = _Matcher(cls, id_name, ignores_other_columns, is_partial=look_up is not None)
        if sqlite_table is not None:
            match = matcher.best(lambda expected, _: sqlite_table.sheet(expected.columns, progress, source.size))
        elif source.head(len(SQLITE_MARK)) == SQLITE_MARK:
            raise BadFile([Problem("a SQLite database cannot be read from a pipe", "give the path of its file")])
        elif is_workbook(source):
            match = matcher.only_sheet(read_workbook(source, sheet_name, cleanup))
        elif sheet_name is not None:
            raise BadFile([Problem("the file is not a workbook, so it has no sheets", "leave out --sheet")])
        else:
            match = matcher.best(text_reader(FileText(source, encoding), file_name))
        sheet, header, notices = match
        seen = cleanup.enter_context(closing(SeenIds()))
        yield ImportedTable(sheet, header, RecordReader(sheet, header, cls, seen, look_up, date_format), notices)


class _Match(NamedTuple):
    sheet: Sheet
    header: SheetHeader
    notices: list[str]


@dataclass(frozen=True, slots=True)
class _Matcher:
    """Matches the header of a file with the model ``cls``. Its methods raise ``BadFile``."""

    cls: Any
    id_name: str | None
    ignores_others: bool
    is_partial: bool

    def only_sheet(self, grids: dict[str, Grid]) -> _Match:
        """Match the only sheet whose header fits."""
        if len(grids) == 1:
            (grid,) = grids.values()
            return self.best(partial(_workbook_sheet, grid))
        fitting: dict[str, _Match] = {}
        misfits = []
        for title, grid in grids.items():
            try:
                fitting[title] = self.best(partial(_workbook_sheet, grid))
            except BadFile as refused:
                first = refused.shown[0]
                misfits.append(Problem(f"sheet {quoted(title)}: {refused.describe(first)}", first.remedy))
        if not fitting:
            raise BadFile(misfits[:PROBLEMS_SHOWN], len(misfits))
        # A list of ids alone, as in a legend, does not compete with a sheet that has fields.
        titles = [title for title, match in fitting.items() if match.header.columns.keys() - {match.header.id_index}]
        titles = titles or [*fitting]
        if len(titles) > 1:
            raise BadFile([Problem("the model fits several sheets", sheet_remedy(titles))])
        match = fitting[titles[0]]
        match.notices.insert(0, f"only the sheet {quoted(titles[0])} fits the model; the others are left out")
        return match

    def best(self, find_sheet: _FindSheet) -> _Match:
        """Ignore the signs in names only if that is needed. Then a title such as "Name:" stays a title."""
        try:
            exact = self._match(find_sheet, Columns(self.cls))
        except OversizedRow:
            raise  # other names would not help
        except BadFile:
            return self._match(find_sheet, Columns(self.cls, ignores_signs=True))
        if exact.header.ignores_others and exact.header.absent:
            # "Temp (C)" must not be left out if the model has ``temp_c``.
            loose = self._match(find_sheet, Columns(self.cls, ignores_signs=True))
            if len(loose.header.columns) > len(exact.header.columns):
                return loose
        return exact

    def _match(self, find_sheet: _FindSheet, columns: Columns) -> _Match:
        expected = ExpectedNames(columns, self.id_name, self.ignores_others)
        notices: list[str] = []
        sheet = find_sheet(expected, notices)
        return _Match(sheet, SheetHeader(sheet, expected, is_partial=self.is_partial), notices)


def _workbook_sheet(grid: Grid, expected: ExpectedNames, notices: list[str]) -> Sheet:
    return sheet_of(grid, find_header({"": grid.rows("")}, expected).number, expected, notices)


def text_reader(text: FileText, file_name: str) -> _FindSheet:
    """Return the function that finds the rows of a CSV or JSON file."""
    if is_json_file(text) or PurePath(file_name).suffix.lower() in JSON_SUFFIXES:
        sheet = read_json(text)
        return lambda expected, notices: sheet
    return partial(read_csv, text)


class ImportedTable:
    """A file being imported. ``unit`` is its word for a row."""

    def __init__(self, sheet: Sheet, header: SheetHeader, reader: RecordReader, notices: list[str]) -> None:
        self._sheet = sheet
        self._header = header
        self._reader = reader
        self._notices = notices
        self.unit = sheet.unit
        self.count = 0  # the number of records read so far
        self._survey()

    def _survey(self) -> None:
        readers = self._reader.readers
        batches = self._sheet.batches("scanning")
        while any(reader.needs_survey for reader in readers.values()) and (batch := next(batches, None)):
            for index, reader in readers.items():
                reader.survey(batch.numbers, batch.columns[index])
        # JSON has a decimal point. So has a file with commas between its cells, unless it shows a decimal comma.
        prefers_point = self._sheet.is_json or self._sheet.separator == ","
        share_decimal_mark(
            [reader.numbers for reader in readers.values() if reader.numbers], prefers_point=prefers_point
        )

    def batches(self) -> Iterator[list[ImportedRecord]]:
        """Yield the records, once. Store none before the end, where it raises ``BadFile`` if any row has a problem."""
        problems = Problems(self.unit)
        amounts = {at: reader for at, reader in self._reader.readers.items() if reader.column.kind in NUMBER_KINDS}
        totals = Totals(self._sheet, amounts, self._header.id_index)
        # The problems of a row that may be a total wait for the sums, so that it is not blamed on its empty cells.
        waiting: list[Problem] = []
        for batch in self._sheet.batches("reading"):
            records, found = self._reader.read(batch)
            if not self._sheet.is_json:
                totals.note(batch)
                found = as_whole_rows(batch, found)
            found = [*waiting, *found]
            waiting = [problem for problem in found if totals.may_be_total(problem.row)]
            for problem in found:
                if not totals.may_be_total(problem.row):
                    problems.add(problem)
            if not problems.count and not waiting:
                self.count += len(records)
                yield records
        sums = totals.find()
        for problem in (*sums.values(), *(problem for problem in waiting if problem.row not in sums)):
            problems.add(problem)
        problems.check()

    def notices(self) -> list[str]:
        """The assumptions that the user has to see. They are known after ``batches``."""
        of_columns = [notice for reader in self._reader.readers.values() for notice in reader.notices()]
        return [
            *dict.fromkeys(self._notices),
            *self._header.notices(),
            *of_columns,
        ]  # each pass may have added the same

    def rows_of(self, indices: Collection[int]) -> dict[int, int]:
        """Return the row of each of the records with these indices. It reads the file again."""
        numbers = (number for batch in self._sheet.batches("") for number in batch.numbers)
        return {index: number for index, number in enumerate(numbers) if index in indices}
