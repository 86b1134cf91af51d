"""The directory that a folder is pulled into. Its methods block, and raise ``OSError``.

A pull may replace or remove a file only if it has written that very content there. The ledger records each content
before the file is renamed into place, so that a pull which is killed at any point still knows its own files. Unfinished
files wait beside the ledger, on the same file system, where the next pull continues them. Only the owner can enter
that directory, so a file gets its final mode before another user can open it.
"""

import errno
import os
import re
import shutil
import stat
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path, PureWindowsPath
from typing import BinaryIO

import msgspec
from msgspec import Struct

from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.hashes import SINGLE_SYNCS_MAX, Hashes
from gossamer.mesh.extensions.folders.source import is_link
from gossamer.mesh.extensions.folders.tree import (
    PIECE_BYTES,
    RECORDS,
    ROOT,
    File,
    Piece,
    Tree,
    check_path,
    digest,
    fingerprint,
    parents,
    problem_on_windows,
)
from gossamer.transport.system import file_modes
from gossamer.transport.system.file_systems import open_file_system, sync_file_system
from gossamer.transport.system.files import open_without_waiting, remove, replace, sync_folder, write_atomically

NAMED_MAX = 10  # how many invalid names one error lists
PORTABLE_NAME = re.compile(r"[\w.-]{0,99}\w", re.ASCII)  # needs no trial


class Ledger(Struct):
    """The record of the files that pulls have written. A file has several digests only while a pull is unfinished."""

    files: dict[str, list[str]] = {}
    executables: set[str] = set()
    directories: set[str] = set()
    withheld: dict[str, int] = {}  # the bits that private paths have lost from their modes


class Status(Struct, frozen=True):
    """The ``stat`` fields that change whenever a file is edited or replaced."""

    is_file: bool
    size: int
    changed_ns: int
    inode: int


