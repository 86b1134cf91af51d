"""Keeps local writes from mixing times with and without a time zone in one field, since Python cannot compare them.

A write is refused if the field has both kinds after it, and had not before. Concurrent writes and earlier releases can
still mix them, and such a field accepts both.

So it is enough to find one stored time of the written kind. That is usually in the record that was written last. Only
the first time in a field, and a write that is refused, read the whole table.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.flat import READ_TOGETHER, plain_record, plain_records
from gossamer.crdt.tables.model import PlainModel
from gossamer.crdt.tables.reading import ids_in

# Records that are read again for a field whose last time has been removed. Otherwise a field such as `locked_at`, which
# is None most of the time, would cost a scan of the table at each write.
RECHECKED_MAX = 64


@dataclass(slots=True)
class AcceptedTimes:
    """The kind of time that a field has accepted for the record ``id``. It holds at the document's ``version``."""

    has_zone: bool
    id: str
    version: object = None


def has_zone(stored: Value) -> bool | None:
    """Whether a stored datetime or time has a zone. None for any other value."""
    if type(stored) is not str or ":" not in stored:
        return None
    return stored[-1] == "Z" or stored[-6:-5] in ("+", "-")


class ZoneCheck:
    """Checks one write of any number of records to the table ``key``."""

    def __init__(self, doc: DocumentWriter, key: str, model: PlainModel) -> None:
        self._doc = doc
        self._key = key
        self._model = model
        self._accepted: dict[tuple[str, str], AcceptedTimes] = doc.stale.accepted_times
        self._written: dict[tuple[str, bool], str] = {}  # the first id for each field and kind of time

    def add(self, records: Iterable[tuple[str, Value]]) -> None:
        """Note the fields that are about to be written, with the ids of their records."""
        for id, plain in records:
            for field in self._model.time_keys:
                kind = has_zone(plain.get(field))
                if kind is not None:
                    self._written.setdefault((field, kind), id)

    def check(self, replaced_ids: Callable[[str], Container[str]]) -> list[AcceptedTimes]:
        """Raise ``InvalidValue`` if the write would mix a field. In a transaction, its end may raise that instead.

        ``replaced_ids`` returns the records in which the write replaces a field. The result is as for ``check_zones``.
        """
        doc = self._doc
        for (field, kind), id in self._written.items():
            if self._is_stored(field, kind):
                self._accepted[self._key, field] = AcceptedTimes(kind, id)
                continue
            self._accepted.pop((self._key, field), None)
            writes_both = (field, not kind) in self._written
            stored_other = self._find(field, not kind)
            if not writes_both and stored_other is None:
                self._accepted[self._key, field] = AcceptedTimes(kind, id)
            elif doc._transaction is not None:
                doc._transaction.before_commit(partial(self._refuse_mixture, field, kind))
            elif stored_other is not None and (other := self._find(field, not kind, replaced_ids(field))) is not None:
                raise _mixture(field, kind, id, other)
            elif writes_both and (stored_other is not None or self._is_later(field, kind)):
                raise _mixture(field, kind, id, None)
        return [self._accepted[self._key, field] for field, _ in self._written if (self._key, field) in self._accepted]

    def _is_later(self, field: str, kind: bool) -> bool:
        """Whether the write has a time of the other kind first, so that the error should name this one."""
        order = [*self._written]
        return order.index((field, kind)) > order.index((field, not kind))

    def _is_stored(self, field: str, kind: bool) -> bool:
        accepted = self._accepted.get((self._key, field))
        if accepted is not None and accepted.has_zone == kind:
            now = self._kind_in(plain_record(self._doc, self._key, accepted.id), field)
            if now == kind:
                return True
            first = islice(self._kinds(field, RECHECKED_MAX), RECHECKED_MAX)
            if now is None and all(found in (None, kind) for _, found in first):
                return True
        return self._find(field, kind) is not None

    def _refuse_mixture(self, field: str, kind: bool) -> None:
        id = self._find(field, kind)
        other = None if id is None else self._find(field, not kind)
        self._accepted.pop((self._key, field), None)  # it may name a write that is about to be undone
        if id is not None and other is not None:
            raise _mixture(field, kind, id, other)

    def _find(self, field: str, kind: bool, except_ids: Container[str] = ()) -> str | None:
        """Return the id of a record that has this kind of time."""
        return next((id for id, found in self._kinds(field) if found == kind and id not in except_ids), None)

    def _kinds(self, field: str, step: int = READ_TOGETHER) -> Iterator[tuple[str, bool | None]]:
        """Yield the kind of time in each record, as the model shows it."""
        shown: dict[bool | None, bool | None] = {None: None}  # a validator may give all times a zone
        ids = ids_in(self._doc, self._key)
        part = [*islice(ids, 1)]  # the first record usually decides
        while part:
            for id, plain in zip(part, plain_records(self._doc, self._key, part), strict=True):
                stored = self._kind_in(plain, field)
                if stored not in shown:
                    shown[stored] = self._kind_in(self._model.normalised(plain), field)
                yield id, shown[stored]
            part = [*islice(ids, step)]

    @staticmethod
    def _kind_in(plain: Value, field: str) -> bool | None:
        return has_zone(plain.get(field)) if type(plain) is dict else None


def check_zones(doc: DocumentWriter, key: str, model: PlainModel, plains: Mapping[str, Value]) -> list[AcceptedTimes]:
    """Raise ``InvalidValue`` if writing these fields, by the id of their record, would mix the times of one.

    After the write, set the ``version`` of each result.
    """
    version = doc.version()
    known = []
    for field in model.time_keys:
        accepted: Any = doc.stale.accepted_times.get((key, field))
        is_current = accepted is not None and accepted.version == version
        for plain in plains.values():
            kind = has_zone(plain.get(field))
            if kind is not None and not (is_current and kind == accepted.has_zone):
                zones = ZoneCheck(doc, key, model)
                zones.add(plains.items())
                return zones.check(lambda field: {id for id, plain in plains.items() if field in plain})
        if is_current:
            known.append(accepted)
    return known


def _mixture(field: str, kind: bool, id: str, other_id: str | None) -> InvalidValue:
    record = "another record" if other_id is None else f"the record {other_id!r:.80}"
    own, other = ("a", "none") if kind else ("no", "one")
    error = InvalidValue(
        f"this time has {own} time zone, but that of {record} has {other}, so they cannot be compared: "
        "convert it, or convert all records in one `update` or transaction"
    )
    error.path = (id, field)
    return error
