"""Lets a change stand without operations that it had seen, but that all replicas drop."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdt.engine.change import Change
from crdt.engine.retirement import Retire
from crdt.sequence.nested import EraseObjects
from crdt.types.map import Delete


def detach(change: Change, dropped: Mapping[str, int]) -> None:
    """Alter ``change`` as if it had seen each actor only below the sequence that ``dropped`` has for it.

    Most operations may name what is not there. Removals of counters and retirements store the sequence that they saw,
    and no snapshot is valid with one beyond its clock.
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
