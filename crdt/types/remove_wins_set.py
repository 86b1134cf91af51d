"""The remove-wins set, for uses in which a concurrent addition must not undo a removal.

A removal leaves its dot as a tombstone, which hides the additions that had not seen it. Tombstones stay for good. So
that a removed element can be erased from the disk, garbage collection moves its tombstones under a digest of it.

``Concede`` and then ``Settle`` discard tombstones. No member writes them now, but stored logs have them.
"""

from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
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
    dots_of,
    read_limits,
    register,
    resolve,
    survivors,
    with_dot,
    write_limits,
)
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import Path
from gossamer.crdt.core.value import Value, check_packed, pack
from gossamer.crdt.types import set_elements
from gossamer.crdt.types.add_wins_set import Put, Set, SetStore
from gossamer.crdt.types.set_elements import Cells, set_cell

DIGEST_BYTES = 16


def digest_of(raw: bytes) -> bytes:
    """Return the key of an element's concealed tombstones. Like an element, it is a packed value."""
    return pack(blake2b(raw, digest_size=DIGEST_BYTES).digest())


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
        if store.concealed and (digest := digest_of(raw)) in store.concealed:
            set_cell(store.concealed, digest, survivors(store.concealed[digest], dot, seen))
        return False  # a removal leaves its dot


class Conceal(Op, tag=50):
    """Move the tombstones that the author had seen under the digests of their elements. They keep their effect."""

    shows: ClassVar[bool] = False
    limits: list[int]  # the last sequence number to move for each actor, encoded by ``write_limits``

    def perform(self, store: StrictSetStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        limits = read_limits(self.limits, dot, refs)
        for raw, cell in list(store.removed.items()):
            store.conceal(raw, [mark for mark in dots_of(cell) if _is_within(mark, limits)])
        return store.is_bottom()

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.limits, needs)


