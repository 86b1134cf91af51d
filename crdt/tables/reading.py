"""Reads a record as plain values. This needs no model, so all versions of an app read the same.

A map cannot say that it was deleted, nor that a list in it is empty. Marks do:

- ``records/ID`` is None after a delete. Else it lists the *parts* that the record was created with: its maps, lists,
  sets, texts and counters, each as a path and a kind. A creation wins over a concurrent delete, since it is whole.
- ``parts/ID/…`` has a path and a kind for each part that an edit has added, and None as the kind if one has removed it.
  A removal wins.

An edit that is concurrent with a delete leaves remnants in the map, which the marks hide. A record without marks is a
default, or was written through a plain map.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal, TypeAlias

import msgspec

from crdt.core.hlc import EXPANDED_STAMP
from crdt.core.marks import DEFAULT_MARKS, RECORDS, TABLE_MARKS
from crdt.core.value import Value, pack, unpack
from crdt.defaults.copies import excess
from crdt.defaults.marks import Keys
from crdt.engine.writer import Writer
from crdt.sequence.entries import LEFT
from crdt.sequence.nested import ListStore
from crdt.types.counter import CounterStore
from crdt.types.map import MapStore
from crdt.types.placeholders import EMPTY
from crdt.types.register import RegisterStore

PARTS = "parts"
ABSENT: Any = object()
SHAPES_CACHED = 256  # most records of a table are created with the same parts

Kind: TypeAlias = Literal["map", "list", "set", "text", "counter"]
Part: TypeAlias = tuple[tuple[str, ...], Kind | None]
Parts: TypeAlias = dict[Keys, str | None]

_DELETED = pack(None)
_decode_part = msgspec.msgpack.Decoder(Part).decode
_decode_parts = msgspec.msgpack.Decoder(list[Part]).decode


def ids_in(doc: Writer, key: str) -> set[str]:
    """The ids under which there may be a record."""
    marks = TABLE_MARKS + key
    maps = [doc.find(path, MapStore) for path in ((key,), (marks, RECORDS), (marks, PARTS))]
    return {id for found in maps if found is not None for id in found.children}


class Stored:
    """One record in the document: its plain ``value`` or ``ABSENT``, and the kinds of its ``parts`` by path."""

    __slots__ = ("doc", "parts", "path", "store", "value")

    def __init__(self, doc: Writer, key: str, id: str) -> None:
        self.doc = doc
        self.path = (key, id)
        self.parts: Parts = {}
        self.value: Value = ABSENT
        table = doc.find((key,), MapStore)
        store = self.store = None if table is None else table.shown(id)
        marks = doc._root.child(TABLE_MARKS + key, MapStore)
        is_deleted = marks is not None and not self._read_marks(marks, id)
        if type(store) is MapStore:
            if not is_deleted:
                self.value = self._with_empty_parts(self._fields(store, ()))
        elif store is not None:  # written as one value through a plain map
            if not (is_deleted and is_weak(store)):
                self.value = store.value(doc.actors)
        elif () in self.parts and not is_deleted:
            self.value = self._with_empty_parts({})

    def _read_marks(self, marks: MapStore, id: str) -> bool:
        """Fill ``parts``. Returns False if the record was deleted."""
        records = marks.child(RECORDS, MapStore)
        mark = None if records is None else records.child(id, RegisterStore)
        if mark is not None and mark.last is not None:
            creations = [raw for raw in mark.ranked(self.doc.actors) if raw != _DELETED]
            if not creations:
                return False
            self.parts.update(_created_parts(creations[0]))
        section = marks.child(PARTS, MapStore)
        edits = None if section is None else section.child(id, MapStore)
        for mark in () if edits is None else edits.stores():
            if type(mark) is RegisterStore and mark.is_live():
                with suppress(msgspec.DecodeError):
                    parts = [_decode_part(raw) for raw in mark.ranked(self.doc.actors)]
                    path, kind = parts[0]
                    self.parts[path] = kind if all(other for _, other in parts) else None
        return True

    def _fields(self, store: MapStore, above: Keys) -> dict[str, Value]:
        fields = {}
        for key, slot in sorted(store.children.items()):
            if type(slot) is RegisterStore and slot.last and not slot.more and slot.last[1] > EXPANDED_STAMP:  # mostly
                fields[key] = unpack(slot.last[2])
                continue
            path = (*above, key)
            shown = self.shown(store, path)
            if type(shown) is MapStore:
                fields[key] = self._fields(shown, path)
            elif type(shown) is ListStore and shown.objects is not None:
                elements = zip(shown.content(), shown.value(self.doc.actors), strict=True)
                fields[key] = [value for raw, value in elements if raw != LEFT]
            elif type(shown) is CounterStore and DEFAULT_MARKS in self.doc._root.children:
                fields[key] = shown.number - excess(self.doc, (*self.path, *path))
            elif shown is not None:
                fields[key] = shown.value(self.doc.actors)
        return fields

    def shown(self, parent: MapStore, path: Keys) -> Any:
        """The object that holds the field at ``path``, or None."""
        shown = parent.shown(path[-1])
        if path not in self.parts or shown is None or shown.kind == self.parts[path]:
            return shown
        if self.parts[path] is None:
            shown = parent.child(path[-1], RegisterStore)
            return None if shown is None or is_weak(shown) else shown
        return next((store for store in parent.live(path[-1]) if not is_weak(store)), None)

    def _with_empty_parts(self, fields: dict[str, Value]) -> dict[str, Value]:
        for path, kind in sorted(self.parts.items()):
            parent: Any = fields
            for key in path[:-1]:
                parent = parent.get(key) if type(parent) is dict else None
            if path and kind is not None and type(parent) is dict and path[-1] not in parent:
                parent[path[-1]] = type(EMPTY[kind])()
        return fields


def is_weak(store: Any) -> bool:
    """Whether it is a register that holds a default, or an entry of a dict that was expanded."""
    return type(store) is RegisterStore and all(stamp <= EXPANDED_STAMP for _, stamp, _ in store.writes)


@lru_cache(SHAPES_CACHED)
def _created_parts(raw: bytes) -> list[Part]:
    try:
        return _decode_parts(raw)
    except msgspec.DecodeError:
        return []
