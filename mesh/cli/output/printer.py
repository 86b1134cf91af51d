"""Prints the result of a command, as text or JSON."""

import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, TextIO

from gossamer.mesh.base.escaping import escape, escape_lines
from gossamer.mesh.cli.output.values import show, show_lines, to_json
from gossamer.transport.system.console import is_same_output

STYLES = {"alive": "green", "suspect": "yellow", "down": "red", "left": "dim"}  # terminal style by member state


class Output:
    """The standard output of one command. With ``json``, it prints JSON instead of text."""

    def __init__(self, *, json: bool = False) -> None:
        self.json = json

    def value(self, value: Any, text: str | None = None) -> None:
        """Print one value as JSON or, in text mode, print ``text`` or else the value."""
        if self.json:
            self._line(to_json(value))
        else:
            self._line(show_lines(value) if text is None else text)

    def piece(self, text: str) -> None:
        """Print part of a longer text, without a final newline. Control characters other than line ends are escaped."""
        sys.stdout.write(show_lines(text))
        sys.stdout.flush()

    def note(self, text: str, hang: int | None = None) -> None:
        """Print a line in text mode only, wrapped if ``hang`` is given. Escape text from peers before this call."""
        if not self.json:
            self._line(text if hang is None else wrap(text, sys.stdout, hang))

    def table(self, rows: Sequence[Mapping[str, Any]], columns: Sequence[str], full: Any = None) -> None:
        """Print the whole rows (or ``full`` instead) as JSON or, in text mode, a table of ``columns``."""
        if self.json:
            self._line(to_json(rows if full is None else full))
            return
        cells = [["" if row.get(name) is None else show(row[name]) for name in columns] for row in rows]
        if sys.stdout.isatty():
            self._rich(columns, cells)
            return
        widths = [max(len(line[at]) for line in [list(columns), *cells]) for at in range(len(columns))]
        for line in [[name.upper() for name in columns], *cells]:
            self._line("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip())

    def _rich(self, columns: Sequence[str], cells: Sequence[Sequence[str]]) -> None:
        from rich.box import SIMPLE
        from rich.console import Console
        from rich.table import Table
        from rich.text import Text

        table = Table(box=SIMPLE, pad_edge=False)
        for name in columns:
            table.add_column(name, overflow="fold", no_wrap=name in ("id", "state"))  # words that people copy
        for line in cells:
            table.add_row(*(Text(cell, STYLES.get(cell, "")) for cell in line))  # Text: never parsed as markup
        Console(highlight=False).print(table)

    def _line(self, text: str) -> None:
        sys.stdout.write(text + "\n")
        sys.stdout.flush()


def wrap(text: str, screen: TextIO, hang: int = 2) -> str:
    """Wrap ``text`` to the width of a terminal, with a hanging indent of ``hang``.

    In files and pipes no line is wrapped. The further lines of a text are indented there too.
    """
    if "\n" in text:
        first, *others = text.split("\n")
        return "\n".join(wrap(each, screen, hang) for each in (first, *(" " * hang + line for line in others)))
    if len(text) < 40 or not screen.isatty():
        return text
    width = shutil.get_terminal_size().columns
    if len(text) <= width:
        return text
    import textwrap

    return textwrap.fill(
        text, max(width, 40), subsequent_indent=" " * hang, break_long_words=False, break_on_hyphens=False
    )


def say(text: str, *, err: bool = False) -> None:
    """Print lines from any source, with terminal control characters escaped."""
    print(escape_lines(text), file=sys.stderr if err else sys.stdout, flush=True)


def complain(text: str, remedy: str = "") -> None:
    """Print one line to standard error: what went wrong, then what to do."""
    line = wrap(f"gossamer: {escape(text)}" + (f" — {escape(remedy)}" if remedy else ""), sys.stderr)
    try:
        sys.stderr.write(line + "\n")
        sys.stderr.flush()
    except OSError, ValueError:
        pass  # standard error is closed, or the disk is full; the exit code still reports the failure


def discard_output() -> None:
    """Call it when standard output has failed. It keeps Python from trying again, and complaining, at its exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _file(stream: Any, original: Any) -> Any:
    """Return ``stream``, or ``original`` if the program has replaced it with something other than a text file."""
    with suppress(AttributeError, OSError, ValueError):
        if stream.fileno() >= 0 and stream.encoding and callable(stream.isatty):
            return stream
    return original


class EventLines:
    """Event lines of a running node, and all that goes to standard error meanwhile.

    A slow reader must never block the node, so an ``OutputThread`` writes them. Lines that are not read in time are
    dropped and counted, and ``{"event": "dropped", "count": n}`` is printed next. With ``--log-format json`` and
    without ``json``, events are printed as log lines.
    """

    def __init__(self, *, json: bool) -> None:
        from gossamer.mesh.cli.output.logs import json_streams
        from gossamer.mesh.cli.output.thread import Errors, OutputThread

        self.json = json
        self._streams = json_streams()
        self._stderr = sys.stderr
        self.stdout = _file(sys.stdout, sys.__stdout__)
        stderr = _file(sys.stderr, sys.__stderr__)
        self._out = self._errors = OutputThread(self.stdout, self._dropped)
        if not is_same_output(self.stdout.fileno(), stderr.fileno()):  # else they stay in order
            self._errors = OutputThread(stderr, self._dropped)
        if self._streams is None:
            sys.stderr = Errors(stderr, self._errors)
        else:
            json_stdout, json_stderr = self._streams
            json_stdout.put = self._out.put_and_wait
            json_stderr.put = self._errors.put_and_wait

    def _dropped(self, count: int) -> str:
        if self._streams is not None and not self.json:
            return self._streams[0].formatter.event_line({"event": "dropped", "count": count}, f"{count} lines dropped")
        if self.json:
            return to_json({"event": "dropped", "count": count}) + "\n"
        from gossamer.mesh.core.diagnosis import counted

        return f"({counted(count, 'line', 'lines')} not shown)\n"

    def event(self, fields: Mapping[str, Any], text: str | None) -> None:
        """Print one event: ``fields`` as JSON or, in text mode, ``text`` unless it is None."""
        line = self._streams and self._streams[0].formatter.event_line(fields, text)  # it also learns the node's name
        if self.json:
            self._out.put(to_json(fields) + "\n")
        elif line:
            self._out.put(line)
        elif text is not None:
            self.say(text)

    def say(self, text: str) -> None:
        """Print a line in text mode only."""
        if self.json:
            return
        if self._streams is None:
            self._out.put(wrap(text, self.stdout) + "\n")
        else:
            self._streams[0].write(text + "\n")

    def close(self) -> None:
        """Wait briefly for the remaining lines, and restore standard error."""
        sys.stderr = self._stderr
        for stream in self._streams or ():
            stream.finish()
            stream.put = stream.put_now
        for each in {self._out, self._errors}:
            each.close()
