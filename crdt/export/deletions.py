"""Finds what a restore would delete, at any depth."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from crdt.export.capture import Export
from crdt.export.content import SETS, Content, fingerprint
from crdt.export.records import DELETED

EMPTY_MAP = Content("map", {})


class Deletion(NamedTuple):
    """The entry at ``path``, or else that many ``elements`` of the list or set there."""

    path: tuple[str, ...]
    elements: int = 0

    def __str__(self) -> str:
        path = "/".join(self.path)
        return f"{path} ({self.elements} of its elements)" if self.elements else path


def describe_deletions(present: Export, wanted: Export, limit: int) -> list[str]:
    """Name up to ``limit`` entries that only ``present`` has, the outermost first, and then count the others."""
    found = list(_deletions(_entries(present), _entries(wanted), ()))
    names = [str(each) for each in heapq.nsmallest(limit, found, key=lambda each: len(each.path))]
    if len(found) > limit:
        names.append(f"and {len(found) - limit} more")
    return names


def _entries(export: Export) -> dict[str, Content]:
    """Its values as tables read them: a record may have no fields, and a deleted one may have remnants."""
    values = dict(export.values)
    for key, marks in export.tables.items():
        table = values.get(key, EMPTY_MAP)
        if table.kind == "map":
            records = dict.fromkeys(marks, EMPTY_MAP) | table.value
            live = {id: record for id, record in records.items() if marks.get(id) != DELETED}
            if live or key in values:
                values[key] = Content("map", live)
    return values


def _deletions(
    present: Mapping[str, Content], wanted: Mapping[str, Content], above: tuple[str, ...]
) -> Iterator[Deletion]:
    for key, before in present.items():
        path = (*above, key)
        after = wanted.get(key)
        if after is None:
            yield Deletion(path)
        elif before.kind == "map":
            yield from _deletions(before.value, after.value if after.kind == "map" else {}, path)
        elif missing := _elements(before) - _elements(after):
            yield Deletion(path, missing.total())


def _elements(content: Content) -> Counter[str | bytes]:
    """Elements have no names, so one that was edited counts as another."""
    if content.kind == "list":
        return Counter(map(fingerprint, content.value))
    return Counter(content.value if content.kind in SETS else ())
