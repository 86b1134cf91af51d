"""Finds the records of a table that a record class shows otherwise than the columns do, since those run no code of it.

A record that the class has written is stored as the class shows it. One from another version of the app, or from a
merge, may be refused or converted. So each process checks each record once, and again after each change of it.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.cells import cell_or_null
from gossamer.crdt.tables.described_model import DescribedModel, without_enum
from gossamer.crdt.tables.listing import Row, unpack_record
from gossamer.crdt.tables.query import Query
from gossamer.crdt.tables.searches import START, Changes, Fetch, Position, Search, Steps

Verdicts = dict[str, frozenset[str]]  # the fields in which the class and the columns disagree, by the id of the record

_AGREED: frozenset[str] = frozenset()


class _State(NamedTuple):
    """``verdicts`` cover the changes before ``position``: of all records if ``is_whole``, else up to ``last``."""

    position: Position
    verdicts: Verdicts
    is_whole: bool
    last: str | None = None


class Audit:
    """What one class makes of the records of one table.

    Threads and tasks may update it at once. One that finishes late moves the position back, so that the changes which
    it has not seen are checked again.
    """

    def __init__(self) -> None:
        self._state = _State(START, {}, is_whole=False)

    @property
    def is_whole(self) -> bool:
        """Whether it has read all records once. After that, an update is short."""
        return self._state.is_whole

    @property
    def position(self) -> Position:
        return self._state.position

    def misread(self, model: DescribedModel, fields: Collection[str]) -> Steps[list[str]]:
        """The ids of the records that the class refuses, or in which it converts one of these fields."""
        verdicts = yield from self.update(model)
        # The verdict of a refusal has all audited fields.
        return [id for id, names in verdicts.copy().items() if names == model.audited or not names.isdisjoint(fields)]

    def update(self, model: DescribedModel, limit: int | None = None) -> Steps[Verdicts]:
        """Check the records that have changed, and up to ``limit`` of those that it has never read."""
        since, verdicts, is_whole, last = self._state
        position, ids = yield Changes(since)
        if ids is None:
            _, verdicts, is_whole, last = _State(position, {}, is_whole=False)
        elif is_whole and not ids:
            return verdicts
        found = _verdicts(model, (yield Fetch(ids))) if ids else {}
        if not is_whole:
            unread = (yield Search("records", Query({}, limit=limit), after=last)).result
            found |= _verdicts(model, unread)
            is_whole = limit is None or len(unread) < limit
            last = None if is_whole else max(unread.ids())
        for id in ids or ():
            if id not in found:
                verdicts.pop(id, None)
        verdicts.update(found)
        self._state = _State(position, verdicts, is_whole, last)
        return verdicts


def _verdicts(model: DescribedModel, rows: Iterable[Row]) -> Verdicts:
    return {id: names for id, packed in rows if (names := _disagreements(model, unpack_record(packed)))}


def _disagreements(model: DescribedModel, plain: Value) -> frozenset[str]:
    try:
        record = model.model.converted(plain)
    except InvalidValue:
        # An unfit cell explains the refusal, and has a mark. Without one, any of these fields may be the cause.
        # The texts cannot be checked either way.
        return frozenset(model.texts) if model.unfit_fields(plain) else model.audited
    names = []
    for name in model.audited:
        column = model.columns.get(name)
        if column is None:
            continue  # no query reads it from the table
        try:
            stored = column.value(plain)
        except InvalidValue:
            continue  # it has a mark
        shown = without_enum(getattr(record, name))
        if column.is_scalar:
            is_same = type(shown) is type(stored) and shown == stored
        else:
            is_same = cell_or_null(shown) == column.cell(stored) and _is_its_text(model, name, shown, stored)
        if not is_same:
            names.append(name)
    return frozenset(names) if names else _AGREED


def _is_its_text(model: DescribedModel, name: str, shown: object, stored: object) -> bool:
    """Whether a value is stored as the text by which queries compare it, if they do."""
    try:
        return name not in model.texts or model.texts[name].text_of(shown) == stored
    except KeyError:
        return False
