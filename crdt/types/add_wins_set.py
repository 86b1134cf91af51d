"""The add-wins set, also known as the observed-remove set.

Each addition is stored with its dot, and a removal deletes only the dots that its author had seen. So a concurrent
addition survives. Elements are stored as canonical bytes (``raw``), so that lists and dicts can be elements too.
"""

from collections.abc import Iterator, Sequence
from typing import Any, ClassVar

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import (
    Clock,
    Needs,
    Op,
    Ranks,
    Rows,
    Seen,
    Store,
    Thaw,
    dots_of,
    register,
    resolve,
    survivors,
    with_dot,
)
from gossamer.crdt.core.clock import Dot
from gossamer.crdt.core.path import SHORT_KEY, check_path
from gossamer.crdt.core.value import Value, check_packed, pack, unpack
from gossamer.crdt.types import set_elements
from gossamer.crdt.types.map import empty
from gossamer.crdt.types.placeholders import default_of
from gossamer.crdt.types.set_algebra import SetAlgebra
from gossamer.crdt.types.set_elements import Cells, set_cell


class Put(Op, tag=6):
    """Add or remove an element. Either replaces the additions that the author had seen."""

    element: bytes
    present: bool  # True to add, False to remove
    seen: tuple[int, ...]  # the dots that it replaces, encoded by ``Owner.seen``

    def perform(self, store: SetStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        raw = self.element
        added = store.added
        cell = added.get(raw)
        if cell is None:
            if self.present:
                added[raw] = dot
            return not added
        concurrent = survivors(cell, dot, resolve(self.seen, refs))
        set_cell(added, raw, with_dot(concurrent, dot) if self.present else concurrent)
        return not added

    def check(self, needs: Needs) -> None:
        if type(self.path) is not str or len(self.path) > SHORT_KEY:
            check_path(self.path, needs)
        check_packed(self.element)
        if self.seen:
            needs.seen(self.seen)


@register(Put)
class SetStore(Store):
    """The dots of the surviving additions of each element. It needs no tombstones.

    Join   a dot stays unless the other side has seen it and no longer has it.
    Cost   add, discard and ``in`` O(1); join and value O(n). An element takes its bytes and usually one int.
    Source Bieniusa et al. 2012, arXiv:1210.3368 (the optimised OR-set).
    """

    __slots__ = ("added",)
    kind = "set"

    def __init__(self) -> None:
        self.added: Cells = {}

    def members(self) -> Sequence[bytes]:
        """Return the present elements, for iteration and ``len``."""
        return self.added  # type: ignore[return-value]  # the dict does both without a copy

    def has(self, raw: bytes) -> bool:
        return raw in self.added

    def at(self, raw: bytes) -> Iterator[Dot]:
        """Yield the dots of one element."""
        yield from dots_of(self.added.get(raw, ()))

    def is_live(self) -> bool:
        return bool(self.added)

    def is_bottom(self) -> bool:
        return not self.added

    def value(self, names: ActorTable) -> Value:
        return [unpack(raw) for raw in sorted(self.members())]

    def mark(self, names: ActorTable) -> Any:
        members: Any = self.members()
        if type(members) is dict:
            return members.copy().keys()  # copying a dict is cheaper than building a set
        return dict.fromkeys(members).keys()

    def shows(self, mark: Any, names: ActorTable) -> bool:
        members: Any = self.members()
        if type(members) is not dict:
            members = dict.fromkeys(members)
        return bool(mark == members.keys())

    def size(self) -> int:
        return len(self.added)

    def dots(self) -> Iterator[Dot]:
        for cell in self.added.values():
            yield from dots_of(cell)

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        self.added = set_elements.without(self.added, by, seen)

    def join(self, other: SetStore, mine: Clock, theirs: Clock) -> None:
        set_elements.join(self.added, other.added, mine, theirs)

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        return set_elements.freeze(self.added, names)

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        existing = names.existing
        self.added = set_elements.thaw(plain, names, None if existing is None else existing.added)

    def copy(self) -> SetStore:
        clone = type(self)()
        clone.added = dict(self.added)
        return clone

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        return op.element, self.added.get(op.element)

    def restore(self, memento: Any) -> None:
        set_cell(self.added, *memento)


class Set(SetAlgebra):
    """A shared set with the methods and operators of Python's ``set``. Of a concurrent add and remove, the add wins."""

    __slots__ = ()
    _store: ClassVar[Any] = SetStore
    _put = Put

    def add(self, element: Value) -> None:
        """Add ``element``. This is a write even if it is already present, so it wins over concurrent removals."""
        raw = pack(element)
        doc = self._doc
        store = doc.target(self._wire, self._store)
        cell = None if store is None else store.added.get(raw)
        seen = () if cell is None else doc.seen(store.at(raw))
        doc.write(self._put(self._wire, raw, True, seen), True, store)

    def discard(self, element: Value) -> None:
        """Remove ``element`` if it is present."""
        raw = pack(element)
        store = self._doc.target(self._path, self._store)
        if store is not None and raw in store.added:
            self._doc.write(self._put(self._wire, raw, False, self._doc.seen(store.at(raw))))

    def remove(self, element: Value) -> None:
        """Remove ``element``. Raises ``KeyError`` if it is not present."""
        if element not in self:
            raise KeyError(element)
        self.discard(element)

    def pop(self) -> Value:
        """Remove and return one element. Raises ``KeyError`` if the set is empty."""
        store = self._readable()
        if store is None or not store.is_live():
            raise KeyError("pop from an empty set")
        element = unpack(next(iter(store.members())))
        self.discard(element)
        return element

    def clear(self) -> None:
        """Remove all elements, as one change."""
        # Deleting the whole object takes only one operation, but it loses to concurrent additions. So a remove-wins
        # set must remove each element.
        if self._store is not SetStore or not empty(self._doc, self._path, self._store):
            super().clear()

    def __contains__(self, element: Value) -> bool:
        store = self._readable()
        return store is not None and store.has(pack(element))

    def __len__(self) -> int:
        store = self._readable()
        return 0 if store is None else len(store.members())

    @property
    def value(self) -> list[Value]:
        """The elements as a list, in the same order on every replica. Empty if the set does not exist."""
        store = self._readable()
        return [] if store is None else store.value(self._doc.actors)

    def _readable(self) -> Any:
        """The store of this set, or a temporary one with the elements of its default. None if there is neither."""
        store = self._doc.find(self._path, self._store)
        if (store is None or not store.is_live()) and (elements := default_of(self._doc, self._path, self._store)):
            store = self._store()
            store.added = dict.fromkeys(map(pack, elements), 0)
        return store
