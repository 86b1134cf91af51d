"""A host's private copy of the working directory. It is kept in a temporary folder, and is filled lazily.

When a host first enters a folder of the project, its copy gets an empty folder for each folder, and a placeholder for
each file. A placeholder has the size, mode and times of its file, and gets the content when that is needed. So the
real file system carries out every call, with its own errors. Placeholders are known by their inode, which a rename
keeps. A full copy would take too long for a project with a virtual environment or a data set.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePath
from tempfile import TemporaryDirectory

from gossamer.sim.base.place import is_of_library

LINKS_MAX = 40  # followed in one path, as on Linux
COPIED_BYTES_MAX = 1 << 20  # a larger file of the project is read in place until its first write


class Folder:
    """Translates the paths that one host uses into real paths, which lead into its copy.

    Call its methods inside ``SimLoop.outside``, or their own file operations would be translated too.
    """

    def __init__(self, project: str, began_ns: int) -> None:
        self.project = project
        self._began_ns = began_ns  # by the host's clock; later modification times are lowered to this
        self._temporary: TemporaryDirectory[str] | None = None
        self._sources: dict[int, str] = {}  # paths in the project, by the inode of a placeholder or unvisited folder

    @property
    def _base(self) -> str:
        """The temporary folder, which is created on first use. The copy of the project is its subfolder "work"."""
        if self._temporary is None:
            self._temporary = TemporaryDirectory(prefix="gossamer-host-", ignore_cleanup_errors=True)
            base = Path(self._temporary.name).resolve()
            self._real_base = str(base)
            (base / "tmp").mkdir()
            (base / "work").mkdir()
            os.utime(base / "work", ns=(self._began_ns, self._began_ns))
            self._sources[(base / "work").stat().st_ino] = self.project
        return self._real_base

    @property
    def temporary_files(self) -> str:
        """The host's ``tempfile.gettempdir()``. It is a real path, so C code finds these files too."""
        return self._base + os.sep + "tmp"

    def owns(self, real: str) -> bool:
        """Whether a result of ``locate`` is on this host's disk."""
        return self._temporary is not None and is_below(real, self._base)

    def name_of(self, real: str) -> str:
        """How a report names a file on this disk."""
        _, *names = PurePath(real).relative_to(self._base).parts
        return "/".join(names) or "."

    def locate(self, path: str, *, follow: bool = True) -> str:
        """Return the real path for an absolute path of the host.

        Symbolic links are resolved here, one name at a time, because the real file system would follow an absolute link
        out of the copy and into the project. A link at the end of the path is followed only with ``follow``.
        """
        if is_of_library(path) and not is_of_library(self.project + os.sep):
            return path  # a virtual environment in the project is shared, like any other
        current, *names = PurePath(path).parts
        real = current
        is_translated = False
        links = 0
        while names:
            name = names.pop(0)
            step = os.path.dirname(current) if name == ".." else os.path.join(current, name)
            real = self._translate(step)
            is_translated |= self.owns(real)
            try:
                status = os.lstat(real)
            except OSError:
                break  # the call itself raises this, or creates the file
            if stat.S_ISLNK(status.st_mode) and (names or follow):
                links += 1
                if links > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
                names[:0] = PurePath(os.readlink(real)).parts  # ``join`` starts anew at a root
                real = self._translate(current)
            elif stat.S_ISDIR(status.st_mode):
                self._visit(real, status)
                current = step
            else:
                break
        if not is_translated:
            return path
        if path.endswith(os.sep):
            names.append("")  # keeps the trailing separator
        return os.path.join(real, *names)

    def _translate(self, path: str) -> str:
        if self.owns(path) or not is_below(path, self.project):
            return path
        return os.path.join(self._base, "work", path[len(self.project) :].lstrip(os.sep)).rstrip(os.sep)

    def _visit(self, real: str, status: os.stat_result) -> None:
        """Give a folder its entries, if this is its first use."""
        if not self.owns(real):
            return
        source = self._sources.pop(status.st_ino, None)
        if source is None:
            return
        with suppress(PermissionError, FileNotFoundError), os.scandir(source) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # another program has just removed it
                    self._add_placeholder(entry, Path(real, entry.name))
        os.utime(real, ns=(status.st_atime_ns, status.st_mtime_ns))

    def _add_placeholder(self, entry: os.DirEntry[str], copy: Path) -> None:
        status = entry.stat(follow_symlinks=False)
        if stat.S_ISLNK(status.st_mode):
            copy.symlink_to(os.readlink(entry))
            return
        if stat.S_ISDIR(status.st_mode):
            copy.mkdir()
        elif stat.S_ISREG(status.st_mode):
            with copy.open("wb") as file:
                file.truncate(status.st_size)  # sparse
            copy.chmod(status.st_mode)
        else:
            return
        modified_ns = min(status.st_mtime_ns, self._began_ns)
        os.utime(copy, ns=(modified_ns, modified_ns))
        self._sources[copy.stat().st_ino] = entry.path

    def fill(self, real: str) -> None:
        """Give a placeholder its content. Anything else stays as it is."""
        status = status_of(real)
        if status is not None and stat.S_ISREG(status.st_mode) and status.st_ino in self._sources:
            Path(real).chmod(stat.S_IRUSR | stat.S_IWUSR)
            shutil.copyfile(self._sources.pop(status.st_ino), real)
            Path(real).chmod(status.st_mode)
            os.utime(real, ns=(status.st_atime_ns, status.st_mtime_ns))

    def fill_all(self, real: str) -> None:
        """Fill all files below ``real``, and companions such as ``app.db-wal``, for code that opens them directly."""
        parent, name = os.path.split(real.rstrip(os.sep))
        with suppress(FileNotFoundError, NotADirectoryError):
            for other in os.listdir(parent):
                if other.startswith((f"{name}-", f"{name}.")):
                    self.fill(os.path.join(parent, other))
        self.fill(real)
        for folder, _, files in self._walk(real):
            for file in files:
                self.fill(os.path.join(folder, file))

    def _walk(self, real: str) -> Iterator[tuple[str, list[str], list[str]]]:
        for folder, folders, files in os.walk(real):
            yield folder, folders, files
            for name in folders:
                path = os.path.join(folder, name)
                self._visit(path, os.lstat(path))

    def for_reading(self, real: str) -> str:
        """The file from which to read the content of ``real``."""
        status = status_of(real)
        if status is not None and status.st_size > COPIED_BYTES_MAX and stat.S_ISREG(status.st_mode):
            return self._sources.get(status.st_ino, real)
        self.fill(real)
        return real

    def files(self) -> Iterator[str]:
        """Yield the real path of each file and placeholder in the copy."""
        if self._temporary is not None:
            for folder, _, names in os.walk(self._base):
                yield from (os.path.join(folder, name) for name in names)

    def remove(self) -> None:
        """Delete the copy. The next use begins with the project's files again."""
        if self._temporary is not None:
            self._temporary.cleanup()
        self._temporary = None
        self._sources.clear()


def is_below(path: str, folder: str) -> bool:
    """Whether ``path`` is that folder, or inside it."""
    path = os.path.normcase(path)
    folder = os.path.normcase(folder)
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)


def status_of(real: str) -> os.stat_result | None:
    """The result of ``lstat``, or ``None`` if there is no such file."""
    try:
        return os.lstat(real)
    except OSError:
        return None
