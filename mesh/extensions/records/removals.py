"""Compact tombstones for the records that this node has removed, so that a returning keeper cannot revive them.

A tombstone for each would grow without a bound. So a table has the latest creation stamp among the removed records of
each hash bucket, in 8 KiB. The price is a false positive for an older record of the same bucket that this node never
had. A record that uses an id again after ``keep`` has a later stamp, and is not covered.

One table is hashed by id. A keeper that crashes during a creation may hold the only copy of a first attempt, while the
task runs under another key. The removal of the record that ran has to cover that copy too.

The other is hashed by key. It has the records that never ran, which must not cover the rival that has won their id. It
also has all removals from before format 6.
"""

import struct
from contextlib import suppress
from zlib import crc32

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.records.log import NONCE_BITS, stamp_of
from gossamer.mesh.extensions.records.wire import CREATED, Header, id_of
from gossamer.mesh.state.store import Store

BUCKETS = 1024
STAMP_MAX = (1 << 64) - 1
BY_KEY = "removed"
BY_ID = "removed ids"
RIVALS_MS = 30_000  # half of ``retention.YOUNG_MS``, after which an eviction can free an id
_stamps = struct.Struct(f">{BUCKETS}Q")


class Removals:
    """The two tombstone tables, by their names on disk. The object is truthy once a record was removed."""

    def __init__(self) -> None:
        self._tables = {BY_KEY: [0] * BUCKETS, BY_ID: [0] * BUCKETS}
        self._changed: set[str] = set()

    def __bool__(self) -> bool:
        return any(map(any, self._tables.values()))

    async def load(self, store: Store) -> None:
        for name, table in self._tables.items():
            with suppress(StorageFault):
                raw = await store.get(name)
                if raw is not None:
                    # After a failed write, memory knows of removals that the disk does not.
                    table[:] = map(max, table, _stamps.unpack(raw))

    def covers(self, key: str) -> bool:
        """Whether the record may have been removed or superseded. Never False for one that was added."""
        by_key = self._tables[BY_KEY][_bucket(key)]
        by_id = self._tables[BY_ID][_bucket(id_of(key))]
        return stamp_of(key) <= max(by_key, by_id)

    def add(self, header: Header) -> None:
        """Note the removal of this copy."""
        if header.term.ballot == CREATED.ballot:
            self.add_key(header.key)
            return
        # A rival has a later stamp if its creator began a moment later, or has a faster clock. The other half of
        # ``keep`` is left for the next use of the id by a node with a slower clock.
        keep_ms = header.until_ms - header.kept_since_ms
        margin_ms = min(max(1, keep_ms // 2), RIVALS_MS)
        self._advance(BY_ID, header.id, stamp_of(header.key) + (margin_ms << NONCE_BITS))

    def add_key(self, key: str) -> None:
        """Note a removal that says nothing about other records under the same id."""
        self._advance(BY_KEY, key, stamp_of(key))

    def _advance(self, name: str, text: str, stamp: int) -> None:
        table = self._tables[name]
        bucket = _bucket(text)
        table[bucket] = max(table[bucket], min(stamp, STAMP_MAX))
        self._changed.add(name)

    def take_changes(self) -> list[tuple[str, bytes]]:
        """Return the name and the stored form of each table that has changed since the last call."""
        changes = [(name, _stamps.pack(*self._tables[name])) for name in sorted(self._changed)]
        self._changed.clear()
        return changes


def _bucket(text: str) -> int:
    return crc32(text.encode()) % BUCKETS
