"""Detects that a write would undo another one that the same member has made since the record was read.

Writes of different members merge, since neither can know of the other. On one member, the later write can be refused.
"""

from __future__ import annotations

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.matching import match_items
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER, Shape


def overlaps(shape: Shape, base: Value, one: Value, other: Value) -> bool:
    """Whether both versions differ from ``base`` in a place where a merge may keep only one of them.

    Equal changes overlap too, since each may have added 1.
    """
    if is_equal(shape, base, one) or is_equal(shape, base, other):
        return False
    kinds = {shape.kind_for(version) for version in (base, one, other)}
    if kinds == {"map"}:
        return any(
            overlaps(shape.at(key), base.get(key, ABSENT), one.get(key, ABSENT), other.get(key, ABSENT))
            for key in base | one | other
        )
    if kinds == {"list"} and shape.entries is not None:
        item = shape.item or REGISTER
        versions = zip(base, _successors(item, base, one), _successors(item, base, other), strict=True)
        return any(overlaps(item, *three) for three in versions)
    return "register" in kinds


def _successors(item: Shape, base: list[Value], version: list[Value]) -> list[Value]:
    """What each item of ``base`` has become in ``version``. That is ``ABSENT`` if it was removed or replaced."""
    successors = [ABSENT] * len(base)
    for index, origin in match_items(item, version, base).items():
        successors[origin] = version[index]
    return successors


def edit_refusal(key: str, id: str) -> InvalidValue:
    return InvalidValue(
        "other code has changed the same value of this record while this `edit` was open, and the edit would undo "
        "that: make both changes in one `edit`, or one after the other"
    ).detached(key, id)
