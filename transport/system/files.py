"""Locks and renames files. Windows can neither rename nor delete a file that is open, so close it first."""

from __future__ import annotations

import errno
import os
import sys
import time
from pathlib import Path
from typing import IO, BinaryIO

if sys.platform == "win32":
    import msvcrt
    from ctypes import byref

    from . import win32
else:
    import fcntl

_FAIL_IMMEDIATELY, _EXCLUSIVE = 0x1, 0x2
_LOCKED_BYTE = 1 << 30  # beyond the end of the file: Windows lets no other program read a locked byte
_REPLACE_EXISTING, _WRITE_THROUGH = 0x1, 0x8
_RETRY_PAUSES_S = (0.01, 0.03, 0.1, 0.3, 0.6)  # guess: how long a virus scanner keeps a new file open


def lock(file: IO[bytes], *, shared: bool = False) -> None:
    """Lock until ``unlock``, or until the file is closed. Raises ``BlockingIOError`` at once if another holds it."""
    if sys.platform == "win32":
        flags = _FAIL_IMMEDIATELY | (0 if shared else _EXCLUSIVE)
        position = win32.Overlapped(offset=_LOCKED_BYTE)
        try:
            win32.LockFile(msvcrt.get_osfhandle(file.fileno()), flags, 0, 1, 0, byref(position))
        except PermissionError as held:
            raise BlockingIOError(errno.EAGAIN, held.strerror) from held
    else:
        fcntl.flock(file.fileno(), (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def unlock(file: IO[bytes]) -> None:
    """Release at once. After a mere close, a forked child would keep the lock, and Windows may take its time."""
    if sys.platform == "win32":
        if not file.closed:
            position = win32.Overlapped(offset=_LOCKED_BYTE)
            win32.UnlockFile(msvcrt.get_osfhandle(file.fileno()), 0, 1, 0, byref(position))
    else:
        fcntl.flock(file.fileno(), fcntl.LOCK_UN)


def open_without_waiting(path: Path) -> BinaryIO:
    """Open for reading, also if it turns out to be a named pipe without a writer."""
    if sys.platform == "win32":
        return path.open("rb")
    else:
        return os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb")


def replace(source: Path, target: Path) -> None:
    """Rename atomically, over ``target`` if that exists. It is durable after ``sync_folder``."""
    if sys.platform == "win32":
        _move(source, target, _REPLACE_EXISTING)
    else:
        source.replace(target)


def rename_new(source: Path, target: Path) -> None:
    """As ``replace``, but raises ``FileExistsError`` if ``target`` exists."""
    if sys.platform == "win32":
        _move(source, target, 0)
    else:
        try:
            os.link(source, target)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK):
                raise
            # A file system without hard links.
            if target.exists():
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target)) from None
            source.rename(target)
        else:
            source.unlink()


def sync_folder(folder: Path) -> None:
    """Make the renames in ``folder`` durable. On Windows each of them has been written through."""
    if sys.platform != "win32":
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


if sys.platform == "win32":

    def _move(source: Path, target: Path, flags: int) -> None:
        for pause_s in (*_RETRY_PAUSES_S, None):
            try:
                win32.MoveFile(str(source), str(target), flags | _WRITE_THROUGH)
            except OSError as error:
                if pause_s is None or not isinstance(error, PermissionError):
                    error.filename = str(target)
                    raise
                time.sleep(pause_s)
            else:
                return
