"""Remembers how the processes of a program have ended, for the message of a failed run."""

import traceback
from collections.abc import Collection

from gossamer.sim.base.place import line_of
from gossamer.sim.process.signals import name_of

ERROR_CHARS_MAX = 500


class ExitHistory:
    """The last exit and the last error of a program. They are kept apart, so that a later kill hides no error.

    It holds only text, since a reference to an error would delay finalizers and change the run.
    """

    def __init__(self) -> None:
        self.count = 0
        self.last_exit = ""
        self.last_error = ""

    def on_exit(self, now_s: float, status: int, signals_received: Collection[int]) -> None:
        is_signal = -status in signals_received  # ``sys.exit(-1)`` gives a negative status too
        self._record(now_s, f"ended by {name_of(-status)}" if is_signal else f"exited with status {status}")

    def on_halt(self, now_s: float, *, power: bool) -> None:
        self._record(now_s, "lost power" if power else "killed")

    def on_error(self, now_s: float, error: BaseException) -> None:
        """Record the error that has ended the main thread."""
        text = _describe(error)
        if isinstance(error, SystemExit) and error.__context__ is not None:
            error = error.__context__
            text += f", after {_describe(error)}"
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
            text += f", with {_describe(error)}"
        self.last_error = f"last error, at {now_s:.3f} s: {text}"

    def _record(self, now_s: float, how: str) -> None:
        self.count += 1
        self.last_exit = f"{how} at {now_s:.3f} s"


def _describe(error: BaseException) -> str:
    text = " ".join("".join(traceback.format_exception_only(error)).split())
    if len(text) > ERROR_CHARS_MAX:
        text = f"{text[:ERROR_CHARS_MAX]}..."
    line = line_of(error)
    return f"{text} ({line})" if line else text
