"""``space.watch()``: events of a space in order, as fast as the reader takes them."""

from collections import OrderedDict
from collections.abc import Collection, Iterator

from gossamer.crdt import Document
from gossamer.crdt.engine.events import Event
from gossamer.mesh.base.reader import Reader, Readers

Place = tuple[str, tuple[object, ...], str]


class Watch(Reader[Event]):
    """An async iterator of the changes in a space, or under its ``key``, since ``space.watch()`` was called.

    Writers never wait for a watcher. Once more than ``watch_events_max`` events wait, only the latest event of each
    place (key, path and type) is kept until the reader has caught up. The reader then misses intermediate values, but
    never the last one, and the queue is bounded by the number of places. Writes of another node that arrive together
    also give one event for each place. ``coalesced`` counts the events that were skipped in either way. A snapshot has
    no history, so the values that it passes over are not counted.

    Internal: ``feed``, ``queued``.
    """

    def __init__(self, readers: Readers[Watch], key: str | None, events_max: int) -> None:
        super().__init__(readers)
        self.key = key
        readers.subscribe(self, key)
        self._events_max = events_max
        self._events: OrderedDict[int, Event] = OrderedDict()
        self._latest: dict[Place, int] = {}  # the number of the latest waiting event of each place
        self._number = 0  # sequence number of the last event that was queued
        self._is_behind = False  # the queue has overflowed, and has not been empty since
        self.coalesced = 0

    @property
    def queued(self) -> int:
        """The number of unread events."""
        return len(self._events)

    def feed(self, events: list[Event]) -> None:
        """Queue the events that concern this watch."""
        for event in events:
            if self.key is not None and event.key != self.key:
                continue
            self.coalesced += event.skipped
            self._number += 1
            place: Place = (event.key, tuple(event.path), event.type)
            if self._is_behind and (older := self._latest.get(place)) is not None:
                del self._events[older]
                self.coalesced += 1
            self._events[self._number] = event
            self._latest[place] = self._number
            if not self._is_behind and len(self._events) > self._events_max:
                self._is_behind = True
                self._coalesce()
        if self._events:
            self._filled.set()

    def _release(self, items: list[list[Event]], undone: Collection[str]) -> None:
        if not self._is_ended:
            self.feed([event for events in items for event in events if event.origin not in undone])

    def _follow(self, former: Document) -> Iterator[None]:
        """Do nothing, since a plain watch receives the differences as events."""
        return iter(())

    def _coalesce(self) -> None:
        """Keep only the latest event of every place."""
        latest = set(self._latest.values())
        for number in [number for number in self._events if number not in latest]:
            del self._events[number]
            self.coalesced += 1

    def take_all(self) -> list[Event]:
        """Remove and return the events that are queued, without waiting for more."""
        return list(iter(self._next, None))

    def _next(self) -> Event | None:
        if not self._events:
            return None
        number, event = self._events.popitem(last=False)
        place: Place = (event.key, tuple(event.path), event.type)
        if self._latest.get(place) == number:
            del self._latest[place]
        if not self._events:
            self._is_behind = False
        return event
