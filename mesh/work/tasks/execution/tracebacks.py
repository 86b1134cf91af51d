"""The traceback of a failed step or attempt, as it is stored with the task."""

from __future__ import annotations

import traceback
from typing import Any

from mesh.base.escaping import escape_lines
from mesh.base.loggers import FIELDS
from mesh.messaging.content.spans import Span

BYTES_MAX = 6000  # its end is kept, where the error was raised
FRAMES_MAX = 30
_ENGINE = ("mesh.work.tasks.", "mesh.core.function_threads")


def traceback_of(error: BaseException) -> str:
    """As Python prints it, from the first frame of the application on. It has no values of variables."""
    first = error.__traceback__
    while first is not None and str(first.tb_frame.f_globals.get("__name__")).startswith(_ENGINE):
        first = first.tb_next
    try:
        found = traceback.TracebackException(type(error), error, first, limit=-FRAMES_MAX)
        parts = [each if len(each) <= BYTES_MAX // 4 else each[: BYTES_MAX // 4] + "…\n" for each in found.format()]
    except Exception:  # noqa: BLE001 - attributes of the application's error raise anything
        parts = traceback.format_tb(first, -FRAMES_MAX)
    raw = "".join(parts).encode(errors="backslashreplace")
    return raw.decode() if len(raw) <= BYTES_MAX else "…" + raw[3 - BYTES_MAX :].decode(errors="ignore")


def log_fields(error: BaseException, text: str, trace: str, span: Span | None = None) -> dict[str, Any]:
    """``extra`` for a log line about ``error``, with its recorded ``text`` and traceback. It was raised in ``span``."""
    kind = type(error).__name__
    fields = {
        "error.type": kind,
        "error.message": text.partition(f"{kind}: ")[2] or text,
        "error.stack_trace": escape_lines(trace),
    }
    return {FIELDS: fields if span is None else {**fields, "span.id": span.span_id}}
