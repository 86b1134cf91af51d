"""The globals of the interpreter that a simulated process has for itself, such as its entries of ``sys.modules``."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

# Not an attribute of the class: each assignment to one makes Python discard its caches for all subclasses.
_active: ProcessGlobals | None = None


def active_globals() -> ProcessGlobals | None:
    """The globals that are in place, or ``None`` for the test's."""
    return _active


class ProcessGlobals(ABC):
    """A context manager that puts the globals of one process in place of the test's, for one turn of a thread.

    At most one is active. Turns may nest, as when one process restarts another.
    """

    def __init__(self) -> None:
        self._interrupted: list[ProcessGlobals | None] = []

    @staticmethod
    def switch(wanted: ProcessGlobals | None) -> ProcessGlobals | None:
        """Put these globals in place, or the test's for ``None``. Returns those that were active."""
        global _active
        before = _active
        if wanted is not before:
            if before is not None:
                before._leave()
            _active = wanted
            if wanted is not None:
                wanted._enter()
        return before

    def call[T](self, callback: Callable[..., T], *args: Any) -> T:
        """Call ``callback`` with these globals. It may block, and so end during a later turn."""
        __tracebackhide__ = True
        before = self.switch(self)
        try:
            return callback(*args)
        finally:
            self.switch(before)

    def __enter__(self) -> None:
        self._interrupted.append(ProcessGlobals.switch(self))

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        ProcessGlobals.switch(self._interrupted.pop())

    @abstractmethod
    def _enter(self) -> None: ...

    @abstractmethod
    def _leave(self) -> None: ...
