"""Limits the handlers or streams that run at once, in number and in bytes.

The program and the mesh's own requests have separate capacities. Otherwise a slow handler of the program would make
its node look unreachable for tasks, blobs and locks.
"""

from gossamer.mesh.messaging.content.shares import Shares
from gossamer.transport.identity import NodeId


class Capacity:
    """Counts the running handlers of one kind. Several capacities may share ``held``, which limits their bytes.

    Up to ``waiting_max`` that only wait for a slot are exempt from the limits, and half as many for one peer.
    """

    __slots__ = ("_count_max", "_of_peer", "_of_peer_max", "_waiting", "_waiting_max", "_waiting_of", "count", "held")

    def __init__(self, count_max: int, of_peer_max: int, held: Shares, waiting_max: int = 0) -> None:
        self._count_max = count_max
        self._of_peer_max = of_peer_max
        self.held = held
        self.count = 0
        self._of_peer: dict[NodeId, int] = {}
        self._waiting_max = waiting_max
        self._waiting = 0
        self._waiting_of: dict[NodeId, int] = {}

    def fill(self) -> tuple[int, int]:
        """The number of running handlers, and its limit."""
        return self._running(), self._count_max

    def peer_fill(self) -> tuple[int, int]:
        """The most running handlers for one peer, and their limit."""
        return max(map(self._running_for, self._of_peer), default=0), self._of_peer_max

    def may_start(self, peer: NodeId) -> bool:
        """Whether the limits allow one more handler for ``peer``."""
        if self._waiting:
            return self._running() < self._count_max and self._running_for(peer) < self._of_peer_max
        return self.count < self._count_max and self._of_peer.get(peer, 0) < self._of_peer_max

    def is_exceeded(self, peer: NodeId) -> bool:
        if self._waiting:
            return self._running() > self._count_max or self._running_for(peer) > self._of_peer_max
        return self.count > self._count_max or self._of_peer.get(peer, 0) > self._of_peer_max

    def _running(self) -> int:
        return self.count - min(self._waiting, self._waiting_max)

    def _running_for(self, peer: NodeId) -> int:
        return self._of_peer.get(peer, 0) - min(self._waiting_of.get(peer, 0), self._waiting_max // 2)

    def count_waiting(self, peer: NodeId, change: int) -> None:
        """Note that a handler which is counted here begins (1) or ends (-1) its wait for a slot."""
        self._waiting += change
        self._waiting_of[peer] = self._waiting_of.get(peer, 0) + change
        if not self._waiting_of[peer]:
            del self._waiting_of[peer]

    def take(self, peer: NodeId, size: int) -> None:
        """Count a handler whose message has ``size`` bytes."""
        self.count += 1
        self._of_peer[peer] = self._of_peer.get(peer, 0) + 1
        self.held.take(peer, size)

    def release(self, peer: NodeId, size: int) -> None:
        self.count -= 1
        self._of_peer[peer] -= 1
        if not self._of_peer[peer]:
            del self._of_peer[peer]
        self.held.take(peer, -size)
