"""Persists the Yjs updates of one room, as a map of registers in a space.

A small update is one value under its hash. A large one has chunks under ``HASH ACTOR COUNT#INDEX``, and counts once all
of them are there: they do not fit into one transaction.

Compaction needs no leader. A node writes the merged update before it deletes the parts, and a delete removes only what
that node has seen. Nodes that compact at the same time leave one copy each, until the next compaction.
"""

import hashlib
from collections import defaultdict
from contextlib import suppress

from gossamer.mesh.integrations.yjs.document import merge, without_deleted
from gossamer.mesh.integrations.yjs.outline import Outline, contain
from gossamer.mesh.integrations.yjs.wire import InvalidMessage
from gossamer.mesh.state.space import Space

PREFIX = "updates/"  # prefix of the key in the space
CHUNK_BYTES = 200_000  # a value has at most 256 KiB
UPDATES_MAX = 64  # before a compaction; each change of a room lists their keys
OVERHEAD_MAX = 1.5  # stored bytes for each byte of the document; below 2, so that a second copy is removed


class UpdateLog:
    """The methods that write raise what a write to ``space`` raises."""

    def __init__(self, space: Space, room: str) -> None:
        self._space = space
        self._map = space.map(PREFIX + room)
        self._known: dict[str, bytes] = {}  # the updates that were read or written, by id
        self._ignored: set[str] = set()
        self._unconfirmed: set[str] = set()  # written since the last sweep
        self._appended_bytes = 0  # since the last compaction

    @property
    def size(self) -> int:
        return sum(map(len, self._known.values()))

    def read_new(self) -> dict[str, bytes]:
        """Return the complete updates that were neither read nor written before, by id.

        It compares keys, since after a snapshot one event stands for the whole map.
        """
        stored = self._complete()
        new = {id: self._read(keys) for id, keys in stored.items() if id not in self._known}
        self._known.update(new)
        return new

    def take_lost(self) -> list[bytes]:
        """Forget the updates that have left the space. Return them, unless a compaction has kept their content."""
        stored = self._complete()
        gone = [self._known.pop(id) for id in list(self._known) if id not in stored]
        if not gone:
            return []
        try:
            wanted = Outline(merge(*gone))
        except InvalidMessage:
            return gone
        unread = [id for id in stored if id not in self._known]
        outlines = []
        for ids in (unread, self._known):  # the result of a compaction is mostly unread, and small
            for id in ids:
                with suppress(InvalidMessage):
                    outlines.append(Outline(self._read(stored[id])))
            if contain(outlines, wanted):
                return []
        return gone

    def rewind(self) -> None:
        """Mark all updates as unread."""
        self._known = {}

    def ignore(self, id: str) -> None:
        """Leave an update as it is. A node with a later pycrdt may be able to read it."""
        self._ignored.add(id)
        self._known.pop(id, None)

    def append(self, update: bytes) -> str:
        """Store ``update``, and return its id."""
        id = hashlib.blake2b(update, digest_size=10).hexdigest()
        if len(update) <= CHUNK_BYTES:
            self._map[id] = update
        else:
            starts = range(0, len(update), CHUNK_BYTES)
            id = f"{id} {self._space.actor} {len(starts)}"
            self._unconfirmed.add(id)
            for index, start in enumerate(starts):
                self._map[f"{id}#{index:06}"] = update[start : start + CHUNK_BYTES]
        self._known[id] = update
        self._appended_bytes += len(update)
        return id

    @property
    def needs_compaction(self) -> bool:
        return len(self._known) > UPDATES_MAX or self._appended_bytes > CHUNK_BYTES

    def compact(self, document_bytes: int) -> None:
        """Merge the small updates, or all of them if that frees enough. Call ``read_new`` first."""
        stored = self._complete()
        is_snapshot = self.size > OVERHEAD_MAX * document_bytes
        parts = list(stored) if is_snapshot else self._smallest(list(stored))
        if parts:
            merged = merge(*(self._read(stored[id]) for id in parts))
            merged_id = self.append(without_deleted(merged) if is_snapshot else merged)
            for id in parts:
                if id != merged_id:
                    self._delete(stored[id])
                    del self._known[id]
        self._appended_bytes = 0

    def _smallest(self, ids: list[str]) -> list[str]:
        """Choose a large update only once the smaller ones outweigh it, so that a byte is rewritten O(log n) times."""
        if len(ids) <= UPDATES_MAX:
            return []
        chosen: list[str] = []
        chosen_bytes = 0
        for id in sorted(ids, key=lambda id: len(self._known[id])):
            if len(chosen) > UPDATES_MAX // 2 and len(self._known[id]) > chosen_bytes:
                break
            chosen.append(id)
            chosen_bytes += len(self._known[id])
        return chosen

    def sweep(self) -> None:
        """Delete the chunks that a crash or a failed write has left."""
        for id, keys in self._keys_by_id().items():
            if not _is_complete(id, keys) and self._is_abandoned(id):
                self._delete(keys)
        self._unconfirmed.clear()

    def _is_abandoned(self, id: str) -> bool:
        """Whether chunks are orphaned. Age proves nothing: a live writer's other chunks may follow a long partition."""
        actor = id.split(" ")[1]
        if id in self._unconfirmed or actor == self._space.actor:
            return True
        last = self._space.retired.get(actor)
        return last is not None and self._space.clock.get(actor, 0) >= last

    def _keys_by_id(self) -> dict[str, list[str]]:
        found = defaultdict(list)
        for key in self._map:
            found[key.partition("#")[0]].append(key)
        return found

    def _complete(self) -> dict[str, list[str]]:
        stored = self._keys_by_id().items()
        return {id: keys for id, keys in stored if _is_complete(id, keys) and id not in self._ignored}

    def _read(self, keys: list[str]) -> bytes:
        chunks = (self._map[key] for key in keys)
        return b"".join(chunk for chunk in chunks if isinstance(chunk, bytes))

    def _delete(self, keys: list[str]) -> None:
        with self._space.transaction():
            for key in keys:
                self._map.delete(key)


def _is_complete(id: str, keys: list[str]) -> bool:
    return " " not in id or id.endswith(f" {len(keys)}")
