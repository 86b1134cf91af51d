"""The queries of a table, for nodes and clients alike. They are generators of requests (``searches``).

SQLite decides most records. The others are exceptions, which are decided here with the record class, and merged into
SQLite's result:

    doubtful    those that the search returns as such (``lookup``)
    misread     those that the class refuses or converts (``audit``)
    written     those that an open transaction of the caller has changed
"""

from collections.abc import Collection, Generator, ItemsView, Iterable, Iterator, Mapping, Sequence, ValuesView
from contextlib import suppress
from functools import lru_cache
from operator import itemgetter
from types import MappingProxyType
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.audit import Audit
from gossamer.crdt.tables.cells import Cell, cell_or_null
from gossamer.crdt.tables.described_model import described
from gossamer.crdt.tables.listing import NO_ROWS, Listing, Page, Row, unpack_record
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.query import ALL, Query, total
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.record_views import RecordItems, RecordValues
from gossamer.crdt.tables.searches import Fetch, Found, Position, Search, Steps
from gossamer.crdt.tables.unfit import query_error
from gossamer.crdt.tables.written_records import WrittenRecords
from gossamer.crdt.typed.fields import TYPES_CACHED

type Written = Mapping[str, Value]  # stored records by id. That of a deleted one is ``ABSENT``
Overlay: TypeAlias = dict[str, Sequence[Cell] | None]  # the cells that replace those of some rows. None hides a row

NOTHING_WRITTEN: Written = MappingProxyType({})

WRITTEN_FEW = 16  # a search tests this many written records in the time of a further request
TRIES_MAX = 20  # of a search at a member that has forgotten what changed since the request before

_NO_RECORDS = Query({}, limit=0)
_id_of = itemgetter(0)
_packed_of = itemgetter(1)


class _Unfit:
    """Stands for a record that the class refuses, with the fields that a query reads as its attributes."""

    def __init__(self, values: dict[str, Any], refusal: InvalidValue) -> None:
        vars(self).update(values)
        self.__refusal = refusal  # no field has that name

    def refusal_of(self) -> InvalidValue:
        return self.__refusal


