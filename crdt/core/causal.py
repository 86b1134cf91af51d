"""The causal kernel of all value types: which concurrent writes an object holds, and how they are joined.

A *cell* is what survives of concurrent operations on one thing: mostly one dot, a bare int; a tuple of them under
concurrency. Each operation supersedes the dots its author had seen there, and leaves its own. Everything else follows
from that: a register shows the winner of a cell, a set holds an element while its cell has an addition, and so on.

Two rules keep operations small. An actor has seen all its own earlier operations, so only *others'* dots are named.
And one dot names all of its actor's earlier ones on the same thing: whoever saw it saw those. So what a removal saw, of
an element or of a whole subtree, is at most one dot an actor.

Source  Bieniusa et al. 2012 (arXiv:1210.3368); Almeida, Shoker, Baquero 2018, doi:10.1016/j.jpdc.2017.08.003.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, ClassVar, Protocol, TypeAlias

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.actors import Needs as Needs
from crdt.core.clock import INDEX_BITS, INDEX_MASK, SEQ_MAX, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.path import Path, Step, WireStep, check_path
from crdt.core.ranks import Ranks as Ranks
from crdt.core.ranks import Thaw as Thaw
from crdt.core.value import Value

Cell: TypeAlias = int | tuple[int, ...]
Seen: TypeAlias = Sequence[Dot]  # one dot an actor: that one and all its earlier ones
Clock: TypeAlias = Sequence[int]  # count by actor number; numbers past its end count 0


def dots_of(cell: Cell) -> tuple[int, ...]:
    """A cell as a tuple."""
    return (cell,) if type(cell) is int else cell  # type: ignore[return-value]


def is_seen(dot: Dot, by: Dot, seen: Seen) -> bool:
    """Whether the author of ``by``, who named ``seen``, had seen ``dot``."""
    index = dot & INDEX_MASK
    if index == by & INDEX_MASK:
        return True
    return any(other & INDEX_MASK == index and other >= dot for other in seen)


def survivors(cell: Cell, by: Dot, seen: Seen) -> Cell | None:
    """What operation ``by`` leaves of ``cell``; ``None`` for nothing."""
    if type(cell) is int:
        return None if is_seen(cell, by, seen) else cell
    return as_cell([dot for dot in dots_of(cell) if not is_seen(dot, by, seen)])


def as_cell(dots: Sequence[Dot]) -> Cell | None:
    """The cell of ``dots``."""
    if not dots:
        return None
    return dots[0] if len(dots) == 1 else tuple(dots)


def with_dot(cell: Cell | None, dot: Dot) -> Cell:
    """``cell`` and one more."""
    return dot if cell is None else (*dots_of(cell), dot)


def covers(clock: Clock, dot: Dot) -> bool:
    """Whether ``clock`` counts ``dot``."""
    index = dot & INDEX_MASK
    return index < len(clock) and dot >> INDEX_BITS <= clock[index]


def join_dots(mine: Sequence[Dot], theirs: Sequence[Dot], my_clock: Clock, their_clock: Clock) -> list[Dot]:
    """A dot stays if both have it, or one has it and the other never saw it."""
    kept = [dot for dot in mine if dot in theirs or not covers(their_clock, dot)]
    kept += [dot for dot in theirs if dot not in mine and not covers(my_clock, dot)]
    return kept


def join_cells(mine: Cell | None, theirs: Cell | None, my_clock: Clock, their_clock: Clock) -> Cell | None:
    """The join of two cells, each under its document's clock."""
    if mine == theirs:
        return mine
    ours = () if mine is None else dots_of(mine)
    return as_cell(join_dots(ours, () if theirs is None else dots_of(theirs), my_clock, their_clock))


Rows: TypeAlias = dict[int, tuple[Any, ...]]  # by actor number: what a removal saw of a counter


