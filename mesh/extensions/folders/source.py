"""Chooses and reads the files of a directory that is pushed."""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from msgspec import Struct

from gossamer.mesh.extensions.folders.credentials import Finding, find_credentials
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.hashes import Hashes, Tracker
from gossamer.mesh.extensions.folders.patterns import Pattern
from gossamer.mesh.extensions.folders.scan_cache import ScanCache
from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, check_path, check_size
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.system.files import open_without_waiting

GENERATED = {"__pycache__": "cache", "node_modules": "environment", "site-packages": "environment"}
MARKS = {"pyvenv.cfg": "environment", "conda-meta": "environment", KEY_FILE: "data directory of a node"}
SECRET_SUFFIXES = (".secret", ".invite", ".key", ".key.spare", ".env", ".p12", ".pfx")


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
    with_credentials: list[str] = field(default_factory=list)  # paths that are sent all the same


def scan(
    root: Path,
    secret_file: Path | None = None,
    *,
    exclude: Sequence[str] = (),
    follow_links: bool = False,
    cache: ScanCache | None = None,
) -> Scan:
    """List what a push of ``root`` sends. ``secret_file`` is the node's. Raises ``FolderError`` and ``OSError``."""
    root = root.resolve()
    secret_file = secret_file and secret_file.resolve()
    if _is_data_directory(root):
        raise FolderError(f"{root} is the data directory of a node. Use `gossamer backup` for it")
    patterns = [*map(Pattern, exclude)]
    found = Scan()
    size = 0
    waiting = [(root, "")]
    while waiting:
        directory, prefix = waiting.pop()
        children = []
        # This comes first, since an excluded file may be unreadable, or vanish at any moment.
        for child in sorted(directory.iterdir()):
            path = prefix + child.name
            if any(pattern.matches(path) and (not pattern.needs_directory or child.is_dir()) for pattern in patterns):
                found.skipped[path] = "excluded"
            else:
                children.append(child)
        if not children and directory != root:
            found.entries.append(Entry(directory.relative_to(root).as_posix(), is_directory=True))
        for child in children:
            path = prefix + child.name
            if reason := _reason_to_skip(child, secret_file, follow_links):
                found.skipped[path] = reason
                continue
            status = child.stat()
            finding = None
            if stat.S_ISREG(status.st_mode):
                finding = _find_credentials(child, status, cache)
            if finding == "is secret":
                found.skipped[path] = "secret"
                continue
            if finding == "contains secret":
                found.with_credentials.append(path)
            check_path(path)
            if stat.S_ISDIR(status.st_mode):
                waiting.append((child, f"{path}/"))
            else:
                is_executable = bool(status.st_mode & stat.S_IXUSR)
                found.entries.append(Entry(path, False, status.st_size, status.st_mtime_ns, is_executable))
                size += status.st_size
            check_size(len(found.entries), size)
    found.entries.sort(key=lambda entry: entry.path)
    for text in exclude:
        _refuse_shell_path(text, root, found)
    if cache is not None:
        cache.save()
    return found


def _refuse_shell_path(text: str, root: Path, found: Scan) -> None:
    """A shell completes paths from the working directory. As patterns those exclude nothing, and a push is final."""
    path = Path(os.path.realpath(text))
    if path == root or not path.is_relative_to(root) or any(map(Pattern(text).matches, found.skipped)):
        return
    anchored = f"/{path.relative_to(root).as_posix()}"
    meant = [Pattern(f"{anchored}/**")]
    if not text.endswith("/"):
        meant.append(Pattern(anchored))
    if any(pattern.matches(entry.path) for pattern in meant for entry in found.entries):
        raise FolderError(f"--exclude {text!r} matches nothing, since patterns begin in {root}. Use {anchored!r}")


def _find_credentials(path: Path, status: os.stat_result, cache: ScanCache | None) -> Finding | None:
    if cache is not None:
        return cache.find_credentials(path, status)
    with open_without_waiting(path) as file:
        return find_credentials(file, status.st_size)


def is_link(status: os.stat_result) -> bool:
    """Whether the result of ``lstat`` is that of a symbolic link, or of a junction on Windows."""
    junction = getattr(stat, "IO_REPARSE_TAG_MOUNT_POINT", -1)
    return stat.S_ISLNK(status.st_mode) or getattr(status, "st_reparse_tag", 0) == junction


def _is_data_directory(path: Path) -> bool:
    return (path / KEY_FILE).exists() and (path / "state.db").exists()


def _reason_to_skip(path: Path, secret_file: Path | None, follow_links: bool) -> str | None:
    if path == secret_file:
        return "secret"
    if path.name.startswith("."):
        return "hidden"
    status = path.lstat()
    if is_link(status):
        return _reason_to_skip_link(path, secret_file) if follow_links else "link"
    if stat.S_ISDIR(status.st_mode):
        marked = (reason for mark, reason in MARKS.items() if (path / mark).exists())
        return GENERATED.get(path.name) or next(marked, None)
    if not stat.S_ISREG(status.st_mode):
        return "not a regular file"
    return "secret" if _has_secret_name(path) else None


def _reason_to_skip_link(link: Path, secret_file: Path | None) -> str | None:
    """The directories above the target may be hidden, since downloads are kept in places such as ~/.cache."""
    try:
        target = Path(os.path.realpath(link, strict=True))
    except OSError:
        return "broken link"
    if target.is_dir():
        return "link to a directory"
    if _has_secret_name(link) or any(map(_is_data_directory, target.parents)):
        return "secret"
    return _reason_to_skip(target, secret_file, follow_links=False)


def _has_secret_name(path: Path) -> bool:
    return path.name.lower().endswith(SECRET_SUFFIXES)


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


def hash_piece(root: Path, entry: Entry, index: int, folder: str, hashes: Hashes, tracker: Tracker) -> str:
    """Return the blob of a piece, which is read only if ``hashes`` lacks it. Raises like ``read_piece``."""
    with open_without_waiting(root / entry.path) as file:
        blob = hashes.blob_of(folder, file, index, tracker)
        status = os.fstat(file.fileno())
    if (status.st_size, status.st_mtime_ns) != (entry.size, entry.changed_ns):
        raise changed_during_push(entry)
    return blob


def changed_during_push(entry: Entry) -> FolderError:
    return FolderError(
        f"{entry.path!r} changed during the push, so the folder keeps its version. "
        "Push again, or leave it out with --exclude"
    )
