"""The file system of a data directory: its errors, its free space, and a reserve file for when it is full."""

import hashlib
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple, Protocol, runtime_checkable

from gossamer.transport.base import KeyRange, StorageFault

RESERVE = "state.reserve"
BLOCK_BYTES = 256 << 10  # the reserve grows in steps of this size, and one is enough to start a small node
RESERVE_BYTES_MAX = 32 << 20  # guess: the log of the largest commit that deletes blobs
HEADROOM_BYTES_MAX = 64 << 20
LOW_BYTES_MAX = 5 << 30  # about what the default limits of a node add up to; ``deploy/alerts.yml`` has it too

CACHE_STORE = "mesh.blob-cache"  # the store that a full volume empties, so that other data can be written
_CACHE_PREFIX = bytes((len(CACHE_STORE),)) + CACHE_STORE.encode()  # see ``mesh/state/base/records.py``
CACHE: KeyRange = ("store", _CACHE_PREFIX, _CACHE_PREFIX + b"\xff")


class VolumeFull(StorageFault):
    """A commit does not fit. One that deletes may still succeed."""


class UncheckedDamage(StorageFault):
    """A large file has broken pages. It is checked and salvaged when it is opened again."""


class DiskSpace(NamedTuple):
    """The use of a volume, in bytes."""

    total: int
    free: int  # including the unused pages of the database
    state: int  # the used pages of the database

    @property
    def headroom(self) -> int:
        """What large writes must leave free."""
        return min(self.total // 16, HEADROOM_BYTES_MAX)

    @property
    def is_low(self) -> bool:
        """Whether the free space is low enough for a warning."""
        return self.free < min(self.total // 5, LOW_BYTES_MAX)

    @property
    def reserve(self) -> int:
        """The size of the reserve. It is least for a small node on a large volume, which gains little by deleting."""
        least = 4 << 20 if self.free < 1 << 30 else BLOCK_BYTES
        return min(max(least, self.state // 32), self.total // 8, RESERVE_BYTES_MAX)


@runtime_checkable
class OnVolume(Protocol):
    """Storage of a limited size: on a real disk, or in the simulator."""

    @property
    def directory(self) -> Path | str: ...

    def disk_space(self) -> DiskSpace | None: ...


def directory_of(storage: object) -> Path | None:
    """Return the data directory, or ``None`` for storage in memory or in the simulator."""
    return storage.directory if isinstance(storage, OnVolume) and isinstance(storage.directory, Path) else None


def disk_space(storage: object) -> DiskSpace | None:
    """Return the use of the volume, or ``None`` for storage in memory and for a volume that reports no size."""
    return storage.disk_space() if isinstance(storage, OnVolume) else None


class Reserve:
    """A file that occupies disk space, so that the node can still start and delete when the volume is full."""

    def __init__(self, path: Callable[[], Path]) -> None:
        self._path = path
        self._released = 0  # its largest size before a release

    def grow_to(self, size: int) -> None:
        with suppress(OSError):
            blocks = size // BLOCK_BYTES - self.size() // BLOCK_BYTES
            if blocks > 0:
                self._path().touch(0o600)
                with self._path().open("ab", buffering=0) as file:
                    for _ in range(blocks):
                        file.write(_block())

    @contextmanager
    def released(self) -> Iterator[None]:
        """Empty the file during the ``with`` block, and refill it afterwards, before another program uses the space."""
        self._released = max(self._released, self.size())
        with suppress(OSError):
            os.truncate(self._path(), 0)
        try:
            yield
        finally:
            self.refill()

    def refill(self) -> None:
        """Take back what was released."""
        self.grow_to(self._released)

    def size(self) -> int:
        try:
            return self._path().stat().st_size
        except OSError:
            return 0


@cache
def _block() -> bytes:
    """Return incompressible bytes, since zeros would take no space on a file system that compresses."""
    return hashlib.shake_128().digest(BLOCK_BYTES)
