"""Breakages of what values are: who wins, what a removal saw, what a transaction holds."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from gossamer.crdt import UnknownOperation
from gossamer.crdt.core import causal
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.document import Document
from gossamer.crdt.types import add_wins_set
from gossamer.crdt.types.bounded import Bounded, BoundedStore
from gossamer.crdt.types.counter import CounterStore
from gossamer.crdt.types.counter_rows import Row
from gossamer.crdt.types.register import RegisterStore, Write
from gossamer.mesh.state.replica import replica
from tests.sim.mutants.mutant import mutant


@mutant("chaos", 5)
def tie_by_arrival() -> Iterator[None]:
    """Of concurrent writes a register shows the one that arrived last."""
    ranked = lambda self, names: list(dict.fromkeys(each[2] for each in reversed(self.writes)))  # noqa: E731
    with patch.object(RegisterStore, "ranked", ranked):
        yield


@mutant("clock-strobe", 5)
def last_writer_by_stamp_alone() -> Iterator[None]:
    """A write does not beat what its author saw: the greatest stamp does."""

    def perform(self: Any, store: Any, dot: int, refs: Any, stamp: int) -> None:
        index = dot & INDEX_MASK
        others = [each for each in store.writes if each[0] & INDEX_MASK != index]
        own = [each for each in store.writes if each[0] & INDEX_MASK == index]
        store.writes = (max([*others, *own, (dot, stamp, self.value)], key=lambda each: each[1]),)

    with patch.object(Write, "perform", perform):
        yield


@mutant("chaos", 5)
def removal_ignores_what_it_saw() -> Iterator[None]:
    """A removal takes away also what was added beside it."""
    with patch.object(add_wins_set, "survivors", lambda cell, by, seen: None):
        yield


@mutant("folded-backup", 3)
def counter_joins_by_sum() -> Iterator[None]:
    """The join of two counters adds their totals, instead of taking the later one."""

    def join(self: Any, other: Any, mine: Any, theirs: Any) -> None:
        for index, row in other.table.items():
            own = self.table.setdefault(index, Row(row.first, 0, 0, {}, row.base))
            own.total += row.total
            own.last = max(own.last, row.last)
        self.recount()

    with patch.object(CounterStore, "join", join):
        yield


@mutant("folded-backup", 5, first=1)
def join_by_union() -> Iterator[None]:
    """A join keeps every dot of either side, also what the other one had seen and removed."""

    def union(mine: Any, theirs: Any, my_clock: Any, their_clock: Any) -> list[int]:
        return [*mine, *(dot for dot in theirs if dot not in mine)]

    with patch.object(causal, "join_dots", union):
        yield


@mutant("chaos", 3)
def torn_transaction() -> Iterator[None]:
    """Of another's transaction only the first operation is performed."""
    admit = Document._admit

    def half(self: Any, change: Any, index: int, out: Any) -> None:
        ops, change.what.ops = change.ops, change.ops[:1]
        admit(self, change, index, out)
        change.what.ops = ops

    with patch.object(Document, "_admit", half):
        yield


@mutant("chaos", 3, by="had seen the same operations, but had the digests")
def clock_runs_ahead_of_its_state() -> Iterator[None]:
    """The last operation of what another wrote is performed on the next turn of the loop: its clock says it was."""
    admit = Document._admit

    def early(self: Any, change: Any, index: int, out: Any) -> None:
        ops, dot = change.ops, (change.seq + change.count - 1) << INDEX_BITS | index
        if index == self.index or len(ops) < 2:
            admit(self, change, index, out)
            return
        change.what.ops = ops[:-1]
        admit(self, change, index, out)
        self._clock[index] += len(ops) - change.count
        change.what.ops = ops
        refs = [self._intern(name) for name in change.names]

        def late() -> None:
            self._perform(ops[-1], dot, refs, change.hlc)
            self._digest = None

        asyncio.get_running_loop().call_soon(late)

    with patch.object(Document, "_admit", early):
        yield


@mutant("chaos", 10)
def own_stamps_go_back() -> Iterator[None]:
    """A node that comes up with its clock behind forgets how far its own stamps had gone."""
    follow = Document._admit

    def admit(self: Any, change: Any, index: int, out: Any) -> None:
        before = self.hlc.now
        follow(self, change, index, out)
        if index == self.index:
            self.hlc.now = before

    with patch.object(Document, "_admit", admit):
        yield


@mutant("chaos", 3, by="are overdrawn")
def rights_spent_twice() -> Iterator[None]:
    """A bounded counter is taken from, whoever holds the rights."""
    with patch.object(Bounded, "_require", lambda self, amount: None):
        yield


@mutant("chaos", 3, by="a counter shows")
def increments_written_twice() -> Iterator[None]:
    """A grant of rights is written down twice, for everybody to see: all agree on it."""
    increment = Bounded.increment

    def twice(self: Any, amount: int = 1) -> None:
        increment(self, 2 * amount)

    with patch.object(Bounded, "increment", twice):
        yield


@mutant("tickets", 3, by="are overdrawn")
def rights_handed_over_and_kept() -> Iterator[None]:
    """Who hands rights over spends them all the same, at home."""

    def rights(self: Any) -> dict[int, int]:
        return {index: row.total for index, row in self.table.items()}

    with patch.object(BoundedStore, "rights", rights):
        yield


@mutant("operation-of-tomorrow", 1, by="were applied|did not report")
def unknown_operations_are_skipped() -> Iterator[None]:
    """A change that is not understood counts as seen, and its log goes on."""
    changes_of = replica.changes_of

    def lenient(frame: Any, actor: str, at: Any) -> Any:
        try:
            return changes_of(frame, actor, at)
        except UnknownOperation:
            return []

    with patch.object(replica, "changes_of", lenient):
        yield
