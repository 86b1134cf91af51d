"""Converts between the id of an element in a text or list, and its number.

Operations identify an element by its id: the actor, the sequence number of the insertion, and the offset within
that. In memory, the elements of each actor are instead numbered from 1, so that text from many operations can be one
span.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from typing import TypeAlias

from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.sequence.span import Span

Range: TypeAlias = tuple[int, int, int]  # an actor, and the numbers of its first and last element in the range

NARROW_MAX = (1 << 32) - 1  # the greatest value in an array of the type "I"


class Author:
    """The elements that one actor has inserted into one sequence, and the operation that each came from.

    All replicas apply an actor's operations in order, so they assign the same numbers. After a purge, that holds only
    once they have renumbered (see ``purge``).
    """

    __slots__ = ("count", "has_gaps", "last", "purged_runs", "seqs", "starts", "tail", "width", "widths")

    def __init__(self) -> None:
        self.count = 0  # the highest number
        self.last = 0  # the sequence number of the latest insertion
        self.purged_runs = 0  # about how many runs renumbering would free; 0 if it is not needed
        self.has_gaps = False  # whether some numbers belong to purged elements
        # The span of the latest element, if that is known to be visible and to have no right child. Typing extends it
        # without any other check, so each change that may break those conditions must reset this.
        self.tail: Span | None = None
        # Consecutive insertions of equal size form one *run*. In run i, operation ``seqs[i] + n`` has inserted
        # ``widths[i]`` elements from the number ``starts[i] + n * widths[i]``. In arrays, a run takes only 12 B.
        self.seqs = array("I")
        self.starts = array("I")
        self.widths = array("I")
        self.width = 0  # a copy of ``widths[-1]`` that is quicker to read; 0 if it is not known

    def record(self, seq: int, size: int) -> int:
        """Record that operation ``seq`` inserts ``size`` elements. Returns the number of the first."""
        number = self.count + 1
        if not self.count or seq != self.last + 1 or self.widths[-1] != size:
            if (seq > NARROW_MAX or number > NARROW_MAX) and self.seqs.typecode == "I":
                self.seqs = array("q", self.seqs)
                self.starts = array("q", self.starts)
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

    def number_of(self, seq: int, offset: int) -> int:
        """Return the number of the element with this id, or 0 if no recorded operation has inserted it."""
        run = bisect_right(self.seqs, seq) - 1
        if run < 0 or offset >= self.widths[run]:
            return 0
        starts = self.starts
        number = starts[run] + (seq - self.seqs[run]) * self.widths[run] + offset
        next_start = starts[run + 1] if run + 1 < len(starts) else self.count + 1
        return number if number < next_start else 0

    def last_number_of(self, seq: int) -> int:
        """Return the number of the last element that operation ``seq`` has inserted, or 0."""
        run = bisect_right(self.seqs, seq) - 1
        if run < 0:
            return 0
        starts = self.starts
        number = starts[run] + (seq - self.seqs[run] + 1) * self.widths[run] - 1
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
        """Note that a span was removed permanently. Its numbers become a gap."""
        low = span.first >> INDEX_BITS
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

    def copy(self) -> Author:
        copy = Author()
        copy.count = self.count
        copy.last = self.last
        copy.has_gaps = self.has_gaps
        copy.purged_runs = self.purged_runs
        copy.seqs = self.seqs[:]
        copy.starts = self.starts[:]
        copy.widths = self.widths[:]
        return copy
