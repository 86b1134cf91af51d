"""``space.table()``: a replicated table of typed records, and the watches that report its changes."""

from __future__ import annotations

import asyncio
import marshal
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from functools import cached_property, partial
from itertools import chain, count
from typing import TYPE_CHECKING, Any, NamedTuple

import gossamer.crdt as crdt
from gossamer.crdt import Event
from gossamer.crdt.core.paged import differing_keys
from gossamer.crdt.mirror.index import Index, index_of
from gossamer.crdt.tables.api.unique import Unique
from gossamer.crdt.tables.change import PlainChange, watched_change
from gossamer.crdt.tables.change import RecordChange as RecordChange
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.reading import ABSENT, ids_in, maps_of
from gossamer.crdt.tables.searches import NotCurrent, Steps, run_steps
from gossamer.crdt.tables.trash import check_time
from gossamer.mesh.base.callbacks import log as logger
from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.base.first_use import is_behind
from gossamer.mesh.base.reader import Reader, Readers
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.identity import Origin

if TYPE_CHECKING:
    from gossamer.crdt.mirror.lookup import Lookup
    from gossamer.crdt.mirror.mirror_database import Connection


TAKEN_IN_ONE_TURN = 1024  # changes, which take about 5 ms
EXPIRED_IN_ONE_TURN = 256  # records, which take about 15 ms, or ten times that if they have lists or counters
_WITHOUT_REFERENCES = 2  # the version of `marshal` in which equal values have equal bytes


class Table[Record](crdt.Table[Record]):
    """A shared mapping of ids to typed records: a ``gossamer.crdt.Table`` in a space, which can also be watched."""

    _reads_at_once = (
        *("__getitem__", "__contains__", "__len__"),
        *("get", "where", "select", "count", "sum", "values", "items"),
    )

    def __init__(
        self,
        doc: crdt.Document,
        key: str,
        model: type[Record],
        index: str | Iterable[str],
        watchable: Callable[[], Replica],
        name_of: Callable[[str], str] = str,
        strict: bool | None = None,
        trash: bool | None = None,
        unique: Unique = (),
    ) -> None:
        super().__init__(doc, key, model, index, strict, trash, unique)
        self._watchable = watchable
        self._name_of = name_of

    def defaults(self, records: Mapping[str, Record]) -> None:
        """Declare initial records, as ``Space.defaults`` does for values."""
        with skipped_if_denied():
            super().defaults(records)

    def watch(self) -> TableWatch[Record]:
        """Return an async iterator of the changes from now on.

        A change in which neither version fits the model is delivered only with ``strict=True``; other tables log it.
        """
        return TableWatch(self._watchable(), self._key, self._model, bool(self._strict))

    def _blocking_expire(self, do: Callable[..., Any], /, *, before: str | datetime) -> int:
        """The blocking form lets the node work between the parts of a long expiry."""
        ids = do(self._rows.earlier_ids, before)
        starts = range(0, max(len(ids), 1), EXPIRED_IN_ONE_TURN)
        return sum([do(self._rows.expire, ids[at : at + EXPIRED_IN_ONE_TURN]) for at in starts])

    def _blocking_empty_trash(self, do: Callable[..., Any], /, *, before: datetime | None = None) -> int:
        """The blocking form lets the node work between the steps."""
        check_time(before)
        steps = self._rows.empty_trash(before)
        purged = 0
        while (in_step := do(next, steps, None)) is not None:
            purged += in_step
        return purged

    def _member(self, actor: str) -> str:
        return self._name_of(actor)

    @cached_property
    def _at_once(self) -> _TableAtOnce[Record]:
        return _TableAtOnce(self)

    def _prepare_reads(self) -> None:
        self._rows.index().refresh(self._doc)


class _TableAtOnce[Record](crdt.Table[Record]):
    """The reads of a table for any thread. They use only the mirror, and raise ``NotCurrent`` unless that is."""

    def __init__(self, table: Table[Record]) -> None:
        self._doc = table._doc
        self._key = table._key
        self._model = table._model
        self._reader = table._reader
        self._outlined = table._reader.described.outlined

    def get(self, id: str, /, default: Any = None) -> Any:
        packed = self._packed(id)
        return default if packed is None else self._reader.unpacked(id, packed)

    def __contains__(self, id: object) -> bool:
        return self._packed(id) is not None

    def __len__(self) -> int:
        return self._index().current_answers(self._outlined).count()

    def _packed(self, id: object) -> bytes | None:
        if type(id) is not str:
            raise NotCurrent
        return self._index().current_answers(self._outlined).call(_get, id)

    def _read[T](self, steps: Callable[..., Steps[T]], *arguments: Any) -> T:
        index = self._index()
        return run_steps(steps(index.audit(self._model), *arguments), index.current_answers(self._outlined).answer)

    def _index(self) -> Index:
        doc = self._doc
        index: Any = doc.stale.indexes.get(self._key)
        if index is None or doc._transaction is not None or is_behind(doc):
            raise NotCurrent
        return index  # type: ignore[no-any-return]


