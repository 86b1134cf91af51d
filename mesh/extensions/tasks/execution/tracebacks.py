"""The traceback of a failed step or attempt, as it is stored with the task."""

import traceback
from collections.abc import Iterable
from types import FrameType
from typing import Any

from gossamer.mesh.base.escaping import escape_lines
from gossamer.mesh.base.loggers import FIELDS
from gossamer.mesh.messaging.content.spans import Span

BYTES_MAX = 6000  # its end is kept, where the error was raised
PART_CHARS_MAX = BYTES_MAX // 4  # length of one frame or message, so that a long message does not displace all frames
FRAMES_MAX = 30
ELLIPSIS = "…"
_ENGINE = ("gossamer.mesh.extensions.tasks.", "gossamer.mesh.core.function_threads")


def traceback_of(error: BaseException) -> str:
    """Format the traceback as Python does, from the first frame of the application on, without local variables."""
    first = error.__traceback__
    while first is not None and str(first.tb_frame.f_globals.get("__name__")).startswith(_ENGINE):
        first = first.tb_next
    try:
        found = traceback.TracebackException(type(error), error, first, limit=-FRAMES_MAX)
        parts = [_shorten(part) for part in found.format()]
    except Exception:  # noqa: BLE001 - attributes of the application's error raise anything
        parts = traceback.format_tb(first, -FRAMES_MAX)
    return _last_bytes(parts)


def stack_of(frames: Iterable[FrameType]) -> str:
    """Format the frames of a running function in the same way, without those of the engine."""
    shown = [frame for frame in frames if not str(frame.f_globals.get("__name__")).startswith(_ENGINE)]
    stack = traceback.StackSummary.extract((frame, frame.f_lineno) for frame in shown[-FRAMES_MAX:])
    return _last_bytes(map(_shorten, stack.format()))


def _last_bytes(parts: Iterable[str]) -> str:
    # A message may have lone surrogates, which an entry cannot store.
    raw = "".join(parts).encode(errors="backslashreplace")
    if len(raw) <= BYTES_MAX:
        return raw.decode()
    tail_bytes = BYTES_MAX - len(ELLIPSIS.encode())
    # The truncation may split a character.
    return ELLIPSIS + raw[-tail_bytes:].decode(errors="ignore")


def _shorten(part: str) -> str:
    if len(part) <= PART_CHARS_MAX:
        return part
    return part[:PART_CHARS_MAX] + ELLIPSIS + "\n"


def log_fields(error: BaseException, text: str, trace: str, span: Span | None = None) -> dict[str, Any]:
    """Return the ``extra`` of a log line about ``error``, which was raised in ``span`` and recorded as ``text``."""
    kind = type(error).__name__
    fields = {
        "error.type": kind,
        "error.message": text.partition(f"{kind}: ")[2] or text,
        "error.stack_trace": escape_lines(trace),
    }
    if span is not None:
        fields["span.id"] = span.span_id
    return {FIELDS: fields}
