"""Detects that a write would undo another one that the same member has made since the record was read.

Writes of different members merge, since neither can know of the other. On one member, the later write can be refused.
"""

from collections.abc import Iterator

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.matching import match_items
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.spelling import is_number


def overlaps(shape: Shape, base: Value, one: Value, other: Value) -> bool:
    """Whether both versions differ from ``base`` in a place where a merge may keep only one of them."""
    return any(True for _ in _contested(shape, base, one, other))


def overlaps_in_number(shape: Shape, base: Value, one: Value, other: Value) -> bool:
    """Like ``overlaps``, for a number. A program computes that from its former value, unlike a name or a time."""
    return any(is_number(place, value) for place, value in _contested(shape, base, one, other))


def _contested(shape: Shape, base: Value, one: Value, other: Value) -> Iterator[tuple[Shape, Value]]:
    """Yield the values of ``base`` that both have changed. Equal changes count too, since each may have added 1."""
    if is_equal(shape, base, one) or is_equal(shape, base, other):
        return
    versions = (base, one, other)
    kinds = {shape.kind_for(version) for version in versions}
    if kinds == {"map"}:
        for key in base | one | other:
            yield from _contested(shape.at(key), *(version.get(key, ABSENT) for version in versions))
    elif kinds == {"list"} and shape.entries is not None:
        item = shape.item or REGISTER
        for three in zip(base, _successors(item, base, one), _successors(item, base, other), strict=True):
            yield from _contested(item, *three)
    elif "register" in kinds:
        yield shape, base


def _successors(item: Shape, base: list[Value], version: list[Value]) -> list[Value]:
    """What each item of ``base`` has become in ``version``. That is ``ABSENT`` if it was removed or replaced."""
    successors = [ABSENT] * len(base)
    for index, origin in match_items(item, version, base).items():
        successors[origin] = version[index]
    return successors


def edit_refusal(key: str, id: str) -> InvalidValue:
    return InvalidValue(
        "other code has changed the same number of this record while this `edit` was open, and the edit would undo "
        "that: make both changes in one `edit` or one after the other, or use a Counter"
    ).detached(key, id)
