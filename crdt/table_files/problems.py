"""The errors of a table import. Each has its row and column in the file, a description and a remedy."""

from collections.abc import Iterable
from typing import NamedTuple

PROBLEMS_SHOWN = 20  # about one screen
PROBLEMS_SHOWN_OF_COLUMN = 5  # so that a column in the wrong format does not hide the others
QUOTED_CHARS_MAX = 60


class Problem(NamedTuple):
    """One error in a file. ``row`` is the number that a spreadsheet or an editor shows, or 0 for the whole file."""

    text: str
    remedy: str
    row: int = 0
    column: str = ""


class BadCell(Exception):
    """A value cannot be read. The caller knows its row and column."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.text = text
        self.remedy = remedy


class BadFile(Exception):
    """A file is refused for ``count`` problems, of which ``shown`` has the first. Their texts are not escaped."""

    def __init__(self, shown: list[Problem], count: int = 1, unit: str = "row") -> None:
        self.shown = shown
        self.count = count
        self._unit = unit
        super().__init__("\n".join(f"{self.describe(problem)}: {problem.remedy}" for problem in shown))

    def describe(self, problem: Problem) -> str:
        """The place and the text of ``problem``."""
        place = []
        if problem.row:
            place.append(f"{self._unit} {problem.row}")
        if problem.column:
            place.append(f"{'column' if self._unit == 'row' else 'field'} {quoted(problem.column)}")
        return f"{', '.join(place)}: {problem.text}" if place else problem.text


class OversizedRow(BadFile):
    """A row is too long to be read at all."""


class Problems:
    """Counts all problems, and keeps the first ones. ``unit`` is the word for a row: "row", "line" or "item"."""

    def __init__(self, unit: str) -> None:
        self.unit = unit
        self._shown: list[Problem] = []
        self.count = 0

    def add(self, problem: Problem) -> None:
        self.count += 1
        if len(self._shown) == PROBLEMS_SHOWN:
            return
        if sum(shown.column == problem.column for shown in self._shown) < PROBLEMS_SHOWN_OF_COLUMN:
            self._shown.append(problem)

    def check(self) -> None:
        """Raise ``BadFile`` if any problem was added."""
        if self.count:
            raise BadFile(sorted(self._shown, key=lambda problem: problem.row), self.count, self.unit)


def quoted(text: str) -> str:
    """The beginning of ``text``, for a message."""
    return repr(text if len(text) <= QUOTED_CHARS_MAX else text[:QUOTED_CHARS_MAX] + "…")


def quoted_row(cells: Iterable[str]) -> str:
    """The beginning of a row's filled cells, for a message."""
    return quoted(" | ".join(filter(None, map(str.strip, cells))))
