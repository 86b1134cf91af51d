"""Limits the handlers or streams that run at once, in number and in bytes.

The program and the mesh's own requests have separate capacities. Otherwise a slow handler of the program would make
its node look unreachable for tasks, blobs and locks.
"""

from __future__ import annotations

from mesh.messaging.content.shares import Shares
from mesh.transport.identity import NodeId


class Capacity:
    """Counts the running handlers of one kind. Several capacities may share ``held``, which limits their bytes."""

    __slots__ = ("_count_max", "_of_peer", "_of_peer_max", "count", "held")

    def __init__(self, count_max: int, of_peer_max: int, held: Shares) -> None:
        self._count_max = count_max
        self._of_peer_max = of_peer_max
        self.held = held
        self.count = 0
        self._of_peer: dict[NodeId, int] = {}

    def fill(self) -> tuple[int, int]:
        """The number of running handlers, and its limit."""
        return self.count, self._count_max

    def peer_fill(self) -> tuple[int, int]:
        """The most running handlers for one peer, and their limit."""
        return max(self._of_peer.values(), default=0), self._of_peer_max

    def may_start(self, peer: NodeId) -> bool:
        """Whether the limits allow one more handler for ``peer``."""
        return self.count < self._count_max and self._of_peer.get(peer, 0) < self._of_peer_max

    def is_exceeded(self, peer: NodeId) -> bool:
        return self.count > self._count_max or self._of_peer.get(peer, 0) > self._of_peer_max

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
