"""The blobs that a node has read lately, in memory. A name is the hash of the content, so no entry is ever stale."""

from __future__ import annotations

from collections import OrderedDict

ENTRY_BYTES = 512  # what a blob counts beside its data


class BlobCache:
    """Holds at most ``bytes_max``. The blob that was not read for longest is dropped first."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._parts: OrderedDict[str, list[bytes]] = OrderedDict()
        self._size = 0
        self._reserved = 0  # for downloads under way

    def get(self, id: str) -> list[bytes] | None:
        """Return the parts of a blob, or None."""
        if id in self._parts:
            self._parts.move_to_end(id)
        return self._parts.get(id)

    def reserve(self, size: int) -> bool:
        """Make space for a download of ``size`` bytes, if that is possible. ``release`` has to follow then."""
        if self._reserved + size + ENTRY_BYTES > self._bytes_max:
            return False
        self._reserved += size + ENTRY_BYTES
        while self._size + self._reserved > self._bytes_max:
            _, parts = self._parts.popitem(last=False)
            self._size -= _size_of(parts)
        return True

    def release(self, size: int) -> None:
        self._reserved -= size + ENTRY_BYTES

    def add(self, id: str, parts: list[bytes]) -> None:
        """Keep a blob for which space was reserved."""
        if id not in self._parts:
            self._parts[id] = parts
            self._size += _size_of(parts)


def _size_of(parts: list[bytes]) -> int:
    return ENTRY_BYTES + sum(map(len, parts))
