"""Reads a document for an export. A top-level map may be huge, so it is read one entry at a time."""

from collections.abc import Iterator
from itertools import chain, islice, repeat, takewhile

from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.defaults.marks import shown_at
from gossamer.crdt.defaults.reconciliation import declared_paths
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.export.content import Content, content_of
from gossamer.crdt.export.records import DELETED, NO_RECORD, UNMARKED, ExportedRecord, Marks, read_record
from gossamer.crdt.tables.reading import ids_in
from gossamer.crdt.tables.trash import has_trash
from gossamer.crdt.types.map import MapStore

KEPT_IDS_MAX = 16_384  # ids kept across all maps, about 1 MiB; further ones are walked again each time
UNKNOWN = 255  # in place of a code: the marks have to be read


class Capture:
    """Reads the values, record metadata and declared defaults of a document, which must not change meanwhile.

    The marks of expanded defaults are left out: they name operations, which a restore does not repeat.
    """

    def __init__(self, doc: DocumentWriter) -> None:
        self._doc = doc
        self.defaults = sorted(declared_paths(doc))
        self._default_records = {path[:2] for path in self.defaults}
        self.tables = table_keys(doc)
        self.with_trash = [key for key in sorted(self.tables) if has_trash(doc, key)]
        self.keys = sorted({*doc._root.live_keys(), *self.tables})
        # An export has the marks after all values. Most records have the same ones, so a byte for each id saves
        # reading the table twice.
        self._code_of: dict[Marks, int] = {}
        self._codes: dict[str, bytearray] = {}
        self._kept_ids: dict[str, list[str] | None] = {}  # by key; None if they are too many
        self._ids_left = KEPT_IDS_MAX
        self.done = 0  # entries of top-level maps, for reports of progress
        self.total = sum(estimate_entries(doc, key) for key in self.keys)

    def has_value(self, key: str) -> bool:
        """Whether ``key`` has a value to export. A table may have only marks."""
        return key not in self.tables or not self.is_map(key) or any(self.contents(key))

    def is_map(self, key: str) -> bool:
        store = shown_at(self._doc, (key,))
        return store is None or type(store) is MapStore

    def whole(self, key: str) -> Content:
        """Return the object at ``key``, which must not be a map."""
        return content_of(shown_at(self._doc, (key,)), self._doc.actors)

    def records(self, key: str) -> Iterator[tuple[str, ExportedRecord]]:
        """The entries of a table or a plain map."""
        codes = bytearray()
        for id in self._ids(key):
            self.done += 1
            record = self._record(key, id)
            codes.append(self._code(record.marks))
            if record != NO_RECORD:
                yield id, record
        self._codes[key] = codes

    def contents(self, key: str) -> Iterator[tuple[str, Content]]:
        return ((id, record.content) for id, record in self.records(key) if record.content is not None)

    def marks(self, key: str) -> Iterator[tuple[str, Marks]]:
        """Yield the id and the marks of each record that has any."""
        known = list(self._code_of)
        codes = chain(self._codes.get(key, ()), repeat(UNKNOWN))
        for id, code in zip(self._ids(key), codes, strict=False):
            marks = self._record(key, id).marks if code == UNKNOWN else known[code]
            if marks != UNMARKED:
                yield id, marks

    def has_tag(self, key: str) -> bool:
        """Whether one of the ``contents`` has an id that begins with ``$``."""
        early = takewhile(lambda id: id[:1] <= "$", self._ids(key))
        return any(id.startswith("$") and self._record(key, id).content is not None for id in early)

    def _ids(self, key: str) -> Iterator[str]:
        """Like ``ids_in``. An export asks five times, so it keeps a few ids, which may lie among many tombstones."""
        if key not in self._kept_ids:
            ids = list(islice(ids_in(self._doc, key), self._ids_left + 1))
            is_whole = len(ids) <= self._ids_left
            self._kept_ids[key] = ids if is_whole else None
            self._ids_left -= len(ids) if is_whole else 0
        kept = self._kept_ids[key]
        return ids_in(self._doc, key) if kept is None else iter(kept)

    def _record(self, key: str, id: str) -> ExportedRecord:
        if key not in self.tables:
            return read_entry(self._doc, key, id)
        record = read_record(self._doc, key, id)
        # A later version may declare another field of a deleted default, which must not bring the record back.
        if record.is_absent and not (record.marks == DELETED and (key, id) in self._default_records):
            return NO_RECORD
        return record

    def _code(self, marks: Marks) -> int:
        if len(self._code_of) < UNKNOWN:
            self._code_of.setdefault(marks, len(self._code_of))
        return self._code_of.get(marks, UNKNOWN)


def table_keys(doc: DocumentWriter) -> set[str]:
    """The keys to which a table has written."""
    return {key.removeprefix(TABLE_MARKS) for key in doc._root.children if key.startswith(TABLE_MARKS)}


def read_entry(doc: DocumentWriter, key: str, id: str) -> ExportedRecord:
    """Like ``read_record``, for a plain map."""
    store = shown_at(doc, (key, id))
    return ExportedRecord(None if store is None else content_of(store, doc.actors), UNMARKED)


def estimate_entries(doc: DocumentWriter, key: str) -> int:
    """About how many ids ``ids_in`` yields, and never more. It takes constant time."""
    store = doc.find((key,), MapStore)
    return 0 if store is None else len(store.children)
