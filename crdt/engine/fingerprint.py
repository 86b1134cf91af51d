"""State fingerprints, which detect that two replicas with the same changes have diverged, and choose the winner.

Honest operations commute. Forged ones need not, and no replica can recognise them all: a purge deletes the very
elements by which a concurrent one would be judged, and a snapshot can contain anything. So replicas compare the result.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import NamedTuple


class Fingerprint(NamedTuple):
    """Size and hash of the live state and the closed logs.

    Of two states with one clock, that with the greater fingerprint replaces the other. This is a total order, so all
    replicas end with the same state in whatever order they compare. The size comes first: a state that lacks data
    loses.
    """

    size: int
    hash: bytes


class Hasher:
    """Computes a fingerprint from ``Document.state_in_steps(live=True)``."""

    def __init__(self) -> None:
        self.size = 0
        self._hash = blake2b(digest_size=32)

    def write(self, parts: Iterable[bytes]) -> None:
        for part in parts:
            self.size += len(part)
            self._hash.update(part)

    def finish(self) -> Fingerprint:
        return Fingerprint(self.size, self._hash.digest())
