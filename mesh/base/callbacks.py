"""Calls functions of the program (observers, hooks), and logs their exceptions instead of stopping the node.

Both are foreign code in the middle of ours: what it raises ends here, or a mistake in somebody's metrics would cost the
node a link. It is logged with its traceback.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

from mesh.base.loggers import escaping_logger

log = escaping_logger("gossamer")

Function = TypeVar("Function", bound=Callable[..., Any])


def write(
    to: logging.Logger,
    level: int,
    text: str,
    *values: object,
    wrong: BaseException | None = None,
    extra: dict[str, Any] | None = None,
) -> None:
    """Log a line. A log handler of the program that raises is reported as ``logging`` does it: on standard error."""
    if to.isEnabledFor(level):
        try:
            to.log(level, text, *values, exc_info=wrong, stacklevel=2, extra=extra)
        except Exception:  # noqa: BLE001 - a program's log handler may raise anything
            traceback.print_exc()


class Callback(Generic[Function]):
    """One of them, and how often it raised."""

    __slots__ = ("call", "failures")

    def __init__(self, call: Function) -> None:
        self.call, self.failures = call, 0

    def failed(self, wrong: BaseException) -> None:
        """Log what it raised: the 1st, 2nd, 4th, 8th … time, since it may be called for each message."""
        self.failures += 1
        if self.failures & (self.failures - 1) == 0:
            write(log, logging.ERROR, "%r raised, for time %d; the node goes on", self.call, self.failures, wrong=wrong)


class Callbacks(Generic[Function]):
    """Those registered for one purpose, in that order. False when there is none. Any thread may add and remove."""

    def __init__(self) -> None:
        self._each: list[Callback[Function]] = []

    def __bool__(self) -> bool:
        return bool(self._each)

    def __iter__(self) -> Iterator[Callback[Function]]:
        return iter(self._each[:])  # one of them may remove itself, or another

    def add(self, function: Function) -> Callable[[], None]:
        """Call it from now on; what is returned removes it, once or more often."""
        added = Callback(function)
        self._each.append(added)

        def remove() -> None:
            if added in self._each:
                self._each.remove(added)

        return remove

    def __call__(self, *values: Any) -> None:
        for each in self:
            try:
                each.call(*values)
            except Exception as wrong:  # noqa: BLE001 - a program's function may raise anything
                each.failed(wrong)
