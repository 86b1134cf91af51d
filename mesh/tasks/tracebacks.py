"""The traceback of a failed step or attempt, as it is stored with the task."""

from __future__ import annotations

import traceback

BYTES_MAX = 6000  # its end is kept, where the error was raised
FRAMES_MAX = 30
_ENGINE = ("mesh.tasks.", "mesh.agents.threads")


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
