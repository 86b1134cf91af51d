"""Finds what a restore would delete, at any depth."""

from bisect import insort
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.export.capture import Capture
from gossamer.crdt.export.content import SETS, Content, fingerprint
from gossamer.crdt.export.decoder import Export
from gossamer.crdt.export.entries import paired
from gossamer.crdt.export.records import DELETED, ExportedRecord
from gossamer.crdt.export.writes import Steps

EMPTY_MAP = Content("map", {})


class Deletion(NamedTuple):
    """The entry at ``path``, or else that many ``elements`` of the list or set there."""

    path: tuple[str, ...]
    elements: int = 0

    def __str__(self) -> str:
        path = "/".join(self.path)
        return f"{path} ({self.elements} of its elements)" if self.elements else path


class Deletions:
    """Finds the entries that only ``doc`` has. It must not change during the ``steps``."""

    def __init__(self, doc: DocumentWriter, wanted: Export, limit: int) -> None:
        self._present = Capture(doc)
        self._wanted = wanted
        self._limit = limit
        self._outermost: list[Deletion] = []
        self._count = 0
        self.total = self._present.total

    @property
    def done(self) -> int:
        return self._present.done

    def steps(self) -> Steps:
        for key in self._present.keys:
            yield from self._compare(key)
            yield

    def describe(self) -> list[str]:
        """Name up to ``limit`` of them, the outermost first, and then count the others."""
        names = [str(deletion) for deletion in self._outermost]
        if self._count > self._limit:
            names.append(f"and {self._count - self._limit} more")
        return names

    def _compare(self, key: str) -> Steps:
        present = self._present
        wanted = self._wanted
        if key not in wanted.keys and not any(_live(wanted.records(key))):
            if present.has_value(key) or any(_live(present.records(key))):
                self._note([Deletion((key,))])
        elif not present.is_map(key):
            self._note(_deletions(present.whole(key), wanted.objects.get(key, EMPTY_MAP), (key,)))
        else:
            kept = () if key in wanted.objects else _live(wanted.records(key))
            for id, before, after in paired(_live(present.records(key)), kept):
                if before is not None and before != after:
                    self._note(_deletions(before, after, (key, id)))
                yield

    def _note(self, deletions: Iterable[Deletion]) -> None:
        for deletion in deletions:
            self._count += 1
            insort(self._outermost, deletion, key=lambda found: len(found.path))
            del self._outermost[self._limit :]


def _live(records: Iterable[tuple[str, ExportedRecord]]) -> Iterator[tuple[str, Content]]:
    """The values as a table reads them: a record may have no fields, and a deleted one may have remnants."""
    return ((id, record.content or EMPTY_MAP) for id, record in records if record.marks != DELETED)


def _deletions(before: Content, after: Content | None, path: tuple[str, ...]) -> Iterator[Deletion]:
    if after is None:
        yield Deletion(path)
    elif before.kind == "map":
        kept = after.value if after.kind == "map" else {}
        for key, child in before.value.items():
            yield from _deletions(child, kept.get(key), (*path, key))
    elif missing := _elements(before) - _elements(after):
        yield Deletion(path, missing.total())


def _elements(content: Content) -> Counter[str | bytes]:
    """Count the elements by value. An export has no names for them, so an edited element counts as a different one."""
    if content.kind == "list":
        return Counter(map(fingerprint, content.value))
    return Counter(content.value if content.kind in SETS else ())
