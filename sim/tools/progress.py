"""A progress bar on standard error, if that is a terminal."""

import sys
from typing import Any

from gossamer.mesh.base.escaping import escape_lines
from gossamer.mesh.cli.output.printer import say


class Bar:
    """Shows progress while it is entered. Print through ``say``, so that the text appears above the bar."""

    def __init__(self, total: int, what: str, *, quiet: bool) -> None:
        self._total = total
        self._what = what
        self._quiet = quiet or not sys.stderr.isatty()
        self._bar: Any
        self._task: Any

    def __enter__(self) -> Bar:
        if self._quiet:
            return self
        from rich.console import Console
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

        columns = (
            TextColumn("{task.fields[what]}", markup=False),
            BarColumn(),
            MofNCompleteColumn(),
            TimeRemainingColumn(),
            TextColumn("{task.fields[status]}", markup=False),
        )
        self._bar = Progress(*columns, console=Console(stderr=True), transient=True, auto_refresh=False)
        self._bar.start()
        self._task = self._bar.add_task("", total=self._total, what=self._what, status="")
        return self

    def advance(self, text: str) -> None:
        """Count one more item as done, and show ``text`` beside the bar."""
        if not self._quiet:
            self._bar.update(self._task, advance=1, status=text, refresh=True)

    def say(self, text: str) -> None:
        """Print ``text`` to standard error at once."""
        if self._quiet:
            say(text, err=True)
        else:
            self._bar.console.print(escape_lines(text), markup=False, highlight=False, soft_wrap=True)

    def __exit__(self, *_: object) -> None:
        if not self._quiet:
            self._bar.stop()
