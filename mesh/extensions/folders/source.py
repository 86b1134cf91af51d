"""Chooses and reads the files of a directory that is pushed."""

import os
import re
import shlex
import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from glob import escape as escape_glob
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from gossamer.mesh.base.credentials import Finding, find_credentials
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.hashes import Hashes, Tracker
from gossamer.mesh.extensions.folders.patterns import Pattern
from gossamer.mesh.extensions.folders.scan_cache import ScanCache
from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, ROOT, check_path, check_size, is_hidden, is_reserved
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.system.file_modes import is_private
from gossamer.transport.system.files import open_without_waiting

GENERATED = {"__pycache__": "cache", "node_modules": "environment", "site-packages": "environment"}
MARKS = {"pyvenv.cfg": "environment", "conda-meta": "environment", KEY_FILE: "data directory of a node"}
SECRET_SUFFIXES = (".secret", ".invite", ".key.spare", ".env", ".p12", ".pfx")
# Often secrets, and sometimes not: Keynote's talks are named *.key, and prod.env.example is no copy of prod.env.
DOUBTFUL_NAMES = re.compile(
    r".*\.key|.*\.(secret|invite|env|p12|pfx|key)[.~-].*|secrets\.(toml|json|ya?ml)"
    r"|env\.(prod(uction)?|dev(elopment)?|staging|test|local|bak)",
    re.IGNORECASE | re.DOTALL,
)
# The hidden files of development tools and file managers. No receiver misses them, so they are skipped unless included.
TOOL_FILES = re.compile(
    r"\.(git(ignore|attributes|modules|keep|hub)|gitlab-ci\.yml|dockerignore|editorconfig|python-version|idea|vscode"
    r"|pre-commit-config\.yaml|(\w+_)?cache|hypothesis|tox|nox|coverage|ipynb_checkpoints|DS_Store|_.*|.*\.swp)"
)
NAMED_MAX = 10  # how many files one error lists

# The reasons for which the user has to decide whether a file is sent.
HIDDEN = "hidden"
MAY_BE_SECRET = "named like a secret"
HAS_CREDENTIAL = "contains a token, an invitation or a key"
LINK = "link"
UNFOLLOWED_LINKS = ("broken link", "link to a directory")  # these can only be excluded
UNDECIDED = (HIDDEN, MAY_BE_SECRET, HAS_CREDENTIAL, LINK, *UNFOLLOWED_LINKS)
OF_TOOL = "file of a tool"
NOT_INCLUDED = "not included"  # the rest of a hidden directory from which the user has picked files


class Entry(Struct, array_like=True, frozen=True):
    """A file as the scan has found it, or an empty directory."""

    path: str
    is_directory: bool = False
    size: int = 0
    changed_ns: int = 0
    is_executable: bool = False
    private: str | None = None  # the outermost private path that it is, or is in


@dataclass
class Scan:
    entries: list[Entry] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)  # the reason, by path
    included: list[str] = field(
        default_factory=list
    )  # the files that are sent from a hidden directory, or despite a doubt
    unused_excludes: list[str] = field(default_factory=list)
    unused_includes: list[str] = field(default_factory=list)


class _Directory(NamedTuple):
    """A directory that the scan has yet to list."""

    path: Path
    prefix: str
    includes: list[Pattern]  # those that apply inside
    private: str | None  # as in ``Entry``
    sends_only_included: bool = False


def scan(
    root: Path,
    secret_file: Path | None = None,
    *,
    exclude: Sequence[str] = (),
    include: Sequence[str] = (),
    follow_links: bool = False,
    cache: ScanCache | None = None,
) -> Scan:
    """List what a push of ``root`` sends. ``secret_file`` is the node's. Raises ``FolderError`` and ``OSError``.

    A file that may be either a document or a secret is refused, unless ``exclude`` or ``include`` matches it.
    """
    root = root.resolve()
    secret_file = secret_file and secret_file.resolve()
    if _is_data_directory(root):
        raise FolderError(f"{root} is the data directory of a node. Use `gossamer backup` for it")
    walk = _Walk(root, secret_file, [*map(Pattern, exclude)], follow_links, cache)
    private = ROOT if is_private(root.stat().st_mode) else None
    found = walk.run(_Directory(root, "", [*map(Pattern, include)], private))
    if cache is not None:
        cache.save()
    for text in found.unused_excludes:
        _refuse_shell_path(text, root, found)
    for text in include:
        _refuse_included_secret(text, found)
    _refuse_undecided(found)
    for text in found.unused_includes:
        if escape_glob(text) == text:
            raise FolderError(
                f"nothing was pushed, since --include {text!r} matches nothing that a push can send. "
                f"Give the path from {root}, with each hidden directory on the way"
            )
    return found


