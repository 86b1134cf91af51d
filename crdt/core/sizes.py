"""Counts the size of a value before it is converted or encoded, and stops at a limit.

An encoder copies a part as often as the value refers to it. So a few hundred bytes of YAML with aliases can fill the
memory before their size is known. The count is a lower bound of the MessagePack, and the caller checks the exact size.
"""

from collections.abc import Callable, Iterable
from datetime import date, datetime, time
from itertools import chain
from operator import length_hint
from types import NoneType
from typing import Any

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue

# Returns the bytes that the names of an object's fields take, and those fields. None if it does not know the object.
type FieldsOf = Callable[[Any], tuple[int, Iterable[tuple[str, Any]]] | None]

WRITE_BYTES_MAX = 1 << 20  # one write of a record, a text or a list
STORED_BYTES_MAX = 1 << 30  # for what may take many writes. It only keeps a conversion from never ending
MANY = 16  # from this number of members on, counting a whole level at a time is quicker
LEVELS_MAX = 8  # of one such count, and of the containers above it. A cycle would otherwise repeat it many times
LEVEL_MEMBERS_MAX = 1 << 16  # bounds its memory, and the time that is lost if it gives up
REMEMBERED_BYTES_MIN = 256  # the size of a smaller container is remembered only while few are
REMEMBERED_FEW = 4096

_BYTE_MAX = 255  # a greater integer takes at least three bytes
_PLAIN = frozenset({NoneType, bool, int, float, str, bytes, list, tuple, dict})
_NUMBERS = frozenset({NoneType, bool, int, float})
_CONTAINERS = frozenset({list, tuple, dict})
_FIXED_BYTES = {NoneType: 1, bool: 1, int: 1, float: 9, time: 9, date: 11, datetime: 20}


class Oversized(InvalidValue, ChangeTooLarge):
    """A value has at least ``size`` bytes, which is more than ``size_max``. ``path`` is where it passes that limit."""

    def __init__(self, size: int, size_max: int, what: str = "value") -> None:
        rule = f"{what} must be at most {size_max} bytes, got at least {size}; store large data as a blob"
        Exception.__init__(self, rule)
        self.rule = rule
        self.path = ()
        self.size = size
        self.size_max = size_max

    @property
    def where(self) -> str:
        """``path`` in the notation of typed values, such as ``.orders[0].item``."""
        return "".join(f"[{step}]" if type(step) is int else f".{step:.40}" for step in self.path[:LEVELS_MAX])


def count_bytes(value: Any, bytes_max: int, fields_of: FieldsOf | None = None) -> int:
    """Return the least number of bytes that ``value`` takes. Raises ``Oversized`` once that exceeds ``bytes_max``.

    Its time is bounded both by the limit and by the memory that the value takes. It checks no other rule.
    """
    try:
        return _count(value, 0, bytes_max, 0, {}, fields_of)
    except RecursionError:
        return 0  # the encoder fails at the same place, and its caller names the cycle or the depth


def _count(
    value: Any, before: int, bytes_max: int, depth: int, known: dict[int, tuple[int, Any]], fields_of: FieldsOf | None
) -> int:
    """Return ``before`` plus the size of ``value``. ``known`` has sizes by ``id()``, and keeps their objects alive."""
    if known and id(value) in known:
        size, _ = known[id(value)]
        if before + size <= bytes_max:
            return before + size
    total = before + 1
    entries: Iterable[tuple[Any, Any]] = ()
    if isinstance(value, DICTS):
        entries = value.items()
        for key in value:
            total += len(key) + 1 if type(key) is str else _count(key, 0, bytes_max, depth + 1, known, fields_of)
            if total > bytes_max:
                break
    elif isinstance(value, (list, tuple, set, frozenset)):
        if len(value) < MANY:
            entries = enumerate(value)
        elif total + len(value) > bytes_max:
            total += len(value)
        elif depth < LEVELS_MAX and (size := _count_levels(value, bytes_max - total)):
            total += size
        else:
            entries = enumerate(value)
    elif isinstance(value, (str, bytes, bytearray)):
        total += len(value)
    elif fields_of is not None and (fields := fields_of(value)) is not None:
        names_bytes, entries = fields
        total += names_bytes
    if total > bytes_max:
        raise Oversized(total, bytes_max)
    step: Any = None
    try:
        for step, part in entries:  # noqa: B007 - the error names it
            kind = type(part)
            if kind is str:
                total += len(part) + 1
            elif kind in _FIXED_BYTES:
                total += _FIXED_BYTES[kind]
            else:
                total = _count(part, total, bytes_max, depth + 1, known, fields_of)
            if total > bytes_max:
                raise Oversized(total, bytes_max)
    except Oversized as error:
        error.below(step if type(step) in (str, int) else "…")
        raise
    if depth and (total - before >= REMEMBERED_BYTES_MIN or len(known) < REMEMBERED_FEW):
        known[id(value)] = total - before, value
    return total


def _count_levels(level: Any, bytes_max: int) -> int:
    """Count plain values a whole level at a time, so that the loops run in C. Returns 0 if ``_count`` must do it."""
    total = len(level)
    for _ in range(LEVELS_MAX):
        kinds = set(map(type, level))
        if kinds == {int}:
            return total + 2 * sum(map(_BYTE_MAX.__lt__, level))
        if len(kinds) == 1 and kinds <= _FIXED_BYTES.keys():
            total += (_FIXED_BYTES[next(iter(kinds))] - 1) * len(level)
        elif not kinds <= _PLAIN:
            return 0
        elif not kinds <= _NUMBERS:
            lengths = sum(map(length_hint, level))  # the characters of texts, and one byte for each member
            total += lengths
        if total > bytes_max:
            return 0
        if kinds.isdisjoint(_CONTAINERS):
            return total
        if lengths > LEVEL_MEMBERS_MAX:
            return 0
        dicts = [*filter(dict.__instancecheck__, level)] if dict in kinds else []
        sequences = [filter(cls.__instancecheck__, level) for cls in (list, tuple) if cls in kinds]
        try:
            total += sum(map(str.__len__, chain.from_iterable(dicts)))
        except TypeError:  # a key is no text
            return 0
        level = [*chain.from_iterable(chain(map(dict.values, dicts), *sequences))]
    return 0