class Target:
    """The files of the folder ``name`` below ``root``. Only one pull may use it at a time.

    ``umask`` is that of the command for which a node writes them.
    """

    def __init__(self, root: Path, name: str, umask: int = 0) -> None:
        self.root = root
        self._umask = umask
        self.records = root / RECORDS / digest(name)[:8]
        self.ledger = Ledger()
        self.private: Collection[str] = ()  # the private paths of the version that is pulled
        self._name = name
        self._ledger_file = self.records / "ledger.json"
        self._partial = self.records / "partial"
        self._changed_directories: set[Path] = set()
        self._finished: set[str] = set()  # the paths whose staged file is complete and synced
        self._deferred: set[str] = set()  # those whose staged file is complete, and waits for ``sync_deferred``
        self._file_system: int | None = None  # a descriptor, while syncs are deferred
        # Building a ``Path`` costs more than the system call that uses it.
        self._directory = cache(root.joinpath)
        self._staged_paths: dict[tuple[str, bool], Path] = {}
        self._left_over: set[Path] = set()  # the staged files of an interrupted pull

    def create(self) -> None:
        file_modes.make_directories(self.root, self._umask)
        for directory in (self.records.parent, self.records, self._partial):
            directory.mkdir(exist_ok=True)
            if is_link(directory.lstat()):
                raise FolderError(f"{directory} is a link, but a pull needs it for its metadata. Remove it")
        file_modes.withhold(self.records)

    def load(self) -> None:
        try:
            with suppress(FileNotFoundError):
                self.ledger = msgspec.json.decode(self._ledger_file.read_bytes(), type=Ledger)
            for path in (*self.ledger.files, *self.ledger.directories):
                check_path(path)
        except (ValueError, msgspec.DecodeError, FolderError) as wrong:
            raise FolderError(f"{self._ledger_file} is damaged: {wrong}. Pull into a new directory") from None

    def save(self) -> None:
        # The ledger must not forget a content that a power cut could bring back.
        for directory in sorted(self._changed_directories):
            with suppress(FileNotFoundError, NotADirectoryError):
                sync_folder(directory)
        self._changed_directories.clear()
        ledger = msgspec.json.encode(self.ledger, order="sorted")
        write_atomically(self._ledger_file, ledger, draft=self._partial / "ledger")

    # -- names -------------------------------------------------------------------------------------------------------

    def check_names(self, tree: Tree) -> None:
        """Raise ``FolderError`` if a name cannot exist here. Each file system has its own rules, so it is asked."""
        paths = sorted({*tree.paths, *tree.directories})
        similar = Counter(map(casefold_path, paths))
        trials = self._partial / "names"
        shutil.rmtree(trials, ignore_errors=True)
        problems = []
        for path in paths:
            parent, _, name = path.rpartition("/")
            problem = problem_on_windows(name) if isinstance(self.root, PureWindowsPath) else None
            if problem is None and (similar[casefold_path(path)] > 1 or not PORTABLE_NAME.fullmatch(name)):
                problem = _try_name(trials / digest(parent)[:12], name)
            if problem is not None:
                problems.append(f"{path!r} ({problem})")
        shutil.rmtree(trials, ignore_errors=True)
        if problems:
            more = f" and {len(problems) - NAMED_MAX} more" if len(problems) > NAMED_MAX else ""
            raise FolderError(
                f"these names cannot exist in {self.root}, so nothing was changed: "
                f"{', '.join(problems[:NAMED_MAX])}{more}. Rename them, and push again"
            )

    # -- reading -----------------------------------------------------------------------------------------------------

    def obstacle(self, path: str) -> str | None:
        """The file or link that is where ``path`` needs a directory. A link could lead out of the target."""
        for parent in reversed([*parents(path)]):
            try:
                status = self._directory(parent).lstat()
            except FileNotFoundError:
                break
            if is_link(status) or not stat.S_ISDIR(status.st_mode):
                return parent
        return None

    def status(self, path: str) -> Status | None:
        """Return the status of ``path`` without following links, or None if it does not exist."""
        return _status(self.root / path) if self.obstacle(path) is None else None

    def hash_piece(self, path: str, index: int, hashes: Hashes | None) -> str:
        """Return the blob of a piece. Without ``hashes``, it is always read."""
        if hashes is not None:
            with suppress(OSError), open_without_waiting(self.root / path) as file:
                return hashes.blob_of(self._name, file, index, hashes.new_tracker())
        return str(fingerprint(self._name, _read_piece(self.root / path, index)))

    # -- unfinished files --------------------------------------------------------------------------------------------

    def _staged(self, file: File) -> Path:
        key = file.path, file.is_executable
        if key not in self._staged_paths:
            self._staged_paths[key] = self._partial / digest(file.path, str(file.is_executable))
        return self._staged_paths[key]

    def discard_staged(self, but: list[File]) -> None:
        found = {*self._partial.iterdir()}
        self._left_over = found.intersection(map(self._staged, but))
        for path in found - self._left_over:
            remove(path)
        for path in self._left_over:
            if not os.access(path, os.W_OK):  # it has the mode of a read-only file that it was about to replace
                remove(path)

    def reuse_piece(self, piece: Piece, earlier: Path) -> bool:
        """Take a piece from an interrupted pull, or from the directory ``earlier``. Returns whether one had it."""
        staged = self._staged(piece.file)
        sources = [staged] if staged in self._left_over else []
        for source in (*sources, earlier / piece.file.path):
            data = _read_piece(source, piece.index)[: piece.size]
            if data and str(fingerprint(self._name, data)) == piece.blob:
                if source != staged:
                    self.write_piece(piece, data)
                return True
        return False

    def write_piece(self, piece: Piece, data: bytes) -> None:
        file = piece.file
        with self._open_staged(file) as staged:
            staged.seek(piece.index * PIECE_BYTES)
            staged.write(data)
            staged.flush()
            is_complete = len(file.pieces) == 1 and staged.seek(0, os.SEEK_END) == file.size
            if is_complete and file.size <= SMALL_BYTES and self._file_system is not None:
                self._deferred.add(file.path)
                return
            os.fsync(staged.fileno())  # one sync of a whole large file would hold up the node's thread
            if is_complete:
                self._finished.add(file.path)

    @contextmanager
    def deferring_syncs(self, files: list[File]) -> Iterator[None]:
        """If many of ``files`` are small, let them share one sync. Call ``sync_deferred`` at the end of the block."""
        if sum(file.size <= SMALL_BYTES for file in files) > SINGLE_SYNCS_MAX:
            self._file_system = open_file_system(self._partial)  # before the writes, so that it sees their errors
        try:
            yield
        finally:
            if self._file_system is not None:
                os.close(self._file_system)
                self._file_system = None

    def sync_deferred(self) -> None:
        descriptor = self._file_system
        if descriptor is None or not self._deferred:
            return
        if not sync_file_system(descriptor):
            # A sync of each file could miss the error by now. The next pull reads them again before it syncs them.
            raise OSError(errno.EIO, "syncing its file system failed. Check the disk, and pull again", str(self.root))
        self._finished |= self._deferred

    def finish(self, file: File) -> None:
        """Give a staged file its size, and make it durable. An interrupted pull may have done neither."""
        if file.path in self._finished:
            return
        with self._open_staged(file) as staged:
            if staged.seek(0, os.SEEK_END) != file.size:
                staged.truncate(file.size)
            os.fsync(staged.fileno())

    def _open_staged(self, file: File) -> BinaryIO:
        mode = (0o777 if file.is_executable else 0o666) & ~self._umask
        if file.path in self.private:
            file_modes.protect_draft(self._staged(file))
        return open(self._staged(file), "r+b", opener=lambda path, flags: os.open(path, flags | os.O_CREAT, mode))

    # -- changing ----------------------------------------------------------------------------------------------------

    def install(self, file: File, replaces: Status | None) -> bool:
        """Rename a finished file into place, unless something other than ``replaces`` is in the way."""
        parent, _, name = file.path.rpartition("/")
        directory = self._directory(parent)
        path = directory / name
        if self.obstacle(file.path) is not None or (found := _status(path)) not in (None, replaces):
            return False
        staged = self._staged(file)
        if found is not None:
            file_modes.take_over(path, staged)
            if file.is_executable != (file.path in self.ledger.executables):
                file_modes.set_executable(staged, file.is_executable)
        if file.path in self.private:
            self._withhold(file.path, staged)
        replace(staged, path)
        self._changed_directories.add(directory)
        return True

    def hide(self, path: str) -> None:
        """Make a directory, or a file that a pull has written, private. A root with other files in it stays."""
        if path == ROOT:
            is_hidden = self._holds_only_own(ROOT, ())
        elif path in self.ledger.files:
            is_hidden = (status := self.status(path)) is not None and status.is_file
        else:
            is_hidden = self._is_directory(path)
        if is_hidden:
            self._withhold(path, self.root / path)

    def share(self, path: str, kept: Collection[str]) -> None:
        """Undo ``hide``, unless that would expose contents of the receiver, such as the ``kept`` paths."""
        if self._is_directory(path):
            is_shared = self._holds_only_own(path, kept)
        else:
            is_shared = path not in kept and (status := self.status(path)) is not None and status.is_file
        if is_shared:
            file_modes.give_back(self.root / path, self.ledger.withheld.pop(path))

    def _withhold(self, path: str, file: Path) -> None:
        if bits := file_modes.withhold(file):
            self.ledger.withheld[path] = bits

    def _is_directory(self, path: str) -> bool:
        return path == ROOT or (self.obstacle(f"{path}/") is None and (self.root / path).is_dir())

    def _holds_only_own(self, directory: str, kept: Collection[str]) -> bool:
        ledger = self.ledger
        paths = [child.relative_to(self.root).as_posix() for child in (self.root / directory).iterdir()]
        return all(
            path == RECORDS or (path not in kept and (path in ledger.files or path in ledger.directories))
            for path in paths
        )

    def remove(self, path: str, expected: Status) -> bool:
        """Remove a file, unless it has changed since it was read."""
        if self.status(path) != expected:
            return False
        remove(self.root / path)
        self._changed_directories.add((self.root / path).parent)
        return True

    def make_directory(self, path: str) -> str | None:
        """Create a directory, or return the path that is in the way."""
        obstacle = self.obstacle(f"{path}/")
        if obstacle is None:
            file_modes.make_directories(self.root / path, self._umask)
        return obstacle

    def remove_directory(self, path: str) -> bool:
        """Remove a directory if it is empty. Returns whether there is none now."""
        if self.obstacle(f"{path}/") is None:
            try:
                (self.root / path).rmdir()
            except OSError as failed:
                return isinstance(failed, FileNotFoundError)
        return True


