"""Parses and validates an export. Top-level maps and table metadata go to a spool, which may spill to disk."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Annotated, Any

import msgspec

from gossamer.crdt.core.decoding import decode_text
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import TABLE_MARKS, is_reserved
from gossamer.crdt.core.value import check_key
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.export.content import Content, Place, conflicts_in, pack_content, unpack_content
from gossamer.crdt.export.encoder import FORMAT, VERSION
from gossamer.crdt.export.entries import MemorySpool, SortedRuns, Spool, SpooledEntries, paired
from gossamer.crdt.export.records import UNMARKED, ExportedRecord, Marks
from gossamer.crdt.export.scanner import Scanner
from gossamer.crdt.export.values import ValueDecoder, check_path, convert, decode_marks, misplaced_tag, repeated_key
from gossamer.crdt.export.writes import Steps, finish

_NO_EXPORT = f'not an export: "format": "{FORMAT}" is missing. `dump` and `to_json` lose types'

_unpack_marks = msgspec.msgpack.Decoder(Marks).decode


@dataclass(slots=True)
class Export:
    """A decoded export, by top-level key. Each of the ``keys`` has a value in either ``maps`` or ``objects``."""

    keys: set[str] = field(default_factory=set)
    maps: dict[str, SpooledEntries[Content]] = field(default_factory=dict)
    objects: dict[str, Content] = field(default_factory=dict)
    tables: dict[str, SpooledEntries[Marks]] = field(default_factory=dict)
    conflicts: dict[str, list[Place]] = field(default_factory=dict)  # see ``conflicts_in``
    defaults: list[Keys] = field(default_factory=list)
    with_trash: list[str] = field(default_factory=list)  # the tables that have this option

    def records(self, key: str) -> Iterator[tuple[str, ExportedRecord]]:
        """The entries of a table or a plain map, in the order of their ids."""
        for id, content, marks in paired(self.maps.get(key, ()), self.tables.get(key, ())):
            yield id, ExportedRecord(content, marks or UNMARKED)

    def size(self, key: str) -> int:
        """Return the approximate number of ``records``."""
        return max(len(self.maps.get(key, ())), len(self.tables.get(key, ())))


class _Fields(msgspec.Struct, forbid_unknown_fields=True):
    format: str
    version: Annotated[int, msgspec.Meta(ge=1)]
    values: Any
    space: Annotated[str, msgspec.Meta(min_length=1)] | None = None
    tables: dict[str, Any] = {}
    trash: list[str] = []
    defaults: list[Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]] = []


def decode(text: str | bytes) -> Export:
    """The content of an export. Raises ``InvalidValue`` with the line or the path of a fault."""
    if not isinstance(text, str | bytes):
        raise InvalidValue(f"export must be str or bytes, got {type(text).__name__}: pass the content of the file")
    decoder = Decoder(text, MemorySpool())
    finish(decoder.steps())
    return decoder.export


def space_named_in(beginning: bytes) -> str | None:
    """The name of the space, if the ``beginning`` of an export has one. It checks nothing else."""
    with suppress(InvalidValue, RecursionError):
        json = Scanner(decode_text(beginning, errors="replace"))  # it may end inside a character
        for key in json.members():
            value = json.value()
            if key == "space" and type(value) is str and value:
                return value
    return None


class Decoder:
    """Decodes an export incrementally, in short steps. After the last one, ``export`` is complete."""

    def __init__(self, source: str | bytes | memoryview, spool: Spool) -> None:
        self._json = Scanner(source)
        self._runs = SortedRuns(spool)
        self._values = ValueDecoder()
        self._spooled: dict[Keys, SpooledEntries[Any]] = {}  # by the path that an error names
        # The first fault in the content is raised last. It may follow from a broken text or from a later version, and
        # the version may be at the end of the file.
        self._fault: InvalidValue | None = None
        self.export = Export()
        self.total = len(source)

    @property
    def done(self) -> int:
        return self._json.consumed

    def steps(self) -> Steps:
        fields: dict[str, Any] = {}
        try:
            yield from self._read_fields(fields)
        except RecursionError:
            raise InvalidValue("the export is nested too deeply") from None
        self._take_fields(fields)
        self._runs.finish()
        yield from self._find_repeated_ids()
        if self._fault is not None:
            raise self._fault

    def _read_fields(self, fields: dict[str, Any]) -> Steps:
        json = self._json
        if json.peek() == "[":  # it may be huge
            raise InvalidValue(_NO_EXPORT)
        if json.peek() != "{":
            json.value()
            json.end()
            return
        for name in json.members():
            if name in fields:
                raise repeated_key(name)
            fields[name] = {}  # stands for an object that is read in steps
            if name == "values":
                yield from self._read_values()
            elif name == "tables" and json.peek() == "{":
                yield from self._read_tables()
            elif name not in _Fields.__struct_fields__ and json.peek() in ("{", "[") and json.is_rest_large:
                self._take_fields(fields)  # raises for the unknown field, before a huge value is read
            elif json.peek() == "{":
                for _ in json.members():
                    json.value()
                    yield
            else:
                fields[name] = json.value()
            yield
        json.end()

    def _take_fields(self, fields: dict[str, Any]) -> None:
        if fields.get("format") != FORMAT:
            raise InvalidValue(_NO_EXPORT)
        version = fields.get("version")
        if isinstance(version, int) and version > VERSION:
            cause = f"the export has version {version!r:.40}, and this gossamer reads {VERSION}"
            raise InvalidValue(f"{cause}: upgrade gossamer")
        checked = convert(fields, _Fields)
        self.export.defaults = checked.defaults
        self.export.with_trash = checked.trash
        for key in checked.trash:
            self._attempt(("trash",), check_key, TABLE_MARKS + key)
        for key in (*sorted(self.export.keys), *self.export.tables, *checked.trash):
            if is_reserved(key):
                self._refuse((), InvalidValue(f"the key {key!r:.80} is reserved"))
        for path in checked.defaults:
            self._attempt(("defaults",), check_path, path)

    def _read_values(self) -> Steps:
        if not self._is_at_map():
            self._attempt((), self._values.content, self._json.value(), "register", 0)
            self._refuse((), InvalidValue('"values" must be an object with the keys of the space'))
            return
        seen = set()
        for key in self._map_keys(()):
            if key in seen:
                self._refuse((), repeated_key(key))
            seen.add(key)
            self._attempt((), check_key, key)
            if self._is_at_map():
                yield from self._read_map(key)
            else:
                content = self._read_content((key,))
                if content is not None:
                    self.export.objects[key] = content
                    self.export.keys.add(key)
            yield

    def _read_map(self, key: str) -> Steps:
        entries = SpooledEntries(self._runs, unpack_content)
        self._spooled[key,] = entries
        for id in self._map_keys((key,)):
            self._attempt((key,), check_key, id)
            content = self._read_content((key, id))
            if self._fault is None:
                entries.add(id, b"" if content is None else pack_content(content))
            yield
        entries.flush()
        if entries:
            self.export.maps[key] = entries
            self.export.keys.add(key)

    def _read_content(self, path: Keys) -> Content | None:
        """Read the next value. Returns None if it is empty, or after a fault."""
        content: Content | None = self._attempt(path, self._values.content, self._json.value(), "register", len(path))
        if content is None or content.is_empty:
            return None
        for conflict in conflicts_in(content, path):
            self.export.conflicts.setdefault(path[0], []).append(conflict)
        return content

    def _is_at_map(self) -> bool:
        first = self._json.first_key()
        return first is not None and (first == "$map" or not first.startswith("$"))

    def _map_keys(self, path: Keys) -> Iterator[str]:
        """Like ``Scanner.members``, for a map with or without its tag."""
        json = self._json
        if json.first_key() != "$map":
            for key in json.members():
                if key.startswith("$"):
                    self._refuse(path, misplaced_tag([key]))
                yield key
            return
        for index, key in enumerate(json.members()):
            if index > 0:
                self._refuse(path, misplaced_tag(["$map", key]))
                json.value()
            elif json.peek() == "{":
                yield from json.members()
            else:
                self._refuse(path, InvalidValue(f"$map must be an object, got {json.value()!r:.40}"))

    def _read_tables(self) -> Steps:
        for key in self._json.members():
            if key in self.export.tables:
                self._refuse(("tables",), repeated_key(key))
            self._attempt(("tables",), check_key, TABLE_MARKS + key)
            if self._json.peek() == "{":
                yield from self._read_table(key)
            else:
                self._attempt(("tables", key), convert, self._json.value(), dict)
            yield

    def _read_table(self, key: str) -> Steps:
        path = ("tables", key)
        entries = SpooledEntries(self._runs, _unpack_marks)
        self.export.tables[key] = entries
        self._spooled[path] = entries
        for id in self._json.members():
            self._attempt(path, check_key, id)
            marks = self._attempt((*path, id), decode_marks, self._json.value())
            if marks is not None:
                entries.add(id, msgspec.msgpack.encode(marks))
            yield
        entries.flush()

    def _find_repeated_ids(self) -> Steps:
        for path, entries in self._spooled.items():
            for id, following in pairwise(entries.all_keys()):
                if id == following:
                    self._refuse(path, repeated_key(id))
                yield

    def _attempt(self, path: Keys, read: Callable[..., Any], *arguments: Any) -> Any:
        """Return the result of ``read``, or None once any read has failed."""
        if self._fault is None:
            try:
                return read(*arguments)
            except InvalidValue as wrong:
                self._refuse(path, wrong)
        return None

    def _refuse(self, path: Keys, fault: InvalidValue) -> None:
        if self._fault is None:
            self._fault = fault.detached(*path)
