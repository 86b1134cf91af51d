"""Tracks the blob copies that this node is receiving, so that each has one sender and reserved disk space."""

import asyncio

from gossamer.transport.identity import NodeId

EXPECTED_S = 10.0  # after the last page; then another member may send the copy, and its space is released
EXPECTED_MAX = 100_000  # beyond it, some copies may be sent twice


class Incoming:
    """The senders of copies, and the bytes that they still have to send."""

    def __init__(self) -> None:
        self._copies: dict[str, tuple[NodeId, int, float]] = {}  # sender, bytes, deadline; the oldest first
        self._bytes = 0

    def expect(self, id: str, sender: NodeId, size: int) -> None:
        self.end(id)
        self._copies[id] = sender, max(0, size), asyncio.get_running_loop().time() + EXPECTED_S
        self._bytes += max(0, size)
        self._expire()

    def advance(self, id: str, sender: NodeId, size: int) -> None:
        self.expect(id, sender, self._left(id) - size)

    def end(self, id: str) -> None:
        self._bytes -= self._left(id)
        self._copies.pop(id, None)

    def sender(self, id: str) -> NodeId | None:
        """Return the member that is sending this copy, if any."""
        self._expire()
        return self._copies[id][0] if id in self._copies else None

    def reserved(self, beside: str) -> int:
        """The bytes that all other copies still need."""
        self._expire()
        return self._bytes - self._left(beside)

    def _left(self, id: str) -> int:
        return self._copies[id][1] if id in self._copies else 0

    def _expire(self) -> None:
        now = asyncio.get_running_loop().time()
        while self._copies:
            id, (_, _, deadline) = next(iter(self._copies.items()))
            if deadline > now and len(self._copies) <= EXPECTED_MAX:
                return
            self.end(id)
