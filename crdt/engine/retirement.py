"""Closes the logs of actors that will not return, so that later changes need not list them as dependencies.

Another actor retires one with an operation that names the last sequence number of its log. Of several such ends the
highest counts, so their order does not matter. Replicas then refuse what lies beyond the end. But some may have applied
more before the retirement reached them, so two rules keep all equal:

1. Such a replica retires the actor again, at the higher number (``Document.overtaken``).
2. An operation beyond the end is accepted if a change in an open log depends on it.

Once the retirement has reached all replicas, none accepts more than one of them already has. So the end stops rising.

If the retired writer does return, its later changes are refused with ``LogClosed``. It then loads the state of another
replica, and continues under a new actor.
"""

from collections.abc import Sequence
from typing import ClassVar

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Clock, Needs, Op, enter_operation
from gossamer.crdt.core.clock import Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.marks import is_reserved
from gossamer.crdt.core.slots import Slots
from gossamer.crdt.core.value import Value, sorted_keys
from gossamer.crdt.types.map import MapStore


class Root(MapStore):
    """The top-level map of a document, with the state that ``Retire`` and ``Barrier`` change."""

    closed: dict[int, int] = msgspec.field(default_factory=dict)  # the end of each closed log, by actor number
    forgets: bool = False  # whether any ``Barrier`` was seen. It has no effect, but snapshots include it

    def live_keys(self) -> list[str]:
        return [key for key in super().live_keys() if not is_reserved(key)]

    def value(self, names: ActorTable) -> Value:
        keys = sorted_keys(key for key in self.children if not is_reserved(key))
        stores = zip(keys, map(self.shown, keys), strict=True)
        return {key: store.value(names) for key, store in stores if store is not None}

    def close(self, index: int, seq: int) -> None:
        """Close a log at ``seq``, unless it has a higher end already."""
        if seq > self.closed.get(index, 0):
            self.closed[index] = seq

    def join(self, other: Slots, mine: Clock, theirs: Clock) -> None:
        super().join(other, mine, theirs)
        assert isinstance(other, Root)
        for index, seq in other.closed.items():
            self.close(index, seq)
        self.forgets = self.forgets or other.forgets


class Retire(Op, tag=44):
    """Close logs. ``closes`` is a flat list of pairs: a reference to an actor, and the end of its log."""

    shows: ClassVar[bool] = False
    closes: list[int]

    def perform(self, store: Root, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        for at in range(0, len(self.closes), 2):
            store.close(refs[self.closes[at]], self.closes[at + 1])

    def check(self, needs: Needs) -> None:
        _check_top(self)
        if not self.closes:
            raise InvalidBytes("malformed change: retirement names no actor")
        needs.seen(self.closes)  # so that each replica has a log up to its end before it closes it


class Barrier(Op, tag=45):
    """A point in the causal order that changes no value.

    In stored logs, one with ``asks`` has begun a round of purges (``sequence.purge``). New ones only pad a log.
    """

    shows: ClassVar[bool] = False
    asks: bool

    def perform(self, store: Root, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.forgets = True

    def check(self, needs: Needs) -> None:
        _check_top(self)


def _check_top(op: Op) -> None:
    if op.path != "":
        raise InvalidBytes("malformed change: a document-level operation must have an empty path")


enter_operation(Retire)
enter_operation(Barrier)
