"""Copies and streams the data directory of this running node for a backup, on a separate thread."""

import shutil
import tempfile
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from gossamer.mesh.base.errors import BackupError
from gossamer.mesh.core.directory_copy import DirectoryCopy
from gossamer.mesh.extensions.backup.file import BLOCK_BYTES, SPARE_BYTES, explained
from gossamer.mesh.extensions.connections.worker import Worker

ITEM_BYTES = 64 << 10  # several fit into the window of a stream


async def read_directory(directory: Path, on_checked: Callable[[int, str], object]) -> AsyncGenerator[Any]:
    """The name and size of each file, and then their blocks.

    ``on_checked`` first gets the number of damaged records, and the lineage of the database.

    It makes a copy first, because SQLite's log grows while a snapshot is open, and the reader may be slow.
    """
    worker = Worker("backup")
    copy = DirectoryCopy(directory)
    is_cancelled = False

    def check_cancelled(_: int) -> None:
        if is_cancelled:
            raise BackupError("the backup was cancelled")

    def take() -> list[tuple[str, int]]:
        copy.begin()
        return list(copy.take(_folder_for(copy.size, directory), check_cancelled).items())

    try:
        with explained(f"copy {directory}"):
            files = await worker.run(take)
            on_checked(copy.damaged_records, await worker.run(copy.lineage))
            yield files
            blocks = copy.blocks(BLOCK_BYTES)
            while block := await worker.run(lambda: next(blocks, b"")):
                for start in range(0, len(block), ITEM_BYTES):
                    yield block[start : start + ITEM_BYTES]
    finally:
        is_cancelled = True
        await worker.close(copy.close)


def _folder_for(size: int, directory: Path) -> Path:
    """The data directory, or else the system's temporary folder, which may be in memory."""
    needed = size + SPARE_BYTES
    if shutil.disk_usage(directory).free >= needed:
        return directory
    with suppress(OSError):
        if shutil.disk_usage(tempfile.gettempdir()).free >= needed:
            return Path(tempfile.gettempdir())
    raise BackupError(
        f"the node needs {needed >> 20} MiB free in its data directory or in TMPDIR, or a backup on its own machine"
    )
