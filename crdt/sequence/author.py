"""The per-actor index of a text or list, which finds an element by its id.

Operations identify an element by its id: the actor, the sequence number of the insertion, and the offset within
that. In memory, the elements of each actor are instead numbered from 1, so that text from many operations can be one
span. An ``Author`` converts between the two, and finds the span of a number.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import attrgetter
from typing import TypeAlias

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.sequence.spans import Span

Element: TypeAlias = int  # ``number << INDEX_BITS | actor``, valid in this replica only; 0 stands for none
Range: TypeAlias = tuple[int, int, int]  # an actor, and the numbers of its first and last element in the range

BLOCK_MAX = 1024  # spans; a fuller block is halved

first_of = attrgetter("first")


class SpansByNumber:
    """The spans of one actor, sorted by number. A span may grow or shrink at either end, but none overlap.

    They are stored in blocks, so that adding or removing one shifts only the rest of its block.
    """

    __slots__ = ("blocks",)

    def __init__(self) -> None:
        self.blocks: list[list[Span]] = []  # none is empty

    def spans(self) -> Iterator[Span]:
        return chain.from_iterable(self.blocks)

    def span(self, element: Element) -> tuple[Span, int]:
        """Return the span of an existing element, and its offset there."""
        span = self.blocks[-1][-1]  # most edits are in the newest one
        if element < span.first:
            block_index, at = self._bisect(element)
            span = self.blocks[block_index][at - 1 if at else 0]
        return span, (element - span.first) >> INDEX_BITS

    def span_from(self, element: Element) -> Span | None:
        """Return the span that has ``element``, or else the next one."""
        blocks = self.blocks
        if not blocks:
            return None
        block_index, at = self._bisect(element)
        block = blocks[block_index]
        if at:
            span = block[at - 1]
            if element < span.first + (span.size << INDEX_BITS):
                return span
        if at < len(block):
            return block[at]
        return blocks[block_index + 1][0] if block_index + 1 < len(blocks) else None

    def add(self, span: Span) -> None:
        blocks = self.blocks
        if not blocks:
            blocks.append([span])
            return
        block = blocks[-1]
        if span.first > block[-1].first:
            block_index = len(blocks) - 1
            block.append(span)
        else:
            block_index, at = self._bisect(span.first)
            block = blocks[block_index]
            block.insert(at, span)
        if len(block) > BLOCK_MAX:
            half = len(block) // 2
            blocks[block_index : block_index + 1] = [block[:half], block[half:]]

    def fill(self, spans: list[Span]) -> None:
        """Replace all spans with these, which are sorted."""
        self.blocks = [spans[at : at + BLOCK_MAX] for at in range(0, len(spans), BLOCK_MAX)]

    def remove(self, span: Span) -> None:
        block_index, at = self._bisect(span.first)
        del self.blocks[block_index][at - 1]
        if not self.blocks[block_index]:
            del self.blocks[block_index]

    def _bisect(self, element: Element) -> tuple[int, int]:
        """Return the block and index after the last span that begins at or before ``element``, or else (0, 0)."""
        blocks = self.blocks
        block_index = len(blocks) - 1
        if block_index and element < blocks[block_index][0].first:
            block_index = bisect_right(blocks, element, 1, block_index, key=_first_in_block) - 1
        return block_index, bisect_right(blocks[block_index], element, key=first_of)


def _first_in_block(block: list[Span]) -> Element:
    return block[0].first


class Author(SpansByNumber):
    """The elements that one actor has inserted into one sequence, and the operation that each came from.

    All replicas apply an actor's operations in order, so they assign the same numbers. After a purge, that holds only
    once they have renumbered (see ``purge``).
    """

    __slots__ = ("count", "has_gaps", "last", "purged_runs", "seqs", "starts", "tail", "width", "widths")

    def __init__(self) -> None:
        super().__init__()
        self.count = 0  # the highest number
        self.last = 0  # the sequence number of the latest insertion
        self.purged_runs = 0  # about how many runs renumbering would free; 0 if it is not needed
        self.has_gaps = False  # whether some numbers belong to purged elements
        # The span of the latest element, if that is known to be visible and to have no right child. Typing extends it
        # without any other check, so each change that may break those conditions must reset this.
        self.tail: Span | None = None
        # Consecutive insertions of equal size form one *run*. In run i, operation ``seqs[i] + n`` has inserted
        # ``widths[i]`` elements from the number ``starts[i] + n * widths[i]``. In arrays, a run takes only 24 B.
        self.seqs = array("q")
        self.starts = array("q")
        self.widths = array("q")
        self.width = 0  # a copy of ``widths[-1]`` that is quicker to read; 0 if it is not known

    def record(self, seq: int, size: int) -> int:
        """Record that operation ``seq`` inserts ``size`` elements. Returns the number of the first."""
        number = self.count + 1
        if not self.count or seq != self.last + 1 or self.widths[-1] != size:
            self.seqs.append(seq)
            self.starts.append(number)
            self.widths.append(size)
        self.last = seq
        self.width = size
        self.count += size
        return number

    def record_run(self, seq: int, width: int, times: int) -> None:
        """Record ``times`` operations from ``seq`` on, each of which inserts ``width`` elements."""
        self.record(seq, width)
        self.count += width * (times - 1)
        self.last = seq + times - 1

    def record_new(self, runs: Iterator[tuple[int, int, int]]) -> None:
        """Record those operations of ``runs`` that are later than all recorded ones."""
        for seq, width, times in runs:
            last = seq + times - 1
            if last > self.last:
                first = max(seq, self.last + 1)
                self.record_run(first, width, last - first + 1)

    def count_before(self, seq: int, offset: int) -> int:
        """Return how many elements have a lower id, which is also the number of the last of them."""
        run = bisect_right(self.seqs, seq) - 1
        if run < 0:
            return 0
        end = self.starts[run + 1] - 1 if run + 1 < len(self.starts) else self.count
        width = self.widths[run]
        if offset > width:
            offset = width
        number = self.starts[run] - 1 + (seq - self.seqs[run]) * width + offset
        return number if number < end else end

    def existing_number(self, seq: int, offset: int) -> int:
        """Like ``number_of``, but return 0 for a purged element too."""
        number = self.number_of(seq, offset)
        return number if not self.has_gaps or self.has(number) else 0

    def has(self, number: int) -> bool:
        """Whether this element exists, visible or as a tombstone."""
        if not self.blocks:
            return False
        actor = self.blocks[0][0].first & INDEX_MASK
        span = self.span_from(number << INDEX_BITS | actor)
        return span is not None and span.first >> INDEX_BITS <= number

    def number_of(self, seq: int, offset: int) -> int:
        """Return the number of the element with this id, or 0 if no recorded operation has inserted it."""
        run = bisect_right(self.seqs, seq) - 1
        if run < 0 or offset >= self.widths[run]:
            return 0
        starts = self.starts
        number = starts[run] + (seq - self.seqs[run]) * self.widths[run] + offset
        next_start = starts[run + 1] if run + 1 < len(starts) else self.count + 1
        return number if number < next_start else 0

    def origin(self, number: int) -> tuple[int, int, int]:
        """Return the sequence number of the element's insertion, the element's offset, and the insertion's size."""
        run = bisect_right(self.starts, number) - 1
        width = self.widths[run]
        if width == 1:
            return self.seqs[run] + number - self.starts[run], 0, 1
        step, offset = divmod(number - self.starts[run], width)
        return self.seqs[run] + step, offset, width

    def truncate(self, count: int) -> None:
        """Drop the operations after the element ``count``, which must be the last of its operation."""
        while self.starts and self.starts[-1] > count:
            del self.seqs[-1], self.starts[-1], self.widths[-1]
            self.width = 0
        self.count = count
        self.tail = None
        self.last = 0
        if count:
            self.last, _, _ = self.origin(count)

    def purge(self, span: Span) -> None:
        """Remove a span permanently. Its numbers become a gap."""
        low = span.first >> INDEX_BITS
        self.remove(span)
        runs_inside = bisect_right(self.starts, low + span.size - 1) - bisect_right(self.starts, low - 1)
        self.purged_runs += max(1, runs_inside)
        self.has_gaps = True
        self.tail = None

    def runs(self) -> Iterator[tuple[int, int, int]]:
        """Yield each run as its first sequence number, the size of its operations, and their count."""
        ends = [*self.starts[1:], self.count + 1]
        for seq, start, width, end in zip(self.seqs, self.starts, self.widths, ends, strict=True):
            yield seq, width, (end - start) // width

    def runs_between(self, low: int, high: int) -> Iterator[tuple[int, int, int]]:
        """Like ``runs``, for only the operations that have inserted the elements ``low`` to ``high``."""
        run = bisect_right(self.starts, low) - 1
        while run < len(self.starts) and self.starts[run] <= high:
            start = self.starts[run]
            width = self.widths[run]
            end = self.starts[run + 1] - 1 if run + 1 < len(self.starts) else self.count
            first = (max(low, start) - start) // width
            last = (min(high, end) - start) // width
            yield self.seqs[run] + first, width, last - first + 1
            run += 1

    def is_prefix_of(self, other: Author) -> bool:
        """Whether each number here has the same id in ``other``."""
        runs = len(self.seqs)
        return (
            self.count <= other.count
            and self.seqs == other.seqs[:runs]
            and self.starts == other.starts[:runs]
            and self.widths == other.widths[:runs]
            and (runs == len(other.starts) or self.count < other.starts[runs])
        )

    def copy_without_spans(self) -> Author:
        copy = Author()
        copy.count = self.count
        copy.last = self.last
        copy.has_gaps = self.has_gaps
        copy.purged_runs = self.purged_runs
        copy.seqs = self.seqs[:]
        copy.starts = self.starts[:]
        copy.widths = self.widths[:]
        return copy
