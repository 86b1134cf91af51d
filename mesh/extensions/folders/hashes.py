"""Remembers the hashes of local files, so that a push or a pull does not read an unchanged file again.

As in git's index, a file counts as unchanged while its inode, size, mtime and ctime are. Programs can set the mtime
back, but not the ctime. A hash is remembered only if every later write will change the ctime.
"""

import os
from collections.abc import Callable
from typing import BinaryIO

from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, fingerprint
from gossamer.transport.base import MILLISECOND
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.system.file_systems import sync_file_system
from gossamer.transport.system.files import track_changes

PIECES_MAX = 60_000  # about 15 MB; the largest folder has 36,384
SETTLED_MS = 2000  # a younger file could change again within the same tick of its file system's clock
SINGLE_SYNCS_MAX = 200  # for more files, their whole file system is synced (guess)


class Tracker:
    """Makes later writes to files change their ctime. It serves one pass over a directory, since clocks get reset."""

    def __init__(self, now_ms: Callable[[], int] | None) -> None:
        self._now_ms = now_ms
        self._syncs = 0
        self._synced_ms: dict[int, int] = {}  # when the last sync of a whole file system began, by device

    def track(self, file: BinaryIO, status: os.stat_result) -> bool:
        """Return whether each write from now on outdates ``status``. Call it before reading the file."""
        if self._now_ms is None:
            return False
        now_ms = self._now_ms()
        if not _is_settled(status, now_ms):
            return False
        synced_ms = self._synced_ms.get(status.st_dev)
        if synced_ms is not None and _is_settled(status, synced_ms):
            return True  # that sync left its pages clean, and a write since then would have set a later ctime
        self._syncs += 1
        if self._syncs % SINGLE_SYNCS_MAX == 0 and sync_file_system(file.fileno()):
            self._synced_ms[status.st_dev] = now_ms
            return True
        return track_changes(file)


class Hashes:
    """The hashes of one node, for use on one thread. Without the file system's clock ``now_ms``, it keeps none."""

    def __init__(self, now_ms: Callable[[], int] | None) -> None:
        self._now_ms = now_ms
        self._blobs: BoundedDict[str, str] = BoundedDict(PIECES_MAX)

    def new_tracker(self) -> Tracker:
        return Tracker(self._now_ms)

    def blob_of(self, folder: str, file: BinaryIO, index: int, tracker: Tracker) -> str:
        """Return the name that a piece of ``file`` has in ``folder``. It blocks, and raises ``OSError``."""
        status = os.fstat(file.fileno())
        key = f"{folder} {index} {stat_key(status)}"
        blob = self._blobs.get(key)
        if blob is None:
            # The order matters: the read sees each write before this line, and each later write outdates the key.
            is_tracked = tracker.track(file, status)
            file.seek(index * PIECE_BYTES)
            blob = str(fingerprint(folder, file.read(min(PIECE_BYTES, status.st_size))))
            if not is_tracked:
                return blob
        self._blobs.set_newest(key, blob)
        return blob


def stat_key(status: os.stat_result) -> str:
    return f"{status.st_dev} {status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def _is_settled(status: os.stat_result, now_ms: int) -> bool:
    return status.st_ctime_ns // MILLISECOND < now_ms - SETTLED_MS
