"""Prints the results of a query. No value can act on a terminal, or become a formula in a spreadsheet."""

import base64
import csv
import io
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Literal

from gossamer.mesh.base.escaping import escape, escape_lines
from gossamer.mesh.cli.output.values import show, to_json

type Rows = Sequence[Sequence[Any]]

PADDED_MAX = 60  # a wider value shifts the rest of its own row, and does not widen all others


class RowPrinter:
    """Prints results on standard output. An empty line separates them, except in JSON."""

    def __init__(self, format: Literal["text", "json", "csv"]) -> None:
        self._format = format
        self._is_first = True

    def print(self, columns: Sequence[str], rows: Rows) -> None:
        match self._format:
            case "json":
                sys.stdout.write(to_json(dict(zip(columns, row, strict=True)) for row in rows) + "\n")
            case "csv":
                self._print_csv(columns, rows)
            case "text":
                sys.stdout.write("" if self._is_first else "\n")
                sys.stdout.writelines(_aligned(columns, rows))
        sys.stdout.flush()
        self._is_first = False

    def _print_csv(self, columns: Sequence[str], rows: Rows) -> None:
        from gossamer.crdt.table_files.formulas import protected
        from gossamer.crdt.table_files.writing import BYTE_ORDER_MARK

        def cell(value: Any) -> Any:
            if isinstance(value, bytes):
                value = base64.b64encode(value).decode()
            return protected(value) if isinstance(value, str) else value

        written = io.StringIO(newline="")
        csv.writer(written).writerows(map(cell, row) for row in (columns, *rows))
        text = ("" if self._is_first else "\r\n") + written.getvalue()
        if sys.stdout.isatty():
            sys.stdout.write(escape_lines(text.replace("\r\n", "\n")))
        else:
            sys.stdout.buffer.write(((BYTE_ORDER_MARK if self._is_first else "") + text).encode())


def _aligned(columns: Sequence[str], rows: Rows) -> Iterator[str]:
    """Yield a line for the names, and one for each row. Columns of numbers are aligned to the right."""
    padded = []
    for at, name in enumerate(columns):
        values = [row[at] for row in rows]
        is_number = not any(isinstance(value, str | bytes) for value in values)
        texts = [escape(name), *map(_text, values)]
        widths = [*map(_width, texts)]
        widest = min(max(widths), PADDED_MAX)
        gaps = (" " * (widest - width) for width in widths)
        padded.append([gap + text if is_number else text + gap for gap, text in zip(gaps, texts, strict=True)])
    for cells in zip(*padded, strict=True):
        yield "  ".join(cells).rstrip(" ") + "\n"


def _text(value: Any) -> str:
    if value is None:
        return ""
    return repr(value) if isinstance(value, int | float) else show(value)


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)
