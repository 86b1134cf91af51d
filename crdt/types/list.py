"""The handle of a list, which turns the methods of Python's ``list`` into operations.

The state and the operations are in ``crdt/sequence``. An element is stored as bytes (``raw``): a packed value, or
the byte ``OBJECT`` followed by the kind of a nested object.
"""

import operator
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from typing import Any, Self, overload

from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.path import Name, Step
from gossamer.crdt.core.removal import latest, write_totals
from gossamer.crdt.core.sizes import WRITE_BYTES_MAX, Oversized
from gossamer.crdt.core.value import VALUE_BYTES_MAX, Value, pack, unpack
from gossamer.crdt.sequence.arranging import moves
from gossamer.crdt.sequence.edits import RANGES_MAX, write_targets
from gossamer.crdt.sequence.fugue import ROOT
from gossamer.crdt.sequence.moves import Move
from gossamer.crdt.sequence.nested import (
    OBJECT,
    EraseObjects,
    EraseValues,
    InsertObjects,
    InsertValues,
    ListStore,
    marker_of,
)
from gossamer.crdt.types.cursor import SequenceHandle
from gossamer.crdt.types.handle import HANDLES, Handle, shown
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.objects import Places
from gossamer.crdt.types.placeholders import default_of

ELEMENT_HEADER_BYTES = 5  # the most that MessagePack puts before a string of bytes
ELEMENT_HEADER_BYTES_MIN = 2


