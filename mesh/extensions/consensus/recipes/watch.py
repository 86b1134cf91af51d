"""``kv.watch``: delivers each change of a range of keys once and in order, through a bounded buffer."""

import asyncio
from collections import deque
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Self

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.extensions.consensus.base.backend import Event, Range
from gossamer.mesh.extensions.consensus.base.errors import Compacted, needed_for
from gossamer.mesh.extensions.consensus.recipes.lease import Service
from gossamer.mesh.extensions.consensus.recipes.values import decode_value

BUFFER_BYTES_MAX = 4 << 20  # size of unread changes; beyond it, they wait in the history of the voters
EVENT_BYTES = 256  # the overhead of a change, beyond its key and value


@dataclass(frozen=True, slots=True)
class KeyChange:
    """``key`` was set to ``value``, or ``deleted``. The changes of one transaction have the same ``version``."""

    key: str
    value: Any
    version: int
    deleted: bool


class KeyWatch:
    """An async iterator of ``KeyChange``: each change once, in order. ``async with`` waits until it has begun, and
    closes it at the end. Cancelling a wait loses nothing.

    It raises ``NoQuorum`` while there is no majority; iterating again continues where it was. It raises ``Compacted``
    if the reader has fallen behind the history, and ``Closed`` when its node or client stops.
    """

    _is_endless = True  # a thread that waits in it does not keep the program running

    def __init__(self, feed: Feed, prefix: bytes, values: Any) -> None:
        self._feed = feed
        self._prefix = prefix
        self._values = values

    @property
    def version(self) -> int | None:
        """All changes up to this version were returned: pass it as ``after`` to continue later. None until the watch
        has begun."""
        return self._feed.events[0].revision - 1 if self._feed.events else self._feed.after

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyChange:
        if (event := await self._feed.next()) is None:
            raise StopAsyncIteration
        key = event.key.removeprefix(self._prefix).decode(errors="replace")
        if event.value is None:
            return KeyChange(key, None, event.revision, deleted=True)
        return KeyChange(key, decode_value(key, event.value, self._values), event.revision, deleted=False)

    async def __aenter__(self) -> Self:
        while self._feed.after is None and not self._feed.is_closed:
            await self._feed.wait()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """End the iteration."""
        self._feed.is_closed = True
        self._feed.stop()

    def __del__(self) -> None:
        self._feed.is_closed = True  # from any thread; the feed ends at the next answer of the voters


class Feed:
    """Reads ahead in a task of its own, so that a busy reader keeps up with the history while other keys change."""

    def __init__(self, service: Service, keys: Range, after: int | None, timeout_s: float) -> None:
        self._service = service
        self._keys = keys
        self._timeout_s = timeout_s
        self.after = after
        self.is_closed = False
        self.events: deque[Event] = deque()
        self._size = 0
        self._is_reading = False
        self._error: Exception | None = None
        self._changed = asyncio.Event()
        self._started = asyncio.Event()
        if after is None:
            service.watches_starting[self._started] = None
        self._start()

    async def next(self) -> Event | None:
        """The next event, or None if it is closed."""
        while not self.is_closed:
            if self.events:
                self._size -= _size(self.events[0])
                return self.events.popleft()
            await self.wait()
        return None

    async def wait(self) -> None:
        """Return after the next answer of the voters, or raise what came instead."""
        if not self._service.is_open:
            raise Closed("this watch", "its node or client has stopped")
        # Other errors that no reader waited for have lost nothing.
        has_gap = isinstance(self._error, Compacted) or (self._error is not None and self.after is None)
        if not self._is_reading and not has_gap:
            self._start()
        if self._is_reading:
            self._changed.clear()
            await self._changed.wait()
        if self._error is not None and not self.events:
            error = self._error
            self._error = None
            raise error

    def stop(self) -> None:
        self._task.cancel()
        self._on_end()

    def _start(self) -> None:
        self._is_reading = True
        self._error = None
        self._service.on_close[self.stop] = None
        self._task = self._service.spawn(self._read(), "watch of keys")

    def _on_end(self) -> None:
        self._is_reading = False
        self._service.on_close.pop(self.stop, None)
        self._notify()

    def _notify(self) -> None:
        self._service.watches_starting.pop(self._started, None)
        self._started.set()
        self._changed.set()

    async def _read(self) -> None:
        backend = self._service.backend
        try:
            with needed_for("a watch"):
                revision = (await backend.read(self._keys, limit=1, timeout=self._timeout_s)).revision
            if self.after is None:
                self.after = revision
                self._notify()
            elif self.after > revision:
                raise Compacted(self.after, revision)
            async with aclosing(backend.watch(self._keys, self.after, timeout=self._timeout_s)) as watch:
                async for changes in watch:
                    self.events += changes.events
                    self._size += sum(map(_size, changes.events))
                    self.after = changes.revision
                    if self.is_closed or self._size > BUFFER_BYTES_MAX:
                        return
                    self._changed.set()
        except Exception as error:  # noqa: BLE001 - the reader raises it
            self._error = error
        finally:
            self._on_end()


def _size(event: Event) -> int:
    return EVENT_BYTES + len(event.key) + len(event.value or b"")
