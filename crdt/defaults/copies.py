"""Turns a default value into an editable list, set, text or counter, and records which operations did that.

A default is stored as a register. Its first edit expands it: the register is deleted, and its value is written into
an object of the real type. What that writes is a copy. A hidden register, the mark "copies", describes it.

Two replicas that expand concurrently make two copies. The mark then has two concurrent writes, by which ``duplicates``
finds and merges them. A replica that deletes or replaces the default writes ``VOID`` to the mark. A concurrent copy is
then removed, and only the edits that were made to it remain.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import Any, Literal

import msgspec

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.core.hlc import DEFAULT_STAMP, EXPANDED_STAMP
from gossamer.crdt.core.path import Name, Route
from gossamer.crdt.core.value import DEPTH_MAX, Value, pack
from gossamer.crdt.defaults.marks import Keys, mark_of, plain_path
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.counter import CounterStore
from gossamer.crdt.types.elements import names_in
from gossamer.crdt.types.flag import Flag
from gossamer.crdt.types.handle import HANDLES
from gossamer.crdt.types.list import List
from gossamer.crdt.types.map import delete
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.register import RegisterStore, assign

VOID = None


class DefaultCopy(msgspec.Struct, array_like=True):
    """The record of one expansion, as stored in a mark."""

    path: tuple[str | Name, ...]
    kind: Literal["list", "set", "set-remove-wins", "text", "counter", "map"]
    value: list[Any] | str | int  # of a map, only its keys
    runs: list[tuple[int, int]]  # the sequence number and count of elements of each operation that wrote ``value``
    # The dot that wrote the mark. These fields are not stored, but filled in after decoding.
    actor: str = ""
    seq: int = 0

    @property
    def elements(self) -> list[Any] | str:
        return [] if isinstance(self.value, int) else self.value

    @property
    def is_sound(self) -> bool:
        """Whether the fields are consistent with each other. The mark may come from a faulty peer."""
        if self.kind == "map":
            return type(self.value) is list and all(type(key) is str for key in self.value)
        has_type = type(self.value) is {"text": str, "counter": int}.get(self.kind, list)
        return has_type and sum(max(count, 0) for _, count in self.runs) == len(self.elements)

    def names(self) -> list[Name]:
        """The name of each element."""
        return [(self.actor, seq, offset) for seq, count in self.runs for offset in range(count)]

    def element(self, name: Name) -> Value:
        """The value that was written as the element ``name``, or None if that is not from this copy."""
        actor, seq, offset = name
        start = 0
        for run_seq, count in self.runs:
            if (actor, seq) == (self.actor, run_seq) and offset < count:
                return self.elements[start + offset]
            start += max(count, 0)
        return None


def expand(doc: DocumentWriter, path: Keys, kind: str, value: Value) -> None:
    """Replace what is at ``path`` with an object of that kind and value."""
    with doc.together():
        delete(doc, path)
        if not value:
            return
        if kind == "map":
            with doc.weakly(EXPANDED_STAMP):
                for key, entry in value.items():
                    Map(doc, path)[key] = entry
            return
        handle = HANDLES[kind](doc, path)
        if isinstance(handle, Flag):
            # The caller's write replaces this one, so the flag's own rule decides, and there is no copy to merge.
            handle.enable()
            return
        add_copy(doc, path, kind, value)


def add_copy(doc: DocumentWriter, path: Keys, kind: str, value: Value) -> None:
    """Add ``value`` at the start of the object at ``path``, and record that copy in a mark."""
    runs = _fill(doc, HANDLES[kind](doc, path), value)
    delete(doc, mark_of(path, "removed"))
    assign(doc, mark_of(path, "copies"), [plain_path(path), kind, value, runs])


def mark_map_copy(doc: DocumentWriter, path: Keys, keys: Iterable[str]) -> None:
    """Record the keys of a map that was just expanded, where no other mark would keep a deleted one from returning."""
    assign(doc, mark_of(path, "copies"), [plain_path(path), "map", sorted(keys), []])


def _fill(doc: DocumentWriter, handle: Any, value: Value) -> list[list[int]]:
    """Write ``value`` into the object. Returns the sequence number and element count of each operation."""
    first = doc.upcoming
    match handle._store.kind:
        case "counter":
            handle += value
            return []
        case "set" | "set-remove-wins":
            for element in value:
                handle.add(element)
            return [[seq, 1] for seq in range(first, doc.upcoming)]
        case "text":
            handle.insert(0, value)
        case _:
            _fill_list(handle, value)
    seqs = [seq for _, seq, _ in names_in(doc.find(handle._path, handle._store))[: len(value)]]
    return [[seq, len(list(run))] for seq, run in groupby(seqs)]


def _fill_list(handle: List, values: list[Value]) -> None:
    can_nest = len(handle._path) + 2 < DEPTH_MAX
    handle[:0] = [Map if can_nest and type(value) is dict else value for value in values]
    for index, value in enumerate(values):
        if can_nest and type(value) is dict:
            _fill_map(handle.map(index), value)


def _fill_map(handle: Map, values: dict[str, Value]) -> None:
    can_nest = len(handle._path) + 1 < DEPTH_MAX
    for key, value in values.items():
        if can_nest and value and type(value) is dict:
            _fill_map(handle.map(key), value)
        elif can_nest and value and type(value) is list:
            _fill_list(handle.list(key), value)
        elif value in ([], {}):
            with handle._doc.weakly(DEFAULT_STAMP):  # so that it stands for a list or a map
                handle[key] = value
        else:
            handle[key] = value


def copies_in(doc: DocumentWriter, mark: RegisterStore) -> list[DefaultCopy]:
    """Return the copies that a mark records, oldest first. Malformed ones are skipped."""
    copies = []
    for dot, _, raw in mark.ordered(doc.actors):
        with suppress(msgspec.DecodeError):
            copy = _decode(raw)
            if tuple in map(type, copy.path):
                copy.path = Route(copy.path)
            copy.actor = doc.actors.names[dot & INDEX_MASK]
            copy.seq = dot >> INDEX_BITS
            if copy.is_sound:
                copies.append(copy)
    return [copy for copy in copies if (copy.path, copy.kind) == (copies[0].path, copies[0].kind)]


def copies_at(doc: DocumentWriter, path: Keys) -> list[DefaultCopy]:
    """Return the copies in the object at ``path``, oldest first."""
    mark = doc.find(mark_of(path, "copies"), RegisterStore)
    return [] if mark is None else copies_in(doc, mark)


def is_void(mark: RegisterStore) -> bool:
    """Whether a replica has deleted or replaced the default without expanding it."""
    return any(raw == pack(VOID) for _, _, raw in mark.writes)


def excess(doc: DocumentWriter, path: Keys) -> int:
    """Return what surplus copies have added to the counter at ``path``, and their authors have yet to subtract."""
    mark = doc.find(mark_of(path, "copies"), RegisterStore)
    if mark is None or not mark.more:
        return 0
    return sum(copy.value for copy in surplus(doc, mark) if isinstance(copy.value, int))


def surplus(doc: DocumentWriter, mark: RegisterStore) -> list[DefaultCopy]:
    """Return the copies that a counter wrongly includes: all but the oldest, or all if the default was deleted."""
    copies = [copy for copy in copies_in(doc, mark) if copy.kind == "counter"]
    counting = [copy for copy in copies if _counts(doc, copy)]
    was_deleted = is_void(mark) or len(counting) < len(copies)
    return counting if was_deleted else counting[1:]


def _counts(doc: DocumentWriter, copy: DefaultCopy) -> bool:
    """Whether the counter still includes the amount of ``copy``.

    That amount is the first increment in its author's row, so any removal that has seen the row has removed it.
    """
    store = doc.find(copy.path, CounterStore)
    row = None if store is None else store.table.get(doc.actors.indices[copy.actor])
    return row is not None and row.first <= copy.seq and not row.base.seq


_decode = msgspec.msgpack.Decoder(DefaultCopy).decode