def casefold_path(path: str) -> str:
    """Normalise the case and Unicode form of ``path``, which some file systems ignore."""
    return unicodedata.normalize("NFD", path).casefold()


def _status(path: Path) -> Status | None:
    try:
        status = path.lstat()
    except FileNotFoundError:
        return None
    return Status(stat.S_ISREG(status.st_mode), status.st_size, status.st_mtime_ns, status.st_ino)


def _try_name(directory: Path, name: str) -> str | None:
    directory.mkdir(parents=True, exist_ok=True)
    try:
        (directory / name).touch(exist_ok=False)
    except FileExistsError:
        return "on this file system it collides with another name that differs only in case or accents"
    except UnicodeEncodeError:
        return "this system's encoding lacks one of its characters"
    except OSError as failed:
        if failed.errno not in (errno.EINVAL, errno.EILSEQ, errno.ENAMETOOLONG, errno.ENOENT):
            raise
        return failed.strerror
    return None


def _read_piece(path: Path, index: int) -> bytes:
    """Read a piece. An unreadable file gives empty bytes, which match no piece."""
    with suppress(OSError):
        status = path.stat()
        if stat.S_ISREG(status.st_mode):
            with open_without_waiting(path) as file:
                file.seek(index * PIECE_BYTES)
                return file.read(min(PIECE_BYTES, status.st_size))  # a read allocates all that it asks for
    return b""