class TableReader:
    """Reads the table ``key`` with ``model``. Each query takes the ``audit`` of that pair, and raises ``InvalidValue``.

    Unless it ``is_strict``, an unfit field counts as None, and a record that the class refuses is in no result.
    """

    def __init__(self, key: str, model: Model, is_strict: bool) -> None:
        self.key = key
        self.model = model
        self.described = described(model)
        self.is_strict = is_strict
        self._decode = _decoder_of(model)

    # -- building records ----------------------------------------------------------------------------------------------

    def record(self, id: str, plain: Value, is_copy: bool = False) -> Any:
        """Build a record that was asked for by its id."""
        try:
            return self.model.record(plain, is_copy)
        except InvalidValue as wrong:
            wrong.path = (self.key, id, *wrong.path)
            raise

    def unpacked(self, id: str, packed: bytes) -> Any:
        """Like ``record``, from a row."""
        if self._decode is not None:
            try:
                return self._decode(packed)
            except Exception:  # noqa: BLE001 - ``record`` has the better error
                pass
        return self.record(id, unpack_record(packed), is_copy=True)

    def records(self, page: Page) -> dict[str, Any]:
        """Build the records of a query's result, by id."""
        ids = map(_id_of, page)
        if self._decode is not None:
            with suppress(Exception):  # the loop below has the better error
                return dict(zip(ids, [*map(self._decode, map(_packed_of, page))], strict=True))
        plains = [*map(unpack_record, map(_packed_of, page))]
        if (built := self.model.records(plains)) is not None:
            return dict(zip(ids, built, strict=True))
        records = {}
        for id, plain in zip(ids, plains, strict=True):
            try:
                records[id] = self.model.record(plain, is_copy=True)
            except InvalidValue as wrong:
                if self.is_strict:
                    raise query_error(self.key, id, wrong) from None
        return records

    def _candidate(self, id: str, plain: Value, fields: Collection[str]) -> Any:
        """Return a record for a query that reads ``fields``. That is an ``_Unfit`` if the class refuses it."""
        try:
            return self.model.record(plain)
        except InvalidValue as wrong:
            refusal = wrong.detached()
        reasons = self.described.unfit_fields(plain) or dict.fromkeys(self.described.audited, refusal)
        values = {}
        for name in fields:
            try:
                values[name] = self._field(name, plain, reasons.get(name), refusal)
            except InvalidValue as wrong:
                if self.is_strict:
                    raise query_error(self.key, id, wrong) from None
                values[name] = None
        return _Unfit(values, refusal)

    def _field(self, name: str, plain: Value, reason: InvalidValue | None, refusal: InvalidValue) -> Any:
        column = self.described.columns.get(name)
        if reason is not None or column is None:
            raise reason or refusal
        value = column.value(plain)
        is_built = value is None or column.field.type.cls is not None
        return value if is_built else self.model.field_value(name, value)

    # -- queries -------------------------------------------------------------------------------------------------------

    def select(self, audit: Audit, query: Query, written: Written = NOTHING_WRITTEN) -> Steps[dict[str, Any]]:
        # Those that cannot be built must not count for the offset and the limit.
        checked = () if self.is_strict else self.model.forms
        found, exceptions = yield from self._search(audit, "records", query, None, checked, written)
        candidates = {id: it for id, it in exceptions if self.is_strict or type(it) is not _Unfit}
        if not candidates and found.skipped == query.offset:
            records: dict[str, Any] = {}
            for page in found.result.pages():
                records |= self.records(page)
            return records
        for id, packed in found.result:
            candidates[id] = self._candidate(id, unpack_record(packed), query.fields)
        rest = msgspec.structs.replace(query, offset=query.offset - found.skipped)
        records = {id: candidates[id] for id in rest.arranged(candidates, lambda id, it: getattr(candidates[id], it))}
        for id, record in [*records.items()]:
            if type(record) is _Unfit and self.is_strict:
                raise query_error(self.key, id, _Unfit.refusal_of(record))
            if type(record) is _Unfit:  # its validator has changed its mind
                del records[id]
        return records

    def count(self, audit: Audit, query: Query, written: Written = NOTHING_WRITTEN) -> Steps[int]:
        found, exceptions = yield from self._search(audit, "count", query, None, (), written)
        return found.result + sum(1 for _ in exceptions) if exceptions else found.result  # type: ignore[no-any-return]

    def sum(self, audit: Audit, field: str, query: Query, written: Written = NOTHING_WRITTEN) -> Steps[Any]:
        zero = self.model.zero(field)
        found, exceptions = yield from self._search(audit, "sum", query, field, (), written)
        values = {id: getattr(record, field) for id, record in exceptions}
        return total(field, map(values.get, sorted(values)), found.result or zero)

    def ids(
        self, audit: Audit, after: str | None, limit: int | None, written: Written = NOTHING_WRITTEN
    ) -> Steps[Listing]:
        """The first ids that are greater than ``after``, in their order."""
        written = {**written}  # another task of the transaction may write between two steps
        rows: Listing = (yield Search("ids", Query({}, limit=limit), without=[*written], after=after)).result
        added = [id for id, plain in written.items() if plain is not ABSENT and (after is None or id > after)]
        return Listing(zip(sorted([*rows.ids(), *added])[:limit])) if added else rows

    def items(self, audit: Audit, written: Written = NOTHING_WRITTEN) -> Steps[ItemsView[str, Any]]:
        if written:
            return (yield from self.select(audit, ALL, written)).items()
        return RecordItems((yield Search("records", ALL)).result, self.records, self.is_strict)

    def values(self, audit: Audit, written: Written = NOTHING_WRITTEN) -> Steps[ValuesView[Any]]:
        if written:
            return (yield from self.select(audit, ALL, written)).values()
        return RecordValues((yield Search("records", ALL)).result, self.records, self.is_strict)

    def invalid(self, audit: Audit, written: Written = NOTHING_WRITTEN) -> Steps[dict[str, str]]:
        reasons = {}
        for id, plain in (yield from self._suspects(audit, self.model.forms, written)):
            try:
                self.model.record(plain)
            except InvalidValue as wrong:
                reasons[id] = str(wrong)
        return dict(sorted(reasons.items()))

    def overlay(self, audit: Audit, fields: Collection[str], written: Written = NOTHING_WRITTEN) -> Steps[Overlay]:
        """The rows that a statement which reads ``fields`` must see in place of the stored ones."""
        written = {**written}
        overlay: Overlay = dict.fromkeys(written)
        for id, plain in (yield from self._suspects(audit, fields, written)):
            record = self._candidate(id, plain, fields)
            overlay[id] = [cell_or_null(getattr(record, name)) if name in fields else None for name in self.model.forms]
        return overlay

    # -- exceptions ----------------------------------------------------------------------------------------------------

    def _suspects(self, audit: Audit, fields: Collection[str], written: Written) -> Steps[Iterator[tuple[str, Value]]]:
        """The stored records that are written, or whose cells in ``fields`` are unfit or misread."""
        known, _ = yield from self._known(audit, fields, {**written})
        checked = [name for name in fields if name in self.described.columns]
        found = yield Search("records", _NO_RECORDS, checked=checked)
        return _all_exceptions(known, found.doubtful)

    def _known(
        self, audit: Audit, fields: Collection[str], written: Written, checked: Collection[str] = ()
    ) -> Steps[tuple[Written, Position | None]]:
        """The exceptions that no search can know of, and the position up to which they are complete.

        In the ``checked`` fields, only a refusal matters.
        """
        if self.described.audited.isdisjoint((*fields, *checked)):
            return written, None
        ids = yield from audit.misread(self.described, fields)
        position = audit.position
        rows = (yield Fetch(ids)) if ids else ()
        return {**_unpacked(rows), **written}, position

    def _search(
        self, audit: Audit, result: Any, query: Query, summed: str | None, checked: Collection[str], written: Written
    ) -> Steps[tuple[Found, Iterable[tuple[str, Any]]]]:
        """Return the answer, and the exceptions that meet the conditions, each a record or an ``_Unfit``."""
        relevant = (yield from self._relevant(query, written)) if written else NOTHING_WRITTEN
        known = relevant
        known_at = None
        for _ in range(TRIES_MAX):
            if self.described.audited:
                known, known_at = yield from self._known(audit, _fields_read(query, summed), relevant, checked)
            found = yield self._in_columns(result, query, summed, checked, [*known] if known else (), known_at)
            if found.changed is not None:
                break
        else:
            raise InvalidValue(
                f"other writers change {self.key!r} faster than its model can check the records: try again, or run "
                "the query in a transaction"
            )
        if found.changed:
            known = {**known, **dict.fromkeys(found.changed, ABSENT), **_unpacked(found.rewritten), **relevant}
        if not known and found.doubtful is NO_ROWS:
            return found, ()
        exceptions = _all_exceptions(known, found.doubtful)
        if len(relevant) < len(written):  # the others do not match, whatever their stored versions have
            exceptions = iter([(id, plain) for id, plain in exceptions if id in relevant or id not in written])
        return found, self._matching(query, _fields_read(query, summed), exceptions)

    def _relevant(self, query: Query, written: Written) -> Steps[Written]:
        """Return a copy of the written records that may meet the conditions, or whose stored versions do."""
        candidates = None
        if isinstance(written, WrittenRecords) and len(written) > WRITTEN_FEW:
            candidates = written.candidates(self.model, query)
        if candidates is not None:
            limit = len(written)
            found = yield self._in_columns("ids", Query(query.conditions, limit=limit), None, (), (), None)
            stored = [id for (id,) in found.result]
            if len(stored) < limit:
                return candidates | {id: written[id] for id in stored if id in written}
        return {**written}

    def _in_columns(
        self,
        result: Any,
        query: Query,
        summed: str | None,
        checked: Collection[str],
        without: Collection[str],
        known_at: Position | None,
    ) -> Search:
        """Translate a query for the columns, as far as they can answer it."""
        model = self.described
        if not checked and summed is None and model.needs_no_translation(query):
            return Search(result, query, None, (), False, without, None, (), known_at)
        conditions = {}
        withheld = []
        for name, wanted in query.conditions.items():
            try:
                conditions[name] = model.column_condition(name, wanted)
            except KeyError:
                withheld.append(name)
        order = query.order
        if order is not None and not model.can_order(order):
            withheld.append(order)
            order = None
        if summed is not None and not (summed in model.compared and model.columns[summed].field.type.cls):
            withheld.append(summed)
            summed = None
        unfit = [name for name in (*withheld, *checked) if name in model.columns] if withheld or checked else ()
        translated = Query(conditions, order, query.is_descending, query.offset, query.limit)
        return Search(result, translated, summed, unfit, bool(withheld), without, None, model.texts.keys(), known_at)

    def _matching(
        self, query: Query, fields: Collection[str], stored: Iterator[tuple[str, Value]]
    ) -> Generator[tuple[str, Any]]:
        record: Any = None

        def value_of(_: str, name: str) -> Any:
            return getattr(record, name)

        for id, plain in stored:
            record = self._candidate(id, plain, fields)
            if query.matches(id, value_of):
                yield id, record


def _fields_read(query: Query, summed: str | None) -> tuple[str, ...]:
    return query.fields if summed is None else (*query.fields, summed)


def _unpacked(rows: Iterable[Row]) -> dict[str, Value]:
    return {id: unpack_record(packed) for id, packed in rows}


def _all_exceptions(known: Written, doubtful: Listing) -> Iterator[tuple[str, Value]]:
    yield from ((id, plain) for id, plain in known.items() if plain is not ABSENT)
    yield from ((id, unpack_record(packed)) for id, packed in doubtful if id not in known)


@lru_cache(TYPES_CACHED)
def _decoder_of(model: Model) -> Any:
    return msgspec.msgpack.Decoder(model.root.annotation).decode if model.is_decodable else None
