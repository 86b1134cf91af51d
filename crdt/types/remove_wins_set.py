"""The remove-wins set, for uses in which a concurrent addition must not undo a removal.

A removal leaves its dot as a tombstone, which hides the additions that had not seen it. Garbage collection discards
tombstones in two steps: ``Concede`` discards the additions that they hide, and ``Settle`` then discards the tombstones.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar

from gossamer.crdt.core.array_parts import fields
from gossamer.crdt.core.causal import (
    Clock,
    Needs,
    Op,
    Owner,
    Ranks,
    Rows,
    Seen,
    Thaw,
    as_cell,
    check_limits,
    covers,
    dots_of,
    read_limits,
    register,
    resolve,
    survivors,
    with_dot,
    write_limits,
)
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.path import Path
from gossamer.crdt.core.value import Value, check_packed, pack
from gossamer.crdt.types import set_elements
from gossamer.crdt.types.add_wins_set import Put, Set, SetStore
from gossamer.crdt.types.set_elements import Cells, set_cell


class PutStrict(Put, tag=7):
    """Add or remove an element. Either replaces the additions and tombstones that the author had seen."""

    def perform(self, store: StrictSetStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:  # type: ignore[override]
        raw = self.element
        seen = resolve(self.seen, refs)
        for cells, gets_dot in ((store.added, self.present), (store.removed, not self.present)):
            cell = cells.get(raw)
            concurrent = None if cell is None else survivors(cell, dot, seen)
            if gets_dot:
                cells[raw] = with_dot(concurrent, dot)
            elif concurrent is not None:
                cells[raw] = concurrent
            elif cell is not None:
                del cells[raw]
        return False  # a removal leaves its dot


class Settle(Op, tag=40):
    """Discard the tombstones that all known replicas have seen.

    If an unknown replica has added such an element concurrently, its addition then wins.
    """

    limits: list[int]  # the last sequence number to discard for each actor, encoded by ``write_limits``

    def perform(self, store: StrictSetStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        store.settle(read_limits(self.limits, dot, refs))
        return store.is_bottom()

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.limits, needs)


class Concede(Op, tag=48):
    """Discard the additions that a tombstone hides, so that they do not reappear without it. Leaves no dot.

    The operation lists them, because a replica cannot find them by their tombstone. A concurrent addition may already
    have replaced the tombstone there, and that replica would keep dots that the others discard.
    """

    shows: ClassVar[bool] = False
    element: bytes
    seen: tuple[int, ...]

    def perform(self, store: StrictSetStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        cell = store.added.get(self.element)
        if cell is not None:
            set_cell(store.added, self.element, survivors(cell, dot, resolve(self.seen, refs)))
        return store.is_bottom()

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_packed(self.element)
        needs.seen(self.seen)


@register(PutStrict, Settle, Concede)
class StrictSetStore(SetStore):
    """The additions and tombstones of each element. It is present while it has an addition and no tombstone.

    Removing an absent element leaves a tombstone too, since a concurrent addition must lose.
    """

    __slots__ = ("removed",)
    kind = "set-remove-wins"
    outlasts = True
    _settle: ClassVar[type[Settle]] = Settle
    _concede: ClassVar[type[Concede]] = Concede

    def __init__(self) -> None:
        super().__init__()
        self.removed: Cells = {}  # the tombstones

    def members(self) -> Sequence[bytes]:
        removed = self.removed
        return [raw for raw in self.added if raw not in removed]

    def has(self, raw: bytes) -> bool:
        return raw in self.added and raw not in self.removed

    def removed_count(self) -> int:
        return len(self.removed)

    def at(self, raw: bytes) -> Iterator[Dot]:
        yield from dots_of(self.added.get(raw, ()))
        yield from dots_of(self.removed.get(raw, ()))

    def settle(self, limits: Mapping[int, int]) -> None:
        """Discard the tombstones up to ``limits``, which has a sequence number by actor number."""
        for raw, cell in list(self.removed.items()):
            left = [dot for dot in dots_of(cell) if dot >> INDEX_BITS > limits.get(dot & INDEX_MASK, 0)]
            set_cell(self.removed, raw, as_cell(left))

    def garbage(self) -> list[Any]:
        return [bool(self.removed)]

    def forgetting(self, found: Any, clock: Clock, path: Path, doc: Owner) -> Iterator[tuple[Op, int]]:
        limits: dict[int, int] = {}
        discarded = 0
        for raw, cell in list(self.removed.items()):
            seen = [dot for dot in dots_of(cell) if covers(clock, dot)]
            for dot in seen:
                limits[dot & INDEX_MASK] = max(dot >> INDEX_BITS, limits.get(dot & INDEX_MASK, 0))
            if len(seen) == len(dots_of(cell)):  # no tombstone will be left to hide this element
                discarded += 1
                if raw in self.added:
                    yield self._concede(path, raw, doc.seen(dots_of(self.added[raw]))), 0
        if limits:
            yield self._settle(path, write_limits(limits, doc)), discarded

    def is_live(self) -> bool:
        return any(raw not in self.removed for raw in self.added)

    def is_bottom(self) -> bool:
        return not self.added and not self.removed

    def dots(self) -> Iterator[Dot]:
        for cells in (self.added, self.removed):
            for cell in cells.values():
                yield from dots_of(cell)

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        super().remove(by, seen, rows)
        self.removed = set_elements.without(self.removed, by, seen)

    def join(self, other: SetStore, mine: Clock, theirs: Clock) -> None:
        super().join(other, mine, theirs)
        assert isinstance(other, StrictSetStore)
        set_elements.join(self.removed, other.removed, mine, theirs)

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        removed = self.removed
        if live:  # a tombstone that hides no addition does not affect the value
            removed = {raw: cell for raw, cell in removed.items() if raw in self.added}
        return set_elements.freeze(self.added, names), set_elements.freeze(removed, names)

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        added, removed = fields(plain, 2)
        existing = names.existing
        self.added = set_elements.thaw(added, names, None if existing is None else existing.added)
        self.removed = set_elements.thaw(removed, names, None if existing is None else existing.removed)

    def copy(self) -> StrictSetStore:
        clone = super().copy()
        assert isinstance(clone, StrictSetStore)
        clone.removed = dict(self.removed)
        return clone

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        return op.element, self.added.get(op.element), self.removed.get(op.element)

    def restore(self, memento: Any) -> None:
        raw, added, removed = memento
        set_cell(self.added, raw, added)
        set_cell(self.removed, raw, removed)


class StrictSet(Set):
    """A shared set. Of a concurrent add and remove, the remove wins."""

    __slots__ = ()
    _store = StrictSetStore
    _put = PutStrict

    def add(self, element: Value) -> None:
        """Add ``element``. A concurrent removal wins over this."""
        self._write(element, True)

    def discard(self, element: Value) -> None:
        """Remove ``element``. This wins over concurrent adds."""
        self._write(element, False)

    def _write(self, element: Value, present: bool) -> None:
        raw = pack(element)
        store = self._doc.target(self._path, self._store)
        seen = () if store is None else self._doc.seen(store.at(raw))
        self._doc.write(self._put(self._wire, raw, present, seen))
