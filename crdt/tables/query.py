"""The semantics of table queries: how records are filtered, sorted and summed. ``lookup`` does the same in SQLite."""

import decimal
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec

from gossamer.crdt.core.errors import InvalidValue

type Getter = Callable[[str, str], Any]  # the value of a field, by the id of its record and its name
type SortKey = tuple[str, Any]  # what kind of value it is, and a value that compares with the others of its kind

NO_VALUE = ""  # the kind of None, which sorts before all others
UNORDERED = "an unorderable value"
TIME_KINDS = [{f"{noun} with a time zone", f"{noun} without a time zone"} for noun in ("a datetime", "a time")]
_SOME_DAY = date(2000, 1, 2)
_KINDS = (
    (str, "a text"),
    (int | float | Decimal, "a number"),
    (date, "a date"),
    (timedelta, "a duration"),
    (bytes, "bytes"),
    (UUID, "a UUID"),
)


@dataclass(frozen=True, slots=True)
class Range:
    """A condition of a query: ``low <= value < high``. A limit that is None is open."""

    low: Any
    high: Any

    def __contains__(self, value: Any) -> bool:
        if value is None:
            return self.low is None and self.high is None
        return bool((self.low is None or self.low <= value) and (self.high is None or value < self.high))


class Query(msgspec.Struct, frozen=True):
    """``conditions`` has a value or a ``Range`` for some fields. Without ``order``, records are ordered by id."""

    conditions: Mapping[str, Any]
    order: str | None = None
    is_descending: bool = False
    offset: int = 0
    limit: int | None = None

    @property
    def end(self) -> int | None:
        """How many records lie before the end of the result."""
        return None if self.limit is None else self.offset + self.limit

    @property
    def fields(self) -> tuple[str, ...]:
        """The fields that it filters and sorts by."""
        return (*self.conditions,) if self.order is None else (*self.conditions, self.order)

    def matches(self, id: str, value_of: Getter) -> bool:
        """Whether the record meets all conditions.

        Raises ``InvalidValue`` if a value cannot be compared, unless another condition excludes the record.
        """
        incomparable = None
        for field, wanted in self.conditions.items():
            value = value_of(id, field)
            if type(wanted) is not Range:
                if value != wanted:
                    return False
                continue
            try:
                if value is None or not _is_inside(id, field, value, wanted):
                    return False
            except InvalidValue as wrong:
                incomparable = incomparable or wrong
        if incomparable is not None:
            raise incomparable
        return True

    def arranged(self, ids: Iterable[str], value_of: Getter) -> list[str]:
        """The result, given the ids of all records that match. Raises ``InvalidValue``."""
        if self.order is None:
            return sorted(ids, reverse=self.is_descending)[self.offset : self.end]
        keys = {id: order_key(value_of(id, self.order)) for id in sorted(ids)}
        examples = {kind: id for id, (kind, _) in keys.items()}
        if examples.keys() - {NO_VALUE} in TIME_KINDS:
            keys = {id: (NO_VALUE, "" if kind == NO_VALUE else time_text(value)) for id, (kind, value) in keys.items()}
        else:
            require_one_kind(self.order, examples)
        # The sort is stable, so equal values keep the order of their ids.
        return sorted(keys, key=keys.__getitem__, reverse=self.is_descending)[self.offset : self.end]


ALL = Query({})


def sort_key(value: Any) -> SortKey:
    """Return a key that compares with that of any other value, so that one odd record cannot break an index."""
    if value is None:
        return NO_VALUE, 0
    if isinstance(value, datetime | time):
        noun = "a datetime" if isinstance(value, datetime) else "a time"
        offset = value.utcoffset()
        if offset is None:
            return f"{noun} without a time zone", value
        if type(value.tzinfo) is not timezone:
            # Python treats a datetime in the repeated hour at the end of daylight saving time as unequal to all of
            # other zones (PEP 495). With a fixed offset it compares by its instant.
            value = value.replace(tzinfo=timezone(offset))
        return f"{noun} with a time zone", value
    if isinstance(value, Decimal) and value.is_nan():
        return UNORDERED, 0
    for cls, kind in _KINDS:
        if isinstance(value, cls):
            return kind, value
    return UNORDERED, 0


def order_key(value: Any) -> SortKey:
    """Like ``sort_key``, for the order of a result. An enum that is no text or number is ordered by its value."""
    key = sort_key(value)
    return sort_key(value.value) if key[0] == UNORDERED and isinstance(value, Enum) else key


def time_text(value: datetime | time) -> str:
    """Return a datetime or time as SQL sees it. These texts also order those with a zone among those without."""
    if isinstance(value, datetime):
        return datetime.isoformat(in_utc(value) or value, " ")
    return time.isoformat(in_utc(value) or value)


def in_utc(value: Any) -> Any:
    """Convert an aware datetime or time to UTC. Returns None if that would leave the calendar or the day."""
    if value.utcoffset() is None:
        return value
    if isinstance(value, time):
        moment = datetime.combine(_SOME_DAY, value).astimezone(UTC)
        return moment.timetz() if moment.date() == _SOME_DAY else None
    try:
        return value.astimezone(UTC)
    except OverflowError:
        return None


def require_one_kind(field: str, examples: Mapping[str, str], wanted: Range | None = None) -> None:
    """Raise ``InvalidValue`` unless the values of ``field`` can be ordered, and compared with ``wanted``.

    ``examples`` has the id of a record for each kind of value.
    """
    found = {kind: f"the record {id!r:.80} has {kind}" for kind, id in examples.items()}
    if wanted is not None:
        for limit in (wanted.low, wanted.high):
            kind, _ = sort_key(limit)
            found.setdefault(kind, f"the range has {kind}")
    found.pop(NO_VALUE, None)
    if len(found) > 1 or UNORDERED in found:
        raise InvalidValue(
            f"the values of {field!r} cannot be compared, since {' and '.join(found.values())}: use numbers, strings, "
            "dates or times, all of one kind"
        )


def _is_inside(id: str, field: str, value: Any, wanted: Range) -> bool:
    try:
        return value in wanted
    except TypeError, ArithmeticError:
        kind, _ = sort_key(value)
        require_one_kind(field, {kind: id}, wanted)
        raise


def zero_of(field: str, cls: type | None) -> Any:
    """The sum of no values of ``cls``, or of an unknown class. Raises ``InvalidValue`` if they cannot be added."""
    if cls is Decimal or cls is timedelta:
        return cls(0)
    if cls is None or issubclass(cls, int | float):
        return 0
    raise InvalidValue(f"the field {field!r} has the type {cls.__name__}, but a sum needs numbers or durations")


def total(field: str, values: Iterable[Any], zero: Any) -> Any:
    """The sum of the values that are not None. That of decimals is exact. Raises ``InvalidValue``."""
    present = [value for value in values if value is not None]
    try:
        with decimal.localcontext(prec=decimal.MAX_PREC):
            return sum(present, zero)
    except (TypeError, ArithmeticError) as wrong:
        raise InvalidValue(f"the values of {field!r} cannot be added: {wrong}") from None
