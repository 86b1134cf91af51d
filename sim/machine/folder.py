"""A machine's private copy of the real file system. It is kept in a temporary folder, and is filled lazily.

When a machine uses a name, its copy gets an empty folder or a placeholder for it. A placeholder has the size, mode and
times of its file, and gets the content when that is needed. So the real file system carries out every call, with its
own errors. Placeholders and folders are known by their inode, which a rename keeps.

A name follows the real file until the machine claims it, which it does before any change. Only the kernel's folders,
and what the test shares, are not copied.
"""

import errno
import os
import shutil
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from tempfile import TemporaryDirectory
from urllib.parse import quote, unquote

from gossamer.sim.base.place import is_of_library
from gossamer.sim.machine.read_only import add_own_folder, forget_own_folder

LINKS_MAX = 40  # followed in one path, as on Linux
COPIED_BYTES_MAX = 1 << 20  # a larger real file is read in place until its first write
# Limits for ``fill_all`` outside of the project, where a folder may be as large as the disk.
FILLED_FILES_MAX = 10_000
FILLED_BYTES_MAX = 1 << 30
_PREFIX = "gossamer-host-"
_SYSTEM_FOLDERS = ("/etc/", "/usr/share/", "/usr/lib/")
_KERNEL_FOLDERS = ("/dev/", "/proc/", "/sys/", "\\\\.\\")


@dataclass(slots=True)
class _Origin:
    """The real folder that a folder of the copy stands for. The names are in ``os.path.normcase``."""

    path: str
    copied: dict[str, tuple[int, ...]] = field(default_factory=dict)  # the ``_version`` that each name was copied from
    claimed: set[str] = field(default_factory=set)  # these no longer follow the real folder, even if they are missing


