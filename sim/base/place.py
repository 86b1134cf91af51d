"""Finds the line of source code at which a run failed."""

from __future__ import annotations

import os
import sys
import sysconfig
import traceback
from pathlib import Path
from types import FrameType

from sim.base.errors import NotSimulated, SimError

_HERE = Path(__file__).parents[1]  # the simulator
_LIBRARY = (
    *(sysconfig.get_path(each) for each in ("stdlib", "purelib", "platlib")),
    *(f"{_HERE.parent / each}{os.sep}" for each in ("sim", "mesh", "transport", "crdt")),
    str(Path(sys.base_exec_prefix, "DLLs")),  # Python's compiled modules on Windows
    "<frozen",
)


def _root(error: BaseException) -> BaseException:
    """What the world's own error is about."""
    while isinstance(error, SimError) and error.__cause__ is not None:
        error = error.__cause__
    return error


def where(error: BaseException) -> str:
    """What failed, the same for the same failure in a smaller run: kinds of error, and the place in the source.

    The world's own errors are raised in one place for many reasons, so for them the story's line counts.
    """
    deep = _root(error)
    kinds = type(error).__name__ if deep is error else f"{type(error).__name__} from {type(deep).__name__}"
    frames = list(traceback.extract_tb(deep.__traceback__))
    if isinstance(deep, SimError | NotSimulated):
        frames = [each for each in frames if not _is_ours(each.filename)] or frames
    if not frames:
        return kinds
    last = frames[-1]
    return f"{kinds} in {Path(last.filename).name}:{last.name}:{last.lineno}"


def is_shipped_scenario(file: str) -> bool:
    """Such a file is part of the simulator, but counts as the program under test."""
    return file.startswith(str(_HERE)) and Path(file).parent.name == "scenarios"


def _is_ours(file: str) -> bool:
    return file.startswith(str(_HERE)) and not is_shipped_scenario(file)


def line_of(error: BaseException) -> str:
    """The nearest line of the story or of the program under test, as ``shop.py:31 in buy``; of the library if neither
    had a part in it; empty if nothing is known."""
    calls = [*traceback.walk_tb(_root(error).__traceback__)]
    if not calls:
        return ""
    frame, line = nearest_call(error) or calls[-1]
    return f"{Path(frame.f_code.co_filename).name}:{line} in {frame.f_code.co_name}"


def nearest_call(error: BaseException) -> tuple[FrameType, int] | None:
    """The innermost call of the test or the app on the way to the error, with its line."""
    calls = reversed([*traceback.walk_tb(_root(error).__traceback__)])
    return next(((frame, line) for frame, line in calls if _is_theirs(frame.f_code.co_filename)), None)


def from_the_app(error: BaseException) -> BaseException:
    """Let its traceback begin at the app's first line, if it has one."""
    entry = error.__traceback__
    while entry is not None and not _is_theirs(entry.tb_frame.f_code.co_filename):
        entry = entry.tb_next
    return error.with_traceback(entry or error.__traceback__)


def _is_theirs(file: str) -> bool:
    return is_shipped_scenario(file) or not is_of_library(file)


def is_of_library(file: str) -> bool:
    """Whether it belongs to Python, to an installed package or to us: not to the program under test."""
    return file.startswith(_LIBRARY) or "site-packages" in file or "dist-packages" in file