def _get(lookup: Lookup, connection: Connection, id: str) -> bytes | None:
    return lookup.get(connection, id)


@contextmanager
def skipped_if_denied() -> Iterator[None]:
    """Log ``AccessDenied`` instead of raising it, since a program declares its defaults even where it only reads."""
    try:
        yield
    except AccessDenied as denial:
        logger.info("defaults are skipped, and appear once a writer declares them: %s", denial)


class _PackedChange(NamedTuple):
    """A change of a record. ``origin`` is empty unless one actor has made it."""

    id: str
    old: bytes | None
    new: bytes | None
    origin: str

    def after(self, earlier: _PackedChange) -> _PackedChange:
        """Return one change with the effect of both."""
        return self._replace(old=earlier.old, origin=self.origin if self.origin == earlier.origin else "")


class _TableView(Reader[None]):
    """Turns the events of a space into the changes of one table, for all its ``watches``.

    It has no copy of the table. Instead it reads a record just before an operation changes it. After a snapshot, it
    reads from the former document until it has compared the two.
    """

    queued = 0

    def __init__(self, replica: Replica, key: str) -> None:
        super().__init__(replica.watches)
        self.key = key
        self.watches = Readers[PlainWatch[object]](replica.watches.check)
        self._replica = replica
        self._reported: dict[str, bytes | None] = {}  # the last version that the watches got, where that may differ
        self._formers: list[crdt.Document] = []  # replaced documents that are still being compared, oldest first
        self._readers.subscribe(self, key)
        replica.table_views[key] = self
        replica.doc.before_write = partial(_before_write, replica)

    @classmethod
    def of(cls, replica: Replica, key: str) -> _TableView:
        """Return the view that the table's watches keep alive, or a new one."""
        return replica.table_views.get(key) or cls(replica, key)

    def end(self) -> None:
        if not self._is_ended:  # else a new view may have taken its place
            del self._replica.table_views[self.key]
        super().end()

    def remember(self, id: object) -> None:
        """Save the record ``id`` before it changes. Anything but a string stands for all records."""
        doc = self._formers[0] if self._formers else self._replica.doc
        for changing in (id,) if type(id) is str else ids_in(self._replica.doc, self.key):
            if changing not in self._reported:
                self._reported[changing] = self._read(doc, changing)

    def feed(self, events: list[Event]) -> None:
        """Report each record that ``events`` have changed, once."""
        origins: dict[str, str] = {}
        changes: dict[object, set[tuple[str, int]]] = {}  # by id
        for event in events:
            if event.key != self.key or self._is_ended:
                continue
            if event.path:
                changes.setdefault(event.path[0], set()).update((event.origin, seq) for seq in event.seqs)
            ids = [str(event.path[0])] if event.path else sorted(self._reported)
            for id in ids:
                origins[id] = event.origin if origins.get(id, event.origin) == event.origin else ""
        for id, origin in origins.items():
            self._report(id, origin, skipped=max(0, len(changes.get(id, ())) - 1))

    def _follow(self, former: crdt.Document) -> Iterator[None]:
        """Report the records that differ from ``former``."""
        self._formers.append(former)
        maps = zip(maps_of(former, self.key), maps_of(self._replica.doc, self.key), strict=True)
        differing = [differing_keys(*({} if store is None else store.children for store in pair)) for pair in maps]
        return self._compare(former, chain(*differing))

    def _compare(self, former: crdt.Document, ids: Iterator[str | None]) -> Iterator[None]:
        try:
            for id in ids:
                if id is not None and not self._is_ended:
                    self.remember(id)
                    self._report(id, origin="", skipped=0)
                yield
        finally:
            self._formers.remove(former)
            if not self._formers:
                self._reported.clear()

    def _report(self, id: str, origin: str, skipped: int) -> None:
        new = self._read(self._replica.doc, id)
        old = self._reported.pop(id, new)
        if self._formers:
            self._reported[id] = new
        change = _PackedChange(id, old, new, origin)
        gate = self._replica.writer.gate
        for watch in self.watches:
            if gate.pending:
                gate.hold(watch, (change, skipped))
            else:
                watch._receive(change, skipped)

    def _read(self, doc: crdt.Document, id: str) -> bytes | None:
        plain = plain_record(doc, self.key, id)
        return None if plain is ABSENT else marshal.dumps(plain, _WITHOUT_REFERENCES)

    def _next(self) -> None:
        """Return nothing, since only the watches have items."""


