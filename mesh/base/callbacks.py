"""Calls functions of the program (observers, hooks), and logs their exceptions instead of stopping the node.

They run in the middle of the node's own work. If their exceptions were passed on, a mistake in a program's metrics
could close a link. Log handlers are the program's code too, so the same holds for them.
"""

import logging
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from gossamer.mesh.base.loggers import escaping_logger

log = escaping_logger("gossamer")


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


class Callback[Function: Callable[..., Any]]:
    """A registered function, and the number of its failures."""

    __slots__ = ("call", "failures")

    def __init__(self, call: Function) -> None:
        self.call = call
        self.failures = 0

    def failed(self, wrong: BaseException) -> None:
        """Log only the 1st, 2nd, 4th, 8th … failure, since the function may be called for each message."""
        self.failures += 1
        if self.failures & (self.failures - 1) == 0:
            write(log, logging.ERROR, "callback %r raised (failure %d); ignored", self.call, self.failures, wrong=wrong)


class Callbacks[Function: Callable[..., Any]]:
    """The functions for one purpose, in the order of registration. Any thread may add and remove them."""

    def __init__(self) -> None:
        self._callbacks: list[Callback[Function]] = []

    def __bool__(self) -> bool:
        return bool(self._callbacks)

    def __iter__(self) -> Iterator[Callback[Function]]:
        return iter(self._callbacks[:])  # a copy, since a callback may remove itself or another

    def add(self, function: Function) -> Callable[[], None]:
        """Register ``function``. Return a function that removes it, and that may be called more than once."""
        added = Callback(function)
        self._callbacks.append(added)

        def remove() -> None:
            if added in self._callbacks:
                self._callbacks.remove(added)

        return remove

    def __call__(self, *values: Any) -> None:
        for callback in self:
            try:
                callback.call(*values)
            except Exception as wrong:  # noqa: BLE001 - a program's function may raise anything
                callback.failed(wrong)
