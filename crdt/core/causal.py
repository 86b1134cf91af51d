"""The kernel of all value types: the rule for which concurrent writes survive, and the interface of a type.

A *dot* is the id of an operation. A *cell* has the dots of the surviving operations on one item, such as an element of
a set. Each operation replaces the dots that its author had seen there with its own, so a cell has several only after
concurrent writes. A register shows the winner of its cell, and a set has an element while its cell has an addition.

Two rules keep operations small. An actor has seen all its own operations, so it lists only the dots of others. And logs
are applied in order, so a dot also stands for the earlier ones of its actor. Even the removal of a whole subtree
therefore lists at most one dot for each actor.

A type has three parts: a ``Store`` for its state, an ``Op`` for each kind of write, and a handle that builds those
operations and passes them to the ``Owner``. ``crdt/types/flag.py`` lists the steps to add a type, and is the example.

An object is *live* while it has a visible value. It is *bottom* when it equals a new, empty object, and can then be
discarded. To *freeze* an object is to convert it to plain values for a snapshot, and to *thaw* it is to read it back.

Source  Bieniusa et al. 2012 (arXiv:1210.3368); Almeida, Shoker, Baquero 2018, doi:10.1016/j.jpdc.2017.08.003.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, ClassVar, Protocol, TypeAlias

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.actors import Needs as Needs
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, SEQ_MAX, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import Path, Step, WireStep, check_path
from gossamer.crdt.core.ranks import Ranks as Ranks
from gossamer.crdt.core.ranks import Thaw as Thaw
from gossamer.crdt.core.value import Value

Cell: TypeAlias = int | tuple[int, ...]  # the usual single dot is a bare int, which saves memory
type Seen = Sequence[Dot]  # the latest dot that an operation had seen of each other actor
type Clock = Sequence[int]  # the count of operations by actor number; 0 for numbers past its end


def dots_of(cell: Cell) -> tuple[int, ...]:
    return (cell,) if type(cell) is int else cell  # type: ignore[return-value]


def is_seen(dot: Dot, by: Dot, seen: Seen) -> bool:
    """Whether the author of operation ``by``, which lists ``seen``, had seen ``dot``."""
    index = dot & INDEX_MASK
    if index == by & INDEX_MASK:
        return True
    return any(other & INDEX_MASK == index and other >= dot for other in seen)


def survivors(cell: Cell, by: Dot, seen: Seen) -> Cell | None:
    """Return the dots of ``cell`` that are concurrent with operation ``by``, or None if there are none."""
    if type(cell) is int:
        return None if is_seen(cell, by, seen) else cell
    return as_cell([dot for dot in dots_of(cell) if not is_seen(dot, by, seen)])


def as_cell(dots: Sequence[Dot]) -> Cell | None:
    """Return the cell with these dots, or None if there are none."""
    if not dots:
        return None
    return dots[0] if len(dots) == 1 else tuple(dots)


def with_dot(cell: Cell | None, dot: Dot) -> Cell:
    return dot if cell is None else (*dots_of(cell), dot)


def covers(clock: Clock, dot: Dot) -> bool:
    """Whether ``clock`` includes ``dot``."""
    index = dot & INDEX_MASK
    return index < len(clock) and dot >> INDEX_BITS <= clock[index]


def join_dots(mine: Sequence[Dot], theirs: Sequence[Dot], my_clock: Clock, their_clock: Clock) -> list[Dot]:
    """Return the dots that both sides have, or that one has and the other has never seen.

    A side that has seen a dot and lacks it has removed it. So a removal needs no tombstone to survive a join.
    """
    kept = [dot for dot in mine if dot in theirs or not covers(their_clock, dot)]
    kept += [dot for dot in theirs if dot not in mine and not covers(my_clock, dot)]
    return kept


def join_cells(mine: Cell | None, theirs: Cell | None, my_clock: Clock, their_clock: Clock) -> Cell | None:
    """Like ``join_dots``, for two cells."""
    if mine == theirs:
        return mine
    my_dots = () if mine is None else dots_of(mine)
    their_dots = () if theirs is None else dots_of(theirs)
    return as_cell(join_dots(my_dots, their_dots, my_clock, their_clock))


type Rows = dict[int, tuple[Any, ...]]  # by actor number: what a removal saw of a counter


class Store:
    """The state of one object. Each CRDT type is a subclass, and is registered with ``register``.

    You need this class only to write a new type. Its methods do not fail on valid input: local operations are validated
    before they are performed, and remote ones when they are decoded.

    A dot is the id of an operation: an actor and a sequence number.
    """

    __slots__ = ()
    kind: ClassVar[str]
    """The name of the type."""
    # A sequence breaks ties by the names of actors, and a map passes the ``ActorTable`` on to its children.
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
        return repr(self.value(names))  # distinguishes 1, 1.0 and True

    def shows(self, mark: Any, names: ActorTable) -> bool:
        """Whether the visible value is the same as when ``mark`` was taken."""
        return bool(mark == self.mark(names))

    def size(self) -> int:
        """Return the approximate number of elements in the value."""
        return 1

    def removed_count(self) -> int:
        """Return the number of tombstones that are kept for replicas that return late."""
        return 0

    def others(self, names: ActorTable) -> list[Value]:
        """Return the values that conflict with the visible one."""
        return []

    def inside(self) -> Iterator[tuple[Step, Store]]:
        """Yield the direct children, in the same order on all replicas."""
        return iter(())

    def dots(self) -> Iterator[Dot]:
        """Yield the dots that a removal of this object must cover. The latest one of each actor suffices."""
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
        raise InvalidBytes("malformed change: this CRDT type does not support removal rows")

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
    # An insertion is undone by cutting its author's elements back to their former count. So a transaction needs only
    # one memento for consecutive insertions.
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

    Actor numbers differ between replicas, so an operation names another actor by a reference: an index into the names
    of its change. References are valid only for the next operation, or until the open transaction ends.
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
        """A function from a name that a user gives to the actor that it means. That raises ``ValueError``."""

    @property
    def upcoming(self) -> int:
        """The sequence number of the next operation."""

    def find(self, path: tuple[Step, ...], store: type[Store]) -> Any:
        """Return the object of this type at ``path``, or None."""

    def target(self, path: Path | tuple[Step, ...], store: type[Store], expands: bool = True) -> Any:
        """Like ``find``, but raise ``TypeClash`` or ``ObjectRemoved`` if the object may not be written.

        With ``expands``, a default at that path is first turned into such an object.
        """

    def write(self, op: Op, checked: bool = False, found: Any = None) -> None:
        """Perform one local operation. If it is rejected, nothing has changed.

        ``checked`` saves a look-up: the caller has just called ``target`` for its path, which returned ``found``.
        """

    def seen(self, dots: Iterable[Dot]) -> tuple[int, ...]:
        """Encode the dots of other actors as a flat tuple of pairs: a reference and a sequence number.

        Outside a transaction this also drops all earlier references. So call it before ``refer``, even without dots.
        """

    def refer(self, actor: str) -> int:
        """Return a reference to ``actor``."""

    def spelled(self, path: Iterable[Step]) -> tuple[WireStep, ...]:
        """Return the wire form of ``path``, with references for the actors of its list elements."""

    def deleting(self) -> AbstractContextManager[None]:
        """Declare that the writes in the block only delete, which a guard may allow on a full disk."""

    def together(self) -> AbstractContextManager[None]:
        """Return a transaction, which may be nested in an open one."""

    def has_emptied(self, path: tuple[Step, ...], store: type[Store]) -> bool:
        """Whether the open transaction has written to that object, which shares its key with a default.

        Ask this when the object has no visible value. If true, the object counts as empty, and the default that it had
        hidden must not be read or expanded in its place.
        """

    def excess(self, path: tuple[Step, ...]) -> int:
        """Return by how much the counter at ``path`` is too high, since several replicas have expanded its default."""

    def weakly(self, stamp: int) -> AbstractContextManager[None]:
        """Like ``together``, but the registers that are written in the block get the timestamp ``stamp``.

        With a low timestamp, they lose to concurrent ordinary writes. ``hlc`` defines those timestamps.
        """

    def write_weakly(self, path: tuple[Step, ...], value: Any) -> None:
        """Write a register so that it loses to every concurrent ordinary write."""

    def shown_path(self, path: tuple[Step, ...]) -> tuple[str | int, ...]:
        """Return ``path`` with the current index in place of each list element's name."""

    def conflicts_below(self, path: tuple[Step, ...]) -> list[Any]:
        """Return the conflicts in the map or list at ``path``."""


