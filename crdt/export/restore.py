"""Makes a document equal to an export, and reports what that has changed."""

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from itertools import groupby

from gossamer.crdt.defaults.declared import mark_declared
from gossamer.crdt.defaults.marks import shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.export.capture import estimate_entries, read_entry, table_keys
from gossamer.crdt.export.content import conflicts_in, content_of
from gossamer.crdt.export.decoder import Export
from gossamer.crdt.export.entries import paired
from gossamer.crdt.export.records import NO_RECORD, ExportedRecord, read_record, write_record
from gossamer.crdt.export.writes import Steps, delete_key, finish, forget_copies, has_copies, write_key
from gossamer.crdt.tables.reading import ids_in
from gossamer.crdt.tables.trash import enable_trash
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.objects import Map

DELETED_AT_ONCE_MAX = 1000  # entries of a top-level map: some milliseconds, on each replica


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
    """One restore of ``export`` into ``doc``.

    A dry run has the same result, but leaves out the writes that cannot affect it. Give it a copy of the document.
    """

    def __init__(self, doc: DocumentWriter, export: Export, *, is_dry_run: bool = False) -> None:
        self._doc = doc
        self._root = Map(doc, ())
        self._export = export
        self._is_dry_run = is_dry_run
        self._has_written = False  # under the current key
        self._recreated: Counter[str] = Counter()  # deleted records that were not in the trash, by table
        self.done = 0  # entries of top-level maps, for reports of progress
        self.total = 0  # an estimate, from the first step on
        self.result = Restored()

    def run(self) -> Restored:
        finish(self.steps())
        return self.result

    def warnings(self) -> list[str]:
        """Describe what the writes may have damaged. A dry run skips records, so it has no warnings."""
        if self._is_dry_run:
            return []
        return [
            f"deleted records of the table {key!r} were created anew ({count}), which can replace or garble their "
            "offline edits: check them, and open the table with `trash=True` to make later deletes safe to undo"
            for key, count in self._recreated.items()
        ]

    def steps(self) -> Steps:
        """Write in steps, between which the document may change."""
        doc = self._doc
        export = self._export
        doc.reconcile()  # else the first write would start it, after some values have been compared
        present = set(self._root.keys())
        tables = {*table_keys(doc), *export.tables, *export.with_trash}
        keys = sorted({*present, *export.keys, *tables})
        self.total = sum(max(export.size(key), estimate_entries(doc, key)) for key in keys)
        for key in keys:
            if key in tables:
                yield from self._observe(key, self._write_table(key))
            elif key in export.maps:
                yield from self._observe(key, self._write_map(key))
            else:
                yield from self._observe(key, self._write_object(key))
            if self._has_written:
                self._note_change(key, key in present)
            yield from self._note_conflicts(key)
        for path in export.defaults:
            mark_declared(doc, path)
            yield

    def _observe(self, key: str, steps: Steps) -> Steps:
        """Take the steps for ``key``, and note whether they write. Other writes may happen between them."""
        self._has_written = False
        before = self._doc.upcoming
        for _ in steps:
            self._has_written |= self._doc.upcoming != before
            yield
            if self._is_dry_run and self._has_written and key not in self._export.conflicts:
                return
            before = self._doc.upcoming

    def _write_table(self, key: str) -> Steps:
        if key in self._export.with_trash:
            enable_trash(self._doc, key)  # first, so that it holds for the deletes of this restore
            yield
        kinds = self._kinds(key)
        has_contents = key in self._export.maps
        # As in ``write_key``: an object of another type stays only if it is hidden, and no value differs.
        if has_contents and kinds not in ([], ["map"]) and not (yield from self._is_equal(key, read_record)):
            yield from self._delete(key)
        for id, record in self._pending(key):
            if record is not None and write_record(self._doc, key, id, record):
                self._recreated[key] += 1
            yield
        shows_only_map = kinds == ["map"] or (kinds[:1] == ["map"] and not self._has_written)
        has_only_remnants = key not in self._export.keys and shows_only_map
        if not has_contents and not has_only_remnants:
            yield from self._write_object(key)

    def _write_map(self, key: str) -> Steps:
        """Like ``write_key``, without reading either map whole."""
        has_other_type = self._kinds(key) not in ([], ["map"])
        if has_other_type or has_copies(self._root, key):
            if (yield from self._is_equal(key, read_entry)):
                return
            forget_copies(self._root, key, "map")
        if has_other_type:
            yield from self._delete(key)
        entries = Map(self._doc, (key,))
        for id, record in self._pending(key):
            if record is not None:
                yield from write_key(entries, id, record.content)
            yield

    def _write_object(self, key: str) -> Steps:
        """Make ``key`` show something other than a map, or nothing."""
        wanted = self._export.objects.get(key)
        kinds = self._kinds(key)
        if "map" in kinds and (
            kinds[0] == "map" or content_of(shown_at(self._doc, (key,)), self._doc.actors) != wanted
        ):
            yield from self._empty_if_large(key)
        yield from write_key(self._root, key, wanted)

    def _kinds(self, key: str) -> list[str]:
        """Return the kinds of the live objects at ``key``, the visible one first."""
        return [store.kind for store in self._doc._root.live(key)]

    def _wanted(self, key: str) -> Iterator[tuple[str, ExportedRecord]]:
        """Each id that the document or the export has, with what the export has there."""
        present = ((id, None) for id in ids_in(self._doc, key))
        return ((id, record or NO_RECORD) for id, _, record in paired(present, self._export.records(key)))

    def _pending(self, key: str) -> Iterator[tuple[str, ExportedRecord | None]]:
        """Like ``_wanted``, with None for a record that a dry run need not write."""
        with_conflicts = {path[:2] for path in self._export.conflicts.get(key, ())}
        for id, record in self._wanted(key):
            self.done += 1
            is_needless = self._is_dry_run and self._has_written and (key, id) not in with_conflicts
            yield id, None if is_needless else record

    def _is_equal(
        self, key: str, read: Callable[[DocumentWriter, str, str], ExportedRecord]
    ) -> Generator[None, None, bool]:
        """Whether ``key`` shows a map with the exported values."""
        if self._kinds(key)[:1] != ["map"]:
            return False
        for id, record in self._wanted(key):
            if read(self._doc, key, id).content != record.content:
                return False
            yield
        return True

    def _delete(self, key: str) -> Steps:
        yield from self._empty_if_large(key)
        delete_key(self._root, key)

    def _empty_if_large(self, key: str) -> Steps:
        """Delete the entries of a large map one by one, since deleting it whole would be one long step."""
        store = self._doc.find((key,), MapStore)
        if store is None or len(store.children) <= DELETED_AT_ONCE_MAX:
            return
        entries = Map(self._doc, (key,))
        for id in store.keys_in_order():
            delete_key(entries, id)
            self.done += 1
            yield

    def _note_change(self, key: str, was_present: bool) -> None:
        if was_present == (key in self._export.keys):
            self.result.changed.append(key)
        elif was_present:
            self.result.deleted.append(key)
        else:
            self.result.added.append(key)

    def _note_conflicts(self, key: str) -> Steps:
        depth = 2 if key in self._export.maps else 1  # at which an object is read whole
        exported = sorted(self._export.conflicts.get(key, ()), key=lambda path: path[:depth])
        for place, paths in groupby(exported, lambda path: tuple(map(str, path[:depth]))):
            store = shown_at(self._doc, place)
            kept = set() if store is None else set(conflicts_in(content_of(store, self._doc.actors), place))
            self.result.conflicts.extend(path for path in paths if path not in kept)
            yield
