"""How the rows of a table that SQL has declared merge, where that differs from the records of a class.

Each new machine runs the app's migrations and inserts its initial rows, maybe before it has met the others. Being the
latest writes, those would replace what users have done since. On one database the second INSERT of a key would have
had no effect, so here it loses too. A migration's writes have a weak timestamp, and lose to all that is concurrent,
even to a delete.

A key that is used again after a delete is a new row, with the next *generation* (``generations``). A delete ends the
updates of the generation that it has seen, and of no later one. Concurrent inserts of a key are one row.

A table's record in the catalog has generations too. Only the latest counts, so old code adds nothing to a table that
was dropped and created again. But no creation loses to a mere drop, which would take the rows of a new table.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossamer.crdt.core.clock import INDEX_MASK
from gossamer.crdt.core.hlc import WEAK_STAMP_MAX
from gossamer.crdt.core.rows import PACKED_NONE
from gossamer.crdt.tables.generations import FIRST, GenerationMarks
from gossamer.crdt.types.register import Written


class RowMerge:
    """Decides which writes of one row count. ``marks`` are its concurrent creations and tombstones.

    The ``live`` generations have outlasted the deletes. ``creations`` has theirs, in the order of ``marks``. Without
    any, the row is absent.
    """

    __slots__ = ("_ends", "_generations", "_replaced_below", "creations", "live")

    def __init__(self, marks: Sequence[Written], generations: GenerationMarks, *, is_declaration: bool) -> None:
        self._generations = generations
        self._ends = {}  # by actor. A creation's mark follows its cells
        created: dict[Written, int] = {}
        ordinary = set()
        deleted_below = FIRST
        for mark in marks:
            dot, stamp, raw = mark
            generation = generations.of_mark(dot)
            if raw == PACKED_NONE:
                deleted_below = max(deleted_below, generation + 1)
                continue
            self._ends[dot & INDEX_MASK] = dot
            created[mark] = generation
            if stamp >= WEAK_STAMP_MAX:
                ordinary.add(generation)
                deleted_below = max(deleted_below, generation)
        if is_declaration:
            ordinary.clear()
            deleted_below = max(created.values(), default=FIRST)
        # An ordinary INSERT outlasts a delete that has not seen it.
        self.live = ordinary | {generation for generation in created.values() if generation >= deleted_below}
        self._replaced_below = max([deleted_below, *self.live])
        self.creations = [mark for mark, generation in created.items() if generation in self.live]

    def winner(self, column: str, writes: Sequence[Written]) -> Written | None:
        """Return the write that counts, or None if all belong to deleted rows.

        ``writes`` are in the order of ``RegisterStore.ordered``, which breaks ties alike on all replicas.
        """
        ranked = [(rank, write) for write in writes if (rank := self._rank(column, write, writes))]
        return max(ranked, key=lambda pair: pair[0])[1] if ranked else None

    def _rank(self, column: str, write: Written, writes: Sequence[Written]) -> tuple[int, ...]:
        """The latest UPDATE is highest, then the latest INSERT after a delete, the earliest INSERT, and migrations.

        Those rank by their place in the app's history, whenever each has run: by generation, and an UPDATE follows the
        INSERT. A write to a deleted row has no rank.
        """
        dot, stamp, _ = write
        is_update = dot > self._ends.get(dot & INDEX_MASK, 0)
        seen = self._generations.of_update(column, dot) if is_update else [self._generations.of_mark(dot)]
        generation = max(self.live.intersection(seen), default=None)
        if generation is None or (is_update and self._has_seen_only_deleted(generation, writes)):
            return ()
        if stamp < WEAK_STAMP_MAX:
            return 0, generation, is_update, stamp  # these fall with time
        if is_update:
            return 3, stamp
        return (1, -stamp) if generation == FIRST else (2, stamp)

    def _has_seen_only_deleted(self, generation: int, writes: Sequence[Written]) -> bool:
        """Whether the updates of ``generation`` in a register belong to a row that was deleted or replaced.

        A new machine's insert makes that generation live again. But an update of its row would have replaced its cell.
        """
        if generation >= self._replaced_below:
            return False
        inserters = {dot & INDEX_MASK for dot, _, _ in writes if dot <= self._ends.get(dot & INDEX_MASK, 0)}
        creations = (dot for dot, _, _ in self.creations if self._generations.of_mark(dot) == generation)
        return all(dot & INDEX_MASK in inserters for dot in creations)
