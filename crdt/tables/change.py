"""The change objects that a table returns and its watches deliver: the old record, the new one, and the writer."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.model import Model, known_fields
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.unfit import UnfitLog

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TIME_MS_MAX = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // timedelta(milliseconds=1)


class _Extras:
    """Private attributes of a change. They are not dataclass fields, so that programs can convert a change to JSON."""

    __slots__ = ("_new_error", "_old_error", "_stored_old")


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordChange[Record](_Extras):
    """The record ``id`` went from ``old`` to ``new``. Either is None if the record is absent or invalid.

    ``member`` is the name of the member that wrote. It is None if several did, if the record came in a snapshot, or if
    writes were undone. ``local`` is true if only this node wrote.
    """

    id: str
    old: Record | None
    new: Record | None
    member: str | None
    local: bool

    @property
    def invalid(self) -> InvalidValue | None:
        """The error if the record does not fit the model now, or None. Check it before you take it for deleted."""
        return getattr(self, "_new_error", None)

    @property
    def _is_whole(self) -> bool:
        """Whether neither version is invalid, so that None in ``old`` or ``new`` means that the record is absent."""
        return self.invalid is None and getattr(self, "_old_error", None) is None


@dataclass(frozen=True, slots=True)
class FieldChange:
    """The latest write of a field, or a delete: the name of its ``member``, and the ``time`` on its clock, in UTC.

    Either is None if it is not known, as for a default.
    """

    member: str | None = None
    time: datetime | None = None


class PlainChange(NamedTuple):
    """A change of a record as plain values, of which either may be ``ABSENT``. See ``RecordChange``."""

    id: str
    old: Value
    new: Value
    member: str | None
    local: bool


def record_change[Record](model: Model, plain: PlainChange) -> RecordChange[Record]:
    """Convert both versions in ``plain`` to records of the model."""
    old, old_error = _read(model, plain.old)
    new, new_error = _read(model, plain.new)
    change = RecordChange(id=plain.id, old=old, new=new, member=plain.member, local=plain.local)
    object.__setattr__(change, "_old_error", old_error)
    object.__setattr__(change, "_new_error", new_error)
    if old is not None:
        object.__setattr__(change, "_stored_old", plain.old)  # with the fields that the model does not know
    return change


def watched_change[Record](model: Model, unfit: UnfitLog | None, plain: PlainChange) -> RecordChange[Record] | None:
    """Return the change that a watch delivers for ``plain``, or None if it delivers nothing.

    ``unfit`` logs the records that do not fit the model. It is None for a strict table, whose watches also receive a
    change in which neither version is a valid record.
    """
    change: RecordChange[Record] = record_change(model, plain)
    if change.old is not None and change.new is not None and _only_stores_defaults(model, plain):
        return None
    if unfit is None:
        return change
    if change.invalid is not None:
        unfit.note(change.id, change.invalid)
        unfit.report()
    # Programs rely on one of the two versions being a record.
    return None if change.old is None and change.new is None else change


def _only_stores_defaults(model: Model, plain: PlainChange) -> bool:
    """Whether an assignment has written fields that the record lacked, and that the model showed already."""
    old = known_fields(model.shape, plain.old)
    new = known_fields(model.shape, plain.new)
    may_add_fields = old != new and (model.shape.is_nested or len(old) < len(new))
    return may_add_fields and is_equal(model.shape, model.normalised(plain.old), model.normalised(plain.new))


def field_changes(model: Model, authors: dict[str, tuple[str, int | None]]) -> dict[str, FieldChange]:
    """Return the latest write of each field by name. ``authors`` has a member and a time in ms by stored key."""
    changes = dict.fromkeys(model.forms, FieldChange())
    for key, (member, time_ms) in authors.items():
        name = model.names.get(key)
        if name is not None:
            changes[name] = FieldChange(member, time_of(time_ms))
    return changes


def time_of(time_ms: int | None) -> datetime | None:
    return None if time_ms is None else _EPOCH + timedelta(milliseconds=min(time_ms, _TIME_MS_MAX))


def _read(model: Model, plain: Value) -> tuple[Value, InvalidValue | None]:
    try:
        return (None if plain is ABSENT else model.record(plain)), None
    except InvalidValue as wrong:
        return None, wrong
