"""Stores a node's key in its data directory, so that it keeps its id across restarts.

Any reader of the file can impersonate the node, so a file that others can read is refused. On a disk where no file can
be private, the node logs a warning and starts. The file holds the id beside the seed, which makes damage detectable.
"""

import base64
import binascii
import contextlib
import logging
import os
import stat
from collections.abc import Callable
from pathlib import Path

from gossamer.transport.errors import KeyFileUnsafe
from gossamer.transport.identity import ED25519, KEY_BYTES, Identity, Suite
from gossamer.transport.system.files import open_without_waiting, rename_new, sync_folder
from gossamer.transport.system.private_files import (
    can_be_private,
    create_private,
    drop_group_access,
    find_exposure,
    make_private_folder,
)

log = logging.getLogger("gossamer")

KEY_FILE = "node.key"  # in a node's data directory
_TITLE = "# gossamer node key: who can read this file can speak as this node"
_BYTES_MAX = 4096  # a key file has about 200
_LOST = "restore it from a backup, or move it away to start as a new node"


def load_or_create_seed(path: str | os.PathLike[str], entropy: Callable[[int], bytes], suite: Suite = ED25519) -> bytes:
    """Return the 32-byte seed in the key file ``path``. If there is no such file, create it from ``entropy``.

    Processes that create it concurrently all get the same seed. Raises ``KeyFileUnsafe`` if other users can read the
    file, another user owns it, or it is damaged. Such a file is never replaced. Raises ``OSError`` if the disk fails.

    If this user owns the file and only its group has access too, that access is removed before the check. Kubernetes
    adds such access with ``fsGroup``.
    """
    where = Path(path)
    try:
        return _read(where, suite)
    except FileNotFoundError:
        pass
    make_private_folder(where.parent)
    _create(where, entropy(KEY_BYTES), entropy(8), suite)
    return _read(where, suite)


def create_key(path: Path, seed: bytes, entropy: Callable[[int], bytes]) -> None:
    """Write a key file with ``seed`` at ``path``, unless one exists. Raises ``OSError``."""
    _create(path, seed, entropy(8), ED25519)


def read_identity(folder: str | os.PathLike[str], *, checks_access: bool = True) -> Identity:
    """Return the identity in the data directory ``folder``. Raises ``KeyFileUnsafe`` and ``OSError``."""
    return Identity(_read(Path(folder) / KEY_FILE, ED25519, checks_access=checks_access))


def _read(path: Path, suite: Suite, *, checks_access: bool = True) -> bytes:
    name = str(path)
    with open_without_waiting(path) as file:
        if checks_access:
            _check(path, file.fileno())
        raw = file.read(_BYTES_MAX + 1)
    fields: dict[str, str] = {}
    for line in raw[:_BYTES_MAX].decode("ascii", "replace").splitlines():
        key, _, value = line.partition(" ")
        fields[key] = value.strip()
    text = fields.get("seed", "")
    try:
        seed = base64.b32decode(text.upper() + "====")
        node = Identity(seed, suite).id
    except ValueError, binascii.Error:
        raise KeyFileUnsafe(name, "is not a complete key", _LOST) from None
    if str(node) != fields.get("node") or _text(seed) != text:
        raise KeyFileUnsafe(name, "its seed does not match its node id", _LOST)
    return seed


def _text(seed: bytes) -> str:
    return base64.b32encode(seed).decode("ascii").rstrip("=").lower()


def _check(path: Path, descriptor: int) -> None:
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        raise KeyFileUnsafe(str(path), "is not a regular file", _LOST)
    drop_group_access(descriptor)
    exposure = find_exposure(path, descriptor)
    if exposure is None:
        return
    try:
        is_mistake = can_be_private(path)
    except OSError:  # the disk is read-only; Kubernetes mounts secrets that way, and lets the group read them
        is_mistake = not exposure.is_group_only
    if is_mistake:
        raise KeyFileUnsafe(str(path), exposure.cause, exposure.remedy)
    log.warning("%s: other users can read it, and that cannot be changed on this disk", path)


def _create(where: Path, seed: bytes, unique: bytes, suite: Suite) -> None:
    """Write a temporary file and rename it, so that a crash leaves no partial key. An existing key is not replaced."""
    body = f"{_TITLE}\nnode {Identity(seed, suite).id}\nseed {_text(seed)}\n".encode("ascii")
    draft = where.with_name(f".{where.name}.{unique.hex()}")
    try:
        with create_private(draft) as file:
            file.write(body)
            file.flush()
            os.fsync(file.fileno())
        with contextlib.suppress(FileExistsError):  # another process was faster, and the caller reads its key
            rename_new(draft, where)
    finally:
        draft.unlink(missing_ok=True)
    sync_folder(where.parent)
