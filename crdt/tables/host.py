"""The logger, the locks and the temporary files that tables use. They are injected, so that ``crdt`` stays pure."""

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


class Spool(Protocol):
    """Bytes that are appended once, and then read by any thread."""

    def append(self, raw: bytes) -> Callable[[], bytes]:
        """Store ``raw``, and return a function that reads it."""


class _MemorySpool:
    def append(self, raw: bytes) -> Callable[[], bytes]:
        return lambda: raw


warn: Callable[[str], None] = warnings.warn
new_spool: Callable[[], Spool] = _MemorySpool
new_lock: Callable[[], Lock] = _NoLock


def provide(log_warning: Callable[[str], None], make_lock: Callable[[], Lock], make_spool: Callable[[], Spool]) -> None:
    """Set ``warn``, ``new_lock`` and ``new_spool``. ``gossamer.crdt`` does so when it is imported."""
    global warn, new_lock, new_spool
    warn = log_warning
    new_lock = make_lock
    new_spool = make_spool