class _Walk:
    """One pass over a directory, which sorts its files into those that are sent and those that are skipped."""

    def __init__(
        self, root: Path, secret_file: Path | None, excludes: list[Pattern], follow_links: bool, cache: ScanCache | None
    ) -> None:
        self._root = root
        self._secret_file = secret_file
        self._excludes = excludes
        self._follow_links = follow_links
        self._cache = cache
        self._found = Scan()
        self._size = 0
        self._waiting: list[_Directory] = []
        self._used: set[Pattern] = set()
        self._entered: dict[str, str] = {}  # hidden directories that a pattern leads into, with the doubt about each

    def run(self, root: _Directory) -> Scan:
        found = self._found
        self._waiting.append(root)
        while self._waiting:
            self._list(self._waiting.pop())
        found.entries.sort(key=lambda entry: entry.path)
        found.included.sort()
        for path, doubt in self._entered.items():
            if not any(entry.path.startswith(f"{path}/") for entry in found.entries):
                found.skipped[path] = doubt  # the user has picked nothing, perhaps by a typo
        found.unused_excludes = [pattern.text for pattern in self._excludes if pattern not in self._used]
        found.unused_includes = [pattern.text for pattern in root.includes if pattern not in self._used]
        return found

    def _list(self, directory: _Directory) -> None:
        is_empty = True
        for child in sorted(directory.path.iterdir()):
            path = directory.prefix + child.name
            is_included = self._matches(directory.includes, path, child)
            # This comes first, since an excluded file may be unreadable, or vanish at any moment.
            if self._matches(self._excludes, path, child):
                self._found.skipped[path] = "excluded"
                continue
            is_empty = False
            if reason := self._visit(child, path, directory, is_included):
                self._found.skipped[path] = reason
        if is_empty and directory.prefix and not directory.sends_only_included:
            self._add(Entry(directory.prefix.removesuffix("/"), is_directory=True, private=directory.private))

    def _matches(self, patterns: Sequence[Pattern], path: str, file: Path) -> bool:
        matching = {
            pattern for pattern in patterns if pattern.matches(path) and (not pattern.needs_directory or file.is_dir())
        }
        self._used |= matching
        return bool(matching)

    def _visit(self, child: Path, path: str, parent: _Directory, is_included: bool) -> str | None:
        """Add a file, or queue a directory. Returns the reason if it is skipped instead."""
        is_left_out = parent.sends_only_included and not is_included
        if reason := _reason_to_skip(child, self._secret_file, self._follow_links or is_included):
            return NOT_INCLUDED if is_left_out else reason
        status = child.stat()
        doubt = _doubt_about_name(child)
        private = parent.private or (path if is_private(status.st_mode) or self._leads_into_private(child) else None)
        if stat.S_ISDIR(status.st_mode):
            includes = parent.includes
            if doubt and not is_included:
                # '*.key' is meant for the talks, and must not fetch a key from .ssh.
                includes = [pattern for pattern in includes if pattern.leads_into(path)]
                reason = NOT_INCLUDED if is_left_out else doubt
                if not includes:
                    return reason
                self._entered[path] = reason
                is_left_out = True
            check_path(path)
            self._waiting.append(_Directory(child, f"{path}/", includes, private, is_left_out))
            return None
        if is_left_out:
            return NOT_INCLUDED
        finding = _find_credentials(child, status, self._cache)
        if finding == "is secret":
            return "secret"
        doubt = doubt or (HAS_CREDENTIAL if finding else None)
        if doubt and not is_included:
            return doubt
        if doubt or is_hidden(path):
            self._found.included.append(path)
        self._add(Entry(path, False, status.st_size, status.st_mtime_ns, bool(status.st_mode & stat.S_IXUSR), private))
        return None

    def _leads_into_private(self, file: Path) -> bool:
        """The directories above the root do not count, as for other files: a home directory is often private."""
        directories = {*file.resolve().parents} - {*self._root.parents} if file.is_symlink() else ()
        return any(is_private(directory.stat().st_mode) for directory in directories)

    def _add(self, entry: Entry) -> None:
        check_path(entry.path)
        self._found.entries.append(entry)
        self._size += entry.size
        check_size(len(self._found.entries), self._size)


