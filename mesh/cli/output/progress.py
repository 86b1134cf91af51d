"""Shows the progress of a long command on standard error."""

import sys

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.sizes import show_size

LOGGED_BYTES = 16 << 20  # a smaller stage is over at once
LOGGED_ITEMS = 50_000


class ProgressLine:
    """Shows progress: on a terminal as one updating line, and in a log as a line for each quarter of a large stage.

    It counts bytes, or the items that ``unit`` names.
    """

    def __init__(self, unit: str = "") -> None:
        self._unit = unit
        self._is_terminal = sys.stderr.isatty()
        self._shown = ("", 0)
        self._width = 0

    def __call__(self, stage: str, done: int, total: int) -> None:
        percent = 100 * done // max(total, 1)
        step = (stage, percent if self._is_terminal else percent // 25)
        if step == self._shown:
            return
        self._shown = step
        amount = f"{total:,} {self._unit}" if self._unit else show_size(total)
        text = escape(f"{stage}: {percent}% of {amount}" if total else stage)
        if self._is_terminal:
            self._replace(text)
        elif total >= (LOGGED_ITEMS if self._unit else LOGGED_BYTES):
            print(text, file=sys.stderr, flush=True)

    def _replace(self, text: str) -> None:
        print(text.ljust(self._width), end="\r", file=sys.stderr, flush=True)
        self._width = len(text)

    def close(self) -> None:
        """Clear the line. A further call draws it again."""
        if self._width:
            self._replace("")
            self._shown = ("", 0)
