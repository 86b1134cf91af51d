"""Records the history of a node's own log, to find later where a restored backup diverged from the mesh.

At a start, a restored disk looks like any other. So an own log is unchecked until the history of a peer agrees with
it (``backup.py``). The frames show where two histories diverge, unless one side has compacted them:

- If the peer has compacted them, the histories diverge at a start of this node, since the original continued from all
that
  the backup has. That is the present start, or an earlier one after which no frame was sent. The table ``unsent`` has
  the position at the first such start.
- If this node has compacted them, a peer with the same history ends at a frame that was sent, or that ended a snapshot.
  The table ``compacted`` has a prefix of the hash of each such frame. A peer that ends elsewhere has another history.
"""

from collections.abc import Iterable

from msgspec import Struct

from gossamer.mesh.protocol.effects import Head
from gossamer.mesh.state.base import records
from gossamer.transport.base import KeyRange, Put, Storage

PREFIX_BYTES = 4  # this much of a frame's hash is recorded
# Each start adds the frames that were on disk then, 10 kB at most by default. Once the prefixes have reached this
# size, further compactions are not recorded.
PREFIXES_BYTES_MAX = 256 << 10


class CompactedFrames(Struct, frozen=True):
    """The frames that end in (``after``, ``last``], and the hash prefixes of those that a peer may have."""

    after: int
    last: int
    prefixes: bytes = b""

    def excludes(self, head: Head) -> bool:
        """Whether ``head`` lies in the compacted range but matches no recorded frame, and so is of another history."""
        return self.after < head.seq <= self.last and head.hash[:PREFIX_BYTES] not in self.prefixes

    def pack(self) -> bytes:
        return self.after.to_bytes(records.SEQ_BYTES) + self.last.to_bytes(records.SEQ_BYTES) + self.prefixes

    @classmethod
    def unpack(cls, raw: bytes) -> CompactedFrames:
        size = records.SEQ_BYTES
        return cls(int.from_bytes(raw[:size]), int.from_bytes(raw[size : 2 * size]), raw[2 * size :])


class Provenance:
    """The records of one unchecked log."""

    def __init__(self, disk: Storage, key: bytes, brought: int) -> None:
        unsent = disk.get(records.UNSENT, key)
        compacted = disk.get(records.COMPACTED, key)
        self.brought = brought  # how far the disk had the log when the node started
        self.shared = brought if unsent is None else int.from_bytes(unsent)  # up to here both histories are the same
        if (records.UNSENT, key) in disk.damaged():
            self.shared = 0
        self.compacted = None if compacted is None else CompactedFrames.unpack(compacted)
        self._key = key
        self._has_unsent = unsent is not None  # the table ``unsent`` has a record for this log
        self._has_sent = False  # since the start

    def on_write(self) -> list[Put]:
        """Return the records to commit with a new frame."""
        if self._has_unsent or self._has_sent:
            return []
        self._has_unsent = True
        return [(records.UNSENT, self._key, self.shared.to_bytes(records.SEQ_BYTES))]

    def is_unsent(self, seq: int) -> bool:
        """Whether no frame from ``seq`` on has gone to a peer."""
        return not self._has_sent and seq > self.shared

    def on_send(self, last: int) -> list[KeyRange]:
        """Return the records to remove when the frame that ends at ``last`` goes to a peer."""
        if last <= self.shared:
            return []
        deletes = [self._key_range(records.UNSENT)] if self._has_unsent else []
        self._has_unsent = False
        self._has_sent = True
        return deletes

    def on_compaction(self, old_floor: Head, floor: Head, frames: Iterable[Head]) -> list[Put]:
        """Return the records to commit with the base into which ``frames`` were compacted."""
        before = self.compacted or CompactedFrames(old_floor.seq, old_floor.seq)
        if before.last != old_floor.seq or len(before.prefixes) >= PREFIXES_BYTES_MAX:
            return []
        sent = [frame for frame in frames if self._has_sent or frame.seq <= self.brought]
        prefixes = b"".join(head.hash[:PREFIX_BYTES] for head in (*sent, floor))
        self.compacted = CompactedFrames(before.after, floor.seq, before.prefixes + prefixes)
        return [(records.COMPACTED, self._key, self.compacted.pack())]

    def on_checked(self) -> list[KeyRange]:
        """Return the records to remove when the log is the history of the mesh."""
        stored = {records.UNSENT: self._has_unsent, records.COMPACTED: self.compacted is not None}
        return [self._key_range(table) for table, is_stored in stored.items() if is_stored]

    def _key_range(self, table: str) -> KeyRange:
        return table, self._key, self._key + b"\0"
