"""Loggers for lines and tracebacks that quote text from users or peers."""

import logging
from contextlib import suppress

from gossamer.mesh.base.escaping import escape_lines

FIELDS = "gossamer_fields"  # the attribute of a log record that holds extra fields for logs in JSON

# Nothing is logged here, so a program has no reason to disable this logger by name. If it is disabled, then
# ``disable_existing_loggers`` has disabled all of them.
_witness = logging.getLogger("gossamer.witness")


def enable_loggers() -> None:
    """Undo ``disable_existing_loggers``, the default of ``logging.config``: it would hide the failures of tasks."""
    if _witness.disabled:
        for name, logger in [*logging.root.manager.loggerDict.items()]:
            if name.partition(".")[0] == "gossamer" and isinstance(logger, logging.Logger):
                logger.disabled = False


def escaping_logger(name: str) -> logging.Logger:
    """The logger of that name. Its records reach the program's handlers with control characters escaped."""
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    return logger


def _escape(record: logging.LogRecord) -> bool:
    with suppress(Exception):  # a value of the program that cannot be formatted: its handler reports that
        if record.exc_info:  # formatters print ``exc_text`` if it is set
            record.exc_text = escape_lines(logging.Formatter().formatException(record.exc_info))
        text = record.getMessage()
        escaped = escape_lines(text)
        if escaped != text:
            record.msg = escaped
            record.args = ()
    return True
