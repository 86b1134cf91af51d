"""Chooses the ids for an import without ``--id``, so that a second run completes one that was interrupted.

The ids are consecutive. From just before the node may write until it has answered, a file in its data directory has the
first one. A run that finds this file uses the same ids, and so adds only the records that are missing.
"""

import hashlib
import os
import time
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import IO

from gossamer.crdt.core.hlc import CLOCK_SET_S, LOGICAL_BITS
from gossamer.crdt.table_files.source import BLOCK_BYTES
from gossamer.crdt.tables.expiry import timed_id
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.remembered import write_private

SUFFIX_BYTES = 4


def has_clock() -> bool:
    """Without one, only the node can choose ids, since it knows the time of its newest write."""
    return time.time() > CLOCK_SET_S


class ImportIds:
    """The ids for the rows of ``file``. ``target`` tells its imports apart. Raises ``OSError`` and ``ControlError``."""

    def __init__(self, data: Path, file: IO[bytes], target: Sequence[str | None]) -> None:
        digest = hashlib.blake2b(ascii(target).encode(), digest_size=16)
        file.seek(0)
        while block := file.read(BLOCK_BYTES):
            digest.update(block)
        self._path = data / f"import-{digest.hexdigest()}.unfinished"
        try:
            stamp, suffix = self._path.read_text(encoding="ascii").split()
            self._stamp, self._suffix = int(stamp), bytes.fromhex(suffix)
            self.is_resumed = True
        except FileNotFoundError:
            self._stamp, self._suffix = int(time.time() * 1000) << LOGICAL_BITS, os.urandom(SUFFIX_BYTES)
            self.is_resumed = False
        except ValueError:
            remedy = "an earlier import of this file may have stored some rows: check the table, and delete that file"
            raise ControlError(f"{self._path} is damaged", remedy) from None

    def __iter__(self) -> Iterator[str]:
        return (timed_id(stamp, self._suffix) for stamp in count(self._stamp))

    def remember(self) -> None:
        try:
            write_private(self._path, f"{self._stamp} {self._suffix.hex()}")
        except OSError as failed:
            raise ControlError(f"cannot write {self._path}: {failed.strerror}", "nothing was written") from None

    def forget(self) -> None:
        self._path.unlink(missing_ok=True)
