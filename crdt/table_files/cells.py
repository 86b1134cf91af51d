"""Parses the text of an imported cell into a value of its field's type."""

import json
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import partial

from gossamer.crdt.core.value import Value
from gossamer.crdt.table_files.columns import Column
from gossamer.crdt.table_files.json_values import DECODER, from_json, read_bytes
from gossamer.crdt.table_files.problems import BadCell, quoted
from gossamer.crdt.table_files.times import DateReader, read_duration, read_time
from gossamer.crdt.typed.plain import plain

type ReadCell = Callable[[str], Value]  # raises ``BadCell``

CHOICES_SHOWN = 12
# Spreadsheets save TRUE and FALSE in the language of their user.
TRUTHS = {
    **dict.fromkeys(("true", "yes", "y", "1", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"), True),
    **dict.fromkeys(("false", "no", "n", "0", "falsch", "faux", "falso", "onwaar"), False),
}


def reader_of(column: Column, dates: DateReader) -> ReadCell:
    """Return the function that reads the cells of a column, unless it has numbers. Texts keep their outer spaces."""
    match column.kind:
        case "text":
            return str
        case "any":
            return partial(_read_any, column)
        case "choice":
            return _Choices(column).read
    readers: dict[str, ReadCell] = {
        "bool": _read_bool,
        "date": dates.read_date,
        "datetime": dates.read_datetime,
        "time": read_time,
        "duration": read_duration,
        "bytes": read_bytes,
        "nested": partial(_read_nested, column),
    }
    read = readers[column.kind]
    return lambda cell: read(cell.strip())


def is_json(cell: str) -> bool:
    """Whether a column of the kind "any" takes ``cell`` for JSON."""
    try:
        DECODER.decode(cell)
    except ValueError, RecursionError:
        return False
    except BadCell:
        pass
    return True


def _read_bool(cell: str) -> bool:
    with suppress(KeyError):
        return TRUTHS[cell.casefold()]
    raise BadCell(f"{quoted(cell)} is neither true nor false", "write TRUE or FALSE")


def _read_any(column: Column, cell: str) -> Value:
    return _read_nested(column, cell) if is_json(cell) else cell


def _read_nested(column: Column, cell: str) -> Value:
    try:
        return from_json(DECODER.decode(cell), column.options)
    except (ValueError, RecursionError) as wrong:
        reason = wrong.msg if isinstance(wrong, json.JSONDecodeError) else "too long or too deep"
        remedy = 'write a list as ["a", "b"], and fields as {"name": "a"}'
        raise BadCell(f"{quoted(cell)} is not JSON ({reason})", remedy) from None


class _Choices:
    """The values of an enum or a ``Literal``. Another case, or the name of a member, counts if it means only one."""

    def __init__(self, column: Column) -> None:
        choices = [choice for option in column.options for choice in option.choices if choice is not None]
        self._exact = {str(plain(choice)): plain(choice) for choice in choices}
        self._loose: dict[str, set[Value]] = {}
        for choice in choices:
            value = plain(choice)
            for word in (str(value), choice.name) if isinstance(choice, Enum) else (str(value),):
                self._loose.setdefault(word.strip().casefold(), set()).add(value)

    def read(self, cell: str) -> Value:
        for word in (cell, cell.strip()):
            if word in self._exact:
                return self._exact[word]
        meant = self._loose.get(cell.strip().casefold(), set())
        if len(meant) == 1:
            return next(iter(meant))
        words = [*self._exact]
        listed = ", ".join(words[:CHOICES_SHOWN]) + (", …" if len(words) > CHOICES_SHOWN else "")
        text = "matches several choices" if meant else "is not a valid choice"
        raise BadCell(f"{quoted(cell)} {text}", f"write one of: {listed}")