class Store:
    """The state of one object. Each CRDT type is a subclass, and is registered with ``register``.

    You need this class only to write a new type. Its methods do not fail on valid input: local operations are validated
    before they are performed, and remote ones when they are decoded.

    A dot is the id of an operation: an actor and a sequence number.
    """

    __slots__ = ()
    kind: ClassVar[str]
    """The name of the type."""
    outlasts: ClassVar[bool] = False
    """Whether its removals also win against writes of an actor that has seen nothing of this object."""
    is_ordered: ClassVar[bool] = False
    """Whether it has a slot ``names``, which receives the order of the actors when the object is created."""

    def is_live(self) -> bool:
        """Whether the object has a visible value."""
        raise NotImplementedError

    def is_default(self) -> bool:
        """Whether it holds nothing but a default, which any other object at its place hides."""
        return False

    def is_bottom(self) -> bool:
        """Whether the object can be discarded: it has no value, and nothing that a late removal or join needs."""
        return not self.is_live()

    def value(self, names: ActorTable) -> Value:
        """Return the visible value as a new plain Python object. The actor ``names`` break ties."""
        raise NotImplementedError

    def mark(self, names: ActorTable) -> Any:
        """Return a fingerprint that is equal if and only if the visible value is. Later changes do not alter it."""
        return repr(self.value(names))  # tells 1, 1.0 and True apart

    def shows(self, mark: Any, names: ActorTable) -> bool:
        """Whether the visible value is the same as when ``mark`` was taken."""
        return bool(mark == self.mark(names))

    def size(self) -> int:
        """Return the approximate number of elements in the value."""
        return 1

    def removed_count(self) -> int:
        """Return the number of tombstones that are kept for replicas that return late."""
        return 0

    def garbage(self) -> Iterable[Any]:
        """Yield the parts that can be discarded once all replicas have seen the current state.

        A part may have any form, and is truthy as long as it exists. Falsy items only let the caller pause. The object
        may change between two items.
        """
        return ()

    def forgetting(self, found: Any, clock: Clock, path: Path, doc: Owner) -> Iterator[tuple[Op, int]]:
        """Yield the operations that discard a part on all replicas, each with the number of items that it discards.

        ``found`` is a part that ``garbage`` yielded at ``clock``; only what is still garbage is discarded. Each
        operation is written before the next one is requested.
        """
        raise NotImplementedError

    def others(self, names: ActorTable) -> list[Value]:
        """Return the values that conflict with the visible one."""
        return []

    def inside(self) -> Iterator[tuple[Step, Store]]:
        """Yield the direct children, in the same order on all replicas."""
        return iter(())

    def dots(self) -> Iterator[Dot]:
        """Yield all dots of the object."""
        raise NotImplementedError

    def rows(self) -> Rows:
        """Return what a removal records besides dots: a row ``(seq, …)`` by actor number. Only counters have rows."""
        return {}

    def write_row(self, row: tuple[Any, ...], ref: Callable[[int], int]) -> list[Any]:
        """Return the wire form of a row, which follows its actor's reference. ``ref`` makes references to actors."""
        raise NotImplementedError

    def read_row(self, plain: Sequence[Any], refs: Sequence[int]) -> tuple[Any, ...]:
        """Decode the result of ``write_row``. The input has passed ``check_row``."""
        raise NotImplementedError

    @staticmethod
    def check_row(plain: Sequence[Any], needs: Needs) -> None:
        """Raise ``InvalidBytes`` unless ``write_row`` could have produced this row."""
        raise InvalidBytes("a row of a type that has none")

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        """Remove everything that the operation ``by`` had seen."""
        raise NotImplementedError

    def reset(self, by: Dot, seen: Seen, totals: Any, below: tuple[Step, ...]) -> None:
        """Call ``remove`` as part of the removal of a subtree.

        ``totals`` has the rows, by path below the removed key and by kind.
        """
        self.remove(by, seen, totals.get((below, self.kind), {}))

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        """Merge ``other`` into this object (least upper bound). It has the same type, and is not used afterwards."""
        raise NotImplementedError

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        """Return the canonical plain form. With ``live``, only what is or may become visible, for the digest."""
        raise NotImplementedError

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        """Fill this new object from the encoded result of ``freeze``. Raises ``InvalidBytes``."""
        raise NotImplementedError

    def copy(self) -> Any:
        """Return an equal object that shares no mutable state with this one."""
        raise NotImplementedError

    def mentions(self) -> Iterator[int]:
        """Yield the actors that the object refers to, besides those of its dots."""
        return iter(())

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        """Return what ``restore`` needs to undo ``op``, which is about to be performed as ``dot``."""
        raise NotImplementedError

    def restore(self, memento: Any) -> None:
        """Undo one operation with its ``memento``. Operations are undone in reverse order."""
        raise NotImplementedError


class Op(msgspec.Struct, array_like=True, gc=False):
    """One operation on the object at ``path``, in its wire form. It uses one sequence number.

    Each subclass has a number as its tag.
    """

    store: ClassVar[type[Store] | None] = None
    """The type that it applies to, or None for any type, as in a deletion."""
    shows: ClassVar[bool] = True
    """Whether it can change a visible value."""
    adds: ClassVar[bool] = False
    """Whether undoing a directly preceding operation of this kind on the same object also undoes this one."""
    path: Path

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool | None:
        """Apply the operation to ``store``. Returns True if the object may now be empty.

        ``refs`` has the actor numbers for the change's references. ``stamp`` is the change's hybrid logical clock time.
        """
        raise NotImplementedError

    def check(self, needs: Needs) -> None:
        """Raise ``InvalidBytes`` if the operation is malformed, and add its dependencies to ``needs``."""
        check_path(self.path, needs)


