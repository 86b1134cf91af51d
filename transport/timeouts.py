"""Time limits that grow for a peer that is reachable, but too busy to answer in time.

With a fixed limit, overloaded machines repeat their handshakes for minutes, and each repeat adds to their load.
"""

from __future__ import annotations

FACTOR_MAX = 4  # an attempt occupies a slot for all of its time, also if its peer hangs for good
PEERS_MAX = 1024  # beyond it, the peer whose last timeout is oldest gets the normal limit again


class GrowingTimeouts:
    """The factor by which a time limit is multiplied for each address or host."""

    def __init__(self) -> None:
        self._factors: dict[str, int] = {}

    def factor(self, peer: str) -> int:
        return self._factors.get(peer, 1)

    def double(self, peer: str) -> None:
        """Call this after a timeout."""
        self._factors[peer] = min(2 * self._factors.pop(peer, 1), FACTOR_MAX)
        if len(self._factors) > PEERS_MAX:
            del self._factors[next(iter(self._factors))]

    def reset(self, peer: str) -> None:
        self._factors.pop(peer, None)
