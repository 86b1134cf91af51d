"""Records what each machine logs and prints."""

import logging
import re
import sys
import traceback
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, Final, TextIO

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.place import is_of_library, line_of
from gossamer.sim.machine.machine import current_machine
from gossamer.sim.tools.taps.timeline import TEXT_CHARS_MAX, Timeline, TimelineEvent, shorten

LEVELS: Final = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR, "critical": logging.CRITICAL}
COLOUR_CODE: Final = re.compile(r"\x1b\[[0-9;]*m")
_IS_LOGGING: Final = ContextVar("gossamer_sim_is_logging", default=False)  # what a handler prints is recorded already


def tap_output(timeline: Timeline) -> None:
    call_handlers = logging.Logger.callHandlers

    def tapped(logger: logging.Logger, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        _add_line(timeline, record.name, record.levelno, _format(record.msg, record.args), error)
        token = _IS_LOGGING.set(True)
        try:
            call_handlers(logger, record)
        finally:
            _IS_LOGGING.reset(token)

    timeline.replace(logging.Logger, "callHandlers", tapped)
    for name, level in LEVELS.items():
        _tap_silenced(timeline, name, level)
    for name in ("stdout", "stderr"):
        timeline.replace(sys, name, _Tee(getattr(sys, name), timeline))


def _tap_silenced(timeline: Timeline, name: str, level: int) -> None:
    """Also record the app's lines that are below their logger's level. Lowering the level would change the run."""
    method = getattr(logging.Logger, name)

    def tapped(logger: logging.Logger, msg: object, *args: Any, stacklevel: int = 1, **options: Any) -> None:
        if logger.isEnabledFor(level):
            method(logger, msg, *args, stacklevel=stacklevel + 1, **options)
        elif level >= logging.ERROR or not _is_library(logger.name):
            exc_info = options.get("exc_info")
            error = None
            if isinstance(exc_info, BaseException):
                error = exc_info
            elif exc_info:
                error = sys.exception()
            values = args[0] if len(args) == 1 and isinstance(args[0], dict) else args
            _add_line(timeline, logger.name, level, _format(msg, values), error)

    timeline.replace(logging.Logger, name, tapped)


def _is_library(logger: str) -> bool:
    package = logger.partition(".")[0]
    file = getattr(sys.modules.get(package), "__file__", None)
    return is_own_code(package) or (package != "__main__" and file is not None and is_of_library(file))


def _format(message: object, values: object) -> str:
    try:
        return str(message) % values if values else str(message)
    except Exception as error:  # noqa: BLE001 - as in ``logging``, a bad line does not stop the program
        return f"a line that cannot be formatted: {error!r}"


def describe_error(error: BaseException) -> str:
    """Return a summary of one line, followed by the traceback."""
    return f"{type(error).__name__}: {error} ({line_of(error)})\n{''.join(traceback.format_exception(error))}"


def _add_line(timeline: Timeline, logger: str, level: int, message: str, error: BaseException | None) -> None:
    if logger == "gossamer.facts":
        return  # the events of nodes are recorded at their source
    text = f"{logging.getLevelName(level)} {logger}: {message}"
    if error is not None:
        text += f": {describe_error(error)}"
    if level >= logging.ERROR:
        timeline.add("error", text)
    elif logger.partition(".")[0] == "gossamer":
        timeline.add("warning" if level >= logging.WARNING else "fact", text)
    else:
        timeline.add("log", text)


class _Tee:
    """A text stream that also records its lines. A line has the time of its first character."""

    def __init__(self, stream: TextIO, timeline: Timeline) -> None:
        self._stream = stream
        self._timeline = timeline
        self._unfinished: dict[str, TimelineEvent] = {}  # by machine

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        written = self._stream.write(text)
        if not _IS_LOGGING.get() and not self._timeline.loop.is_closed():
            for piece in COLOUR_CODE.sub("", text).splitlines(keepends=True):
                self._add(piece)
        return written

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def _add(self, piece: str) -> None:
        line = self._unfinished.pop(current_machine(), None) or self._timeline.add("print", "")
        line.text = shorten(line.text + piece.removesuffix("\n"), TEXT_CHARS_MAX)
        if not piece.endswith("\n"):
            self._unfinished[line.machine] = line
