"""Sixteen bytes of a mapped file, which tell other processes whether a space's mirror is current.

The node clears them before a change of a shared table returns, and sets them again after it has committed the rows. The
first half is the epoch, which names the mirror's file. The second counts the commits.
"""

import mmap
from contextlib import suppress
from pathlib import Path

from gossamer.transport.system.private_files import create_private

EPOCH_BYTES = 8
CLEARED = bytes(2 * EPOCH_BYTES)


class MirrorToken:
    """The node's side. Raises ``OSError``."""

    def __init__(self, path: Path, epoch: bytes) -> None:
        if not path.exists():
            create_private(path).close()
        with path.open("r+b") as file:
            file.write(CLEARED)  # on a full disk, a write to a mapped page without a block would end the process
            file.flush()
            self._mapped = mmap.mmap(file.fileno(), len(CLEARED))
        self.epoch = epoch
        self._commits = 0

    def set(self) -> None:
        self._commits += 1
        self._mapped[:] = self.epoch + self._commits.to_bytes(EPOCH_BYTES)

    def clear(self) -> None:
        self._mapped[:] = CLEARED

    def close(self) -> None:
        self.clear()
        self._mapped.close()


def clear_token(path: Path) -> None:
    """Clear what a killed node has left, before the space changes."""
    with suppress(OSError), path.open("r+b") as file:
        file.write(CLEARED)


def map_token(path: Path) -> mmap.mmap:
    """Map a token for reading. Raises ``OSError`` and ``ValueError``."""
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), len(CLEARED), access=mmap.ACCESS_READ)
