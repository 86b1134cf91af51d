"""Stores which spaces are only partly on this disk, so that their first fetch continues after a restart.

The only writer of a space has its first fetch when another node writes, which can be years after it has joined. Such a
node must still start offline, so the disk also records for which spaces ``ready`` has returned.
"""

from contextlib import suppress

from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.transport.base import Records, StorageFault

PREFIX = records.stream_key("mesh.unfinished-fetches")  # a store, with a key for each stream
NIL = b"\xc0"  # None in MessagePack; only the keys matter


def load_unfinished(storage: Records) -> set[str]:
    """Return the streams that are only partly fetched. One whose record cannot be read counts as fetched."""
    streams = set()
    with suppress(StorageFault):
        for key, _ in storage.scan(records.STORE, PREFIX, PREFIX + b"\xff"):
            streams.add(key.removeprefix(PREFIX).decode(errors="replace"))
    return streams


def store_unfinished(journal: Journal, stream: str, is_unfinished: bool) -> None:
    key = PREFIX + stream.encode()
    if is_unfinished:
        journal.append([(records.STORE, key, NIL)], saved=nothing)
    else:
        journal.append([], [(records.STORE, key, key + b"\0")], saved=nothing)


def was_ready(storage: Records, stream: str) -> bool:
    """Whether ``ready`` has returned for ``stream`` on this disk. Stored data may lack that record."""
    with suppress(StorageFault):
        return storage.get(records.HINTS, records.ready_key(stream)) is not None
    return False


def was_any_ready(storage: Records) -> bool:
    """Whether ``ready`` has returned for some stream on this disk."""
    with suppress(StorageFault):
        return any(storage.scan(records.HINTS, records.READY, records.READY + b"\xff\xff"))
    return False


def store_ready(journal: Journal, stream: str) -> None:
    # In a store, this record would count as the program's data, which pairing and the reports of damage protect.
    journal.append([(records.HINTS, records.ready_key(stream), b"")], saved=nothing)
