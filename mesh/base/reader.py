"""Async iterators that receive events of a node or changes of a space.

The producer refers to its readers weakly, so a reader that the program has abandoned is freed without being closed.
While a task waits for a reader, the reference is strong. Otherwise a task that the program does not refer to would be
garbage-collected together with the reader.
"""

import asyncio
import weakref
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from itertools import count
from operator import attrgetter, call
from typing import Any


class Reader[T](AsyncIterator[T]):
    """An iterator that registers with ``readers``. A subclass implements ``_next``, and sets ``_filled`` to wake it."""

    _ends_with_node = True  # a blocking iterator then ends when the node stops, instead of raising ``Closed``

    def __init__(self, readers: Readers[Any]) -> None:
        self._readers = readers
        self._filled = asyncio.Event()
        self._is_ended = False
        self._error: Exception | None = None  # raised at the end, in place of ``StopAsyncIteration``
        self._rank = next(readers.ranks)  # its position in the order of creation
        self._subscribed: set[str | None] = set()  # the keys by which ``readers`` finds it
        readers.add(self)

    @abstractmethod
    def _next(self) -> T | None:
        """Remove and return the next item, or return None if there is none yet."""

    async def __anext__(self) -> T:
        while (found := self._next()) is None:
            if self._is_ended:
                raise self._error or StopAsyncIteration
            self._readers.check()
            self._filled.clear()
            wait = object()  # several tasks may wait for one reader
            self._readers.awaited[wait] = self
            try:
                await self._filled.wait()
            finally:
                del self._readers.awaited[wait]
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


class Readers[R: Reader[Any]]:
    """All readers of one producer, in the order of their creation. It is false while there are none."""

    def __init__(self, check: Callable[[], object]) -> None:
        self.check = check  # raises if the caller could never be woken, as on another event loop
        self._readers: list[weakref.ref[R]] = []
        self.awaited: dict[object, R] = {}  # strong references to the readers for which a task waits
        self.ranks = count()  # numbers the readers
        self.subscribers: dict[str | None, list[weakref.ref[R]]] = {}  # by key
        # The keys of subscribers that were freed. That can happen at any moment and on any thread, so it is only noted.
        self._abandoned: set[str | None] = set()

    def __bool__(self) -> bool:
        return bool(self._readers)

    def __iter__(self) -> Iterator[R]:
        return iter([reader for reader in map(call, self._readers) if reader is not None])

    def add(self, reader: R) -> None:
        self._readers.append(weakref.ref(reader, self._readers.remove))

    def remove(self, reader: R) -> None:
        self._readers[:] = [reference for reference in self._readers if reference() is not reader]
        while reader._subscribed:
            self._drop_stale_subscribers(reader._subscribed.pop())

    def subscribe(self, reader: R, key: str | None) -> None:
        """Let ``subscribed_to`` find ``reader`` by ``key``, until it is removed."""
        self._drop_abandoned()
        if key not in reader._subscribed:
            reader._subscribed.add(key)
            abandoned = self._abandoned  # the callback must not keep this object alive
            reference = weakref.ref(reader, lambda _: abandoned.add(key))
            self.subscribers.setdefault(key, []).append(reference)

    def subscribed_to(self, keys: Iterable[str | None]) -> list[R]:
        """Return the subscribers of ``keys`` in the order of their creation. One with two of them appears twice."""
        self._drop_abandoned()
        found = []
        for key in keys:
            for reference in self.subscribers.get(key, ()):
                reader = reference()
                if reader is not None:
                    found.append(reader)
        if len(found) > 1:
            found.sort(key=attrgetter("_rank"))
        return found

    def _drop_abandoned(self) -> None:
        while self._abandoned:
            self._drop_stale_subscribers(self._abandoned.pop())

    def _drop_stale_subscribers(self, key: str | None) -> None:
        for reference in self.subscribers.pop(key, ()):
            reader = reference()
            if reader is not None and key in reader._subscribed:
                self.subscribers.setdefault(key, []).append(reference)

    def end(self) -> None:
        for reader in self:
            reader.end()

    def fail(self, error: Exception) -> None:
        """End all readers with ``error``."""
        for reader in self:
            reader._fail(error)