def _refuse_included_secret(text: str, found: Scan) -> None:
    """A wildcard passes over what is never sent. A user who names such a file expects it to arrive."""
    if escape_glob(text) != text:
        return
    for path in filter(Pattern(text).matches, found.skipped):
        reason = found.skipped[path]
        if reason not in ("excluded", OF_TOOL, NOT_INCLUDED, *UNDECIDED):
            raise FolderError(
                f"--include cannot send {path!r} ({reason}). To send it, put it into a compressed archive"
            )


def _refuse_undecided(found: Scan) -> None:
    """Skipping such a file could lose a document, and sending it could give a secret to every member."""
    undecided = sorted((path, reason) for path, reason in found.skipped.items() if reason in UNDECIDED)
    if not undecided:
        return
    listed = ", ".join(f"{path!r} ({reason})" for path, reason in undecided[:NAMED_MAX])
    if len(undecided) > NAMED_MAX:
        listed += f" and {len(undecided) - NAMED_MAX} more"
    path, reason = undecided[0]
    pattern = shlex.quote(escape_glob(path))
    remedy = f"Leave each out, as with --exclude {pattern}"
    if reason not in UNFOLLOWED_LINKS:
        remedy += f", or send it to every member, as with --include {pattern}"
    if reason == LINK:
        remedy += ". --follow-links sends the files that all links point to"
    raise FolderError(f"nothing was pushed, since these files need your decision: {listed}. {remedy}")


def _refuse_shell_path(text: str, root: Path, found: Scan) -> None:
    """A shell completes paths from the working directory. As patterns those exclude nothing, and a push is final."""
    path = Path(os.path.realpath(text))
    if path == root or not path.is_relative_to(root):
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
    """The reason for which ``path`` cannot be sent, whatever its contents."""
    if path == secret_file:
        return "secret"
    if is_reserved(path.name):
        return "metadata"
    status = path.lstat()
    if is_link(status):
        return _reason_to_skip_link(path, secret_file, follow_links)
    if stat.S_ISDIR(status.st_mode):
        marked = (reason for mark, reason in MARKS.items() if (path / mark).exists())
        return GENERATED.get(path.name) or next(marked, None)
    if not stat.S_ISREG(status.st_mode):
        return "not a regular file"
    return "secret" if _has_secret_name(path) else None


def _reason_to_skip_link(link: Path, secret_file: Path | None, is_followed: bool) -> str | None:
    if _has_secret_name(link):
        return "secret"
    try:
        target = Path(os.path.realpath(link, strict=True))
    except OSError:
        return "broken link"
    if any(map(_is_data_directory, target.parents)):
        return "secret"
    if reason := _reason_to_skip(target, secret_file, follow_links=False):
        return reason
    if target.is_dir():
        return "link to a directory"
    return None if is_followed else LINK


def _has_secret_name(path: Path) -> bool:
    name = path.name.lower()
    return name.endswith(SECRET_SUFFIXES) or name == KEY_FILE


def _doubt_about_name(path: Path) -> str | None:
    """The reason for which ``path`` is sent only if it is included.

    The name of a link's target counts too. The directories above that may be hidden, since downloads are kept in places
    such as ~/.cache.
    """
    if TOOL_FILES.fullmatch(path.name):
        return OF_TOOL
    names = (path.name, path.resolve().name) if path.is_symlink() else (path.name,)
    if any(name.startswith(".") for name in names):
        return HIDDEN
    return MAY_BE_SECRET if any(map(DOUBTFUL_NAMES.fullmatch, names)) and path.is_file() else None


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
