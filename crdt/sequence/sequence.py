"""The CRDT state of a text or list: adds deletion, undo, snapshots and purges to the ``fugue`` tree."""

from collections.abc import Iterator, Sequence
from typing import Any, ClassVar

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Clock, Op, Owner, Ranks, Rows, Seen, Store, Thaw
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.path import Path
from gossamer.crdt.sequence import columns
from gossamer.crdt.sequence.author import Range
from gossamer.crdt.sequence.edits import Erase, write_targets
from gossamer.crdt.sequence.fugue import Fugue
from gossamer.crdt.sequence.purge import Purge, finish_renumbering
from gossamer.crdt.sequence.union import align_purges, unite

# The sequence number and offset of a range's first element, and of its last. Unlike numbers, these never change.
type Edges = tuple[int, int, int, int]


class SequenceStore(Fugue, Store):
    """The state that texts and lists have in common.

    Join   the union of the elements. One is visible unless either side has removed it.
    Delta  an insertion or a removal. The document's clock ensures that none is applied twice.
    """

    __slots__ = ("displaced",)
    is_ordered = True
    _purge: ClassVar[type[Purge]]

    def __init__(self) -> None:
        super().__init__()
        self.displaced = 0  # the sequence number of the last purge that has moved orphans, and so needs an event

    # -- reading -----------------------------------------------------------------------------------------------------

    def is_live(self) -> bool:
        return self.spans.live > 0

    def is_bottom(self) -> bool:
        return not self.authors

    def size(self) -> int:
        return self.spans.live

    def mark(self, names: ActorTable) -> Any:
        return self.content()

    def removed_count(self) -> int:
        return sum(span.size for span in self.spans if not span.live)

    def dots(self) -> Iterator[Dot]:
        for actor, author in self.authors.items():
            yield author.last << INDEX_BITS | actor

    def ranges(self, index: int, count: int) -> list[Range]:
        """Return the ``count`` visible values from ``index`` on, as unsorted ranges."""
        span, offset = self.spans.find(index)
        if offset + count <= span.size:
            return self.values_in(span, offset, count)
        return [values for part in self.spans.visible_parts(index, count) for values in self.values_in(*part)]

    def edges(self, actor: int, low: int, high: int) -> Edges:
        author = self.authors[actor]
        first_seq, first_offset, _ = author.origin(low)
        last_seq, last_offset, _ = author.origin(high)
        return first_seq, first_offset, last_seq, last_offset

    def between(self, actor: int, edges: Edges) -> Range:
        """Return the current numbers of the range that has these ``edges``."""
        first_seq, first_offset, last_seq, last_offset = edges
        author = self.authors[actor]
        low = author.count_before(first_seq, first_offset) + 1
        high = author.count_before(last_seq, last_offset + 1)
        return actor, low, high

    # -- deleting and undoing ----------------------------------------------------------------------------------------

    def remove(self, by: Dot, seen: Seen, rows: Rows) -> None:
        # ``by`` itself inserts nothing, and its author has seen all its own earlier insertions.
        limits: dict[int, int] = {}
        for dot in (by, *seen):
            actor = dot & INDEX_MASK
            if actor in self.authors:
                count = self.authors[actor].count_before((dot >> INDEX_BITS) + 1, 0)
                limits[actor] = max(count, limits.get(actor, 0))
        # Only visible values are visited, or each removal would take longer than the one before.
        for actor, low, high in self.ranges(0, self.spans.live) if self.spans.live else ():
            if low <= limits.get(actor, 0):
                self.erase(actor, low, min(high, limits[actor]))

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        """Return the pieces that a removal hides, as a list, or the actor of an insertion and its count of elements."""
        if not op.adds and isinstance(op, Erase):  # the first test is the quicker one
            return self.visible_pieces(op.ranges(self, dot, refs))
        actor = dot & INDEX_MASK
        author = self.authors.get(actor)
        count = 0 if author is None else author.count
        return actor, count

    def restore(self, memento: Any) -> None:
        if isinstance(memento, list):
            for piece in memento:
                self.show(*piece)
        else:
            self.truncate(*memento)

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        finish_renumbering(self)
        return columns.freeze_visible(self, names) if live else columns.freeze(self, names)

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        columns.thaw(self, columns.decode(plain, self.kind), names)
        self.pack()

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        align_purges(self, other, mine, theirs)
        unite(self, other)
        self.pack()

    # -- purging -----------------------------------------------------------------------------------------------------

    def purge_all(self, path: Path, doc: Owner) -> Op:
        """Return the next operation of ``doc``, which discards all present elements. ``purge`` has its laws."""
        ranges = [(actor, 1, self.authors[actor].count) for actor in doc.actors.ordered(self.authors)]
        return self._purge(path, write_targets(self, ranges, doc), [])