def _before_write(replica: Replica, subject: tuple[object, ...]) -> None:
    view = replica.table_views.get(subject[0]) if subject else None
    if view is not None:
        view.remember(subject[1] if len(subject) > 1 else None)
    elif not replica.table_views:
        replica.doc.before_write = None


class PlainWatch[T](Reader[T]):
    """The unread changes of a table. ``convert`` makes an item of each, or None of one that is to be skipped.

    Internal: ``queued``, ``key``.
    """

    def __init__(self, replica: Replica, key: str, convert: Callable[[PlainChange], T | None]) -> None:
        super().__init__(replica.watches)
        self.key = key
        self.coalesced = 0
        self._replica = replica
        self._convert = convert
        self._view = _TableView.of(replica, key)
        self._view.watches.add(self)
        self._numbers = count()
        self._taken = 0  # counts the reads, to yield to the event loop at intervals
        self._unread: OrderedDict[int, _PackedChange] = OrderedDict()
        self._latest: dict[str, int] = {}  # the number of the latest unread change of each record

    @property
    def queued(self) -> int:
        """The number of unread changes."""
        return len(self._unread)

    def _follow(self, former: crdt.Document) -> Iterator[None]:
        """The view compares the documents, once for all watches."""
        return iter(())

    async def __anext__(self) -> T:
        self._taken += 1
        if self._taken % TAKEN_IN_ONE_TURN == 0 and self._unread:  # a snapshot can bring a million changes at once
            await asyncio.sleep(0)
        return await super().__anext__()

    async def aclose(self) -> None:
        """Close the iterator. A pending ``__anext__`` also ends, after the items that are already queued."""
        await super().aclose()
        self._view.watches.remove(self)
        if not self._view.watches:
            await self._view.aclose()

    def _release(self, items: list[tuple[_PackedChange, int]], undone: Collection[str]) -> None:
        if undone:
            # An undone change and its reversal cancel out.
            merged: dict[str, _PackedChange] = {}
            for change, _ in items:
                merged[change.id] = change.after(merged[change.id]) if change.id in merged else change
            items = [(change, 0) for change in merged.values()]
        for change, skipped in items:
            self._receive(change, skipped)

    def _receive(self, change: _PackedChange, skipped: int) -> None:
        if self._is_ended:
            return
        self.coalesced += skipped
        if change.old == change.new:
            return
        if len(self._unread) >= self._replica.services.config.watch_events_max and change.id in self._latest:
            change = change.after(self._unread.pop(self._latest.pop(change.id)))
            self.coalesced += 1
        if change.old != change.new:
            number = next(self._numbers)
            self._latest[change.id] = number
            self._unread[number] = change
            self._filled.set()

    def _next(self) -> T | None:
        services = self._replica.services
        while self._unread:
            number, change = self._unread.popitem(last=False)
            if self._latest.get(change.id) == number:
                del self._latest[change.id]
            old = ABSENT if change.old is None else marshal.loads(change.old)
            new = ABSENT if change.new is None else marshal.loads(change.new)
            writer = Origin.parse(change.origin).node if change.origin else None
            member = None if writer is None else services.network.table.name_of(writer)
            item = self._convert(PlainChange(change.id, old, new, member, writer == services.identity.id))
            if item is not None:
                return item
        return None


class TableWatch[Record](PlainWatch[RecordChange[Record]]):
    """An async iterator of the changes in a table. The ``old`` of a change is the ``new`` of the one before it.

    Writers never wait for it. Once ``watch_events_max`` changes are unread, a further change of a record is merged with
    its latest unread one. So are writes of another node that arrive together. ``coalesced`` counts the skipped values.
    """

    coalesced: int

    def __init__(self, replica: Replica, key: str, model: Model, strict: bool = False) -> None:
        watch_defaults(replica.doc, key, model.shape.item_defaults)
        unfit = None if strict else index_of(replica.doc, key).unfit
        super().__init__(replica, key, partial(watched_change, model, unfit))

    async def __anext__(self) -> RecordChange[Record]:
        return await super().__anext__()  # so that the stub of the blocking form has this type

    def take_all(self) -> list[RecordChange[Record]]:
        """Remove and return the unread changes, without waiting for more."""
        return list(iter(self._next, None))
