"""Restores a backup into a data directory atomically, so that a node starts on all of its files or not at all."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from gossamer.mesh.base.errors import BackupError
from gossamer.mesh.state.disk import data_format
from gossamer.mesh.state.disk.packed_models import unpack_models
from gossamer.mesh.state.disk.restore_mark import mark_restored
from gossamer.transport.system.files import replace, sync_folder
from gossamer.transport.system.private_files import make_private_folder

DRAFT = "restore.tmp"  # the folder inside the data directory that holds the files until they are complete
# The system creates these on a new volume, which still counts as empty.
OF_NEW_VOLUMES = ("lost+found", "System Volume Information", "$RECYCLE.BIN")


def require_empty(directory: Path, *own: str) -> None:
    """Raises ``BackupError`` if the directory has other files than ``own``."""
    if directory.exists() and any(path.name not in (*OF_NEW_VOLUMES, *own) for path in directory.iterdir()):
        if data_format.FILE not in own and _is_unfinished(directory):
            raise BackupError(
                f"{directory} is not empty, since a restore to it has not finished. "
                "If that was killed, empty the directory and repeat it"
            )
        raise BackupError(
            f"{directory} is not empty, and a restore overwrites nothing. Choose a new directory, or move this one away"
        )


def _is_unfinished(directory: Path) -> bool:
    guard = directory / data_format.FILE
    with suppress(OSError):
        return guard.is_file() and guard.read_bytes() == data_format.UNFINISHED_RESTORE
    return False


@contextmanager
def restoring(directory: Path, *, as_copy: bool) -> Iterator[Path]:
    """Yield a folder for the restored files. They are moved into ``directory`` unless the block raises.

    ``directory`` may be a mount point, which no rename can replace, so the files are moved one by one. Meanwhile its
    format file marks the restore as unfinished, which keeps nodes and other restores out, also after a crash. That file
    is replaced last.

    With ``as_copy``, the restored node runs apart from its original mesh.
    """
    guard = directory / data_format.FILE
    draft = directory / DRAFT
    with ExitStack() as undo:
        if not directory.exists():
            make_private_folder(directory)
            undo.callback(directory.rmdir)
        guard.touch(0o600, exist_ok=False)
        undo.callback(guard.unlink)
        guard.write_bytes(data_format.UNFINISHED_RESTORE)
        sync_folder(directory)
        require_empty(directory, guard.name)
        make_private_folder(draft)
        undo.callback(shutil.rmtree, draft)
        yield draft
        _prepare(draft, as_copy)
        for path in filter(Path.is_file, draft.rglob("*")):
            with path.open("r+b") as file:
                os.fsync(file.fileno())
        for path in sorted(draft.iterdir()):
            if path.name != guard.name:
                target = directory / path.name
                replace(path, target)
                undo.callback(_remove, target)
        sync_folder(directory)
        if (draft / guard.name).exists():
            replace(draft / guard.name, guard)
        else:
            guard.unlink()
        undo.pop_all()
    draft.rmdir()
    sync_folder(directory)


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def _prepare(draft: Path, as_copy: bool) -> None:
    """Mark the data as restored, and unpack the schemas of its tables.

    The directory keeps its format, so that the version that wrote it can open it. A copy gets the current format,
    because an older version would ignore the mark, and join the original mesh.
    """
    number = data_format.read_format(draft)
    mark_restored(draft, as_copy=as_copy)
    unpack_models(draft)
    if as_copy:
        return
    if number is None:
        (draft / data_format.FILE).unlink()
    else:
        (draft / data_format.FILE).write_bytes(b"%d\n" % number)
