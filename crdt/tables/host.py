"""The logger and the locks that tables use. They are injected, so that ``crdt`` imports no logging or threading."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Protocol


class Lock(Protocol):
    """A re-entrant lock."""

    def acquire(self, blocking: bool = True) -> bool: ...
    def release(self) -> None: ...
    def __enter__(self) -> bool: ...
    def __exit__(self, kind: None, raised: None, trace: None, /) -> None: ...


class _NoLock:
    def acquire(self, blocking: bool = True) -> bool:
        return True

    def release(self, *_: object) -> None:
        pass

    __enter__ = acquire
    __exit__ = release


warn: Callable[[str], None] = warnings.warn
new_lock: Callable[[], Lock] = _NoLock


def provide(log_warning: Callable[[str], None], make_lock: Callable[[], Lock]) -> None:
    """Set ``warn`` and ``new_lock``. ``gossamer.crdt`` does so when it is imported."""
    global warn, new_lock
    warn = log_warning
    new_lock = make_lock
