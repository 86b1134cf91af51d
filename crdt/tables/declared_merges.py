"""How the rows of a table that SQL has declared merge, where that differs from the records of a class.

Each new machine runs the app's migrations and inserts its initial rows, maybe before it has met the others. Being the
latest writes, those would replace what users have done since. On one database the second INSERT of a key would have
had no effect, so here it loses too. A migration's writes have a weak timestamp, and lose to all that is concurrent,
even to a delete. But one that replaces a user's update takes its rank, since it may be computed from that.

Among themselves, migrations rank by their place in the history of the cell, whenever each machine has run them. So a
later revision wins, and only of two runs of the same one the earlier.

A key that is used again after a delete is a new row, with the next *generation* (``generations``). A delete ends the
updates of the generation that it has seen, and of no later one. Concurrent inserts of a key are one row.

A new machine counts generations too, as when a migration rebuilds a table. But those rows have only replaced its own,
so they yield to the work of users elsewhere as its initial rows do (``Generation.is_unshared``).

A table's record in the catalog has generations too. Only the latest counts, so old code adds nothing to a table that
was dropped and created again. But no creation loses to a mere drop, which would take the rows of a new table.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

from gossamer.crdt.core.clock import INDEX_MASK, Dot
from gossamer.crdt.core.hlc import WEAK_STAMP_MAX
from gossamer.crdt.core.rows import PACKED_NONE
from gossamer.crdt.tables.generations import FIRST, Followed, Generation, GenerationMarks
from gossamer.crdt.types.register import Written


class _Rank(IntEnum):
    MIGRATION = 0
    FIRST_INSERT = 1  # the earliest wins
    REUSING_INSERT = 2  # after the delete of a row that others may have too. The latest wins
    UPDATE = 3  # the latest wins


class RowMerge:
    """Decides which writes of one row count. ``marks`` are its concurrent creations and tombstones.

    The ``live`` generations have outlasted the deletes. ``creations`` has theirs, in the order of ``marks``. Without
    any, the row is absent.
    """

    __slots__ = ("_ends", "_generations", "_replaced_below", "creations", "live")

    def __init__(self, marks: Sequence[Written], generations: GenerationMarks, *, is_declaration: bool) -> None:
        self._generations = generations
        self._ends = {}  # by actor. A creation's mark follows its cells
        created: dict[Written, Generation] = {}
        deleted_below = FIRST
        has_user_deleted = False
        for mark in marks:
            dot, stamp, raw = mark
            generation = generations.of_mark(dot)
            if raw == PACKED_NONE:
                deleted_below = max(deleted_below, generation.number + 1)
                has_user_deleted |= stamp >= WEAK_STAMP_MAX
                continue
            self._ends[dot & INDEX_MASK] = dot
            created[mark] = generation
            if stamp >= WEAK_STAMP_MAX and not generation.is_unshared:
                deleted_below = max(deleted_below, generation.number)

        def is_live(stamp: int, generation: Generation) -> bool:
            if stamp >= WEAK_STAMP_MAX:
                return True  # an ordinary INSERT outlasts a delete that has not seen it
            is_initial = generation.is_unshared and not generation.follows_user
            return generation.number >= deleted_below and not (is_initial and has_user_deleted)

        if is_declaration:
            deleted_below = max((it.number for it in created.values()), default=FIRST)
            self.live = {deleted_below} if created else set()
        else:
            self.live = {it.number for (_, stamp, _), it in created.items() if is_live(stamp, it)}
        self._replaced_below = max([deleted_below, *self.live])
        self.creations = [mark for mark, generation in created.items() if generation.number in self.live]

    def winner(self, column: str, writes: Sequence[Written]) -> Written | None:
        """Return the write that counts, or None if all belong to deleted rows.

        ``writes`` are in the order of ``RegisterStore.ordered``, which breaks ties alike on all replicas.
        """
        ranked = [(rank, write) for write in writes if (rank := self._rank(column, write, writes))]
        return max(ranked, key=lambda pair: pair[0])[1] if ranked else None

    def past_of(self, column: str, writes: Sequence[Written]) -> Followed:
        """Return what a migration follows if it replaces these writes."""
        winner = self.winner(column, writes)
        if winner is None:
            return Followed()
        dot, stamp, _ = winner
        if stamp >= WEAK_STAMP_MAX:
            return Followed(stamp) if self._is_update(dot) else Followed()
        user_stamp, migrations = self._generations.followed_by(column, dot)
        return Followed(user_stamp, migrations + self._is_update(dot))

    @property
    def is_from_user(self) -> bool:
        return any(map(self._is_from_user, self.creations))

    def _is_from_user(self, creation: Written) -> bool:
        """Whether a user has inserted this row, or one that migrations have replaced by it."""
        dot, stamp, _ = creation
        return stamp >= WEAK_STAMP_MAX or self._generations.of_mark(dot).follows_user

    def _is_update(self, dot: Dot) -> bool:
        return dot > self._ends.get(dot & INDEX_MASK, 0)

    def _rank(self, column: str, write: Written, writes: Sequence[Written]) -> tuple[int, ...]:
        """The highest one wins. A write to a deleted row has no rank."""
        dot, stamp, _ = write
        is_update = self._is_update(dot)
        own = self._generations.of_mark(dot)
        seen = self._generations.of_update(column, dot) if is_update else [own.number]
        generation = max(self.live.intersection(seen), default=None)
        if generation is None or (is_update and self._has_seen_only_deleted(generation, writes)):
            return ()
        if stamp < WEAK_STAMP_MAX:
            followed = self._generations.followed_by(column, dot)
            place = generation, is_update, followed.migrations, stamp  # weak timestamps fall with time
            if followed.user_stamp:
                return _Rank.UPDATE, followed.user_stamp, *place
            creations = self._created_as(generation)
            written = [creations[dot & INDEX_MASK]] if dot & INDEX_MASK in creations else creations.values()
            return _Rank.MIGRATION, any(map(self._is_from_user, written)), *place
        if is_update:
            return _Rank.UPDATE, stamp
        if generation == FIRST or own.is_unshared:
            return _Rank.FIRST_INSERT, generation != FIRST, -stamp
        return _Rank.REUSING_INSERT, stamp

    def _created_as(self, generation: int) -> dict[int, Written]:
        """Return the creations with that generation, by actor."""
        of_mark = self._generations.of_mark
        return {it[0] & INDEX_MASK: it for it in self.creations if of_mark(it[0]).number == generation}

    def _has_seen_only_deleted(self, generation: int, writes: Sequence[Written]) -> bool:
        """Whether the updates of ``generation`` in a register belong to a row that was deleted or replaced.

        A new machine's insert makes that generation live again. But an update of its row would have replaced its cell.
        """
        if generation >= self._replaced_below:
            return False
        inserters = {dot & INDEX_MASK for dot, _, _ in writes if dot <= self._ends.get(dot & INDEX_MASK, 0)}
        return inserters.issuperset(self._created_as(generation))
