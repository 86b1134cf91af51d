"""Shows the log lines of a node's process: the user's own, and the tracebacks of failed functions."""

from __future__ import annotations

import logging
import sys

from mesh.base.escaping import escape_lines

FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class _StandardError(logging.Handler):
    """Writes to the current ``sys.stderr``, which a running node replaces so that a slow reader cannot block it."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            sys.stderr.write(escape_lines(self.format(record)) + "\n")
            sys.stderr.flush()
        except Exception:  # noqa: BLE001 - as in every handler: a log line never fails its caller
            self.handleError(record)


def show_logs(level: str | None) -> None:
    """Print log lines from ``level`` on. None leaves the level to the program, whose default is "warning".

    The handler is Python's last resort. So a program that sets up handlers of its own keeps its format, and no line is
    printed twice.
    """
    logging.lastResort = handler = _StandardError()
    handler.setFormatter(logging.Formatter(FORMAT, "%Y-%m-%d %H:%M:%S"))
    if level is not None:
        logging.getLogger().setLevel(level.upper())
