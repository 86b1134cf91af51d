"""Writes data to a path: through a temporary file that replaces an ordinary file, and directly to anything else."""

from __future__ import annotations

import errno
import os
import select
import stat
from contextlib import suppress
from io import FileIO
from itertools import count
from pathlib import Path

NAME_CHARS = 40  # of the target's name: with the rest at most 255 bytes
TRIES = 1000
LINKS_MAX = 40  # as in Linux

_numbers = count()


class OutputFile:
    """The file, pipe or device that ``path`` leads to. Call ``finish`` after the last part, and always ``close``.

    Raises ``OSError``. For a FIFO that has no reader yet, it waits, or raises ``BlockingIOError`` without ``wait``.
    """

    def __init__(self, path: str | os.PathLike[str], *, wait: bool = True) -> None:
        if os.fspath(path).endswith(("/", "/.")):  # ``Path`` drops that
            raise IsADirectoryError(errno.EISDIR, "this names a folder: add the name of a file", os.fspath(path))
        path = Path(path)
        self._unfinished: Path | None = None
        try:
            self._old: os.stat_result | None = path.stat()
        except FileNotFoundError:
            self._old = None
        self._target = _follow_links(path)
        if (descriptor := descriptor_of(path)) is not None:
            self._file = FileIO(os.dup(descriptor), "w")  # opening it again would lose its position
        elif self._old is not None and not stat.S_ISREG(self._old.st_mode):
            self._file = _open_stream(path, wait or not stat.S_ISFIFO(self._old.st_mode))
        else:
            self._file = open_beside(self._target, 0o666 if self._old is None else 0o600)
            self._unfinished = Path(self._file.name)

    def write(self, part: bytes) -> None:
        """Write all of ``part``. There is no buffer, whose lock would block ``close`` while a pipe is full."""
        rest = memoryview(part)
        while rest:
            rest = rest[self._file.write(rest) or 0 :]
            if rest:
                waiting = select.poll()
                waiting.register(self._file, select.POLLOUT)
                waiting.poll(100)  # briefly, so that it notices a ``close``

    def finish(self) -> None:
        """Put the complete file in its place."""
        if self._unfinished is not None and self._old is not None:
            _copy_access(self._old, self._file.fileno())
        self._file.close()
        if self._unfinished is not None:
            self._unfinished.replace(self._target)
            self._unfinished = None

    def close(self) -> None:
        """Close it, and remove a temporary file that was not finished."""
        if (unfinished := self._unfinished) is not None:
            unfinished.unlink(missing_ok=True)
        self._file.close()


def open_beside(target: Path, mode: int = 0o666) -> FileIO:
    """A new file in the folder of ``target`` that no other caller or process has. Raises ``OSError``.

    Unlike one of ``tempfile``, it has the permissions of any new file by default.
    """
    for _ in range(TRIES):
        path = target.with_name(f".{target.name[:NAME_CHARS]}.{os.getpid()}-{next(_numbers)}.part")
        try:
            return FileIO(str(path), "x", opener=lambda name, flags: os.open(name, flags, mode))
        except FileExistsError:  # left by a crash, or of a process with the same id in another container
            continue
    raise FileExistsError(f"cannot create a temporary file for {target}: remove the .part files beside it")


def descriptor_of(path: Path) -> int | None:
    """The open file descriptor of this process that ``path`` leads to, if any, such as 0 for ``/dev/stdin``."""
    return int(target.name) if path.exists() and _is_descriptor(target := _follow_links(path)) else None


def _follow_links(path: Path) -> Path:
    """Where ``path`` leads, even if nothing is there yet. It stops at a file descriptor, as behind ``/dev/stdout``."""
    for _ in range(LINKS_MAX):
        path = path.parent.resolve() / path.name
        if _is_descriptor(path) or not path.is_symlink():
            break
        path = path.parent / path.readlink()
    return path


def _is_descriptor(path: Path) -> bool:
    return path.name.isdecimal() and path.parent == Path("/dev/fd").resolve()


def _open_stream(path: Path, wait: bool) -> FileIO:
    try:
        return FileIO(os.open(path, os.O_WRONLY | os.O_NOCTTY | (0 if wait else os.O_NONBLOCK)), "w")
    except OSError as failed:
        if not wait and failed.errno == errno.ENXIO:
            raise BlockingIOError(errno.EAGAIN, "the FIFO has no reader yet", str(path)) from None
        raise


def _copy_access(old: os.stat_result, descriptor: int) -> None:
    """Give a file the owner, group and mode of ``old``, as far as this user and the file system allow."""
    for user, group in ((-1, old.st_gid), (old.st_uid, -1)):
        with suppress(OSError):
            os.fchown(descriptor, user, group)
    has_group = os.fstat(descriptor).st_gid == old.st_gid  # another group must not get the rights of that one
    with suppress(OSError):
        os.fchmod(descriptor, old.st_mode & (0o777 if has_group else 0o707))
