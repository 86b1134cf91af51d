"""Writes the barriers, purges, settles and forgets of release 0.8, which stored logs still have.

A leader lists the tombstones and writes a barrier. A change that depends on it is an answer. Once all known writers
have answered, the leader discards what it has listed. Of two leaders, one gives up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any

from gossamer.crdt import Document
from gossamer.crdt.core.actors import is_genesis
from gossamer.crdt.core.causal import Op, Store, covers, dots_of, more_limits, write_limits
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.core.path import Step, as_wire, below
from gossamer.crdt.engine.retirement import Barrier
from gossamer.crdt.sequence.author import Range
from gossamer.crdt.sequence.edits import RANGES_MAX, Place, merge_adjacent, write_place, write_targets
from gossamer.crdt.sequence.fugue import RIGHT, ROOT
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.sequence.span import as_list
from gossamer.crdt.types.counter_rows import RowStore
from gossamer.crdt.types.cursor import SequenceHandle
from gossamer.crdt.types.flag import ConcedeFlag, SettleFlag, StrictFlagStore
from gossamer.crdt.types.remove_wins_set import Concede, Settle, StrictSetStore
from tests import inside

PURGED_MAX = 128  # ranges in one purge
ASK_AGAIN = 8  # calls after which a leader repeats its barrier
BACKOFF = 2  # calls in which a replica begins no round, after another leader's barrier

Part = tuple[tuple[Step, ...], type[Store], Any]  # an object, and some of its tombstones


@dataclass
class Round:
    barrier_seq: int
    clock: list[int]
    closed: set[str]
    parts: list[Part]
    answered: set[str] = field(default_factory=set)
    calls: int = 0


class OldDocument(Document):
    """A document that collects garbage as 0.8 did. It needs its history."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._round: Round | None = None
        self._read = self.clock  # the changes that were searched for barriers and answers
        self._is_asked = False
        self._backoff = 0

    def _drop_implied_deps(self, causes: Any) -> None:
        if not self._root.forgets:  # a leader recognises an answer only by a direct dependency
            inside.drop_implied_deps(super())(causes)

    def _commit(self, change: Any) -> None:
        inside.commit(super())(change)
        self._read_changes()
        self._is_asked = False

    def join(self, *args: Any, **options: Any) -> Any:
        before = self.clock
        self._read_changes()
        try:
            return super().join(*args, **options)
        finally:
            if self.clock != before:
                self._round = None  # the snapshot may hide another leader's barrier
                self._read = self.clock

    def compact(self, stable_clock: Any) -> None:
        self._read_changes()
        super().compact(stable_clock)

    def renew(self, actor: str) -> None:
        super().renew(actor)
        self._round = None

    def _read_changes(self) -> None:
        if not self._root.forgets or self._read == self.clock:
            self._read = self.clock
            return
        changes = self.changes_since(self._read)
        self._read = self.clock
        for change in changes:
            if change.actor == self.actor:
                continue
            asks = any(type(op) is Barrier and op.asks for op in change.ops)
            if asks:
                self._is_asked = True
                self._backoff = BACKOFF
            if self._round is not None:
                if change.deps.get(self.actor, 0) >= self._round.barrier_seq:
                    self._round.answered.add(change.actor)
                if asks and (change.actor in self._round.answered or change.actor < self.actor):
                    self._round = None

    def collect_garbage(self, **options: Any) -> int:
        return sum(self.collect_garbage_in_steps(**options))

    def collect_garbage_in_steps(
        self,
        *,
        lead: bool = True,
        is_enough: Callable[[Collection[str]], bool] = lambda answered: True,
        is_awaited: Callable[[str], bool] = lambda actor: True,
    ) -> Iterator[int]:
        """Each operation that discards is a step."""

        def unanswered(current: Round) -> set[str]:
            self._read_changes()
            writers = {actor for actor in self.clock if not is_genesis(actor) and is_awaited(actor)}
            return writers - current.closed - current.answered - {self.actor}

        self._read_changes()
        self.retire(*self.overtaken)
        if (current := self._round) is not None:
            if unanswered(current) & self.retired.keys():
                self._round = None
            elif not unanswered(current) and is_enough(current.answered):
                yield from self._discard(current, lambda: not self._read_changes() and self._round is current)
                self._round = None
        if lead and self._round is not None:
            self._round.calls += 1
            if self._round.calls % ASK_AGAIN == 0:
                self.write(Barrier("", asks=True))
        elif lead and self._backoff:
            self._backoff -= 1
        elif lead:
            is_alone = all(actor == self.actor or is_genesis(actor) for actor in self.clock)
            parts = [part for part in garbage_in(self._root) if not (is_alone and issubclass(part[1], StrictSetStore))]
            new = Round(self.upcoming, list(self._clock), set(self.retired), parts)
            if parts and not unanswered(new) and is_enough([]):
                yield from self._discard(new, lambda: not unanswered(new))
            elif parts:
                self._round = new
                self.write(Barrier("", asks=True))
        if self._is_asked:
            self.write(Barrier("", asks=False))

    def _discard(self, current: Round, is_valid: Callable[[], bool]) -> Iterator[int]:
        while current.parts and is_valid():
            yield discard(self, current.parts.pop(0), current.clock)


