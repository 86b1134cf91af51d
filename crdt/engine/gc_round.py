"""The leader's state for one round of tombstone collection. ``garbage`` runs it, and explains why it is safe.

The leader is the replica that has begun the round. It lists its garbage, and writes a ``Barrier`` operation. Another
actor answers with any change that depends on that barrier, which proves that it has seen the removals in the list.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.path import Step
from gossamer.crdt.engine.change import Change
from gossamer.crdt.engine.retirement import Barrier


class GarbagePart(NamedTuple):
    """One result of ``Store.garbage``, and the object that it is from."""

    order: bytes  # a sort key that is the same in every run, which the order of a dict is not
    path: tuple[Step, ...]
    store: type[Store]
    part: Any


class GcRound:
    """The garbage that the leader has found, and the actors that have answered its barrier."""

    __slots__ = ("answered", "attempts", "barrier_seq", "clock", "closed", "leader", "parts")

    def __init__(
        self, leader: str, barrier_seq: int, clock: Sequence[int], closed: Iterable[int], parts: list[GarbagePart]
    ) -> None:
        self.leader = leader
        self.barrier_seq = barrier_seq  # the sequence number of the ``Barrier`` in the leader's log
        self.clock = list(clock)  # when the round began
        self.closed = frozenset(closed)  # the actors that were retired by then, and need not answer
        self.parts = parts  # discarded from the end
        self.answered: dict[int, None] = {}  # by actor number
        self.attempts = 0  # calls of ``collect_garbage`` since the round began

    def on_applied(self, index: int, changes: Iterable[Change]) -> bool:
        """Look for an answer in the changes of actor number ``index``. Returns False if the round must end."""
        for change in changes:
            if change.deps.get(self.leader, 0) >= self.barrier_seq:
                self.answered[index] = None
            # Another leader wins if it has asked after seeing our barrier, or concurrently and with a lower name.
            would_win = index in self.answered or change.actor.encode() < self.leader.encode()
            if would_win and any(type(op) is Barrier and op.asks for op in change.ops):
                return False
        return True
