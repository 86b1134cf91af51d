"""The signed record of a folder's latest push or delete. Of two heads, the one with the greater ``rank`` wins."""

import re

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from gossamer.mesh.extensions.blobs.chunks import PREFIX, is_name
from gossamer.mesh.extensions.blobs.wire import Number, Word
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.transport.identity import Identity, Mesh, Suite, verify

PURPOSE = b"folder"
# A repeated put raises the epoch of a blob by one. The next stamp has to be above that, or the blob is released late.
STAMP_STEP = 100
_NAME = re.compile(r"\w[\w.-]{0,59}")


class Head(Struct, array_like=True, frozen=True):
    """A folder's version. ``tree`` is the blob with its file list, or empty if deleted. ``at_ms`` is for display."""

    name: Word
    stamp: Number
    tree: str
    files: Number
    size: Number
    at_ms: Number
    author: bytes
    author_name: Word
    signature: bytes = b""

    @property
    def rank(self) -> tuple[int, bytes, str]:
        return self.stamp, self.author, self.tree

    @property
    def is_deleted(self) -> bool:
        return not self.tree

    @property
    def version(self) -> str:
        """The version id, which is equal for equal files."""
        return self.tree.removeprefix(PREFIX)[:8]

    @property
    def label(self) -> str:
        return f"{self.name}@{self.version}"

    def sign(self, identity: Identity, mesh: Mesh) -> Head:
        # The mesh's tag, unlike its id, stays the same when the secret is changed.
        return replace(self, signature=identity.sign(PURPOSE, mesh.tag, self._message()))

    def is_valid(self, suite: Suite, mesh: Mesh) -> bool:
        if not _NAME.fullmatch(self.name) or not (self.is_deleted or is_name(self.tree)):
            return False
        return verify(suite, self.author, PURPOSE, mesh.tag, self._message(), self.signature)

    def _message(self) -> bytes:
        return msgspec.msgpack.encode(replace(self, signature=b""))


def next_stamp(previous: Head | None, now_ms: int) -> int:
    """A hybrid logical clock: a push wins over each one that its node knows of, and the time orders the others."""
    return max(now_ms, STAMP_STEP + (0 if previous is None else previous.stamp))


def check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise FolderError(
            f"a folder's name must have 1 to 60 letters, digits, '_', '.' or '-', and cannot begin with '.' or '-', "
            f"got {name[:80]!r}"
        )