def resolve(flat: Sequence[int], refs: Sequence[int]) -> Seen:
    """Decode the result of ``Owner.seen`` into dots of this document."""
    if not flat:
        return flat
    return [flat[at + 1] << INDEX_BITS | refs[flat[at]] for at in range(0, len(flat), 2)]


def read_limits(flat: Sequence[int], dot: Dot, refs: Sequence[int]) -> dict[int, int]:
    """Decode the limits of operation ``dot``: a sequence number for each of some actors.

    They are a flat list of pairs. The first of a pair is 0 for the operation's author, or else a reference plus 1.
    """
    limits = {}
    for at in range(0, len(flat), 2):
        who, seq = flat[at : at + 2]
        actor = refs[who - 1] if who else dot & INDEX_MASK
        limits[actor] = seq
    return limits


def write_limits(limits: Mapping[int, int], doc: Owner) -> list[int]:
    """Encode limits, given by actor number, for the next operation of ``doc``."""
    doc.seen(())
    return more_limits(limits, doc)


def more_limits(limits: Mapping[int, int], doc: Owner) -> list[int]:
    """Like ``write_limits``, but keep the references that the operation has made already."""
    flat: list[int] = []
    for index in doc.actors.ordered(limits):
        who = 0 if index == doc.index else doc.refer(doc.actors.names[index]) + 1
        flat += (who, limits[index])
    return flat


def check_limits(flat: Sequence[int], needs: Needs) -> None:
    """Raise ``InvalidBytes`` if the limits are malformed, and add their dependencies to ``needs``."""
    if len(flat) % 2:
        raise InvalidBytes("malformed change: incomplete (actor, limit) pair")
    for at in range(0, len(flat), 2):
        who, seq = flat[at : at + 2]
        if who:
            needs.see(who - 1, seq)
        elif not 0 < seq <= SEQ_MAX:
            raise InvalidBytes("malformed change: removal limit is out of range")


STORES: dict[str, type[Store]] = {}  # by ``kind``
OPERATIONS: dict[int, type[Op]] = {}  # by tag


def register(*operations: type[Op]) -> Callable[[type[Store]], type[Store]]:
    """Return a class decorator that registers a ``Store`` with its operations, so that both can be decoded."""

    def enter(store: type[Store]) -> type[Store]:
        STORES[store.kind] = store
        for operation in operations:
            operation.store = store
            enter_operation(operation)
        return store

    return enter


def enter_operation(operation: type[Op]) -> None:
    """Register an operation. Its tag is stored in logs, so it must never change or be reused."""
    tag = operation.__struct_config__.tag
    if type(tag) is not int or tag in OPERATIONS:
        raise ValueError(f"operation tag {tag!r} is already registered")
    OPERATIONS[tag] = operation
