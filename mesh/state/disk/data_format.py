"""The format number of a data directory, which keeps an older version from misreading newer data.

    1  the first format
    2  snapshots in pieces, marked frames after a change of the secret, records of tasks and blobs
    3  task records that name their keepers
    4  snapshots with pruned logs
    5  large maps in blocks
    6  tasks with undos, clean-ups that can be retried, packed changes, and blocks with rows or stored as deltas
    7  marks of removals that stay for good

Formats 1 and 2 stored no number. Raise ``FORMAT`` when a node may store something that the last release would misread.

The number is one line of text in a file of its own, and every later format must keep it so. It is not in the database,
because opening that already changes it: SQLite recovers its log, and a file that looks broken is salvaged.
"""

import re
import stat
from pathlib import Path

from gossamer.mesh.base.errors import StorageFault, UnknownDataFormat
from gossamer.transport.system.files import write_atomically

FORMAT = 7
FILE = "state.format"
UNFINISHED_RESTORE = b"unfinished restore\n"  # in place of the number
_BYTES_MAX = 64
_NUMBER = re.compile(rb"\s*([1-9][0-9]*)\s*")


def read_format(directory: Path) -> int | None:
    """Return the format number of ``directory``, or ``None`` if it has none.

    Raises ``UnknownDataFormat`` if the number is damaged or newer than ``FORMAT``, and ``OSError``.
    """
    path = directory / FILE
    raw = b""
    try:
        if stat.S_ISREG(path.stat().st_mode):  # reading a pipe would block
            with path.open("rb") as file:
                raw = file.read(_BYTES_MAX + 1)
    except FileNotFoundError:
        return None
    if raw == UNFINISHED_RESTORE:
        raise StorageFault(
            f"a restore to {directory} has not finished. If it was killed, empty the directory and repeat it"
        )
    match = _NUMBER.fullmatch(raw) if len(raw) <= _BYTES_MAX else None
    found = int(match[1]) if match else None
    if found is None or found > FORMAT:
        raise UnknownDataFormat(str(path), found, FORMAT)
    return found


def write_format(directory: Path) -> None:
    """Store ``FORMAT`` atomically and durably. The caller holds the lock of the directory. Raises ``OSError``."""
    write_atomically(directory / FILE, b"%d\n" % FORMAT, draft=directory / f".{FILE}.new")
