"""Changes who may read and execute files that belong to the user. These functions block, and raise ``OSError``.

A caller gives back only the rights that it has withheld itself, so a mode that the user has narrowed stays.
"""

import errno
import os
import stat
import sys
from contextlib import suppress
from io import FileIO
from pathlib import Path

from gossamer.transport.system.private_files import copy_access, create_private, make_private

SHARED = stat.S_IRWXG | stat.S_IRWXO
READ = 0o444
EXECUTE = 0o111


def is_private(mode: int) -> bool:
    """Whether some user cannot read a file or a directory with this mode. Groups differ between machines."""
    needed = READ | EXECUTE if stat.S_ISDIR(mode) else READ
    return mode & needed != needed


def own_umask() -> int:
    """For a command whose files a node writes. No other thread may create a file meanwhile."""
    umask = os.umask(SHARED)
    os.umask(umask)
    return umask


def make_directories(path: Path, umask: int) -> None:
    """Create ``path`` and its parents, as a process with ``umask`` would. The mask of this process applies too."""
    if not path.is_dir():
        if path.parent != path:
            make_directories(path.parent, umask)
        path.mkdir(0o777 & ~umask | stat.S_IRWXU, exist_ok=True)


def withhold(path: Path) -> int:
    """Make ``path`` accessible only to its owner. Returns the bits that it has lost."""
    mode = path.stat().st_mode
    if sys.platform == "win32":
        if stat.S_ISREG(mode):
            make_private(path)
        return 0
    if mode & SHARED:
        _change(path, mode & ~SHARED)
    return mode & SHARED


def give_back(path: Path, withheld: int) -> None:
    """Undo ``withhold``, unless the user has shared ``path`` in another way since."""
    mode = path.stat().st_mode
    if not mode & SHARED:
        _change(path, mode | withheld)
        if stat.S_ISREG(mode):
            set_executable(path, bool(mode & stat.S_IXUSR))  # that may have changed meanwhile


def protect_draft(path: Path) -> None:
    """Call this before writing a private file in a private directory. On Windows, that directory is no protection."""
    if sys.platform == "win32":
        with suppress(FileExistsError):
            create_private(path).close()


def take_over(replaced: Path, staged: Path) -> None:
    """Give ``staged`` the owner, the group and the mode of the file that it replaces."""
    with FileIO(staged) as file:
        copy_access(replaced, replaced.lstat(), file)


def set_executable(path: Path, is_executable: bool) -> None:
    """Let those who may read ``path`` execute it, or let no user do so."""
    mode = path.stat().st_mode
    _change(path, mode | (mode & READ) >> 2 if is_executable else mode & ~EXECUTE)


def _change(path: Path, mode: int) -> None:
    try:
        path.chmod(stat.S_IMODE(mode))
    except OSError as failed:
        # On FAT and SMB the mount decides who reads a file. Likewise, only its owner decides about a directory.
        if failed.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
            raise
