"""Async iterators that receive events of a node or changes of a space.

Who feeds a reader holds it weakly, so that one that is no longer read is forgotten, however its loop ended. But it is
held while somebody waits for it: a task that nobody keeps would else be collected together with what it waits for.
"""

from __future__ import annotations

import asyncio
import weakref
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Reader(AsyncIterator[T]):
    """One of ``readers``. A subclass says what is next, and sets ``_filled`` when there is something."""

    _ends_with_node = True  # also in the blocking form

    def __init__(self, readers: Readers[Any]) -> None:
        self._readers = readers
        self._filled = asyncio.Event()
        self._is_ended = False
        self._error: Exception | None = None
        readers.add(self)

    @abstractmethod
    def _next(self) -> T | None:
        """Take out what comes next; None: nothing does yet."""

    async def __anext__(self) -> T:
        while (found := self._next()) is None:
            if self._is_ended:
                raise self._error or StopAsyncIteration
            self._readers.check()
            self._filled.clear()
            self._readers.awaited.append(self)
            try:
                await self._filled.wait()
            finally:
                self._readers.awaited.remove(self)
        return found

    def end(self) -> None:
        """Stop receiving. Items that are already queued can still be read."""
        self._is_ended = True
        self._filled.set()

    def _fail(self, error: Exception) -> None:
        """End with ``error``, after the items that are already queued."""
        self._error = error
        self.end()

    async def aclose(self) -> None:
        """Close the iterator. A pending ``__anext__`` also ends, after the items that are already queued."""
        self.end()
        self._readers.remove(self)


R = TypeVar("R", bound=Reader[Any])


class Readers(Generic[R]):
    """All readers of one thing, in the order in which they began. False when there is none. ``check`` raises where
    nothing would ever wake who waits."""

    def __init__(self, check: Callable[[], object]) -> None:
        self.check = check
        self._readers: list[weakref.ref[R]] = []
        self.awaited: list[R] = []

    def __bool__(self) -> bool:
        return bool(self._readers)

    def __iter__(self) -> Iterator[R]:
        return iter([each for held in self._readers if (each := held()) is not None])

    def add(self, reader: R) -> None:
        self._readers.append(weakref.ref(reader, self._readers.remove))

    def remove(self, reader: R) -> None:
        self._readers[:] = [held for held in self._readers if held() is not reader]

    def end(self) -> None:
        """End all readers."""
        for each in self:
            each.end()

    def fail(self, error: Exception) -> None:
        """End all readers with ``error``."""
        for each in self:
            each._fail(error)
