"""Encodes the records that a change creates straight from its operations, so that no object is built for them.

Each object of a new record has only its first write. Its form in a block (``core.rows``) then follows from the
operations alone, whereas building the objects and encoding them at the next checkpoint takes ten times as long.

The operations are ordinary ones, and each replica recognises them by itself. So nested records need no packed form on
the wire, as flat ones have (``creations``), and no replica has to know how another one stores them.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.blocks import position_of
from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.marks import PARTS, RECORDS, TABLE_MARKS, is_reserved
from gossamer.crdt.core.path import Path
from gossamer.crdt.core.rows import PACKED_NONE, as_row, frozen_list, frozen_sequence
from gossamer.crdt.engine.paging import MapPath, becomes_large, paged_map
from gossamer.crdt.engine.tree import find
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import InsertObjects, InsertValues, marker_of
from gossamer.crdt.types.add_wins_set import Put
from gossamer.crdt.types.counter import Increment
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import Write
from gossamer.crdt.types.text import InsertText

type _Path = tuple[Any, ...]  # in wire form
type _Entry = tuple[str, str, Any]  # the key, the type and the content of an object, as in a snapshot

_RANK = 0  # of the only actor that such an entry names
_MAP_MARKER = marker_of("map")
_encode = msgspec.msgpack.Encoder().encode


class NewEntries(NamedTuple):
    """What some operations leave in a table: the bodies by id, for its records and for each section of its marks."""

    bodies: dict[MapPath, dict[str, bytes]]

    def are_new(self, doc: DocumentWriter) -> bool:
        """Whether the document has none of these entries. It may read blocks."""
        for path, by_id in self.bodies.items():
            store = find(doc._root, path, MapStore)
            if store is not None and store.present([*by_id]):
                return False
        return True

    def store(self, doc: DocumentWriter) -> None:
        """Page the maps, and add the entries, provided that ``are_new`` is true."""
        for path, by_id in self.bodies.items():
            paged_map(doc, path).add_encoded([*by_id], [*by_id.values()])


def created_in(ops: Sequence[Op]) -> str | None:
    """Return the key of a table, if the last of these operations may complete a new record there."""
    last = ops[-1]
    if type(last) is not Write or last.seen or last.value == PACKED_NONE:
        return None
    match last.path:
        case (str(marks), section, str()) if section == RECORDS and marks.startswith(TABLE_MARKS):
            key = marks.removeprefix(TABLE_MARKS)
            return None if is_reserved(key) else key
    return None


def received_entries(doc: DocumentWriter, ops: Sequence[Op], dot: Dot, stamp: int) -> NewEntries | None:
    """Return the entries of valid operations, if they only create records, and do so in a large table."""
    key = created_in(ops)
    if key is None:
        return None
    marks = (TABLE_MARKS + key, RECORDS)
    if not _is_encoded(doc, key, sum([op.path[:2] == marks for op in ops])):
        return None
    entries = _entries_of(key, ops, doc.actors.names[dot & INDEX_MASK], dot >> INDEX_BITS, stamp)
    return entries if entries is not None and entries.are_new(doc) else None


def write_creations(doc: DocumentWriter, key: str, ids: list[str], ops: list[Op], expected: int) -> None:
    """Write the operations that create records under unused ids. ``expected`` also counts those that will follow."""
    seq, stamp = doc.begin_change(key, ids)
    entries = _entries_of(key, ops, doc.actor, seq, stamp) if _is_encoded(doc, key, expected) else None
    if entries is not None:
        entries.store(doc)
    else:
        if doc.has_paged_maps:
            doc._prepare(ops)
        doc._perform_all(ops, seq << INDEX_BITS | doc.index, (), stamp)
    doc.end_creation(key, ids, ops, seq, stamp)


def _is_encoded(doc: DocumentWriter, key: str, added: int) -> bool:
    """Whether new records stay encoded. Only a document that may pack starts to page a table for that."""
    if doc.may_pack:
        return becomes_large(doc, key, added)
    table = doc._root.child(key, MapStore)
    return table is not None and table.paged is not None


def _entries_of(key: str, ops: Iterable[Op], actor: str, seq: int, stamp: int) -> NewEntries | None:
    """Return what valid operations leave, from number ``seq`` on. None unless they only fill new objects of a table."""
    sections = [(key,), (TABLE_MARKS + key, RECORDS), (TABLE_MARKS + key, PARTS)]
    tree = _FrozenTree(sections)
    try:
        tree.add_all(ops, seq, stamp)
    except _NotNew:
        return None
    bodies = {}
    for path, entries in zip(sections, tree.finish(), strict=True):
        if entries:
            bodies[path] = {id: _body(actor, kind, content) for id, kind, content in entries}
    return NewEntries(bodies)


def _body(actor: str, kind: str, content: Any) -> bytes:
    body = _encode(((actor,), ((kind, content),)))
    if kind != "map":
        return body
    for _, field_kind, _ in content:
        if field_kind != "register" and field_kind != "list":
            return body
    return as_row(body)


class _NotNew(Exception):
    """An operation is not the first of its object, or lies outside the table."""


class _FrozenTree:
    """Collects the objects below some maps, in the form that ``Store.freeze`` would give them.

    The content of a map or a set is sorted. So it is an empty list until ``finish``, which fills it in place.
    """

    def __init__(self, sections: Sequence[MapPath]) -> None:
        self._sections = sections
        self._entries: dict[_Path, dict[str, _Entry]] = {path: {} for path in sections}  # of each map, by key
        self._maps: list[tuple[list[_Entry], dict[str, _Entry]]] = []  # the content and the entries of each inner one
        self._sets: dict[_Path, tuple[list[Any], dict[bytes, int]]] = {}  # the content, and each element's operation
        self._item_lists: dict[Path, tuple[int, int, list[Any]]] = {}  # the insertion, its length, and the objects

    def add_all(self, ops: Iterable[Any], first: int, stamp: int) -> None:
        """Raises ``_NotNew``."""
        for seq, op in enumerate(ops, first):
            if type(op) is Write:
                self._add(op.path, "register", ((_RANK, seq, stamp, op.value),))
            elif type(op) is InsertValues and op.place == 0:
                self._add(op.path, "list", frozen_list(_RANK, seq, op.content))
            elif type(op) is Put and op.present:
                self._add_to_set(op.path, op.element, seq)
            elif type(op) is InsertObjects and op.place == 0 and {*op.kinds} == {"map"}:
                objects: list[Any] = []
                self._add(op.path, "list", frozen_list(_RANK, seq, [_MAP_MARKER] * len(op.kinds), objects))
                self._item_lists[op.path] = (seq, len(op.kinds), objects)
            elif type(op) is InsertText and op.place == 0:
                self._add(op.path, "text", frozen_sequence(_RANK, seq, op.content))
            elif type(op) is Increment:
                self._add(op.path, "counter", ((_RANK, seq, 0, op.amount),))
            else:
                raise _NotNew

    def finish(self) -> list[Iterable[_Entry]]:
        """Return the entries of each section."""
        for content, entries in self._maps:
            content += map(entries.__getitem__, sorted(entries, key=position_of))
        for columns, seqs in self._sets.values():
            elements = sorted(seqs)
            columns += (elements, [part for element in elements for part in (_RANK, seqs[element])])
        return [[*self._entries[path].values()] for path in self._sections]

    def _add(self, path: Any, kind: str, content: Any) -> None:
        entries = self._entries.get(path[:-1])
        if entries is None:
            entries = self._open_map(path[:-1])
        key = path[-1]
        if key in entries or type(key) is not str:
            raise _NotNew
        entries[key] = (key, kind, content)

    def _open_map(self, path: Any) -> dict[str, _Entry]:
        if type(path) is not tuple or len(path) < 2:
            raise _NotNew
        content: list[_Entry] = []
        if type(path[-1]) is str:
            self._add(path, "map", content)
        else:
            self._add_item(path, content)
        entries = self._entries[path] = {}
        self._maps.append((content, entries))
        return entries

    def _add_item(self, path: _Path, content: list[_Entry]) -> None:
        if path[:-1] not in self._item_lists:
            raise _NotNew
        inserted_at, length, objects = self._item_lists[path[:-1]]
        other_actor, seq, offset = path[-1]
        number = offset + 1
        is_in_order = not objects or objects[-1][0] < number
        if other_actor or seq != inserted_at or number > length or not is_in_order:
            raise _NotNew
        objects.append((number, "map", content))

    def _add_to_set(self, path: Any, element: bytes, seq: int) -> None:
        if path not in self._sets:
            content: list[Any] = []
            self._add(path, "set", content)
            self._sets[path] = (content, {})
        _, seqs = self._sets[path]
        seqs[element] = seq  # an actor's addition replaces its earlier one
