"""Divides a memory limit fairly among peers."""

from __future__ import annotations

from mesh.transport.identity import NodeId


class Shares:
    """``bytes_max`` for all, of which one may hold no more than is left for the others, but always ``least``.

    So one alone can have half of it, and each that fills his share and never empties it makes that of the next smaller;
    but however many do, whoever comes next finds ``least``. All together hold at most ``bytes_max``, and ``least`` for
    each that came after that.
    """

    __slots__ = ("_held", "_least", "_max", "size")

    def __init__(self, bytes_max: int, least: int) -> None:
        self._max, self._least, self.size = bytes_max, least, 0
        self._held: dict[NodeId, int] = {}

    def of(self, node: NodeId) -> int:
        """What ``node`` holds."""
        return self._held.get(node, 0)

    def share(self, node: NodeId) -> int:
        """How much ``node`` may hold at present."""
        return max(self._least, (self._max - self.size + self._held.get(node, 0)) // 2)

    def fill(self) -> tuple[int, int]:
        """What the node with most holds, and its share."""
        return max(((held, self.share(node)) for node, held in self._held.items()), default=(0, self._max // 2))

    def has_room(self, node: NodeId, size: int) -> bool:
        """Whether ``node`` may hold so much more."""
        return self._held.get(node, 0) + size <= self.share(node)

    def take(self, node: NodeId, size: int) -> None:
        """``node`` holds so much more, or less (negative)."""
        self.size += size
        held = self._held.pop(node, 0) + size
        if held:
            self._held[node] = held
