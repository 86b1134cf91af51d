"""Configures logging in a node's process, as text or JSON: the user's lines, and tracebacks of failed functions."""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.base.escaping import escape_lines

if TYPE_CHECKING:
    from gossamer.mesh.cli.output.json_logs import JsonStream

FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class _StandardError(logging.Handler):
    """Writes to the current ``sys.stderr``, which a running node replaces so that a slow reader cannot block it."""

    def emit(self, record: logging.LogRecord) -> None:
        has_own_setup = any(not isinstance(each, logging.NullHandler) for each in logging.root.handlers)
        if has_own_setup and self in _handlers(record.name):
            return
        try:
            if not any(_printing(record.name)):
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
        stdout.is_repeat = stderr.is_repeat = self._is_repeat

    def _is_repeat(self, text: str) -> bool:
        """Whether another handler is printing a record that this one gets too. Only the call stack shows that: such a
        handler may be behind a queue, or print through a library."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code is not logging.Handler.handleError.__code__:
            if frame.f_code is logging.Handler.handle.__code__:
                with suppress(Exception):  # a record that cannot be formatted
                    record = frame.f_locals["record"]
                    is_ours = record.process == os.getpid() and self in _handlers(record.name)
                    return is_ours and all(word in text for word in record.getMessage().split()[:1])
                break
            frame = frame.f_back
        return False

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if not any(_printing(record.name)):
                self.streams[1].put(self.format(record) + "\n")
        except Exception:  # noqa: BLE001 - as above
            self.handleError(record)


def json_streams() -> tuple[JsonStream, JsonStream] | None:
    """Standard output and standard error, if ``--log-format json`` has replaced them."""
    return logging.lastResort.streams if isinstance(logging.lastResort, _Json) else None


def _handlers(name: str) -> Iterator[logging.Handler]:
    """The handlers that get the records of a logger."""
    logger: Any = logging.root.manager.loggerDict.get(name, logging.root)
    while isinstance(logger, logging.Logger):
        yield from logger.handlers
        logger = logger.propagate and logger.parent


def _printing(name: str) -> Iterator[logging.StreamHandler[Any]]:
    """Return the handlers that write to standard output or standard error."""
    standard = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    for each in _handlers(name):
        if isinstance(each, logging.StreamHandler) and each.stream is not None and each.stream in standard:
            yield each


def _install(handler: logging.Handler) -> None:
    """Install the handler above the root logger. There it gets all records, and ``basicConfig`` still finds none."""
    logging.root.parent = logging.Logger("gossamer command")
    logging.root.parent.addHandler(handler)
    logging.lastResort = handler  # for loggers that do not propagate


def _show_as_json() -> None:
    """Switch all further output of the process to JSON."""
    from gossamer.mesh.cli.output.json_logs import EcsFormatter, JsonStream

    formatter = EcsFormatter()
    stdout = JsonStream(sys.stdout, "stdout", logging.INFO, formatter)
    stderr = JsonStream(sys.stderr, "stderr", logging.WARNING, formatter)
    sys.stdout = stdout
    sys.stderr = stderr
    _install(_Json(stdout, stderr))
    _report_crashes(stderr)
    atexit.register(stdout.finish)
    atexit.register(stderr.finish)
    click.get_current_context().call_on_close(partial(_on_end, stderr))
    make_record = logging.getLogRecordFactory()

    def convert_handlers(name: str, *others: Any, **named: Any) -> logging.LogRecord:
        """Convert new handlers to JSON before each record, since even ``logging.info`` may add one at any time."""
        for each in _printing(name):
            each.setFormatter(formatter)
            if not isinstance(each.stream, JsonStream):
                each.setStream(stdout if each.stream is stdout.stream else stderr)
        return make_record(name, *others, **named)

    logging.setLogRecordFactory(convert_handlers)


def _report_crashes(stderr: JsonStream) -> None:
    """Make one object of each exception that Python itself would print. Hooks of other libraries stay."""

    def report(level: int, text: str, error: BaseException | None) -> None:
        stderr.put(stderr.formatter.line("stderr", level, text, error=error))

    def in_thread(crash: Any) -> None:
        if crash.exc_type is not SystemExit:
            report(logging.ERROR, f"the thread {threading.current_thread().name!r} has crashed", crash.exc_value)

    if sys.excepthook is sys.__excepthook__:
        sys.excepthook = lambda _, error, __: report(logging.CRITICAL, "the process has crashed", error)
    if threading.excepthook is threading.__excepthook__:
        threading.excepthook = in_thread
    if sys.unraisablehook is sys.__unraisablehook__:
        sys.unraisablehook = lambda it: report(logging.ERROR, it.err_msg or "an exception was ignored", it.exc_value)


def _on_end(stderr: JsonStream) -> None:
    """Treat whatever a command prints after it has failed as its error message."""
    if isinstance(sys.exception(), Exception | SystemExit):
        stderr.level = logging.ERROR


def show_logs(level: str | None, log_format: str = "text") -> None:
    """Print log lines from ``level`` on. None leaves the level to the program, whose default is "warning".

    A line that a handler of the program prints is not printed again. As text, a program that gives the root logger a
    handler decides by itself what is printed.
    """
    if log_format != "json":
        _install(handler := _StandardError())
        handler.setFormatter(logging.Formatter(FORMAT, "%Y-%m-%d %H:%M:%S"))
    elif json_streams() is None:
        _show_as_json()
    if level is not None:
        logging.getLogger().setLevel(level.upper())
