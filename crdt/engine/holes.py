"""Tracks the key ranges lost to corrupt blocks (holes), and joins states without mistaking that loss for deletes.

A removal leaves no tombstone: a side that has seen an operation and lacks its effect has removed it (``join_dots``). A
state without one of its blocks would thus remove those entries on every replica. So it has a *hole* there, which means
that for this range of keys it has not seen the operations in the hole's *gaps*.

For each key, the result of a join lacks exactly the operations that both sides lack. A hole without gaps is closed. The
result is exact if it equals what applying all of its operations would give. That is certain while each side has a
prefix of every log for that key, or one side has all that the other has.

A hole is compacted once later operations were applied to the damaged state and saved as part of it. Those that
referred to the lost entries have left no trace, or a wrong one, and a join of states cannot repeat them. The join then
keeps the other side's version, and may be inexact in two ways. An entry that was deleted after the damage comes back.
And if a writer's earlier edits of an object were lost, its later edits of that object are dropped, unless it is a
register.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from operator import and_, gt
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.blocks import Block, BlockEntry, Read, Write, rewrite, side_by_side
from gossamer.crdt.core.causal import Clock, Store
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, SEQ_MAX
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.paged import Pager
from gossamer.crdt.core.slots import Slot, Slots
from gossamer.crdt.engine.entries import EntryEncoder
from gossamer.crdt.engine.paging import MapPath, Maps, PagedState, check_map_path, join_maps, scale_of
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

# A set of sequence numbers: those above the first bound and up to the second, above the third and up to the fourth, and
# so on. With an odd number of bounds, the last interval has no end.
type Bounds = tuple[int, ...]
type Gaps = frozenset[tuple[str, Bounds]]  # by actor. It is shared by many holes, and caches its hash
type Counts = Mapping[str, int]  # a clock by the names of actors


class Hole(NamedTuple):
    """The keys of the map at ``path``, from the position ``start`` to before ``end``, lack the operations ``gaps``."""

    path: MapPath
    start: bytes
    end: bytes
    gaps: Gaps
    is_compacted: bool = False


Holes: TypeAlias = tuple[Hole, ...]  # sorted, and without overlaps


class Coverage(NamedTuple):
    """Which operations a state has for each key."""

    clock: Counts
    holes: Holes


# -- making holes ------------------------------------------------------------------------------------------------------


def with_lost(coverage: Coverage, lost: Maps) -> Holes:
    """Return the holes of a state that has lost the blocks ``lost`` too."""
    everything = frozenset((actor, (0, count)) for actor, count in coverage.clock.items() if count)
    blocks = ((path, block) for path in sorted(lost) for block in lost[path])
    added = tuple(Hole(path, block.first, block.last + b"\0", everything) for path, block in blocks)
    return _merged(new if new.gaps else old for old, new in _aligned(coverage.holes, added))


def as_compacted(holes: Holes) -> Holes:
    """Return the holes of a state after further operations were applied to it."""
    return _merged(hole._replace(is_compacted=True) for hole in holes)


def _aligned(ours: Holes, theirs: Holes) -> Iterator[tuple[Hole, Hole]]:
    """Split the holes of both sides into pairs with equal ranges. An intact side gets a hole without gaps."""
    edges = sorted({(hole.path, edge) for hole in (*ours, *theirs) for edge in (hole.start, hole.end)})
    for (path, start), (_, end) in pairwise(edges):
        our = _hole_at(ours, path, start)
        their = _hole_at(theirs, path, start)
        if our.gaps or their.gaps:
            yield our._replace(start=start, end=end), their._replace(start=start, end=end)


def _hole_at(holes: Holes, path: MapPath, position: bytes) -> Hole:
    """Return the hole around ``position``, or else one without gaps."""
    index = bisect_right(holes, (path, position), key=lambda hole: (hole.path, hole.start)) - 1
    if index >= 0 and holes[index].path == path and position < holes[index].end:
        return holes[index]
    return Hole(path, position, position, frozenset())


def _merged(holes: Iterable[Hole]) -> Holes:
    """Drop the closed holes, and merge equal neighbours, so that equal losses have one form."""
    merged: list[Hole] = []
    for hole in holes:
        if merged and merged[-1]._replace(start=merged[-1].end, end=hole.end) == hole:
            merged[-1] = merged[-1]._replace(end=hole.end)
        elif hole.gaps:
            merged.append(hole)
    return tuple(merged)


# -- comparing two states ----------------------------------------------------------------------------------------------


def _combine(one: Bounds, other: Bounds, rule: Callable[[int, int], int]) -> Bounds:
    """Return the set of the numbers for which ``rule`` holds. It gets 1 for a set that has the number, and else 0."""
    bounds: list[int] = []
    for bound in sorted({*one, *other}):
        if rule(bisect_right(one, bound) % 2, bisect_right(other, bound) % 2) != len(bounds) % 2:
            bounds.append(bound)
    return tuple(bounds)


class _Side:
    """What one side of a join has for a range of keys."""

    def __init__(self, clock: Counts, hole: Hole) -> None:
        self.is_compacted = hole.is_compacted
        # The clock for the join, which takes an entry that this side lacks for removed if this clock covers it.
        # ``compare`` lowers it to just before the first lost operation that the other side supplies.
        self.clock = dict(clock)
        self.filled: list[str] = []  # the actors of which the other side has operations in the gaps
        self.partial: set[str] = set()  # those of them whose later operations may have been compacted into the hole
        self.is_behind = False  # the other side has an operation that this one lacks
        self._counts = clock
        self._gaps = dict(hole.gaps)

    def lacking(self, actor: str) -> Bounds:
        return (*self._gaps.get(actor, ()), self._counts.get(actor, 0))

    def compare(self, actor: str, other: _Side) -> None:
        supplied = _combine(self.lacking(actor), other.lacking(actor), gt)
        if supplied:
            self.is_behind = True
            if supplied[0] < self._counts.get(actor, 0):
                self.filled.append(actor)
                self.clock[actor] = supplied[0]


class _RangeJoin:
    """Joins the entries in a range of keys for which neither side has more than one hole."""

    def __init__(self, our_clock: Counts, our_hole: Hole, their_clock: Counts, their_hole: Hole) -> None:
        self.ours = _Side(our_clock, our_hole)
        self.theirs = _Side(their_clock, their_hole)
        names = ActorTable()
        gaps = []
        for actor in sorted({*our_clock, *their_clock}):
            names.intern(actor)
            self.ours.compare(actor, self.theirs)
            self.theirs.compare(actor, self.ours)
            lacking = _combine(self.ours.lacking(actor), self.theirs.lacking(actor), and_)
            count = max(our_clock.get(actor, 0), their_clock.get(actor, 0))
            if bounds := _combine(lacking, (0, count), and_):
                gaps.append((actor, bounds))
        self.gaps: Gaps = frozenset(gaps)
        if our_hole.is_compacted:
            self.ours.partial = set(self.ours.filled)
        if their_hole.is_compacted:
            # ``_drop_partial`` removes the edits of these actors. If one were on both sides, none would be left.
            self.theirs.partial = set(self.theirs.filled) - self.ours.partial
        self._names = names
        self._pager = Pager(names, [])
        self._encoder = EntryEncoder(names)

    @property
    def is_compacted(self) -> bool:
        """Whether the result has entries of a compacted hole."""
        if not self.theirs.is_behind and not self.ours.is_behind:
            return self.ours.is_compacted and self.theirs.is_compacted
        return (self.ours.is_compacted and self.theirs.is_behind) or (self.theirs.is_compacted and self.ours.is_behind)

    @property
    def is_exact(self) -> bool:
        """False if later operations of a side may have been applied without those that the other side supplies."""
        return not (self.ours.is_behind and self.theirs.is_behind and (self.ours.partial or self.theirs.partial))

    def join(self, our: BlockEntry, their: BlockEntry) -> BlockEntry:
        if our == their or not self.ours.is_behind:
            return our
        if not self.theirs.is_behind:
            return their
        ours = self._decode(our)
        theirs = self._decode(their)
        if not self.is_exact:
            self._join_common(ours, theirs)
        ours.join(theirs, self._numbered(self.ours.clock), self._numbered(self.theirs.clock))
        return self._encoder.encode(our.key, ours.children.get(""))

    def _join_common(self, ours: Slots, theirs: Slots) -> None:
        """Join the objects that both sides have. Both are left with the result, which is its own join."""
        for key in ours.children:
            for our in ours.at(key):
                their = theirs.child(key, type(our))
                if isinstance(our, MapStore) and their is not None:
                    self._join_common(our, their)
                elif their is not None:
                    our_clock = self._drop_partial(our, self.ours)
                    their_clock = self._drop_partial(their, self.theirs)
                    our.join(their, our_clock, their_clock)
                    theirs.children[key] = _with_store(theirs.at(key), our.copy())

    def _drop_partial(self, store: Store, side: _Side) -> Clock:
        """Make ``store`` a state that has a prefix of each log, and return its clock.

        A type may rely on that: a counter has one total for each actor, and a total that has begun again at zero would
        replace the real one.
        """
        if isinstance(store, RegisterStore):
            # A write replaces all earlier ones of its actor, so it makes no difference that those are missing.
            clock = list(self._numbered(side.clock))
            for dot in store.dots():
                clock[dot & INDEX_MASK] = max(clock[dot & INDEX_MASK], dot >> INDEX_BITS)
            return clock
        without = self._numbered(side.clock | dict.fromkeys(side.partial, 0))
        if side.partial:
            # The join with an empty object removes what that has seen.
            empty = Slots(self._names).create(type(store))
            store.join(empty, without, self._numbered(dict.fromkeys(side.partial, SEQ_MAX)))
        return without

    def _numbered(self, clock: Counts) -> Clock:
        return [clock.get(actor, 0) for actor in self._names.names]

    def _decode(self, entry: BlockEntry) -> Slots:
        """Return a container with the entry's objects under the key ""."""
        return Slots(self._names, {"": self._pager.decode(entry.body)} if entry.body else {})


