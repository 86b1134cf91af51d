"""Syncs a whole file system, which costs far less than syncing thousands of small files one by one.

It also waits for the data of other programs, so it does not pay for a few files.
"""

import ctypes
import os
import re
import sys
from pathlib import Path

# ext4, XFS and Btrfs. On others, such as FUSE and overlays, syncfs(2) promises less than fsync(2).
_TYPES = (0xEF53, 0x58465342, 0x9123683E)
_LINUX_MIN = [5, 8]  # before it, syncfs(2) did not report failed writes
_STATFS_WORDS = 32  # more than a ``struct statfs`` has; the first one is the type


def open_file_system(directory: Path) -> int | None:
    """Return a descriptor for ``sync_file_system``, which the caller closes, or None if that would not work."""
    if sys.platform == "linux":
        descriptor = os.open(directory, os.O_RDONLY)
        if _is_supported(descriptor):
            return descriptor
        os.close(descriptor)
    return None


def sync_file_system(descriptor: int) -> bool:
    """Sync all files on the file system of ``descriptor``, and return whether that has succeeded.

    It also fails if a write to any file has failed since the descriptor was opened.
    """
    return _is_supported(descriptor) and bool(ctypes.CDLL(None).syncfs(descriptor) == 0)


def _is_supported(descriptor: int) -> bool:
    if sys.platform == "linux":
        version = [int(number) for number in re.findall(r"\d+", os.uname().release)]
        status = (ctypes.c_ulong * _STATFS_WORDS)()
        if version >= _LINUX_MIN and ctypes.CDLL(None).fstatfs(descriptor, status) == 0:
            return status[0] in _TYPES
    return False
