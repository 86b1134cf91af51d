"""One version of a folder: its files, and the blobs that hold them.

A file is stored in pieces, each a blob of its own. So an interrupted transfer continues at the next piece, and a file
that has grown costs only its end. Each blob begins with the folder's name, so no other data has the same hash.
"""

import re
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from gossamer.mesh.extensions.blobs.chunks import Fingerprint, is_name
from gossamer.mesh.extensions.folders.errors import FolderError

PIECE_BYTES = 4 << 20
FILES_MAX = 20_000
BYTES_MAX = 64 << 30
PATH_BYTES_MAX = 1024
TREE_BYTES_MAX = 32 << 20  # more than those limits need

ROOT = "."  # stands for the pushed directory itself
RECORDS = ".gossamer-folder"  # the directory in which a pull keeps its own files
RESERVED = (".git", ".hg", ".svn", ".jj", RECORDS)

_RESERVED_ON_WINDOWS = re.compile(r"(con|conin\$|conout\$|prn|aux|nul|(com|lpt)[1-9¹²³]) *(\..*)?", re.IGNORECASE)
_FORBIDDEN_ON_WINDOWS = re.compile(r'[\x00-\x1f<>:"\\|?*]')
_SHORT_NAME = re.compile(r"[^.]{1,6}~\d{1,6}(\.[^.]{1,3})?")


class File(Struct, array_like=True, frozen=True):
    """``path`` is relative, with / between its names. ``pieces`` are blobs, and an empty file has none."""

    path: str
    size: Annotated[int, Meta(ge=0)]
    is_executable: bool
    pieces: list[str]

    def piece_size(self, index: int) -> int:
        return min(PIECE_BYTES, self.size - index * PIECE_BYTES)


class Piece(Struct, frozen=True):
    """A piece of a file. It has a ``blob`` once it is hashed."""

    file: File
    index: int

    @property
    def size(self) -> int:
        return self.file.piece_size(self.index)

    @property
    def blob(self) -> str:
        return self.file.pieces[self.index]


class Tree(Struct, array_like=True, frozen=True):
    """The manifest of a version. It is stored as a blob too.

    ``private`` has the outermost paths that not every user could read at the source. All below them is private too.
    """

    files: list[File]
    empty_directories: list[str]
    private: list[str] = []

    @property
    def size(self) -> int:
        return sum(file.size for file in self.files)

    @property
    def blobs(self) -> set[str]:
        return {piece for file in self.files for piece in file.pieces}

    @property
    def paths(self) -> list[str]:
        return [file.path for file in self.files] + self.empty_directories

    @property
    def directories(self) -> set[str]:
        return {*self.empty_directories, *(parent for path in self.paths for parent in parents(path))}

    @property
    def private_paths(self) -> set[str]:
        """All files and directories that are private, with ``ROOT`` if that is."""
        outermost = {*self.private}
        paths = {ROOT, *self.paths, *self.directories} if outermost else ()
        return {path for path in paths if not outermost.isdisjoint((path, *parents(path), ROOT))}

    def encode(self) -> bytes:
        # A version is named by this hash, so one without private paths keeps the name that it has always had.
        return msgspec.msgpack.encode(self if self.private else (self.files, self.empty_directories))

    @staticmethod
    def decode(raw: bytes) -> Tree:
        """Decode a manifest. Raises ``FolderError`` if it is invalid, such as for a path that leaves its directory."""
        try:
            tree = msgspec.msgpack.decode(raw, type=Tree)
        except (ValueError, msgspec.DecodeError) as wrong:
            raise FolderError(f"the folder's list of files is invalid: {wrong}. Push it again") from None
        check_size(len(tree.paths), tree.size)
        for path in tree.paths:
            check_path(path)
        taken = tree.directories
        for file in tree.files:
            if file.path in taken or len(file.pieces) != count_pieces(file.size) or not all(map(is_name, file.pieces)):
                raise FolderError(f"the folder's entry for {file.path!r} is invalid. Push it again")
            taken.add(file.path)
        return tree


def count_pieces(size: int) -> int:
    return -(-size // PIECE_BYTES)


def pieces_of(files: Iterable[File]) -> list[Piece]:
    return [Piece(file, index) for file in files for index in range(len(file.pieces))]


def blob_prefix(folder: str) -> bytes:
    return b"gossamer folder\0" + folder.encode() + b"\0"


def fingerprint(folder: str, data: bytes) -> Fingerprint:
    """The name of the blob that holds ``data`` for ``folder``."""
    name = Fingerprint()
    name.add(blob_prefix(folder))
    name.add(data)
    return name


def digest(*texts: str) -> str:
    return blake2b("\0".join(texts).encode(), digest_size=16).hexdigest()


def parents(path: str) -> Iterator[str]:
    """The directories above ``path``, innermost first."""
    while path := path.rpartition("/")[0]:
        yield path


def check_size(files: int, size: int) -> None:
    if files > FILES_MAX:
        raise FolderError(f"a folder can have at most {FILES_MAX:,} files. Push a subdirectory, or an archive")
    if size > BYTES_MAX:
        raise FolderError(f"a folder can have at most {BYTES_MAX >> 30} GiB. Divide it into several folders")


def check_path(path: str) -> None:
    """Validate a path, which must not lead a pull to "..", to the hooks of a repository, or to its own records."""
    try:
        size = len(path.encode())
    except UnicodeEncodeError:
        raise FolderError(f"the name {path!r} is not valid UTF-8. Rename it") from None
    if size > PATH_BYTES_MAX:
        raise FolderError(f"the path {path[:80]!r}… has more than {PATH_BYTES_MAX} bytes. Shorten it")
    if "\0" in path or any(not name or is_reserved(name) for name in path.split("/")):
        raise FolderError(f"a path in a folder must be relative, and outside {', '.join(RESERVED)}, got {path!r}")


def is_reserved(name: str) -> bool:
    """Whether a file system may take ``name`` for ".", ".." or one of ``RESERVED``."""
    if not name.startswith("."):
        return False
    # HFS+ ignores some invisible characters. NTFS ignores final dots and spaces, and a colon begins a stream's name.
    visible = "".join(char for char in name.casefold() if char.isprintable())
    return re.split(r"[:\\]", visible)[0].rstrip(". ") in ("", *RESERVED)


def is_hidden(path: str) -> bool:
    return any(name.startswith(".") for name in path.split("/"))


def problem_on_windows(name: str) -> str | None:
    """Why Windows cannot store a file under ``name``. A trial does not show it, since many open another file."""
    if found := _FORBIDDEN_ON_WINDOWS.search(name):
        return f"Windows does not allow {found[0]!r} in a name"
    if name.endswith((".", " ")):
        return "Windows does not allow a dot or a space at the end of a name"
    if _RESERVED_ON_WINDOWS.fullmatch(name):
        return "Windows reserves this name for a device"
    if _SHORT_NAME.fullmatch(name):
        return "Windows can mistake it for the short name of another file"
    return None
