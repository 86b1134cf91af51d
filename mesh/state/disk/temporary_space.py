"""Detects that the temporary files of an SQL statement are about to fill their volume.

SQLite has no limit for these files, and unlinks them at once. So their size is estimated from what the volume has lost,
and from what the statement's thread has written. The latter keeps a statement from being blamed for other writers.
"""

import shutil
from pathlib import Path

from gossamer.crdt import InvalidValue
from gossamer.mesh.state.disk.volume import DiskSpace
from gossamer.transport.base import MILLISECOND
from gossamer.transport.system.files import sqlite_temporary_folder, write_counter

CHECK_NS_MIN = 2 * MILLISECOND  # between two checks; a statement that ends sooner has none
CHECK_NS_MAX = 250 * MILLISECOND
BYTES_PER_NS_MAX = 4  # guess: faster than SQLite writes
HEADROOMS = 3  # to leave free; below two, a node gives up the files of its indexes
MERGE_SHARE = 16  # the merge that ends a sort writes up to this part of its size again
USED_BYTES_MIN = 1 << 20  # SQLite keeps less than this in memory


class TemporarySpace:
    """Watches the statement of the thread that creates it. Any thread may then use it."""

    def __init__(self, now_ns: int) -> None:
        self.due_ns = now_ns + CHECK_NS_MIN
        self.folder: Path | None = None  # set by the first check
        self._bytes_written = write_counter()
        self._written_before: int | None = None
        self._most_free = 0

    def error(self) -> InvalidValue:
        return InvalidValue(
            f"the statement was interrupted before its temporary files filled the volume of {self.folder}: check that "
            "each join has a condition, sort fewer rows, or start with SQLITE_TMPDIR on a larger volume"
        )

    def is_running_out(self, now_ns: int) -> bool:
        """Check the volume, if that is due. It never is in the simulator, where a statement takes no time."""
        if now_ns < self.due_ns:
            return False
        self.due_ns = now_ns + CHECK_NS_MIN
        if self.folder is None:
            self._written_before = self._bytes_written()
            self.folder = sqlite_temporary_folder()
        try:
            total, _, free = shutil.disk_usage(self.folder)
        except OSError:
            self.due_ns = now_ns + CHECK_NS_MAX
            return False
        self._most_free = max(self._most_free, free)
        used = self._most_free - free
        spare = free - HEADROOMS * DiskSpace(total, free, 0).headroom - used // MERGE_SHARE
        if spare >= 0:
            self.due_ns += min(spare // BYTES_PER_NS_MAX, CHECK_NS_MAX)
            return False
        written = self._bytes_written()
        if written is not None and self._written_before is not None:
            used = min(used, written - self._written_before)
        # On a volume that was nearly full before, a statement may still take half of the rest.
        return used > max(free, USED_BYTES_MIN)