def _with_store(stores: list[Store], new: Store) -> Slot:
    """Return the slot of ``stores``, with ``new`` in place of the one of its type."""
    return {store.kind: store for store in (*stores, new)} if len(stores) > 1 else new


class HoleJoin:
    """Compares two states that may have holes, and joins their paged maps."""

    def __init__(self, ours: Coverage, theirs: Coverage) -> None:
        self._ours = ours
        self._theirs = theirs
        self._joins: dict[tuple[Gaps, bool, Gaps, bool], _RangeJoin] = {}
        self._ranges = [(our, self._join_of(our, their)) for our, their in _aligned(ours.holes, theirs.holes)]

    def _join_of(self, our: Hole, their: Hole) -> _RangeJoin:
        key = our.gaps, our.is_compacted, their.gaps, their.is_compacted
        if key not in self._joins:
            self._joins[key] = _RangeJoin(self._ours.clock, our, self._theirs.clock, their)
        return self._joins[key]

    @property
    def holes(self) -> Holes:
        """The holes of the result."""
        return _merged(hole._replace(gaps=join.gaps, is_compacted=join.is_compacted) for hole, join in self._ranges)

    @property
    def fills_ours(self) -> bool:
        """Whether the other side has any of the operations in our gaps."""
        return any(join.ours.filled for _, join in self._ranges)

    @property
    def is_exact(self) -> bool:
        """Whether the result is certain to be what its operations give."""
        return all(join.is_exact for _, join in self._ranges)

    def join_maps(self, ours: PagedState, theirs: PagedState, read: Read, write: Write) -> Maps:
        """Like ``paging.join_maps``, which is left with the maps that have no hole on either side."""
        paths = sorted({hole.path for hole, _ in self._ranges})
        maps = {path: blocks for path in paths if (blocks := self._join_map(path, ours, theirs, read, write))}
        return maps | join_maps(_without(ours, paths), _without(theirs, paths), read, write)

    def _join_map(
        self, path: MapPath, ours: PagedState, theirs: PagedState, read: Read, write: Write
    ) -> Sequence[Block]:
        """Return the blocks of the joined map at ``path``, which is removed from both unpaged parts."""
        pairs = side_by_side(ours.take_entries(path, theirs, read), theirs.take_entries(path, ours, read))

        def changes() -> Iterator[BlockEntry]:
            for our, their in pairs:
                our_hole = _hole_at(self._ours.holes, path, our.position)
                their_hole = _hole_at(self._theirs.holes, path, our.position)
                joined = self._join_of(our_hole, their_hole).join(our, their)
                if joined != our or path not in ours.maps:
                    yield joined

        return rewrite(ours.maps.get(path, ()), changes(), read, write, scale_of(path))


