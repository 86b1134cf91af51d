"""Shows the log lines of a node's process: the user's own, and the tracebacks of failed functions."""

from __future__ import annotations

import logging
import sys
from functools import partial
from typing import TYPE_CHECKING

import click

from mesh.base.escaping import escape_lines

if TYPE_CHECKING:
    from mesh.cli.json_logs import JsonStream

FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class _StandardError(logging.Handler):
    """Writes to the current ``sys.stderr``, which a running node replaces so that a slow reader cannot block it."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            sys.stderr.write(escape_lines(self.format(record)) + "\n")
            sys.stderr.flush()
        except Exception:  # noqa: BLE001 - as in every handler: a log line never fails its caller
            self.handleError(record)


class _Json(logging.Handler):
    """Writes finished objects to standard error."""

    def __init__(self, stdout: JsonStream, stderr: JsonStream) -> None:
        super().__init__()
        self.streams = stdout, stderr
        self.setFormatter(stderr.formatter)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.streams[1].put(self.format(record) + "\n")
        except Exception:  # noqa: BLE001 - as above
            self.handleError(record)


def json_streams() -> tuple[JsonStream, JsonStream] | None:
    """Standard output and standard error, if ``--log-format json`` has replaced them."""
    return logging.lastResort.streams if isinstance(logging.lastResort, _Json) else None


def _show_as_json() -> None:
    """From now on all output of the process is JSON, also that of the handlers which the program has set up."""
    from mesh.cli.json_logs import EcsFormatter, JsonStream

    if (streams := json_streams()) is None:
        formatter = EcsFormatter()
        streams = (
            JsonStream(sys.stdout, "stdout", logging.INFO, formatter),
            JsonStream(sys.stderr, "stderr", logging.WARNING, formatter),
        )
        sys.stdout, sys.stderr = streams
        logging.lastResort = _Json(*streams)
        click.get_current_context().call_on_close(partial(_finish, *streams))
    root = logging.getLogger()
    if root.handlers and not any(isinstance(each, _Json) for each in root.handlers):
        printing = [each for each in root.handlers if getattr(each, "stream", None) in streams]
        root.addHandler(handler := _Json(*streams))
        handler.setLevel(min((each.level for each in printing), default=logging.NOTSET))
        for each in printing:
            handler.filters += each.filters  # they may hide secrets
            root.removeHandler(each)


def _finish(stdout: JsonStream, stderr: JsonStream) -> None:
    """Standard error stays JSON, for the error with which the command may end."""
    stdout.finish()
    stderr.finish()
    sys.stdout = stdout.stream


def show_logs(level: str | None, log_format: str = "text") -> None:
    """Print log lines from ``level`` on. None leaves the level to the program, whose default is "warning".

    The handler is Python's last resort. So as text, a program that sets up handlers of its own keeps its format, and no
    line is printed twice. For JSON, call this again when the program has been imported.
    """
    if log_format == "json":
        _show_as_json()
    else:
        logging.lastResort = handler = _StandardError()
        handler.setFormatter(logging.Formatter(FORMAT, "%Y-%m-%d %H:%M:%S"))
    if level is not None:
        logging.getLogger().setLevel(level.upper())
