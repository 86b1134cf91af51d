"""Removes the dependencies of a change on operations that will never be applied.

All replicas drop the end of a log if its writer was revoked, or if it has forked, so that two different changes have
one sequence number. Other actors may already have written changes that depend on the dropped part, and those would wait
for ever.
"""

from collections.abc import Mapping
from typing import Any

from gossamer.crdt.engine.change import Change
from gossamer.crdt.engine.retirement import Retire
from gossamer.crdt.sequence.nested import EraseObjects
from gossamer.crdt.types.map import Delete


def detach(change: Change, dropped: Mapping[str, int]) -> None:
    """Alter ``change`` as if its author had seen no dropped operation. ``dropped`` has the first one of each actor.

    Most operations may name what does not exist. But retirements and removals of counters store the sequence number
    that they saw, and a snapshot is invalid if that lies beyond its clock. So those numbers are lowered too.
    """
    ends = {actor: dropped[actor] - 1 for actor, seq in change.needs.items() if seq >= dropped.get(actor, seq + 1)}
    if not ends:
        return
    change.needs = {**change.needs, **ends}

    def lower(flat: list[Any], at: int) -> None:
        ref, seq = flat[at : at + 2]
        flat[at + 1] = min(seq, ends.get(change.names[ref], seq))

    for op in change.ops:
        if isinstance(op, Retire):
            for at in range(0, len(op.closes), 2):
                lower(op.closes, at)
        elif isinstance(op, Delete | EraseObjects):
            for _, _, rows in op.totals:
                for row in rows:
                    lower(row, 0)