class Folder:
    """Translates the paths that one machine uses into real paths, which lead into its copy.

    Call its methods inside ``SimLoop.outside``, or their own file operations would be translated too.
    """

    def __init__(self, project: str, shared: Sequence[str], began_ns: int, now_ns: Callable[[], int]) -> None:
        self.project = project  # the first working directory of each process
        self._shared = shared  # it grows when the test shares more
        self._began_ns = began_ns  # by the machine's clock; later modification times are lowered to this
        self._now_ns = now_ns
        self._temporary: TemporaryDirectory[str] | None = None
        self._origins: dict[int, _Origin] = {}  # by the inode of a folder
        self._sources: dict[int, str] = {}  # real files, by the inode of their placeholder
        self._claimed_of_system: set[str] = set()

    @property
    def _base(self) -> str:
        """The temporary folder, which is created on first use. Its subfolder "root" is the copy."""
        if self._temporary is None:
            self._temporary = TemporaryDirectory(prefix=_PREFIX, ignore_cleanup_errors=True)
            base = Path(self._temporary.name).resolve()
            self._real_base = str(base)
            add_own_folder(self._real_base)
            (base / "tmp").mkdir()
            (base / "root").mkdir()
        return self._real_base

    @property
    def temporary_files(self) -> str:
        """The machine's ``tempfile.gettempdir()``. It is a real path, so C code finds these files too."""
        return self._base + os.sep + "tmp"

    def owns(self, real: str) -> bool:
        """Whether a result of ``locate`` is on this machine's disk."""
        return self._temporary is not None and is_below(real, self._base)

    def path_of(self, real: str) -> str:
        """The absolute path by which the machine knows a result of ``locate``."""
        if not self.owns(real):
            return real
        top, _, rest = real[len(self._base) + 1 :].partition(os.sep)
        anchor, _, rest = rest.partition(os.sep)
        if top != "root" or not anchor:
            return real
        return unquote(anchor) + rest.rstrip(os.sep)

    def name_of(self, real: str) -> str:
        """How a report names a file on this disk."""
        path = self.path_of(real)
        for folder in (self.temporary_files, self.project):
            if is_below(path, folder):
                return PurePath(path).relative_to(folder).as_posix()
        return path

    # -- translation -------------------------------------------------------------------------------------------------

    def locate(self, path: str, *, follow: bool = True, claim: bool = False) -> str:
        """Return the real path for an absolute path of the machine. ``claim`` is needed before any change.

        Symbolic links are resolved here, one name at a time, because the real file system would follow an absolute link
        out of the copy. A link at the end of the path is followed only with ``follow``.
        """
        if os.name == "nt":
            path = os.path.abspath(path)  # Windows resolves ".." and the names of devices before it looks at any file
        if not claim and self._is_unchanged_system_file(path):
            return path
        names = [*PurePath(self.path_of(path)).parts]
        current = real = ""  # the folder that has been reached, and the real path of the last name
        copy = ""  # the real path of that folder, and what it is a copy of
        origin: _Origin | None = None
        links = 0
        while names:
            if os.sep in (current, names[0]) or not current:
                rest = os.path.join(current, *names)
                if is_of_kernel(rest) and ".." not in names:
                    return rest
            name = names.pop(0)
            step = os.path.join(current, name)
            is_child = name not in (".", "..") and not step.endswith(os.sep)
            if origin is not None and is_child and step != self._base and step not in self._shared:
                real = copy + os.sep + name
                self._update(origin, copy, name, claim=claim)
            else:
                step = os.path.normpath(step)
                real = self._enter(step, claim=claim)
            status = status_of(real)
            if status is None:
                break  # the call itself raises this, or creates the file
            if stat.S_ISLNK(status.st_mode) and (names or follow):
                links += 1
                if links > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
                names[:0] = PurePath(os.readlink(real)).parts or (".",)  # ``join`` starts anew at a root
            elif stat.S_ISDIR(status.st_mode):
                current = step
                copy = real
                origin = self._origins.get(status.st_ino) if real.startswith(self._base) else None
            else:
                break
        if path.endswith(os.sep):
            names.append("")  # keeps the trailing separator
        real = os.path.join(real, *names)
        if claim and is_of_system(self.path_of(real)):
            self._claimed_of_system.add(self.path_of(real))
        return real

    def _is_unchanged_system_file(self, path: str) -> bool:
        """Whether this is a file of a library or of the system that can be read in place, as most are."""
        if not is_of_system(path) or ".." in path or self.owns(path):
            return False
        if is_below(path, self.project) and is_of_system(self.project + os.sep):
            return False
        return not any(is_below(path, other) or is_below(other, path) for other in self._claimed_of_system)

    def _enter(self, path: str, *, claim: bool) -> str:
        """Return the real path of ``path``, whose folder has been entered, and bring that name up to date."""
        if self.owns(path) or any(is_below(path, shared) for shared in self._shared):
            real = path
        else:
            anchor, *names = PurePath(path).parts
            anchor = os.sep if anchor == "//" else anchor
            real = os.path.join(self._base, "root", quote(anchor, safe=""), *names)
            if not names and status_of(real) is None and os.path.isdir(anchor):
                self._add_placeholder(anchor, os.stat(anchor), real, self._began_ns)
        folder, name = os.path.split(real)
        if (origin := self._origin_of(folder)) is not None:
            self._update(origin, folder, name, claim=claim)
        return real

    def _origin_of(self, folder: str) -> _Origin | None:
        status = status_of(folder) if self.owns(folder) else None
        return None if status is None else self._origins.get(status.st_ino)

    def _update(self, origin: _Origin, folder: str, name: str, *, claim: bool = False) -> None:
        """Make one name in a folder of the copy agree with the real folder, unless it is claimed."""
        key = os.path.normcase(name)
        if key in origin.claimed:
            return
        if claim:
            origin.claimed.add(key)
        source = os.path.join(origin.path, name)
        status = status_of(source)
        if _version(status) == origin.copied.get(key):
            return
        copy = os.path.join(folder, name)
        is_new = origin.copied.pop(key, None) is None
        if is_new and os.path.lexists(copy):
            origin.claimed.add(key)  # C code has created it
            return
        before = os.lstat(folder)
        if not is_new:
            self._discard(copy)
        if status is not None and (version := _version(status)) is not None:
            self._add_placeholder(source, status, copy, self._began_ns if is_new else self._now_ns())
            origin.copied[key] = version
        if before.st_mtime_ns != before.st_ctime_ns:  # else it has the real time, which ``restamp`` has yet to correct
            os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))

    def _add_placeholder(self, source: str, status: os.stat_result, copy: str, latest_ns: int) -> None:
        if stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(source), copy)
            return
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(copy)
            os.chmod(copy, status.st_mode | stat.S_IRWXU)  # as in a container, the app may write anywhere
            self._origins[os.stat(copy).st_ino] = _Origin(source)
        else:
            with open(copy, "wb") as file:
                file.truncate(status.st_size)  # sparse
            os.chmod(copy, status.st_mode)
            self._sources[os.stat(copy).st_ino] = source
        modified_ns = min(status.st_mtime_ns, latest_ns)
        os.utime(copy, ns=(modified_ns, modified_ns))

    def _discard(self, copy: str) -> None:
        """Remove an outdated copy. Its inode numbers will be used again."""
        if (status := status_of(copy)) is None:
            return
        self._sources.pop(status.st_ino, None)
        self._origins.pop(status.st_ino, None)
        if stat.S_ISDIR(status.st_mode):
            for name in os.listdir(copy):
                self._discard(os.path.join(copy, name))
            os.rmdir(copy)
        else:
            os.unlink(copy)

    # -- content -----------------------------------------------------------------------------------------------------

    def fill_names(self, real: str, prefixes: tuple[str, ...] = ("",)) -> None:
        """Give a folder all its entries, or those that begin with one of ``prefixes``."""
        if (origin := self._origin_of(real)) is None:
            return
        names = os.listdir(real)
        with suppress(OSError):
            names += os.listdir(origin.path)
        for name in names:
            if name.startswith(prefixes) and not name.startswith(_PREFIX):
                self._update(origin, real, name)

    def detach(self, real: str) -> None:
        """Give a folder its entries for good, before a call that may remove it."""
        self.fill_names(real)
        if (status := status_of(real)) is not None:
            self._origins.pop(status.st_ino, None)

    def fill(self, real: str) -> None:
        """Give a placeholder its content. Anything else stays as it is."""
        status = status_of(real)
        if status is None or not stat.S_ISREG(status.st_mode) or status.st_ino not in self._sources:
            return
        os.chmod(real, stat.S_IRUSR | stat.S_IWUSR)
        try:
            shutil.copyfile(self._sources[status.st_ino], real)
        finally:
            os.chmod(real, status.st_mode)
        del self._sources[status.st_ino]
        os.utime(real, ns=(status.st_atime_ns, status.st_mtime_ns))

    def fill_all(self, real: str) -> None:
        """Claim and fill all files below ``real``, and companions such as ``app.db-wal``, for code that opens them
        directly."""
        parent, name = os.path.split(real.rstrip(os.sep))
        prefixes = (f"{name}-", f"{name}.")
        self.fill_names(parent, prefixes)
        with suppress(FileNotFoundError, NotADirectoryError):
            for other in os.listdir(parent):
                if other.startswith(prefixes):
                    self.fill(self._enter(os.path.join(parent, other), claim=True))
        self.fill(real)
        is_limited = not is_below(self.path_of(real), self.project)
        placeholders = []
        size = 0
        for file in self._walk(real):
            status = os.lstat(file)
            if status.st_ino in self._sources:
                placeholders.append(file)
                size += status.st_size
            if is_limited and (len(placeholders) > FILLED_FILES_MAX or size > FILLED_BYTES_MAX):
                raise ValueError(f"the folder {self.path_of(real)} is too large to copy: name a file or folder in it")
        for file in placeholders:
            self.fill(file)

    def _walk(self, real: str) -> Iterator[str]:
        self.detach(real)
        for folder, folders, files in os.walk(real):
            yield from (os.path.join(folder, name) for name in files)
            for name in folders:
                self.detach(os.path.join(folder, name))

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
        """Delete the copy. The next use begins with the real files again."""
        if self._temporary is not None:
            self._temporary.cleanup()
            forget_own_folder(self._real_base)
        self._temporary = None
        self._origins.clear()
        self._sources.clear()
        self._claimed_of_system.clear()


def _version(status: os.stat_result | None) -> tuple[int, ...] | None:
    """What changes when a real file does. It is ``None`` for a missing file, and for a pipe, socket or device."""
    if status is None:
        return None
    if stat.S_ISDIR(status.st_mode):
        return (stat.S_IFDIR,)
    if stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode):
        return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return None


def is_of_kernel(path: str) -> bool:
    """Whether this is in a folder of devices or of the kernel's state. Files in ``/dev/shm`` are ordinary ones."""
    folder = path + os.sep
    return folder.startswith(_KERNEL_FOLDERS) and not folder.startswith("/dev/shm/")


def is_of_system(path: str) -> bool:
    """Whether this is a file of a library or of the operating system."""
    return is_of_library(path) or path.startswith(_SYSTEM_FOLDERS)


def is_data(path: str) -> bool:
    """Whether a file is the app's own. Code and the files of the system are not."""
    return not (is_of_system(path) or is_of_kernel(path) or path.endswith(".py") or "__pycache__" in path)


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
