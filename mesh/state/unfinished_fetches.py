"""Stores which spaces are only partly on this disk, so that their first fetch continues after a restart."""

from __future__ import annotations

from contextlib import suppress

from mesh.state.base import records
from mesh.state.disk.journal import Journal, nothing
from mesh.transport.base import Records, StorageFault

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
