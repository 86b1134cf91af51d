"""What work costs, on any machine and however busy it is: the lines of Python that run for it."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


@contextmanager
def lines_run() -> Iterator[list[int]]:
    """The only item is how many lines ran in the block, once it has ended."""
    lines, count = 0, [0]

    def trace(_frame: FrameType, event: str, _what: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield count
    finally:
        sys.settrace(before)
        count[0] = lines
