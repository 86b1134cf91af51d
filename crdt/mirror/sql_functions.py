"""The functions that statements have besides those of SQLite: ``casefold``, ``unaccent`` and ``decimal_sum``."""

import re
import sqlite3
from decimal import MAX_PREC, Context, Decimal

from gossamer.crdt.core.normal_forms import normalize
from gossamer.crdt.mirror.sql_lists import boxed_list, unboxed
from gossamer.crdt.tables.cells import Cell

_ACCENTS = re.compile(r"[\u0300-\u036f]")  # the marks of other blocks, such as Indic vowels, are parts of letters
_LEADING_NUMBER = re.compile(r"\s*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)
_EXACT = Context(prec=MAX_PREC, traps=[])  # the program's own context may round


def add_functions(connection: sqlite3.Connection) -> None:
    connection.create_function("casefold", 1, _casefold, deterministic=True)
    connection.create_function("unaccent", 1, _unaccent, deterministic=True)
    connection.create_function("_boxed_list", 1, boxed_list, deterministic=True)
    connection.create_function("_unboxed", 1, unboxed, deterministic=True)
    connection.create_aggregate("decimal_sum", 1, _DecimalSum)  # type: ignore[arg-type]  # the stubs allow only int


def _text(cell: Cell) -> str:
    return cell.decode(errors="replace") if isinstance(cell, bytes) else str(cell)


def _casefold(cell: Cell) -> str | None:
    return None if cell is None else _text(cell).casefold()


def _unaccent(cell: Cell) -> str | None:
    if cell is None:
        return None
    decomposed = normalize("NFD", _text(cell))
    return normalize("NFC", _ACCENTS.sub("", decomposed))


class _DecimalSum:
    """Adds floats as the decimals that they stand for. A float preserves any decimal of up to 15 digits."""

    def __init__(self) -> None:
        self._total: Decimal | None = None

    def step(self, cell: Cell) -> None:
        if cell is None:
            return
        if isinstance(cell, str | bytes):
            number = _LEADING_NUMBER.match(_text(cell))  # as SQLite's ``sum`` reads a text
            cell = float(number[0]) if number else 0
        term = Decimal(f"{cell:.15g}") if isinstance(cell, float) else cell
        self._total = _EXACT.add(self._total or 0, term)

    def finalize(self) -> float | None:
        return None if self._total is None else float(self._total)
