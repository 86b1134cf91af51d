"""The table of a space, and the changes of its records."""

from __future__ import annotations

import marshal
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any, Generic, NamedTuple

import crdt
from crdt import Event, InvalidValue
from crdt.tables.model import Model
from crdt.tables.reading import ABSENT, Stored, ids_in
from crdt.tables.table import Record
from mesh.base.callbacks import log as logger
from mesh.base.errors import AccessDenied
from mesh.base.reader import Reader
from mesh.state.replica.replica import Replica
from mesh.transport.identity import Origin

_WITHOUT_REFERENCES = 2  # the version of `marshal` in which equal values have equal bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordChange(Generic[Record]):
    """The record ``id`` went from ``old`` to ``new``. Either is None if the record is absent or invalid.

    ``member`` is the name of the member that wrote. It is None if several did, if the record came in a snapshot, or if
    writes were undone. ``local`` is true if only this node wrote.
    """

    id: str
    old: Record | None
    new: Record | None
    member: str | None
    local: bool


class Table(crdt.Table[Record], Generic[Record]):
    """A shared mapping of ids to typed records: a ``gossamer.crdt.Table`` in a space, which can also be watched."""

    def __init__(
        self,
        doc: crdt.Document,
        key: str,
        model: type[Record],
        index: str | Iterable[str],
        watchable: Callable[[], Replica],
    ) -> None:
        super().__init__(doc, key, model, index)
        self._watchable = watchable

    def defaults(self, records: Mapping[str, Record]) -> None:
        """Declare initial records, as ``Space.defaults`` does for values."""
        with skipped_if_denied():
            super().defaults(records)

    def watch(self) -> TableWatch[Record]:
        """Return an async iterator of the changes from now on. It keeps a packed copy of the table for ``old``."""
        return TableWatch(self._watchable(), self._key, self._model)


@contextmanager
def skipped_if_denied() -> Iterator[None]:
    """A program declares its defaults at each start, also where it runs as a reader."""
    try:
        yield
    except AccessDenied as denial:
        logger.info("defaults are skipped, and appear once a writer declares them: %s", denial)


class _Unread(NamedTuple):
    id: str
    old: bytes | None
    new: bytes | None
    origin: str


class TableWatch(Reader[RecordChange[Record]], Generic[Record]):
    """An async iterator of the changes in a table. The ``old`` of a change is the ``new`` of the one before it.

    Writers never wait for it. Once ``watch_events_max`` changes are unread, a further change of a record is merged with
    its latest unread one. So are writes of another node that arrive together. ``coalesced`` counts the skipped values.

    Internal: ``feed``, ``queued``, ``key``.
    """

    def __init__(self, replica: Replica, key: str, model: Model) -> None:
        super().__init__(replica.watches)
        self.key = key
        self.coalesced = 0
        self._replica = replica
        self._model = model
        self._records = {id: raw for id in ids_in(replica.doc, key) if (raw := self._read(id)) is not None}
        self._numbers = count()
        self._unread: OrderedDict[int, _Unread] = OrderedDict()
        self._latest: dict[str, int] = {}  # the number of the latest unread change of each record

    @property
    def queued(self) -> int:
        """The number of unread changes."""
        return len(self._unread)

    def feed(self, events: list[Event]) -> None:
        """What changed just now."""
        origins: dict[str, str] = {}
        changes: dict[object, set[tuple[str, int]]] = {}  # by id
        for event in events:
            if event.key != self.key or self._is_ended:
                continue
            if event.path:
                changes.setdefault(event.path[0], set()).update((event.origin, seq) for seq in event.seqs)
            ids = [str(event.path[0])] if event.path else sorted({*self._records, *ids_in(self._replica.doc, self.key)})
            for id in ids:
                origins[id] = event.origin if origins.get(id, event.origin) == event.origin else ""
        for id, origin in origins.items():
            old = self._records.pop(id, None)
            new = self._read(id)
            if new is not None:
                self._records[id] = new
            self.coalesced += max(0, len(changes.get(id, ())) - 1)
            if new != old:
                self._enqueue(_Unread(id, old, new, origin))

    def _read(self, id: str) -> bytes | None:
        plain = Stored(self._replica.doc, self.key, id).value
        return None if plain is ABSENT else marshal.dumps(plain, _WITHOUT_REFERENCES)

    def _enqueue(self, change: _Unread) -> None:
        if len(self._unread) >= self._replica.services.config.watch_events_max and change.id in self._latest:
            earlier = self._unread.pop(self._latest.pop(change.id))
            change = change._replace(old=earlier.old, origin=change.origin if change.origin == earlier.origin else "")
            self.coalesced += 1
        if change.old != change.new:
            self._latest[change.id] = number = next(self._numbers)
            self._unread[number] = change
            self._filled.set()

    def _next(self) -> RecordChange[Record] | None:
        while self._unread:
            number, change = self._unread.popitem(last=False)
            if self._latest.get(change.id) == number:
                del self._latest[change.id]
            old = self._record(change.old)
            new = self._record(change.new)
            if old is None and new is None:
                continue
            services = self._replica.services
            writer = Origin.parse(change.origin).node if change.origin else None
            member = None if writer is None else services.network.table.name_of(writer)
            return RecordChange(id=change.id, old=old, new=new, member=member, local=writer == services.identity.id)
        return None

    async def __anext__(self) -> RecordChange[Record]:
        return await super().__anext__()  # so that the stub of the blocking form has this type

    def take_all(self) -> list[RecordChange[Record]]:
        """Remove and return the unread changes, without waiting for more."""
        return list(iter(self._next, None))

    def _record(self, raw: bytes | None) -> Any:
        try:
            return None if raw is None else self._model.record(marshal.loads(raw))
        except InvalidValue:
            return None
