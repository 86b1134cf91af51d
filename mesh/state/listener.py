"""``space.on_change()``: calls a function when the value at a path has changed."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Sequence
from contextvars import Context
from copy import deepcopy
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from gossamer.crdt import Event
from gossamer.crdt.core.value import check_key
from gossamer.mesh.base.errors import AccessDenied, Closed, SpaceDropped
from gossamer.mesh.base.own_loop import running_task
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.replica.watch import Watch
from gossamer.transport.identity import Origin

Path = tuple[str | int, ...]
_ABSENT = object()

log = logging.getLogger("gossamer")


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueChange:
    """The value at ``path`` went from ``old`` to ``new``. Both are plain copies, or None where there is no value.

    ``present`` is false if the value was deleted. ``member`` is the name of the member that wrote. It is None if
    several did since the previous call, if the value came in a snapshot, or if writes were undone. ``local`` is true if
    only this node wrote.
    """

    path: tuple[str | int, ...]
    old: Any
    new: Any
    present: bool
    member: str | None
    local: bool


class Listener:
    """A callback that ``space.on_change()`` has registered. It stays active without a reference to this object."""

    def __init__(
        self, replica: Replica, callback: Callable[[ValueChange], object], path: str | Sequence[str | int]
    ) -> None:
        if not callable(callback):
            raise TypeError(f"the first argument of on_change() must be a function, not {type(callback).__name__}")
        self._replica = replica
        self._callback = callback
        self._path = _checked(path)
        self._value = replica.doc.value_at(self._path, _ABSENT)  # as of the previous call
        self._watch = _MergingWatch(replica, self._path)
        # It outlives the request or task that registers it, so it must not inherit their trace or deadline.
        Context().run(replica.services.env.spawn, self._run(), "on_change")

    def cancel(self) -> None:
        """Make no further calls. A call that is running finishes. Repeated calls are safe."""
        if not self._replica.writer.is_closed:
            self._replica.writer.check_home()
        self._watch.end()

    async def _run(self) -> None:
        try:
            async for event in self._watch:
                change = self._compare(event, await self._committed_value())
                if change is not None and not self._watch._is_ended:
                    await self._call(change)
                await asyncio.sleep(0)  # a callback that writes to its own path must not hold the loop
        except AccessDenied as denial:
            log.warning("the on_change callback for %r has ended: %s", self._path, denial)
        except Closed, SpaceDropped:
            pass  # the program learns that from its own calls
        finally:
            await self._watch.aclose()

    async def _committed_value(self) -> Any:
        """Return the value at the path, once the writes of clients that it may show are on disk."""
        gate = self._replica.writer.gate
        while True:
            undo_count = gate.undo_count
            value = self._replica.doc.value_at(self._path, _ABSENT)
            await gate.wait()
            if gate.undo_count == undo_count:
                return value

    def _compare(self, event: Event, new: Any) -> ValueChange | None:
        old = self._value
        self._value = new
        if old == new and repr(old) == repr(new):  # 1, 1.0 and True are three values
            return None
        table = self._replica.services.network.table
        return ValueChange(
            path=self._path,
            old=None if old is _ABSENT else old,
            new=None if new is _ABSENT else deepcopy(new),  # the callback may change it
            present=new is not _ABSENT,
            member=table.name_of(Origin.parse(event.origin).node) if event.origin else None,
            local=event.local,
        )

    async def _call(self, change: ValueChange) -> None:
        try:
            result = self._callback(change)
            if inspect.isawaitable(result):
                await result
        except Exception, SystemExit, asyncio.CancelledError:
            if (task := running_task()) is not None and task.cancelling():
                raise  # the node stops
            log.exception("the on_change callback for %r in space %r failed", self._path, self._replica.title)


class _MergingWatch(Watch):
    """Merges all unread events that can affect ``path`` into one, of which only the writer is used."""

    def __init__(self, replica: Replica, path: Path) -> None:
        super().__init__(replica.watches, str(path[0]) if path else None, events_max=1)
        # Any change of a list can bring another element to an index.
        self._keys = tuple(takewhile(lambda step: isinstance(step, str), path))
        self._merged: Event | None = None

    def feed(self, events: list[Event]) -> None:
        for event in events:
            place = (event.key, *event.path)
            if place[: len(self._keys)] != self._keys[: len(place)]:
                continue
            if self._merged is None or self._merged.origin == event.origin:
                self._merged = event
            else:
                self._merged = Event(event.key, (), event.type, None, origin="", local=False)
            self._filled.set()

    def _next(self) -> Event | None:
        merged = self._merged
        self._merged = None
        return None if self._is_ended else merged


def _checked(path: str | Sequence[str | int]) -> Path:
    steps = (path,) if isinstance(path, str) else tuple(path)
    for depth, step in enumerate(steps):
        is_index = depth > 0 and type(step) is int
        if not is_index:
            check_key(step)
    return steps
