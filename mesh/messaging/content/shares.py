"""Divides a memory limit fairly among peers."""

from gossamer.transport.identity import NodeId


class Shares:
    """Limits the bytes of each peer to half of what the other peers have left of ``bytes_max``.

    So peers that never release their bytes shrink the share of the next one, but never below ``least``. The total can
    therefore exceed ``bytes_max``, by at most ``least`` for each peer.
    """

    __slots__ = ("_held", "_least", "_max", "size")

    def __init__(self, bytes_max: int, least: int) -> None:
        self._max = bytes_max
        self._least = least
        self.size = 0  # the bytes of all peers
        self._held: dict[NodeId, int] = {}

    def of(self, node: NodeId) -> int:
        """Return the bytes that ``node`` holds."""
        return self._held.get(node, 0)

    def share(self, node: NodeId) -> int:
        """How much ``node`` may hold at present."""
        return max(self._least, (self._max - self.size + self._held.get(node, 0)) // 2)

    def fill(self) -> tuple[int, int]:
        """Return the bytes of the node that holds the most, and its share."""
        return max(((held, self.share(node)) for node, held in self._held.items()), default=(0, self._max // 2))

    def has_space(self, node: NodeId, size: int) -> bool:
        """Whether ``size`` more bytes fit into the share of ``node``."""
        needed = self._held.get(node, 0) + size
        return needed <= self._least or needed <= self.share(node)

    def take(self, node: NodeId, size: int) -> None:
        """Add ``size`` bytes to those of ``node``. A negative size releases bytes."""
        self.size += size
        held = self._held.pop(node, 0) + size
        if held:
            self._held[node] = held