def edge_beside_tombstones(store: SequenceStore, index: int) -> int:
    """Choose an edge for an insertion whose parent is no tombstone, which a leader might purge."""
    usual = store.edge(index)
    if index:
        span, offset = store.spans.find(index - 1)
        right = (span.first + (offset << INDEX_BITS)) << 1 | RIGHT
        if offset + 1 < span.size or not span.right:
            return usual
        following = store.spans.after(span)
    else:
        span, right, following = store.root, ROOT, store.spans.first()
    if following is None or following.live:
        return usual
    tombstones = {}
    while following is not None and not following.live:
        tombstones[following.first] = following
        following = store.spans.after(following)
    # If the next visible element descends from the left neighbour, another right child of that could sort after it.
    while following is not None and span.right:
        last = as_list(span.right)[-1]
        if last not in tombstones:
            return following.first << 1
        span = tombstones[last]
    return right


def place_as_in_its_release(handle: SequenceHandle, store: SequenceStore | None, index: int) -> Place:
    """Stand in for ``SequenceHandle._place``. Only an ``OldDocument`` that has seen a barrier gets another result."""
    doc = inside.doc(handle)
    if store is None or not isinstance(doc, OldDocument) or not inside.root(doc).forgets:
        return USUAL_PLACE(handle, store, index)
    author = store.authors.get(doc.index)
    if author is not None and store.spans.is_end_of(author.tail, index):
        return USUAL_PLACE(handle, store, index)
    return write_place(store, edge_beside_tombstones(store, index), doc)


# A document does not choose the classes of its handles, so a subclass cannot override this.
USUAL_PLACE = inside.place(SequenceHandle)
inside.put(SequenceHandle, place=place_as_in_its_release)


def discard_all(doc: Document) -> int:
    """Discard all tombstones at once, as a leader did that waited for no other writer."""
    return sum(discard(doc, part, list(inside.clock(doc))) for part in list(garbage_in(inside.root(doc))))


def garbage_in(holder: Store, above: tuple[Step, ...] = ()) -> Iterator[Part]:
    for step, store in holder.inside():
        path = below(above, step)
        if isinstance(store, SequenceStore):
            everything = [(actor, 1, author.count) for actor, author in store.authors.items()]
            # Edges stay valid if the sequence is renumbered before the purge.
            found = [(actor, store.edges(actor, low, high)) for actor, low, high in purgeable(store, everything)]
            yield from ((path, type(store), found[at : at + PURGED_MAX]) for at in range(0, len(found), PURGED_MAX))
        elif isinstance(store, RowStore) and store.spent():
            yield path, type(store), store.spent()
        elif isinstance(store, StrictSetStore) and store.removed:
            yield path, type(store), None
        yield from garbage_in(store, path)


def discard(doc: Document, part: Part, clock: list[int]) -> int:
    """Discard what is still garbage of a part that was listed at ``clock``. Returns how many items that were."""
    path, store_type, found = part
    store = doc.find(path, store_type)
    total = 0
    for op, count in () if store is None else _discarding(doc, as_wire(path), store, found, clock):
        doc.write(op, True)
        total += count
    return total


def _discarding(doc: Document, path: Any, store: Store, found: Any, clock: list[int]) -> Iterator[tuple[Op, int]]:
    if isinstance(store, SequenceStore):
        listed = sorted(store.between(actor, edges) for actor, edges in found if actor in store.authors)
        if ranges := purgeable(store, listed)[:RANGES_MAX]:
            targets = write_targets(store, ranges, doc)
            known = more_limits(known_children(store, ranges), doc)
            yield inside.purge_type(store)(path, targets, known), sum(high - low + 1 for _, low, high in ranges)
    elif isinstance(store, RowStore):
        if rows := {index: seq for index, seq in found.items() if store.spent().get(index) == seq}:
            yield inside.forget_type(store)(path, write_limits(rows, doc)), len(rows)
    elif isinstance(store, StrictSetStore):
        concede, settle = (ConcedeFlag, SettleFlag) if isinstance(store, StrictFlagStore) else (Concede, Settle)
        limits: dict[int, int] = {}
        count = 0
        for raw, cell in list(store.removed.items()):
            seen = [dot for dot in dots_of(cell) if covers(clock, dot)]
            for dot in seen:
                limits[dot & INDEX_MASK] = max(dot >> INDEX_BITS, limits.get(dot & INDEX_MASK, 0))
            if len(seen) == len(dots_of(cell)):
                count += 1
                if raw in store.added:
                    yield concede(path, raw, doc.seen(dots_of(store.added[raw]))), 0
        if limits:
            yield settle(path, write_limits(limits, doc)), count


def purgeable(store: SequenceStore, ranges: list[Range]) -> list[Range]:
    """The tombstones in ``ranges``, except those whose values were only moved."""
    moved = getattr(store, "moved", {})
    found = []
    for actor, low, high in ranges:
        for span, begin, end in store.spans_among(actor, low, high):
            for number in () if span.live else range(begin, end + 1):
                move = moved.get(number << INDEX_BITS | actor)
                if move is None or not store.span(move.slot)[0].live:
                    found.append((actor, number, number))
    return merge_adjacent(found)


def known_children(store: SequenceStore, ranges: list[Range]) -> dict[int, int]:
    """The latest insertion of each actor that has a surviving child of an element in ``ranges``."""
    purged = {number << INDEX_BITS | actor for actor, low, high in ranges for number in range(low, high + 1)}
    actors = set()
    for element in purged:
        span, offset = store.span(element)
        following = [element + (1 << INDEX_BITS)] if offset + 1 < span.size else []
        children = (*store.children(element << 1), *store.children(element << 1 | 1), *following)
        actors.update(child & INDEX_MASK for child in children if child not in purged)
    return {actor: store.authors[actor].last for actor in actors}
