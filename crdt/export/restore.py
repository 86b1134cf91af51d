"""Makes a document equal to an export, and reports what that has changed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from crdt.defaults.declared import mark_declared
from crdt.defaults.marks import shown_at
from crdt.engine.writer import Writer
from crdt.export.capture import Export, table_keys
from crdt.export.content import Content, content_of
from crdt.export.records import UNMARKED, Record, read_record, write_record
from crdt.export.writes import Steps, delete_key, finish, write_key
from crdt.tables.reading import ids_in
from crdt.types.objects import Map


@dataclass(frozen=True, slots=True)
class Restored:
    """The top-level keys that ``restore`` has ``added``, ``changed`` and ``deleted``.

    ``conflicts`` has the paths of the multi-value registers that got only the first of their exported values. One
    writer cannot make concurrent writes.
    """

    added: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    deleted: list[str] = field(default_factory=list)
    conflicts: list[tuple[str | int, ...]] = field(default_factory=list)


class Restore:
    """One restore of ``export`` into ``doc``."""

    def __init__(self, doc: Writer, export: Export) -> None:
        self._doc = doc
        self._root = Map(doc, ())
        self._export = export
        self.result = Restored()

    def run(self) -> Restored:
        finish(self.steps())
        return self.result

    def steps(self) -> Steps:
        """Write in steps, between which the document may change."""
        doc = self._doc
        values = self._export.values
        doc.reconcile()  # else the first write would start it, after some values have been compared
        present = set(self._root.keys())
        tables = {*table_keys(doc), *self._export.tables}
        for key in sorted({*present, *values, *tables}):
            has_written = False
            before = doc.upcoming
            for _ in self._write_table(key) if key in tables else write_key(self._root, key, values.get(key)):
                has_written |= doc.upcoming != before
                yield
                before = doc.upcoming
            if has_written:
                self._note_change(key, key in present)
            if key in values:
                self._note_conflicts(key)
        for path in self._export.defaults:
            mark_declared(doc, path)
            yield

    def _write_table(self, key: str) -> Steps:
        doc = self._doc
        value = self._export.values.get(key)
        marks = self._export.tables.get(key, {})
        contents = value.value if value is not None and value.kind == "map" else {}
        ids = sorted({*ids_in(doc, key), *contents, *marks})
        kinds = [store.kind for store in doc._root.live(key)]
        if contents and kinds and kinds != ["map"]:
            # As in ``write_key``: an object of another type stays only if it is hidden, and no value differs.
            is_equal = kinds[0] == "map" and all(read_record(doc, key, id).content == contents.get(id) for id in ids)
            if not is_equal:
                delete_key(self._root, key)
        for id in ids:
            write_record(doc, key, id, Record(contents.get(id), marks.get(id, UNMARKED)))
            yield
        has_only_remnants = value is None and kinds == ["map"]
        if not contents and not has_only_remnants:
            yield from write_key(self._root, key, value)

    def _note_change(self, key: str, was_present: bool) -> None:
        if was_present == (key in self._export.values):
            self.result.changed.append(key)
        elif was_present:
            self.result.deleted.append(key)
        else:
            self.result.added.append(key)

    def _note_conflicts(self, key: str) -> None:
        exported = list(_conflicts(self._export.values[key], (key,)))
        if exported and (store := shown_at(self._doc, (key,))) is not None:
            kept = set(_conflicts(content_of(store, self._doc.actors), (key,)))
            self.result.conflicts.extend(path for path in exported if path not in kept)


def _conflicts(content: Content, path: tuple[str | int, ...]) -> Iterator[tuple[str | int, ...]]:
    """The paths of the multi-value registers that have several values."""
    if content.kind == "multi" and len(content.value) > 1:
        yield path
    elif content.kind in ("map", "list"):
        for step, child in content.value.items() if content.kind == "map" else enumerate(content.value):
            yield from _conflicts(child, (*path, step))
