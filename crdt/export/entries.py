"""Buffers the entries of an export's large maps, on disk if necessary, and reads them back in key order.

A file may have them in any order. So this is an external merge sort: they are written in sorted runs, and each reading
merges the runs.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from typing import Protocol

RUN_BYTES = 1 << 20  # memory per sorted run; sorting it takes some milliseconds
ENTRY_OVERHEAD_BYTES = 150  # size of the objects of an entry that waits for its run

_LENGTHS = struct.Struct("<HI")  # lengths of the key and the packed value that follow


class Spool(Protocol):
    """Collects a large value from its parts, perhaps on disk."""

    def write(self, parts: Iterable[bytes]) -> None: ...

    def finish(self) -> bytes | memoryview: ...


class MemorySpool:
    def __init__(self) -> None:
        self._whole = bytearray()

    def write(self, parts: Iterable[bytes]) -> None:
        for part in parts:
            self._whole += part

    def finish(self) -> memoryview:
        return memoryview(self._whole)


class SortedRuns:
    """The runs of all maps of one export. They can be read after ``finish``."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._size = 0
        self._whole = memoryview(b"")

    def write(self, entries: Iterable[tuple[str, bytes]]) -> range:
        """Write one sorted run, and return its range of bytes in the spool."""
        run = bytearray()
        for key, packed in sorted(entries):
            raw_key = key.encode()
            run += _LENGTHS.pack(len(raw_key), len(packed)) + raw_key + packed
        self._spool.write([bytes(run)])
        self._size += len(run)
        return range(self._size - len(run), self._size)

    def finish(self) -> None:
        self._whole = memoryview(self._spool.finish())

    def read(self, run: range) -> Iterator[tuple[str, int, int]]:
        """Each key, with the start and the end of its value."""
        end = run.start
        while end < run.stop:
            key_bytes, value_bytes = _LENGTHS.unpack_from(self._whole, end)
            start = end + _LENGTHS.size + key_bytes
            end = start + value_bytes
            yield str(self._whole[start - key_bytes : start], "utf-8"), start, end

    def view(self, start: int, end: int) -> memoryview:
        return self._whole[start:end]


class SpooledEntries[A]:
    """The entries of one map. It yields pairs of a key and a value, sorted by key."""

    def __init__(self, runs: SortedRuns, unpack: Callable[[memoryview], A]) -> None:
        self._runs = runs
        self._unpack = unpack
        self._places: list[range] = []
        self._pending: list[tuple[str, bytes]] = []
        self._pending_bytes = 0
        self._count = 0

    def add(self, key: str, packed: bytes) -> None:
        """Add an entry. If ``packed`` is empty, only ``all_keys`` lists it."""
        self._count += bool(packed)
        self._pending.append((key, packed))
        self._pending_bytes += len(key) + len(packed) + ENTRY_OVERHEAD_BYTES
        if self._pending_bytes >= RUN_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the pending entries as a run. Call this after the last ``add``."""
        self._places.append(self._runs.write(self._pending))
        self._pending = []
        self._pending_bytes = 0

    def all_keys(self) -> Iterator[str]:
        """Return the keys in order, including repeated ones."""
        return (key for key, _, _ in self._merged())

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[str, A]]:
        for key, start, end in self._merged():
            if start < end:
                yield key, self._unpack(self._runs.view(start, end))

    def _merged(self) -> Iterator[tuple[str, int, int]]:
        return merge(*map(self._runs.read, self._places))


def paired[A, B](
    left: Iterable[tuple[str, A]], right: Iterable[tuple[str, B]]
) -> Iterator[tuple[str, A | None, B | None]]:
    """Each key of two sorted sequences of entries, with its value in each of them, or None."""
    others = iter(right)
    end = (None, None)
    other_key, other_value = next(others, end)
    for key, value in left:
        while other_key is not None and other_key < key:
            yield other_key, None, other_value
            other_key, other_value = next(others, end)
        if other_key == key:
            yield key, value, other_value
            other_key, other_value = next(others, end)
        else:
            yield key, value, None
    while other_key is not None:
        yield other_key, None, other_value
        other_key, other_value = next(others, end)
