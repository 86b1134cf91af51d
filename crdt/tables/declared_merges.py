"""How the rows of a table that SQL has declared merge, where that differs from the records of a class.

Each new machine runs the app's migrations and inserts its initial rows, maybe before it has met the others. Being the
latest writes, those would replace what users have done since. On one database the second INSERT of a key would have
had no effect, so here it loses too. A migration's writes have a weak timestamp, and lose to all that is concurrent,
even to a delete. But one that replaces a user's update takes its rank, since it may be computed from that.

Among themselves, migrations rank by their ``user_version``, and then by their place in the history of the cell,
whenever each machine has run them. So a later revision wins. Of two runs of the same one, that with rows of users as
its input wins, and then the earlier. Initial rows rank below all changes, since a new machine may insert them under its
latest version.

A key that is used again after a delete is a new row, with the next *generation* (``generations``). A delete ends the
updates of the generation that it has seen, and of no later one. Concurrent inserts of a key are one row.

A new machine counts generations too, as when a migration rebuilds a table. But those rows have only replaced its own,
so they yield to the work of users elsewhere as its initial rows do (``Generation.is_unshared``). For the same
reason, its migrations drop no table of an earlier machine, and delete none of its rows without a replacement.
"""

from collections.abc import Sequence
from enum import IntEnum

from gossamer.crdt.core.clock import INDEX_MASK, Dot
from gossamer.crdt.core.hlc import WEAK_STAMP_MAX
from gossamer.crdt.core.rows import PACKED_NONE
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.generations import FIRST, Followed, Generation, GenerationMarks
from gossamer.crdt.tables.migration_notes import USED, Origin, has_mark, origin_of
from gossamer.crdt.types.register import Written

type _Marks = dict[Written, Generation]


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

    __slots__ = ("_doc", "_ends", "_generations", "_replaced_below", "creations", "live")

    def __init__(self, doc: DocumentWriter, marks: Sequence[Written], generations: GenerationMarks) -> None:
        self._doc = doc
        self._generations = generations
        created = {mark: generations.of_mark(mark[0]) for mark in marks if mark[2] != PACKED_NONE}
        tombstones = [mark for mark in marks if mark not in created and not self._is_blind(mark, created)]
        deleted = {mark: generations.of_mark(mark[0]) for mark in tombstones}
        self._ends = {dot & INDEX_MASK: dot for dot, _, _ in created}  # by actor. A creation's mark follows its cells
        self.live, self._replaced_below = self._find_live(created, deleted)
        self.creations = [mark for mark, generation in created.items() if generation.number in self.live]

    def _is_blind(self, tombstone: Written, created: _Marks) -> bool:
        """Whether a new machine's migration has deleted its own copy of what an earlier machine has created."""
        dot, stamp, _ = tombstone
        if stamp >= WEAK_STAMP_MAX or not created:
            return False
        origin = origin_of(self._doc, dot)
        return any(origin.yields_to(origin_of(self._doc, other)) for other, _, _ in created)

    def _find_live(self, created: _Marks, deleted: _Marks) -> tuple[set[int], int]:
        """Return the live generations, and the one below which all were deleted or replaced."""
        shared = [it.number for (_, stamp, _), it in created.items() if stamp >= WEAK_STAMP_MAX and not it.is_unshared]
        deleted_below = max([FIRST, *shared, *(it.number + 1 for it in deleted.values())])
        has_user_deleted = any(stamp >= WEAK_STAMP_MAX for _, stamp, _ in deleted)

        def is_live(stamp: int, generation: Generation) -> bool:
            if stamp >= WEAK_STAMP_MAX:
                return True  # an ordinary INSERT outlasts a delete that has not seen it
            is_initial = generation.is_unshared and not generation.follows_user
            return generation.number >= deleted_below and not (is_initial and has_user_deleted)

        live = {it.number for (_, stamp, _), it in created.items() if is_live(stamp, it)}
        return live, max([deleted_below, *live])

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
            origin = origin_of(self._doc, dot) if len(writes) > 1 else Origin()
            version = max(origin.version, 0) if is_update or generation != FIRST else 0
            run = origin.reads_user_rows, stamp  # weak timestamps fall with time
            place = version, generation, is_update, followed.migrations, *run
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


class DeclarationMerge(RowMerge):
    """The record of the table ``key`` in the catalog.

    Only the latest generation counts, so old code adds nothing to a table that was dropped and created again. A drop
    also ends a concurrent creation, as by a new machine with older code, unless that table has been used.

    A new machine may create the latest schema at once. So a creation with a higher ``user_version`` always counts.
    """

    __slots__ = ("_key",)

    def __init__(self, doc: DocumentWriter, marks: Sequence[Written], generations: GenerationMarks, key: str) -> None:
        self._key = key
        super().__init__(doc, marks, generations)

    def _find_live(self, created: _Marks, deleted: _Marks) -> tuple[set[int], int]:
        def versioned(marks: _Marks, step: int) -> list[tuple[int, int]]:
            return [(it.number + step, origin_of(self._doc, dot).version) for (dot, _, _), it in marks.items()]

        creations = versioned(created, 0)
        # Each ends the generations below its number, up to its version.
        ends = creations if has_mark(self._doc, USED, self._key) else creations + versioned(deleted, 1)
        live = {it for it, version in creations if not any(it < end and version <= last for end, last in ends)}
        return live, max(live, default=FIRST)
