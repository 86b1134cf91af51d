"""Finds and removes the end of SQLite's write-ahead log that no sync has stored.

With ``synchronous`` below FULL, SQLite syncs the log only before a checkpoint. It ignores an incomplete transaction at
the end of the log, so truncating it at any frame loses only the newest commits.
Formats: https://sqlite.org/walformat.html and https://sqlite.org/fileformat2.html#the_write_ahead_log
"""

import os
import struct
from pathlib import Path
from typing import NamedTuple

_INDEX = struct.Struct("=14xHI12x8s56xI")  # the start of the file "-shm": szPage, mxFrame, aSalt and nBackfill
_INDEX_HEADERS_BYTES = 96
_LOG_HEADER_BYTES = 32
_FRAME_HEADER_BYTES = 24


class LogState(NamedTuple):
    """The state of a log. Its first ``synced`` frames are on the disk."""

    page_bytes: int = 0
    frames: int = 0  # up to its last commit
    salt: bytes = b""  # changes whenever SQLite starts the log anew
    synced: int = 0

    def after(self, earlier: LogState) -> LogState:
        """Add what an earlier state knew to be synced. SQLite forgets its checkpoints when it recovers a log."""
        return self._replace(synced=max(self.synced, earlier.synced)) if earlier.salt == self.salt else self


def read_state(database: str) -> LogState:
    """Return the state of a database's log, in which the frames up to the last checkpoint count as synced."""
    try:
        with Path(f"{database}-shm").open("rb", buffering=0) as index:
            state = LogState(*_INDEX.unpack(index.read(_INDEX.size)))
    except OSError, struct.error:
        return LogState()
    return state._replace(page_bytes=1 << 16) if state.page_bytes == 1 else state


def cut_log(database: str, state: LogState, frames: int) -> None:
    """Keep only the first ``frames`` frames of the log."""
    path = Path(f"{database}-wal")
    status = path.stat()
    os.truncate(path, _LOG_HEADER_BYTES + frames * (_FRAME_HEADER_BYTES + state.page_bytes))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    # A connection of the test may keep the index alive. Without its headers, SQLite builds it again from the log.
    with Path(f"{database}-shm").open("r+b", buffering=0) as index:
        index.write(bytes(_INDEX_HEADERS_BYTES))