def _without(state: PagedState, paths: Sequence[MapPath]) -> PagedState:
    return state._replace(maps={path: blocks for path, blocks in state.maps.items() if path not in paths})


# -- as bytes ----------------------------------------------------------------------------------------------------------

_Seq: TypeAlias = Annotated[int, Meta(ge=0, le=SEQ_MAX)]
_Plain: TypeAlias = tuple[
    list[dict[str, tuple[_Seq, ...]]], list[tuple[MapPath, bytes, bytes, Annotated[int, Meta(ge=0)], bool]]
]
_decode = msgspec.msgpack.Decoder(_Plain).decode


def encode(holes: Holes) -> bytes:
    """Return the distinct gaps, and the holes, each with the index of its gaps."""
    indices: dict[Gaps, int] = {}
    rows = [hole._replace(gaps=indices.setdefault(hole.gaps, len(indices))) for hole in holes]  # type: ignore[arg-type]
    return msgspec.msgpack.encode(([dict(sorted(gaps)) for gaps in indices], rows))


def decode(raw: bytes | memoryview) -> Holes:
    """Decode the result of ``encode``. Raises ``InvalidBytes`` and msgspec's errors."""
    plain_gaps, rows = _decode(raw)
    gaps = [frozenset(plain.items()) for plain in plain_gaps]
    if any(index >= len(gaps) for _, _, _, index, _ in rows):
        raise InvalidBytes("malformed snapshot: damaged key range lists no missing operations")
    return tuple(Hole(path, start, end, gaps[index], is_compacted) for path, start, end, index, is_compacted in rows)


def check(coverage: Coverage) -> None:
    """Raise ``InvalidBytes`` unless a state with this clock can have these holes."""
    for hole in coverage.holes:
        check_map_path(hole.path)
        if hole.start >= hole.end or not hole.gaps:
            raise InvalidBytes("malformed snapshot: damaged key range is empty")
    if any((earlier.path, earlier.end) > (later.path, later.start) for earlier, later in pairwise(coverage.holes)):
        raise InvalidBytes("malformed snapshot: key ranges marked as damaged must be sorted and must not overlap")
    for gaps in {hole.gaps for hole in coverage.holes}:
        for actor, bounds in gaps:
            is_sorted = all(low < high for low, high in pairwise(bounds))
            if not bounds or len(bounds) % 2 or not is_sorted or bounds[-1] > coverage.clock.get(actor, 0):
                raise InvalidBytes("malformed snapshot: missing operations are unsorted, or beyond the vector clock")