class PutConcealed(Op, tag=51):
    """Write the author's concealed tombstone again, after a ``Delete`` that was meant for a default beside the set."""

    digest: bytes

    def perform(self, store: StrictSetStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        cell = store.concealed.get(self.digest)
        store.concealed[self.digest] = with_dot(None if cell is None else survivors(cell, dot, ()), dot)

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_packed(self.digest)


class Settle(Op, tag=40):
    """Discard tombstones. An addition that is concurrent with one of them then wins."""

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


@register(PutStrict, Conceal, PutConcealed, Settle, Concede)
class StrictSetStore(SetStore):
    """The additions and tombstones of each element. It is present while it has an addition and no tombstone.

    Removing an absent element leaves a tombstone too, since a concurrent addition must lose.
    """

    __slots__ = ("concealed", "removed")
    kind = "set-remove-wins"

    def __init__(self) -> None:
        super().__init__()
        # Each tombstone is in one of these.
        self.removed: Cells = {}  # by element
        self.concealed: Cells = {}  # by ``digest_of`` the element

    def members(self) -> Sequence[bytes]:
        removed = self.removed
        members = [raw for raw in self.added if raw not in removed]
        concealed = self.concealed
        return [raw for raw in members if digest_of(raw) not in concealed] if concealed else members

    def has(self, raw: bytes) -> bool:
        return raw in self.added and raw not in self.removed and not self._concealed_at(raw)

    def removed_count(self) -> int:
        return len(self.removed) + len(self.concealed)

    def at(self, raw: bytes) -> Iterator[Dot]:
        yield from dots_of(self.added.get(raw, ()))
        yield from self._tombstones_at(raw)

    def _tombstones_at(self, raw: bytes) -> list[Dot]:
        return [*dots_of(self.removed.get(raw, ())), *self._concealed_at(raw)]

    def _concealed_at(self, raw: bytes) -> Sequence[Dot]:
        return dots_of(self.concealed.get(digest_of(raw), ())) if self.concealed else ()

    def conceal(self, raw: bytes, dots: Sequence[Dot]) -> None:
        """Move these tombstones of an element from ``removed`` to ``concealed``."""
        if dots:
            set_cell(self.concealed, digest_of(raw), as_cell([*self._concealed_at(raw), *dots]))
            set_cell(self.removed, raw, as_cell([dot for dot in dots_of(self.removed[raw]) if dot not in dots]))

    def conceal_all(self, path: Path, doc: Owner) -> Op:
        """Return the next operation of ``doc``, which conceals all present tombstones."""
        dots = sorted(dot for cell in self.removed.values() for dot in dots_of(cell))
        return Conceal(path, write_limits({dot & INDEX_MASK: dot >> INDEX_BITS for dot in dots}, doc))

    def settle(self, limits: Mapping[int, int]) -> None:
        """Discard the tombstones up to ``limits``, which has a sequence number by actor number."""
        for cells in (self.removed, self.concealed):
            for key, cell in list(cells.items()):
                set_cell(cells, key, as_cell([dot for dot in dots_of(cell) if not _is_within(dot, limits)]))

    def is_live(self) -> bool:
        return any(map(self.has, self.added))

    def is_bottom(self) -> bool:
        return not self.added and not self.removed and not self.concealed

    def dots(self) -> Iterator[Dot]:
        for cells in (self.added, self.removed, self.concealed):
            for cell in cells.values():
                yield from dots_of(cell)

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        super().remove(by, seen, rows)
        self.removed = set_elements.without(self.removed, by, seen)
        self.concealed = set_elements.without(self.concealed, by, seen)

    def join(self, other: SetStore, mine: Clock, theirs: Clock) -> None:
        super().join(other, mine, theirs)
        assert isinstance(other, StrictSetStore)
        # A tombstone that only one side has concealed would otherwise look as if each side had discarded the other's.
        self._conceal_as(other)
        other._conceal_as(self)
        set_elements.join(self.removed, other.removed, mine, theirs)
        set_elements.join(self.concealed, other.concealed, mine, theirs)

    def _conceal_as(self, other: StrictSetStore) -> None:
        for raw, cell in list(self.removed.items()) if other.concealed else ():
            theirs = other._concealed_at(raw)
            self.conceal(raw, [dot for dot in dots_of(cell) if dot in theirs])

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        added = set_elements.freeze(self.added, names)
        if live:  # a tombstone that hides no addition does not affect the value, and neither does its key
            hiding = {raw: cell for raw in self.added if (cell := as_cell(self._tombstones_at(raw))) is not None}
            return added, set_elements.freeze(hiding, names)
        removed = set_elements.freeze(self.removed, names)
        return (added, removed, set_elements.freeze(self.concealed, names)) if self.concealed else (added, removed)

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        added, removed, *concealed = fields(plain, 2, optional=1)
        existing = names.existing
        self.added = set_elements.thaw(added, names, None if existing is None else existing.added)
        self.removed = set_elements.thaw(removed, names, None if existing is None else existing.removed)
        if concealed:
            self.concealed = set_elements.thaw(concealed[0], names, None if existing is None else existing.concealed)
            if any(dot in dots_of(cell) for raw, cell in self.removed.items() for dot in self._concealed_at(raw)):
                raise InvalidBytes("malformed snapshot: duplicate tombstone of a set element")

    def copy(self) -> StrictSetStore:
        clone = super().copy()
        assert isinstance(clone, StrictSetStore)
        clone.removed = dict(self.removed)
        clone.concealed = dict(self.concealed)
        return clone

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        """Return the keys that ``op`` may change in ``added``, ``removed`` and ``concealed``, with their cells."""
        if type(op) is PutConcealed:
            return [], [], [(op.digest, self.concealed.get(op.digest))]
        raw = op.element
        concealed = [(digest_of(raw), as_cell(self._concealed_at(raw)))] if self.concealed else []
        return [(raw, self.added.get(raw))], [(raw, self.removed.get(raw))], concealed

    def restore(self, memento: Any) -> None:
        for cells, saved in zip((self.added, self.removed, self.concealed), memento, strict=True):
            for key, cell in saved:
                set_cell(cells, key, cell)


def _is_within(dot: Dot, limits: Mapping[int, int]) -> bool:
    return dot >> INDEX_BITS <= limits.get(dot & INDEX_MASK, 0)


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
