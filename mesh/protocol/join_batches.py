"""Lets a busy node of a large mesh take in new members in batches.

Each change of the member table costs a message on every link, and a pass over all members. If hundreds of nodes join
one after another, that is most of their work. So a node whose event loop was late takes the first new member at once,
and those that follow only after an interval. To the rest of the node, this looks like a slow link.

Any other news ends the wait, since it may be a refutation, or may depend on a record that waits.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import filterfalse

from mesh.protocol.effects import CancelTimer, Send, SetTimer
from mesh.protocol.members import MEMBERS_FEW
from mesh.protocol.record import decode
from mesh.protocol.roster import Roster, RosterEffect
from mesh.transport.base import MILLISECOND, SECOND
from mesh.transport.errors import PeerFault
from mesh.transport.identity import NodeId

JOINS = ("swim", "joins")  # the timer that ends the wait
BUSY_NS = 10 * SECOND  # guess: how long a node counts as busy after its event loop was late
INTERVAL_PER_MEMBER_NS = 10 * MILLISECOND  # the interval grows with the mesh, as the cost of a batch does
INTERVAL_NS_MAX = 3 * SECOND
BURST_NS = 30 * SECOND  # guess: how long after a batch the new members still open their links
WAITING_MAX = 2048  # records, of at most 4 KiB each; more end the wait


class JoinBatches:
    """Passes the records from peers to the ``roster``, at once or later."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._table = roster.table
        self._busy_until = 0
        self._burst_until = 0
        self._next_at = 0  # when the interval ends
        self._waiting: dict[NodeId, list[bytes]] = {}  # by the peer that sent them; not verified yet

    def on_late(self, now: int) -> None:
        self._busy_until = now + BUSY_NS

    def is_busy(self, now: int) -> bool:
        return now < self._busy_until

    def is_in_burst(self, now: int) -> bool:
        """Whether this node is busy, and members have recently joined faster than it took them in."""
        return now < self._burst_until and self.is_busy(now)

    def on_records(self, peer: NodeId, records: Collection[bytes], now: int) -> list[RosterEffect]:
        if self._table.size <= MEMBERS_FEW or not (self.is_busy(now) or self._waiting):
            return self.release(now) + self._roster.on_records(peer, records, now)
        unknown = [*filterfalse(self._table.raws.__contains__, records)]
        if not unknown:
            return self._roster.on_records(peer, records, now)
        has_capacity = len(records) + sum(map(len, self._waiting.values())) <= WAITING_MAX
        if now < self._next_at and has_capacity and all(self._may_wait(peer, raw) for raw in unknown):
            self._burst_until = now + BURST_NS
            is_first = not self._waiting
            self._waiting.setdefault(peer, []).extend(records)
            return [SetTimer(JOINS, self._next_at - now)] if is_first else []
        self._begin_interval(now)
        return self.release(now) + self._roster.on_records(peer, records, now)

    def release(self, now: int) -> list[RosterEffect]:
        """Apply all records that wait."""
        if not self._waiting:
            return []
        waiting = self._waiting
        self._waiting = {}
        self._begin_interval(now)
        out: list[RosterEffect] = [CancelTimer(JOINS)]
        for peer, records in waiting.items():
            out += self._roster.on_records(peer, records, now)
        # A sender may have lost its link meanwhile.
        return [effect for effect in out if not isinstance(effect, Send) or effect.peer in self._roster.peers]

    def _begin_interval(self, now: int) -> None:
        self._next_at = now + min(INTERVAL_NS_MAX, self._table.size * INTERVAL_PER_MEMBER_NS)

    def _may_wait(self, peer: NodeId, raw: bytes) -> bool:
        """Whether ``raw`` is the record of a new member that is not a neighbour."""
        try:
            node = decode(peer, raw).node
        except PeerFault:
            return False  # the roster reports it
        return node not in self._table and node not in self._roster.peers
