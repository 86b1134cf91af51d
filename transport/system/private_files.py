"""Files and folders that only their owner can read: by their mode, or on Windows by an access control list.

Some modes are not the user's mistake. Kubernetes adds the group's bits to every file of a volume at each mount
(``fsGroup``), so they are taken off again. On SMB, FAT and folders shared with a virtual machine, the mount decides who
reads a file.
"""

import contextlib
import os
import stat
import sys
from io import FileIO
from pathlib import Path
from typing import BinaryIO, NamedTuple

if sys.platform == "win32":
    from gossamer.transport.system import access_lists

_GROUP = 0o070
_OTHERS = 0o007


class Exposure(NamedTuple):
    """Why a file is not private, in words for the user."""

    cause: str
    remedy: str
    is_group_only: bool = False


def create_private(path: Path) -> BinaryIO:
    """A new file, open for writing, that was never readable by others. Raises ``FileExistsError`` and ``OSError``."""
    return os.fdopen(create_private_descriptor(path), "wb")


def create_private_descriptor(path: Path) -> int:
    """As ``create_private``, without a file object."""
    if sys.platform == "win32":
        return access_lists.create_file(path)
    else:
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)


def make_private_folder(path: Path) -> None:
    """Create the folder and its parents. An existing folder stays as it is."""
    if sys.platform != "win32":
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    else:
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            access_lists.create_folder(path)
        except OSError:
            if not path.is_dir():
                raise


def make_private(path: Path) -> None:
    """Make an existing file accessible only to its owner."""
    if sys.platform == "win32":
        access_lists.restrict(path)
    else:
        path.chmod(0o600)


def protect_sqlite_log(database: Path) -> None:
    """Copy the access list of an open database to its write-ahead log. SQLite itself copies only a Unix mode."""
    if sys.platform == "win32":
        for suffix in ("-wal", "-shm"):
            with contextlib.suppress(OSError):
                access_lists.copy(database, Path(f"{database}{suffix}"))


def copy_access(source: Path, status: os.stat_result, file: FileIO) -> None:
    """Give ``file`` the rights of ``source``, which has this ``status``, as far as the user and the disk allow."""
    if sys.platform == "win32":
        with contextlib.suppress(OSError):
            access_lists.copy(source, Path(file.name))
    else:
        descriptor = file.fileno()
        for user, group in ((-1, status.st_gid), (status.st_uid, -1)):
            with contextlib.suppress(OSError):
                os.fchown(descriptor, user, group)
        has_group = os.fstat(descriptor).st_gid == status.st_gid  # another group must not get the rights of that one
        with contextlib.suppress(OSError):
            os.fchmod(descriptor, status.st_mode & (0o777 if has_group else 0o707))


def drop_group_access(descriptor: int) -> None:
    """Undo what ``fsGroup`` did to a private file, if the disk can be written."""
    if sys.platform != "win32":
        status = os.fstat(descriptor)
        mode = stat.S_IMODE(status.st_mode)
        if status.st_uid == os.geteuid() and mode & _GROUP and not mode & _OTHERS:
            with contextlib.suppress(OSError):
                os.fchmod(descriptor, mode & ~_GROUP)


def find_exposure(path: Path, descriptor: int) -> Exposure | None:
    """Return why the open file is not private, or None. Root and administrators do not count as other users."""
    if sys.platform == "win32":
        owner, readers = access_lists.strangers(descriptor)
        if owner is not None:
            return Exposure(f"belongs to user {owner}, not to you", f'run as that user, or: takeown /f "{path}"')
        if readers:
            others = " ".join(f"*{reader}" for reader in readers)
            remedy = f'icacls "{path}" /inheritance:r /grant:r *{access_lists.current_user()}:F /remove:g {others}'
            return Exposure("other users can read it", remedy)
    else:
        status = os.fstat(descriptor)
        mode = stat.S_IMODE(status.st_mode)
        owner = status.st_uid
        if owner not in (os.geteuid(), 0):
            return Exposure(f"belongs to user {owner}, not to you", f"chown it, or run as user {owner}")
        if mode & (_GROUP | _OTHERS):
            return Exposure(f"other users can read it (mode {mode:04o})", f"chmod 600 {path}", not mode & _OTHERS)
    return None


def how_to_hide(path: Path) -> str | None:
    """Return the command that makes a file private, or None if other users cannot read it."""
    if sys.platform == "win32":
        with path.open("rb") as file:
            exposure = find_exposure(path, file.fileno())
        return None if exposure is None else exposure.remedy
    else:
        return f"chmod 600 {path}" if path.stat().st_mode & 0o044 else None


def can_be_private(path: Path) -> bool:
    """Whether a private file beside ``path`` stays private. Raises ``OSError`` if none can be created."""
    probe = path.with_name(f".{path.name}.{os.urandom(8).hex()}")
    file = create_private(probe)
    try:
        with file:
            return find_exposure(probe, file.fileno()) is None
    finally:
        probe.unlink()