class List(SequenceHandle, Places[int]):
    """A shared list with the methods and indices of Python's ``list``.

    An element is a plain value or a nested object. To create an object, insert its type: ``todo.append(Map)`` returns
    the new map. ``todo.map(0)``, ``todo.counter(-1)`` and similar methods return existing objects.

    The handle of an element follows it when it moves. Writing to a removed element raises ``ObjectRemoved``.
    """

    __slots__ = ()
    _store = ListStore
    _erase = EraseValues

    @overload
    def insert[H: Handle](self, index: int, value: type[H]) -> H: ...
    @overload
    def insert(self, index: int, value: Value) -> None: ...
    def insert(self, index: int, value: Any) -> Any:
        """Insert ``value`` before ``index``, like ``list.insert``.

        If ``value`` is a type such as ``Map``, create an object of that type and return it. Raises ``InvalidValue`` for
        a value that cannot be stored.
        """
        size = len(self)
        index = operator.index(index)
        index = max(0, index + size) if index < 0 else min(index, size)
        raw = self._raw(value)
        self._insert(index, [raw])
        return self._open(raw[1:].decode(), index) if raw[0] == OBJECT else None

    @overload
    def append[H: Handle](self, value: type[H]) -> H: ...
    @overload
    def append(self, value: Value) -> None: ...
    def append(self, value: Any) -> Any:
        """Add ``value`` at the end. If it is a type such as ``Map``, create an object of that type and return it."""
        if type(value) is type:
            return self.insert(len(self), value)
        try:
            raw = pack(value)
        except InvalidValue:
            raw = self._raw(value)  # raises a more helpful error
        doc = self._doc
        store = doc.target(self._wire, ListStore)
        place = self._place(store, 0 if store is None else store.spans.live)
        doc.write(InsertValues(self._wire, place, [raw]), True, store)
        return None

    def extend(self, values: Iterable[Value]) -> None:
        """Add ``values`` at the end, as one change."""
        self._insert(len(self), self._raws(values))

    def move(self, source: int, to: int) -> None:
        """Move an element, like ``insert(to, pop(source))``. Concurrent moves never duplicate it: one of them wins."""
        size = len(self)
        source = operator.index(source)
        to = operator.index(to)
        if not -size <= source < size:
            raise IndexError(f"index {source} is out of range for a list of length {size}")
        source %= size
        to = max(0, to + size - 1) if to < 0 else min(to, size - 1)
        if source == to:
            return
        doc = self._doc
        store = doc.target(self._wire, ListStore)
        doc.seen(())  # drops the references of the previous operation
        element = store.element_at(source)
        element = store.slots.get(element, element)  # a moved element keeps its original id
        place = self._place(store, to if to < source else to + 1)
        actor, seq, offset = store.id_of(element)
        if actor == doc.index:
            target = [0, doc.upcoming - seq, offset]
        else:
            target = [doc.refer(doc.actors.names[actor]) + 1, seq, offset]
        doc.write(Move(self._wire, place, target, store.next_turn(element)), True)

    def pop(self, index: int = -1) -> Value:
        """Remove the element at ``index``, and return its plain value."""
        value = self[index]
        del self[index]
        return value

    def remove(self, value: Value) -> None:
        """Remove the first element that equals ``value``. Raises ``ValueError`` if there is none."""
        del self[self.index(value)]

    def index(self, value: Value, start: int = 0, stop: int | None = None) -> int:
        """Return the index of the first element between ``start`` and ``stop`` that equals ``value``. Raises
        ``ValueError`` if there is none."""
        places = range(*slice(start, stop).indices(len(self)))
        found = next((at for at in self._indices_of(value) if at in places), None)
        if found is None:
            raise ValueError(f"{value!r} is not in the list")
        return found

    def count(self, value: Value) -> int:
        """Return the number of elements that equal ``value``."""
        return sum(1 for _ in self._indices_of(value))

    def sort(self, *, key: Callable[[Any], Any] | None = None, reverse: bool = False) -> None:
        """Sort the list by moving elements, as one change. A concurrent insertion does not follow a moved neighbour."""
        value = self.value
        places = range(len(value))
        self._arrange(sorted(places, key=lambda at: value[at] if key is None else key(value[at]), reverse=reverse))

    def reverse(self) -> None:
        """Reverse the list by moving elements, as one change."""
        self._arrange([*range(len(self))][::-1])

    def __add__(self, other: Iterable[Value]) -> list[Value]:
        plain = shown(other)
        return self.value + plain if isinstance(plain, list) else NotImplemented

    def __radd__(self, other: list[Value]) -> list[Value]:
        return other + self.value if isinstance(other, list) else NotImplemented

    def __iadd__(self, values: Iterable[Value]) -> Self:
        self.extend(values)
        return self

    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            return self.value[index]
        raw, name = self._at_index(operator.index(index))
        return unpack(raw) if name is None else self._shown(raw, name)

    def __setitem__(self, index: int | slice, value: Any) -> None:
        """Replace an element, as one change. After two concurrent replacements, the list has both new values."""
        if isinstance(index, slice):
            self._replace(index, self._raws(value))
            return
        raw = self._raw(value)
        del_at = self._checked(index)
        with self._doc.together():
            self._insert(del_at, [raw])
            self._remove(del_at + 1, 1)

    def __delitem__(self, index: int | slice) -> None:
        self._drop(index)

    def __contains__(self, value: Value) -> bool:
        return any(True for _ in self._indices_of(value))

    @property
    def value(self) -> list[Value]:
        """The elements as a plain list. Empty if the list does not exist."""
        store = self._readable()
        return [] if store is None else store.value(self._doc.actors)

    def conflicts(self) -> list[Any]:
        """Return all conflicts inside this list. See ``Document.conflicts``."""
        return self._doc.conflicts_below(self._path)

    def __len__(self) -> int:
        store = self._readable()
        return 0 if store is None else store.spans.live

    def _readable(self) -> Any:
        """The store of this list, or a temporary one with the elements of its default. None if there is neither."""
        doc = self._doc
        store = doc.find(self._path, ListStore)
        if store is not None and store.spans.live:
            return store
        if (values := default_of(doc, self._path, ListStore)) is not None:
            store = doc.find(self._path[:-1], MapStore).create(ListStore)
            if values:
                store.insert(1 << INDEX_BITS, [pack(value) for value in values], ROOT)
        return store

    def _indices_of(self, value: Value) -> Iterator[int]:
        """Yield the index of each element that equals ``value``. A nested object is compared by its value."""
        store = self._readable()
        raw = pack(shown(value))
        if store is None:
            return
        if store.objects is not None:
            for at, (held, name) in enumerate(store.shown()):
                is_equal = raw == held if name is None else self._shows(held, name, raw)
                if is_equal:
                    yield at
            return
        content = store.content()
        at = -1
        with suppress(ValueError):  # ``index`` raises after the last match
            while True:
                at = content.index(raw, at + 1)
                yield at

    def _replace(self, places: slice, raws: list[bytes]) -> None:
        """Assign to a slice, by the rules of Python's lists."""
        begin, end, step = places.indices(len(self))
        wanted = range(begin, end, step)
        if step != 1 and len(raws) != len(wanted):
            raise ValueError(f"cannot assign {len(raws)} values to a slice of length {len(wanted)}")
        with self._doc.together():
            if step == 1:
                self._insert(begin, raws)
                self._remove(begin + len(raws), len(wanted))
            else:
                for at, raw in zip(wanted, raws, strict=True):
                    self._insert(at, [raw])
                    self._remove(at + 1, 1)

    def _arrange(self, order: list[int]) -> None:
        """Move the elements into ``order``, which lists their current indices."""
        with self._doc.together():
            for source, to in moves(order):
                self.move(source, to)

    def _at(self, key: int) -> tuple[Step, ...]:
        """Return the path of the object at the index ``key``."""
        self._checked(key)
        store = self._doc.target(self._path, ListStore)
        return self._below(store.name(store.element_at(key % len(self))))

    def _at_index(self, index: int) -> tuple[bytes, Name | None]:
        """Return the bytes of an element, and its name if it is a nested object."""
        size = len(self)
        if not -size <= index < size:
            raise IndexError(f"index {index} is out of range for a list of length {size}")
        store = self._readable()
        span, offset = store.spans.find(index % size)
        raw = span.content[offset]
        if raw[0] != OBJECT:
            return raw, None
        return raw, store.name(span.first + (offset << INDEX_BITS))

    def _shown(self, raw: bytes, name: Name) -> Value:
        return self._doc.find(self._path, ListStore).value_of(raw, name, self._doc.actors)

    def _shows(self, held: bytes, name: Name, raw: bytes) -> bool:
        """Whether the value of the nested object ``name`` packs to ``raw``."""
        try:
            return pack(self._shown(held, name)) == raw
        except InvalidValue:
            return False  # it exceeds the limits of a value, so it cannot equal one

    def _raws(self, values: Iterable[Any]) -> list[bytes]:
        """Like ``_raw`` for each. Stops once they cannot fit one write."""
        raws = []
        size = 0
        for value in values:
            raw = self._raw(value)
            raws.append(raw)
            size += len(raw) if raw[0] == OBJECT else len(raw) + ELEMENT_HEADER_BYTES_MIN
            if size > WRITE_BYTES_MAX:
                raise Oversized(size, WRITE_BYTES_MAX, "one write")
        return raws

    def _raw(self, value: Any) -> bytes:
        """Return the bytes of an element for a value, or for a type such as ``Map``."""
        if type(value) is type:
            kind = next((kind for kind, handle in HANDLES.items() if handle is value), None)
            if kind is None:
                known = ", ".join(sorted(handle.__name__ for handle in HANDLES.values()))
                raise InvalidValue(f"{value.__name__} is not a CRDT type; use one of {known}")
            self._below(("", 0, 0))  # raises if the object would be nested too deep
            return marker_of(kind)
        if isinstance(value, Handle):
            raise InvalidValue(f"{value.no_value}, or the class {type(value).__name__} to create a new object")
        return pack(value)

    def _insert(self, index: int, raws: list[bytes]) -> None:
        """Insert elements. Each operation takes only values or only objects, and few enough to fit into a change."""
        size = len(self)
        index = max(0, index + size) if index < 0 else min(index, size)
        chunks: list[list[bytes]] = []
        for _, run in groupby(raws, _is_object):
            free_bytes = 0
            for raw in run:
                needed_bytes = len(raw) + ELEMENT_HEADER_BYTES
                if free_bytes < needed_bytes:
                    chunks.append([])
                    free_bytes = VALUE_BYTES_MAX
                chunks[-1].append(raw)
                free_bytes -= needed_bytes
        doc = self._doc
        if len(chunks) > 1:
            with self._doc.together():
                for chunk in chunks:
                    doc.write(self._insertion(doc.target(self._path, ListStore), index, chunk))
                    index += len(chunk)
        elif chunks:
            doc.write(self._insertion(doc.target(self._wire, ListStore), index, chunks[0]), True)

    def _insertion(self, store: ListStore | None, index: int, raws: list[bytes]) -> InsertValues | InsertObjects:
        place = self._place(store, index)
        if _is_object(raws[0]):
            return InsertObjects(self._wire, place, [raw[1:].decode() for raw in raws])
        return InsertValues(self._wire, place, raws)

    def _remove(self, index: int, count: int) -> None:
        doc = self._doc
        store = doc.target(self._wire, ListStore)
        if store is None or store.objects is None or not count:
            super()._remove(index, count)
            return
        ranges = sorted(store.ranges(index, count), key=self._own_ranges_first)
        with self._doc.together():  # a transaction also checks that the operations fit into a change
            for at in range(0, len(ranges), RANGES_MAX):
                chunk = ranges[at : at + RANGES_MAX]
                removed = [
                    ((name,), child)
                    for part in chunk
                    for name in store.objects_in(*part)
                    for child in store.objects.at(name)
                ]
                targets = write_targets(store, chunk, doc)
                if removed:
                    seen = doc.seen(latest(child for _, child in removed))
                    doc.write(EraseObjects(self._wire, targets, seen, write_totals(removed, doc)))
                else:
                    doc.write(EraseValues(self._wire, targets))


def _is_object(raw: bytes) -> bool:
    return raw[0] == OBJECT
