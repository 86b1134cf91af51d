"""Transfers a held lock to another process, as when a durable task moves to another node.

The key of the holder is put again with a new lease. It keeps its place in the queue, and the former process can neither
release it nor write with it. If the key has expired, the history shows whether another caller has asked for the lock.
If none has, the old token is still above all earlier ones and below all later ones, so the hold continues too.
"""

from contextlib import aclosing, suppress

from gossamer.mesh.extensions.consensus.base.backend import (
    TIMEOUT_S,
    Backend,
    Compare,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import Compacted
from gossamer.mesh.extensions.consensus.recipes.evictions import evict


class Takeover:
    """One transfer. ``put`` has the key of the holder with ``token``, and the new lease. ``queue`` spans the lock."""

    def __init__(self, backend: Backend, queue: Range, put: Put, token: int) -> None:
        self._backend = backend
        self._queue = queue
        self._put = put
        self._token = token
        self.former_lease = 0

    async def run(self) -> StoredKey | None:
        """Return the entry of the key, or None if the hold has a gap. Repeat it after ``NoQuorum``."""
        entry = await self._move_key()
        if self.former_lease:
            await evict(self._backend, self.former_lease)
        if entry.created == self._token or await self._was_unused_until(entry.created):
            return entry
        return None

    async def _move_key(self) -> StoredKey:
        key = self._put.key
        while True:
            page = await self._backend.read(Range.of_key(key), timeout=TIMEOUT_S)
            version = 0
            if page.entries:
                (entry,) = page.entries
                if entry.lease == self._put.lease:
                    return entry
                version = entry.modified
                self.former_lease = entry.lease
            # Without the condition, a delayed copy of this write could take the key from a later process.
            unchanged = Compare(key, "modified", version)
            await self._backend.transact(Transaction((unchanged,), (self._put,)), timeout=TIMEOUT_S)

    async def _was_unused_until(self, revision: int) -> bool:
        if revision < self._token:
            return False  # the voters were restored, or bootstrapped again
        with suppress(Compacted):
            async with aclosing(self._backend.watch(self._queue, self._token, timeout=TIMEOUT_S)) as watch:
                async for changes in watch:
                    for event in changes.events:
                        if event.revision >= revision:
                            return True
                        if event.value is not None and event.key != self._put.key:
                            return False
        return False
