"""Gives a data directory that root creates to the user whose node will run in it. Windows does not need this."""

import os
import stat
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple


class FolderOwner(NamedTuple):
    """The owner of ``folder``, which is the nearest existing folder on the path to a data directory."""

    folder: Path
    below: tuple[str, ...]  # the names that lead from there to the directory
    user: int
    group: int
    # The folder is closed to other users, and its owner is not the caller of sudo. That is how systemd's
    # StateDirectory and the image's volume are set up for the user of a node.
    is_service: bool


def other_owner(path: Path) -> FolderOwner | None:
    """If this process is root: the owner of ``path`` or of its nearest existing folder, unless that is root too."""
    if sys.platform == "win32" or os.geteuid() != 0:
        return None
    path = path.resolve()
    folder = next(candidate for candidate in (path, *path.parents) if candidate.exists())
    status = folder.stat()
    if status.st_uid == 0:
        return None
    is_closed = not status.st_mode & stat.S_IRWXO
    is_caller = os.environ.get("SUDO_UID") == str(status.st_uid)
    return FolderOwner(
        folder, path.relative_to(folder).parts, status.st_uid, status.st_gid, is_closed and not is_caller
    )


def give_to(owner: FolderOwner) -> None:
    """Give ``owner`` the folders ``below`` its own, and the files in the last of them. Raises ``OSError``."""
    if sys.platform == "win32":
        return
    # That user can replace what is in its folder by links, so each step refuses to follow one.
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    with ExitStack() as opened:
        folder = os.open(owner.folder, flags)
        opened.callback(os.close, folder)
        for name in owner.below:
            folder = os.open(name, flags, dir_fd=folder)
            opened.callback(os.close, folder)
            os.fchown(folder, owner.user, owner.group)
        for entry in [*os.scandir(folder)]:
            if entry.is_file(follow_symlinks=False):
                os.chown(entry.name, owner.user, owner.group, dir_fd=folder, follow_symlinks=False)