class Owner(Protocol):
    """The document of an object, as its handle and its ``Store`` see it.

    To write an operation, ask ``target`` for the object, name the dots it replaces with ``seen``, and ``write`` it.
    """

    @property
    def actor(self) -> str:
        """The name under which this document writes."""

    @property
    def index(self) -> int:
        """The number of ``actor``."""

    @property
    def actors(self) -> ActorTable:
        """All actors of the document, by number."""

    @property
    def actor_of(self) -> Callable[[str], str]:
        """The actor that a user's name for it means. Raises ``ValueError``."""

    @property
    def upcoming(self) -> int:
        """The sequence of the operation about to be written."""

    @property
    def forgets(self) -> bool:
        """Whether removed elements may be forgotten, so that no new one may hang on them."""

    def find(self, path: tuple[Step, ...], store: type[Store]) -> Any:
        """The object of that type at ``path``, or ``None``."""

    def target(self, path: Path | tuple[Step, ...], store: type[Store], expands: bool = True) -> Any:
        """``find`` for writing. Raises ``TypeClash`` or ``ObjectRemoved``. It ``expands`` a default."""

    def write(self, op: Op, checked: bool = False, found: Any = None) -> None:
        """Perform one local operation. ``checked``: ``target`` has just been asked for its place, and returned
        ``found``."""

    def seen(self, dots: Iterable[Dot]) -> tuple[int, ...]:
        """Others' dots as reference, seq, …, for the operation about to be written."""

    def refer(self, actor: str) -> int:
        """A reference to ``actor`` for the operation about to be written."""

    def spelled(self, path: Iterable[Step]) -> tuple[WireStep, ...]:
        """Steps in the shape they travel in, for the operation about to be written."""

    def deleting(self) -> AbstractContextManager[None]:
        """What is written inside only deletes."""

    def together(self) -> AbstractContextManager[None]:
        """What is written inside is kept whole or not at all."""

    def has_emptied(self, path: tuple[Step, ...], store: type[Store]) -> bool:
        """Whether the open transaction has emptied that object, so that only a default is left which it had hidden."""

    def excess(self, path: tuple[Step, ...]) -> int:
        """What the counter at ``path`` has too much, since several replicas have expanded its default."""

    def weakly(self, stamp: int) -> AbstractContextManager[None]:
        """Like ``together``. The registers that are written inside get ``stamp``."""

    def write_weakly(self, path: tuple[Step, ...], value: Any) -> None:
        """Write a register so that it loses to every concurrent ordinary write."""

    def shown_path(self, path: tuple[Step, ...]) -> tuple[str | int, ...]:
        """``path`` with indices, as they are now, for elements of lists."""

    def conflicts_below(self, path: tuple[Step, ...]) -> list[Any]:
        """The conflicts in the map or list at ``path``."""


def resolve(flat: Sequence[int], refs: Sequence[int]) -> Seen:
    """Dots given by reference as dots of this document."""
    if not flat:
        return flat
    return [flat[at + 1] << INDEX_BITS | refs[flat[at]] for at in range(0, len(flat), 2)]


def read_limits(flat: Sequence[int], dot: Dot, refs: Sequence[int]) -> dict[int, int]:
    """Sequences by actor number, given as who, seq, who, seq, …: who is 0 for the author of ``dot``, else a reference,
    plus 1."""
    own = dot & INDEX_MASK
    return {refs[flat[at] - 1] if flat[at] else own: flat[at + 1] for at in range(0, len(flat), 2)}


def write_limits(limits: Mapping[int, int], doc: Owner) -> list[int]:
    """Back to ``read_limits``, for the operation about to be written."""
    doc.seen(())
    return more_limits(limits, doc)


def more_limits(limits: Mapping[int, int], doc: Owner) -> list[int]:
    """``write_limits`` for an operation that has made references already."""
    flat: list[int] = []
    for index in doc.actors.ordered(limits):
        flat += (0 if index == doc.index else doc.refer(doc.actors.names[index]) + 1, limits[index])
    return flat


def check_limits(flat: Sequence[int], needs: Needs) -> None:
    """Raise ``InvalidBytes`` unless these are limits; note what must have been seen."""
    if len(flat) % 2:
        raise InvalidBytes("half a limit")
    for at in range(0, len(flat), 2):
        if flat[at]:
            needs.see(flat[at] - 1, flat[at + 1])
        elif not 0 < flat[at + 1] <= SEQ_MAX:
            raise InvalidBytes("a limit out of bounds")


STORES: dict[str, type[Store]] = {}
OPERATIONS: dict[int, type[Op]] = {}


def register(*operations: type[Op]) -> Callable[[type[Store]], type[Store]]:
    """Make a type known, with the operations that are written for it: the one door for new types."""

    def enter(store: type[Store]) -> type[Store]:
        STORES[store.kind] = store
        for each in operations:
            each.store = store
            enter_operation(each)
        return store

    return enter


def enter_operation(operation: type[Op]) -> None:
    """Make an operation known. Its tag is its number on the wire, for ever."""
    tag = operation.__struct_config__.tag
    if type(tag) is not int or tag in OPERATIONS:
        raise ValueError(f"operation number {tag!r} is taken")
    OPERATIONS[tag] = operation
