"""Opens, locks and renames files. Windows can neither rename nor delete a file that is open, so close it first."""

import errno
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import FileIO
from pathlib import Path
from typing import IO, BinaryIO

if sys.platform == "win32":
    import msvcrt
    from ctypes import byref

    from gossamer.transport.system import win32
else:
    import fcntl

FS_IOC_GETVERSION = 0x80087601  # on 64-bit Linux
CAN_REMOVE_OPEN = sys.platform != "win32"  # whether a file can be removed while it is open, and stays readable

# Flags of LockFileEx and MoveFileEx.
_FAIL_IMMEDIATELY = 0x1
_EXCLUSIVE = 0x2
_REPLACE_EXISTING = 0x1
_WRITE_THROUGH = 0x8

_GET_SEALS = 1034  # a command of fcntl on Linux, which some builds of Python do not name
_LOCKED_BYTE = 1 << 30  # beyond the end of the file: Windows lets no other program read a locked byte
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


def is_locked(path: Path) -> bool:
    """Whether any process holds an exclusive lock on the file."""
    try:
        with path.open("rb") as file:
            lock(file, shared=True)
            unlock(file)
    except OSError as refused:
        return isinstance(refused, BlockingIOError)
    return False


def open_without_waiting(path: Path) -> BinaryIO:
    """Open for reading, also if it turns out to be a named pipe without a writer."""
    if sys.platform == "win32":
        return path.open("rb")
    else:
        return os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb")


def track_changes(file: BinaryIO) -> bool:
    """Make the next write to ``file`` change its ``st_ctime``. Returns False where that cannot be relied on.

    A write through a memory map sets the timestamps only if its page is clean, so this syncs the file.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(file, _GET_SEALS)
            return False  # only files in memory (tmpfs) have seals, and their pages never become clean
        with suppress(OSError):
            os.fsync(file.fileno())
            return True
    return False


def replace(source: Path, target: Path) -> None:
    """Rename atomically, over ``target`` if that exists. It is durable after ``sync_folder``."""
    if sys.platform == "win32":
        _move(source, target, _REPLACE_EXISTING)
    else:
        source.replace(target)


def write_atomically(
    target: Path,
    data: bytes | Iterable[bytes],
    *,
    draft: Path,
    create: Callable[[Path], BinaryIO] = lambda path: path.open("xb"),
) -> None:
    """Replace ``target`` durably, by way of the temporary file ``draft``. A crash leaves the old or the new content."""
    remove(draft)
    try:
        with create(draft) as file:
            file.writelines([data] if isinstance(data, bytes) else data)
            file.flush()
            os.fsync(file.fileno())
        replace(draft, target)
    finally:
        remove(draft)
    sync_folder(target.parent)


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


def remove(path: Path) -> None:
    """Delete a file if it exists, also if another process reads it for a moment."""
    if sys.platform == "win32":
        _when_closed(partial(path.unlink, missing_ok=True))
    else:
        path.unlink(missing_ok=True)


@contextmanager
def folder_lock(folder: Path) -> Iterator[None]:
    """Lock a folder against other callers of this function. Raises ``BlockingIOError`` at once if one holds it."""
    if sys.platform == "win32":
        with (folder / ".lock").open("ab") as file:
            lock(file)
            try:
                yield
            finally:
                unlock(file)
    else:
        with ExitStack() as held:
            descriptor = os.open(folder, os.O_RDONLY)
            held.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            held.callback(fcntl.flock, descriptor, fcntl.LOCK_UN)
            yield


def open_device(path: Path, *, wait: bool) -> FileIO:
    """Open a pipe or device for writing. Without ``wait``, a FIFO without a reader raises ``BlockingIOError``."""
    if sys.platform == "win32":
        return FileIO(os.open(path, os.O_WRONLY | os.O_BINARY), "w")
    else:
        try:
            return FileIO(os.open(path, os.O_WRONLY | os.O_NOCTTY | (0 if wait else os.O_NONBLOCK)), "w")
        except OSError as failed:
            if not wait and failed.errno == errno.ENXIO:
                raise BlockingIOError(errno.EAGAIN, "the FIFO has no reader yet", str(path)) from None
            raise


def wait_until_writable(file: FileIO, timeout_s: float) -> None:
    if sys.platform == "win32":
        time.sleep(timeout_s)
    else:
        waiting = select.poll()
        waiting.register(file, select.POLLOUT)
        waiting.poll(timeout_s * 1000)


def identity_of(path: Path) -> bytes:
    """Return a value that a rename of the file's folder keeps, and a copy does not. Raises ``OSError``."""
    generation = b""
    if sys.platform == "linux":
        # The numbers of inodes are used again, but with another generation. That of the folder is read, because
        # closing the file would release the locks that this process has on it.
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            with suppress(OSError):  # not every file system has generations
                generation = fcntl.ioctl(folder, FS_IOC_GETVERSION, bytes(8))
        finally:
            os.close(folder)
    return b"%d %s" % (path.stat().st_ino, generation)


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
        try:
            _when_closed(partial(win32.MoveFile, str(source), str(target), flags | _WRITE_THROUGH))
        except OSError as error:
            error.filename = str(target)
            raise

    def _when_closed(change: Callable[[], object]) -> None:
        for pause_s in _RETRY_PAUSES_S:
            with suppress(PermissionError):
                change()
                return
            time.sleep(pause_s)
        change()


def sqlite_temporary_folder() -> Path:
    """Return the folder in which SQLite creates temporary files. On Unix, it differs from that of ``tempfile``."""
    if sys.platform == "win32":
        candidates = [os.environ.get(name) for name in ("TMP", "TEMP", "USERPROFILE")]
    else:
        candidates = [os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"), "/var/tmp", "/usr/tmp", "/tmp"]
    for candidate in candidates:
        if candidate and os.access(candidate, os.W_OK | os.X_OK) and Path(candidate).is_dir():
            return Path(candidate)
    return Path()


def write_counter() -> Callable[[], int | None]:
    """Return a function by which any thread learns how many bytes the calling thread has written."""
    return partial(_bytes_written_by, threading.get_native_id())


def _bytes_written_by(thread: int) -> int | None:
    """Return how much the thread with this native id has written so far, or None. Only Linux counts that."""
    with suppress(OSError):
        for line in Path(f"/proc/self/task/{thread}/io").read_bytes().splitlines():
            if line.startswith(b"wchar:"):
                return int(line.split()[1])
    return None
