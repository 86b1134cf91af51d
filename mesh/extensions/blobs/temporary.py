"""Writes a downloaded blob to a path. A regular file is replaced atomically; a pipe or device is written directly."""

import errno
import os
import stat
from io import FileIO
from itertools import count
from pathlib import Path

from gossamer.transport.system.files import open_device, remove, replace, wait_until_writable
from gossamer.transport.system.private_files import copy_access, create_private_descriptor

NAME_CHARS = 40  # how much of the target's name is used, so that the whole name fits 255 bytes
TRIES = 1000
LINKS_MAX = 40  # as in Linux

_numbers = count()


class OutputFile:
    """The file, pipe or device that ``path`` leads to. Call ``finish`` after the last part, and always ``close``.

    Raises ``OSError``. For a FIFO that has no reader yet, it waits, or raises ``BlockingIOError`` without ``wait``.
    """

    def __init__(self, path: str | os.PathLike[str], *, wait: bool = True) -> None:
        if os.fspath(path).replace(os.sep, "/").endswith(("/", "/.")):  # ``Path`` drops that
            raise IsADirectoryError(errno.EISDIR, "the path names a folder: add a file name", os.fspath(path))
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
            self._file = open_device(path, wait=wait or not stat.S_ISFIFO(self._old.st_mode))
        else:
            self._file = open_beside(self._target, is_private=self._old is not None)
            self._unfinished = Path(self._file.name)

    def write(self, part: bytes) -> None:
        """Write all of ``part``. There is no buffer, whose lock would block ``close`` while a pipe is full."""
        rest = memoryview(part)
        while rest:
            rest = rest[self._file.write(rest) or 0 :]
            if rest:
                wait_until_writable(self._file, 0.1)  # briefly, so that it notices a ``close``

    def finish(self) -> None:
        """Put the complete file in its place."""
        if self._unfinished is not None and self._old is not None:
            copy_access(self._target, self._old, self._file)
        self._file.close()
        if self._unfinished is not None:
            replace(self._unfinished, self._target)
            self._unfinished = None

    def close(self) -> None:
        """Close it, and remove a temporary file that was not finished."""
        try:
            self._file.close()
        finally:
            if (unfinished := self._unfinished) is not None:
                remove(unfinished)


def open_beside(target: Path, *, is_private: bool = False) -> FileIO:
    """A new file in the folder of ``target`` that no other caller or process has. Raises ``OSError``.

    Unlike one of ``tempfile``, it has the permissions of any new file by default.
    """
    opener = (lambda name, _: create_private_descriptor(Path(name))) if is_private else None
    for _ in range(TRIES):
        path = target.with_name(f".{target.name[:NAME_CHARS]}.{os.getpid()}-{next(_numbers)}.part")
        try:
            return open(str(path), "xb", buffering=0, opener=opener)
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
