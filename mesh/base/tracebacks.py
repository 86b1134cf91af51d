"""Describes where a handler has failed, for a caller that has asked for that.

Source lines, variables and chained errors may hold secrets, so they stay in the log of the handler's node.
"""

from contextvars import ContextVar
from itertools import dropwhile
from traceback import walk_tb
from types import FrameType

from gossamer.mesh.base.error_texts import leaves
from gossamer.mesh.base.own_code import is_own_code

FRAMES_MAX = 40  # of a longer traceback, the middle is left out
TRACEBACK_HEADING = "Remote traceback (most recent call last):"
CALLING_MODULES = ("asyncio.", "concurrent.futures.")

WANTS_TRACEBACK: ContextVar[object] = ContextVar("gossamer.wants_traceback", default=None)
"""A handler sets this to its request if the caller has asked. A flag would be inherited by nested local requests."""


def frames_of(error: BaseException) -> list[str]:
    """Return the file, line and function of each frame from the handler on. A group continues with its first error."""
    frames = [*walk_tb(error.__traceback__)]
    if isinstance(error, BaseExceptionGroup):
        frames += walk_tb(leaves(error)[0].__traceback__)
    lines = [
        f'File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}'
        for frame, number in dropwhile(_calls_handler, frames)
    ]
    if len(lines) > FRAMES_MAX:
        lines[FRAMES_MAX // 2 - 1 : -FRAMES_MAX // 2] = ["…"]
    return lines


def _calls_handler(entry: tuple[FrameType, int]) -> bool:
    frame, _ = entry
    return is_own_code(frame) or str(frame.f_globals.get("__name__")).startswith(CALLING_MODULES)
