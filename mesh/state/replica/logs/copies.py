"""Notices at a start that the database is another file than at the last one: a copy, or one that was moved.

The original of a copy may have continued its logs. The copy then writes to new ones from the beginning, and no log gets
two histories. That is exact where the repair of a fork is not: others may have built on a history, or compacted it.
A cloned disk keeps the identity of its files, and is noticed only by its log (``backup.py``).
"""

from contextlib import suppress
from pathlib import Path

from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.sqlite import FILE
from gossamer.transport.base import Put, Records, Storage, StorageFault
from gossamer.transport.identity import LOG_BYTES
from gossamer.transport.system.files import identity_of

FILE_KEY = b"file"  # in ``HINTS``: the identity of the database at the last start
LOGS_MAX = 16  # for each space. Some file systems give a file a new identity at each mount, and these logs stay open


def note_file(storage: Storage, directory: Path, restore_id: bytes) -> None:
    """Record the identity of the database. If it has changed, record the current logs as copied."""
    with suppress(OSError, StorageFault):  # a fork is repaired even so
        identity = identity_of(directory / FILE)
        before = storage.get(records.HINTS, FILE_KEY)
        if before != identity:
            copied = [] if before is None else _current_logs(storage, restore_id)
            storage.commit([*copied, (records.HINTS, FILE_KEY, identity)])


def _current_logs(storage: Records, restore_id: bytes) -> list[Put]:
    puts: list[Put] = []
    for key, own in storage.scan(records.OWN, b""):
        stream = records.read_stream(key)
        # A log from before a restore has ended already.
        if own[LOG_BYTES:] == restore_id and len(records.copied_logs(storage, stream)) < LOGS_MAX:
            puts.append((records.HINTS, records.copied_key(stream) + own[:LOG_BYTES], b""))
    return puts
