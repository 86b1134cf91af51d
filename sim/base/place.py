"""Finds the line of source code at which a run failed, and distinguishes the code under test from libraries."""

import linecache
import os
import sys
import sysconfig
import traceback
from pathlib import Path
from types import CodeType, FrameType

from gossamer.sim.base.errors import NotSimulated, SimError

_HERE = Path(__file__).parents[1]  # the simulator
_GOSSAMER = tuple(f"{_HERE.parent / package}{os.sep}" for package in ("sim", "mesh", "transport", "crdt"))
_LIBRARY = (
    *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")),
    *_GOSSAMER,
    str(Path(sys.base_exec_prefix, "DLLs")),  # Python's compiled modules on Windows
    "<frozen",
)


def _root_cause(error: BaseException) -> BaseException:
    """Return the original error, if the simulator has wrapped it in one of its own."""
    while isinstance(error, SimError) and error.__cause__ is not None:
        error = error.__cause__
    return error


def where(error: BaseException) -> str:
    """Identify a failure by its error types and source line, so that shrinking can recognise it in a smaller run."""
    cause = _root_cause(error)
    kinds = type(error).__name__ if cause is error else f"{type(error).__name__} from {type(cause).__name__}"
    frames = list(traceback.extract_tb(cause.__traceback__))
    if isinstance(cause, SimError | NotSimulated):
        # The simulator raises these at one line for many different failures, so the caller's line has to count.
        frames = [frame for frame in frames if not is_of_simulator(frame.filename)] or frames
    if not frames:
        return kinds
    last = frames[-1]
    return f"{kinds} in {Path(last.filename).name}:{last.name}:{last.lineno}"


def is_shipped_scenario(file: str) -> bool:
    """Whether the file has built-in scenarios. It is part of the simulator, but counts as the program under test."""
    return file.startswith(str(_HERE)) and Path(file).parent.name == "scenarios"


def is_of_simulator(file: str) -> bool:
    return file.startswith(f"{_HERE}{os.sep}") and not is_shipped_scenario(file)


def line_of(error: BaseException) -> str:
    """Return the innermost line of the test or the app in the traceback, such as ``shop.py:31 in buy``.

    If there is none, return the innermost line of a library. Without a traceback, return an empty string.
    """
    calls = [*traceback.walk_tb(_root_cause(error).__traceback__)]
    if not calls:
        return ""
    frame, line = nearest_call(error) or calls[-1]
    return f"{Path(frame.f_code.co_filename).name}:{line} in {frame.f_code.co_name}"


def text_of_line(code: CodeType, line: int) -> str:
    """Return a line without its comment, and its rank among the equal lines of its function. Other edits keep both."""
    earlier = {number for _, _, number in code.co_lines() if number and number < line}
    lines = [linecache.getline(code.co_filename, number) for number in (*earlier, line)]
    texts = [text.partition("#")[0].strip() for text in lines]
    return f"{texts.count(texts[-1])} {texts[-1]}"


def nearest_call(error: BaseException) -> tuple[FrameType, int] | None:
    """The innermost call of the test or the app on the way to the error, with its line."""
    calls = reversed([*traceback.walk_tb(_root_cause(error).__traceback__)])
    return next(((frame, line) for frame, line in calls if _is_under_test(frame.f_code.co_filename)), None)


def from_the_app(error: BaseException) -> BaseException:
    """Trim the traceback of ``error`` so that it begins at the app's first frame, if it has one."""
    entry = error.__traceback__
    while entry is not None and not _is_under_test(entry.tb_frame.f_code.co_filename):
        entry = entry.tb_next
    return error.with_traceback(entry or error.__traceback__)


def _is_under_test(file: str) -> bool:
    return is_shipped_scenario(file) or not is_of_library(file)


def is_of_library(file: str) -> bool:
    """Whether ``file`` belongs to Python, an installed package or gossamer, rather than to the program under test."""
    return file.startswith(_LIBRARY) or "site-packages" in file or "dist-packages" in file
