"""A counting Bloom filter. It detects without a disk read that an id is absent, as is usual for a new record.

Source: the counting filter of Fan et al. 2000, "Summary cache", section 5.3, with one hash.
"""

from zlib import crc32

COUNTERS = 1 << 18  # one byte each; with 25,000 ids, 9 % of new ones are false positives
FULL = 255  # a counter that reaches this value stays there


class IdFilter:
    """A set of ids with false positives, but no false negatives."""

    def __init__(self) -> None:
        self._counts = bytearray(COUNTERS)

    def __contains__(self, id: str) -> bool:
        return self._counts[crc32(id.encode()) % COUNTERS] > 0

    def add(self, id: str) -> None:
        """Add an id. Repeated additions are counted."""
        index = crc32(id.encode()) % COUNTERS
        if self._counts[index] < FULL:
            self._counts[index] += 1

    def remove(self, id: str) -> None:
        """Undo one ``add``."""
        index = crc32(id.encode()) % COUNTERS
        if 0 < self._counts[index] < FULL:
            self._counts[index] -= 1
