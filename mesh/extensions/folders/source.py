"""Chooses and reads the files of a directory that is pushed."""

from __future__ import annotations

import os
import re
import stat
from dataclasses import dataclass, field
from pathlib import Path

from msgspec import Struct

from mesh.extensions.folders.errors import FolderError
from mesh.extensions.folders.tree import PIECE_BYTES, check_path, check_size
from mesh.transport.keyfile import KEY_FILE
from mesh.transport.system.files import open_without_waiting

GENERATED = {"__pycache__": "cache", "node_modules": "environment", "site-packages": "environment"}
MARKS = {"pyvenv.cfg": "environment", "conda-meta": "environment", KEY_FILE: "data directory of a node"}
SECRET_SUFFIXES = (".secret", ".invite", ".key", ".key.spare", ".env", ".p12", ".pfx")
KEY_FILE_BYTES_MAX = 16 << 10  # a larger file is not searched for keys
BACKUP_TRAILER = re.compile(rb"\ngossamer backup sha256 [0-9a-f]{64}\n\Z")  # a backup has the keys of its nodes
KEY = re.compile(
    rb"""^(gossamer-(invite|admin)-[a-z2-7]{40} | \#\ gossamer\ node\ key:)
    | -----BEGIN\ [A-Z ]*PRIVATE\ KEY-----(\s|\\n)+[A-Za-z0-9+/]{4}
    | \A\s*([a-z2-7]{5}-){5}[a-z2-7]\s*\Z  # as `gossamer secret` prints it""",
    re.MULTILINE | re.VERBOSE,
)


class Entry(Struct, array_like=True, frozen=True):
    """A file as the scan has found it, or an empty directory."""

    path: str
    is_directory: bool = False
    size: int = 0
    changed_ns: int = 0
    is_executable: bool = False


@dataclass
class Scan:
    entries: list[Entry] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)  # the reason, by path


def scan(root: Path, secret_file: Path | None = None) -> Scan:
    """List what a push of ``root`` sends. ``secret_file`` is the node's. Raises ``FolderError`` and ``OSError``."""
    root = root.resolve()
    secret_file = secret_file and secret_file.resolve()
    if (root / KEY_FILE).exists() and (root / "state.db").exists():
        raise FolderError(f"{root} is the data directory of a node. Use `gossamer backup` for it")
    found = Scan()
    size = 0
    waiting = [root]
    while waiting:
        directory = waiting.pop()
        children = sorted(directory.iterdir())
        if not children and directory != root:
            found.entries.append(Entry(directory.relative_to(root).as_posix(), is_directory=True))
        for child in children:
            path = child.relative_to(root).as_posix()
            if reason := "secret" if child == secret_file else _reason_to_skip(child):
                found.skipped[path] = reason
                continue
            check_path(path)
            status = child.stat()
            if stat.S_ISDIR(status.st_mode):
                waiting.append(child)
            else:
                is_executable = bool(status.st_mode & stat.S_IXUSR)
                found.entries.append(Entry(path, False, status.st_size, status.st_mtime_ns, is_executable))
                size += status.st_size
            check_size(len(found.entries), size)
    found.entries.sort(key=lambda entry: entry.path)
    return found


def is_link(status: os.stat_result) -> bool:
    """Whether the result of ``lstat`` is that of a symbolic link, or of a junction on Windows."""
    junction = getattr(stat, "IO_REPARSE_TAG_MOUNT_POINT", -1)
    return stat.S_ISLNK(status.st_mode) or getattr(status, "st_reparse_tag", 0) == junction


def _reason_to_skip(path: Path) -> str | None:
    if path.name.startswith("."):
        return "hidden"
    status = path.lstat()
    if is_link(status):
        return "link"
    if stat.S_ISDIR(status.st_mode):
        marked = (reason for mark, reason in MARKS.items() if (path / mark).exists())
        return GENERATED.get(path.name) or next(marked, None)
    if not stat.S_ISREG(status.st_mode):
        return "not a regular file"
    if path.name.lower().endswith(SECRET_SUFFIXES) or _has_key(path, status.st_size):
        return "secret"
    return None


def _has_key(path: Path, size: int) -> bool:
    with open_without_waiting(path) as file:
        file.seek(max(0, size - KEY_FILE_BYTES_MAX))
        end = file.read(KEY_FILE_BYTES_MAX)
    if BACKUP_TRAILER.search(end):
        return True
    # Without byte order marks and zeros, the UTF-16 that PowerShell writes reads as ASCII.
    return size <= KEY_FILE_BYTES_MAX and bool(KEY.search(end.translate(None, b"\0\xef\xbb\xbf\xfe\xff")))


def read_piece(root: Path, entry: Entry, index: int) -> bytes:
    """Read a piece. Raises ``FolderError`` if the file changed since the scan, as its pieces might be inconsistent."""
    size = min(PIECE_BYTES, entry.size - index * PIECE_BYTES)
    with open_without_waiting(root / entry.path) as file:
        file.seek(index * PIECE_BYTES)
        data = file.read(size)
        status = os.fstat(file.fileno())
    if (len(data), status.st_size, status.st_mtime_ns) != (size, entry.size, entry.changed_ns):
        raise changed_during_push(entry)
    return data


def changed_during_push(entry: Entry) -> FolderError:
    return FolderError(f"{entry.path!r} changed during the push, so the folder keeps its version. Push again")
