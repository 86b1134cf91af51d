"""The folders in which a backup keeps its plain copy of a data directory. All functions block.

A backup that is killed leaves its copy behind, with data that may later have to be erased. So the name of the folder
identifies the data directory, and a lock, which ends with its process, shows that the folder is still in use.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from pathlib import Path

from gossamer.transport.system.files import folder_lock

PREFIX = ".gossamer-copy-"


@contextmanager
def folder_for_copy(directory: Path, parent: Path) -> Iterator[Path]:
    """Yield a private folder in ``parent`` for a copy of ``directory``, and then remove it."""
    with tempfile.TemporaryDirectory(prefix=_prefix_of(directory), dir=parent) as name, ExitStack() as held:
        with suppress(OSError):  # on a file system without locks, no other process can lock and remove it either
            held.enter_context(folder_lock(Path(name)))
        yield Path(name)


def remove_stale_copies(directory: Path, *, only_inside: bool = False) -> list[Path]:
    """Remove the copies of ``directory`` that are inside it, or in the system's temporary folder.

    Returns those that are in use, or cannot be removed.
    """
    folders = set(directory.glob(f"{PREFIX}*"))  # also from when the directory had another path
    if not only_inside:
        with suppress(OSError):  # a container may have no temporary folder
            folders.update(Path(tempfile.gettempdir()).glob(f"{_prefix_of(directory)}*"))
    return [folder for folder in sorted(folders) if not _clear(folder)]


def _prefix_of(directory: Path) -> str:
    digest = blake2b(os.fsencode(directory.resolve()), digest_size=8).hexdigest()
    return f"{PREFIX}{digest}-"


def _clear(folder: Path) -> bool:
    """Remove a copy unless it is in use, and return whether no data is left there."""
    try:
        if all(path.name.startswith(".") for path in folder.iterdir()):
            return True  # it has at most a lock file, and its backup may be about to lock it
        with folder_lock(folder):
            pass  # Windows cannot remove it while it is locked
        shutil.rmtree(folder)
    except OSError:
        return not os.path.lexists(folder)
    return True
