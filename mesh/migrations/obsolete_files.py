"""The files that earlier releases have left in data directories and backups, and that nothing reads."""

import re
import shutil
from contextlib import suppress
from pathlib import Path

INDEXES = "indexes/*/*-*.db*"  # release 0.5 had one for each table and model
BACKUP_SCRATCH = "backup.tmp"  # releases up to 0.6 made their copy there, and a crash left it
# Releases up to 0.8 noted in such a file that the node ignores a variable, and their backups include it.
VARIABLE_NOTE = re.compile(r"ignores-GOSSAMER_[\w.%-]+")


def remove_obsolete_files(directory: Path) -> None:
    """Free the disk space of the large ones. The caller holds the lock of the data directory."""
    shutil.rmtree(directory / BACKUP_SCRATCH, ignore_errors=True)
    with suppress(OSError):
        for path in list(directory.glob(INDEXES)):
            path.unlink()


def is_obsolete_in_backup(name: str) -> bool:
    """Whether a backup may have this file beside those of a data directory. Such a name is never a path."""
    return VARIABLE_NOTE.fullmatch(name) is not None
