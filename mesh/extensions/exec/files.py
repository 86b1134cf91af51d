"""Lists, sends and receives the files of a command, a part at a time. Threads do the reading and writing."""

import asyncio
import errno
import os
import shutil
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from tempfile import TemporaryDirectory
from typing import BinaryIO, NamedTuple

from gossamer.mesh.base.sizes import show_size
from gossamer.mesh.extensions.exec.protocol import PART_BYTES, Data, File, Frame
from gossamer.transport.offload import finished
from gossamer.transport.system.file_modes import make_directories
from gossamer.transport.system.files import open_without_waiting, replace
from gossamer.transport.tasks import start_later

RESERVE_BYTES_MAX = 64 << 20  # that a large file has to leave free, since a node needs its disk too


class FileProblem(Exception):
    """A file cannot be transferred. The text names it."""


class Source(NamedTuple):
    """A file or a directory at ``path``, which its receiver knows as ``name``."""

    name: str
    path: Path
    status: os.stat_result

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def version(self) -> tuple[int, ...]:
        """It differs after a write, also by a program that restores the time of the last change."""
        return () if self.is_directory else (self.status.st_size, self.status.st_mtime_ns, self.status.st_ctime_ns)


@dataclass
class Listing:
    """Each directory precedes its content. ``irregular`` has pipes, devices, and links that lead to no file."""

    sources: dict[str, Source] = field(default_factory=dict)
    irregular: list[str] = field(default_factory=list)


def list_files(roots: Iterable[tuple[str, Path]], without: Path | None = None) -> Listing:
    """List these files and directories, each given with its name. Raises ``OSError``.

    A link to a directory is followed only if it is one of ``roots``, since it may form a cycle.
    """
    listing = Listing()
    waiting = [(name, path, True) for name, path in roots]
    for name, path, is_root in waiting:  # the list grows during the loop
        if path == without or name in listing.sources:
            continue
        if path.is_dir() and (is_root or not path.is_symlink()):
            waiting += [(f"{name}/{child.name}".removeprefix("./"), child, False) for child in sorted(path.iterdir())]
        elif not path.is_file():
            path.lstat()  # raises if it is missing
            listing.irregular.append(name)
            continue
        if name != ".":
            listing.sources[name] = Source(name, path, path.stat())
    return listing


def list_to_send(roots: Iterable[tuple[str, Path]], without: Path | None) -> dict[str, Source]:
    """Like ``list_files``, for files of which none may be left out. Raises ``FileProblem``."""
    try:
        listing = list_files(roots, without)
    except OSError as error:
        raise FileProblem(describe(error)) from None
    if listing.irregular:
        raise FileProblem(f"{listing.irregular[0]} is a broken link, a link to a directory, a pipe or a device")
    return listing.sources


async def frames_of(sources: Iterable[Source]) -> AsyncGenerator[Frame]:
    """Raises ``FileProblem``, also for a file that has changed since it was listed."""
    for source in sources:
        size = 0 if source.is_directory else source.status.st_size
        yield File(os.fsencode(source.name), source.status.st_mode & 0xFFFF, size, source.status.st_mtime_ns)
        for offset in range(0, size, PART_BYTES):
            yield Data(await in_thread(_read_part, source, offset))


def _read_part(source: Source, offset: int) -> bytes:
    listed = source.status
    try:
        with open_without_waiting(source.path) as file:
            file.seek(offset)
            part = file.read(PART_BYTES)
            now = os.fstat(file.fileno())
    except OSError as error:
        raise FileProblem(f"{source.name}: {error.strerror}") from None
    if (now.st_size, now.st_mtime_ns) != (listed.st_size, listed.st_mtime_ns):
        raise FileProblem(f"{source.name} has changed while it was sent")
    return part


