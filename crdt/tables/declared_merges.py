"""How the rows of a table that SQL has declared merge, where that differs from the records of a class.

Each new machine runs the app's migrations and inserts its initial rows, maybe before it has met the others. Being the
latest writes, those would replace what users have done since. On one database the second INSERT of a key would have
had no effect, so here it loses too. A migration's writes have a weak timestamp, and lose to all that is concurrent,
even to a delete.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossamer.crdt.core.clock import INDEX_MASK
from gossamer.crdt.core.hlc import WEAK_STAMP_MAX
from gossamer.crdt.types.register import Written


def outlasts_a_delete(creations: Sequence[Written]) -> bool:
    """Whether any of a row's concurrent creations is an ordinary INSERT."""
    return any(stamp >= WEAK_STAMP_MAX for _, stamp, _ in creations)


def winning_cell(writes: Sequence[Written], creations: Sequence[Written]) -> Written:
    """Choose the latest UPDATE, or else the earliest INSERT, or else the earliest migration.

    Among migrations, an UPDATE comes first too: it follows the INSERT in the app's history, whenever each has run.

    ``writes`` are in the order of ``RegisterStore.ordered``, which breaks ties alike on all replicas.
    """
    ends = {dot & INDEX_MASK: dot for dot, _, _ in creations}  # a creation's mark is its last operation

    def priority(write: Written) -> tuple[int, int]:
        dot, stamp, _ = write
        is_insert = dot <= ends.get(dot & INDEX_MASK, 0)
        if stamp < WEAK_STAMP_MAX:
            return (0 if is_insert else 1), stamp  # these fall with time
        return (2, -stamp) if is_insert else (3, stamp)

    return max(writes, key=priority)