class Receiver:
    """Writes files below ``root``, which must have no links. It never replaces a file, and never creates a link.

    With ``is_durable``, each file is on disk when it is complete. The methods raise ``FileProblem`` and ``OSError``.
    """

    def __init__(self, root: Path, *, is_durable: bool = False, umask: int = 0) -> None:
        self._root = root
        self._umask = umask
        self._is_durable = is_durable
        self._file: BinaryIO | None = None
        self._missing = 0  # bytes of that file
        self._modified_ns = 0  # its time, by which programs such as make decide

    async def take(self, frame: Frame) -> None:
        if isinstance(frame, File) and not self._missing:
            await in_thread(self._begin, frame)
        elif isinstance(frame, Data) and 0 < len(frame.content) <= self._missing:
            await in_thread(self._write, frame.content)
        else:
            raise FileProblem("the other node has sent its files out of order")

    def require_complete(self) -> None:
        if self._missing:
            raise FileProblem("the other node has sent only a part of a file")

    def discard_incomplete(self) -> None:
        """Remove a file whose sender could not read it to its end."""
        if self._file is not None and self._missing:
            self._file.close()
            Path(self._file.name).unlink()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    def _begin(self, frame: File) -> None:
        path = self._root.joinpath(*_parts_of(os.fsdecode(frame.name)))
        permissions = frame.mode & 0o777 & ~self._umask
        make_directories(path.parent, self._umask)
        if stat.S_ISDIR(frame.mode):
            path.mkdir(permissions | stat.S_IRWXU, exist_ok=True)
            return
        if frame.size > PART_BYTES:
            self._require_room(frame)
        self._file = open(path, "xb", opener=lambda name, flags: os.open(name, flags, permissions))  # noqa: SIM115
        self._missing = frame.size
        self._modified_ns = frame.modified_ns
        self._write(b"")

    def _write(self, content: bytes) -> None:
        assert self._file is not None
        self._file.write(content)
        self._missing -= len(content)
        if not self._missing:
            self._file.flush()
            if self._is_durable:
                os.fsync(self._file.fileno())
            self._file.close()
            os.utime(self._file.name, ns=(self._modified_ns, self._modified_ns))

    def _require_room(self, frame: File) -> None:
        disk = shutil.disk_usage(self._root)
        reserve = min(disk.total // 16, RESERVE_BYTES_MAX)
        if disk.free < frame.size + reserve:
            sizes = f"{show_size(frame.size)}, since {show_size(reserve)} of its {show_size(disk.free)} must stay free"
            raise OSError(errno.ENOSPC, f"the disk has no room for {sizes}", frame.name)


def _parts_of(name: str) -> list[str]:
    """On Windows, a part may not have a drive or a backslash either."""
    parts = name.split("/")
    if any(part in ("", "..") or "\0" in part or PurePath(part).name != part for part in parts):
        raise FileProblem(f"the name {name!r:.200} is no path inside the directory")
    return parts


def move_into(source: Path, folder: Path) -> None:
    """Move the content of ``source``. It replaces files of the same names, and follows no link in ``folder``."""
    for child in sorted(source.iterdir()):
        path = folder / child.name
        if child.is_dir() and path.is_dir() and not path.is_symlink():
            move_into(child, path)
        else:
            replace(child, path)


async def in_thread[**P, T](work: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """A cancellation waits for ``work``. Otherwise its directory could be removed while it still writes there."""
    return await finished(start_later(asyncio.to_thread(work, *arguments, **options), "files of a command"))


@asynccontextmanager
async def temporary_directory(parent: Path, prefix: str = "") -> AsyncIterator[Path]:
    """Only this user can read it."""
    directory = TemporaryDirectory(prefix=prefix, dir=parent, ignore_cleanup_errors=True)
    try:
        yield Path(directory.name)
    finally:
        await in_thread(directory.cleanup)


def describe(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return f"{os.fsdecode(error.filename)}: {error.strerror}" if error.filename else error.strerror
    return str(error)


def sendable(text: str) -> str:
    """Escape the bytes of a name that are not UTF-8, which no message can carry as text."""
    return text.encode(errors="backslashreplace").decode()
