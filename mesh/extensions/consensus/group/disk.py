"""Stores this voter's Raft log on disk, under these keys:

    h           the head: whose log it is, term and vote, and which of the records below belong to it
    o           the id that this node has offered for a new log
    r SERIAL    the entries of one write. They replace those from the index of the first one on
    s PART      the snapshot, in parts

Each write is atomic and replaces the head. So a missing record is damage, and never an unfinished write.
"""

import asyncio
from collections.abc import Callable

from msgspec import Struct, field, msgpack

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.names import TABLE
from gossamer.mesh.extensions.consensus.group.wire import TOKEN_BYTES, Charter
from gossamer.mesh.extensions.consensus.raft.interface import Stored, Write
from gossamer.mesh.extensions.consensus.raft.wire import HardState, LogEntry, Snapshot

PART_BYTES = 1 << 20
DAMAGED = "has a damaged log"
RESTORED = "was restored from a backup"
LOST = "has lost its data"
REJOINS = "was restored from a backup, and waits for the other voters"
DISK_FAILS = "cannot write to its disk"


class Head(Struct, array_like=True):
    """The metadata of a log. ``serial`` counts the writes, and the records begin at ``first``. ``seen`` is as in
    ``wire.Consensus``, by voter. A log with a ``problem`` never votes again, and only serves a recovery."""

    voter: bytes
    charter: Charter
    state: HardState = field(default_factory=HardState)
    serial: int = 0
    first: int = 1
    parts: int = 0
    seen: dict[bytes, tuple[int, int]] = {}
    problem: str = ""
    restore: bytes = b""  # the id of the last restore before the log began


def _key(kind: bytes, number: int) -> bytes:
    return kind + number.to_bytes(8, "big")


class Disk:
    """A voter's storage: at most one Raft log, and the id that it has offered for a new one."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.table = context.disk.table(TABLE)
        self._restore = b"" if context.disk.restore is None else context.disk.restore.id
        self.offered = self.table.get(b"o")
        self._offer_saved = asyncio.Event()
        if self.offered is not None:
            self._offer_saved.set()

    def load(self) -> tuple[Head, Stored] | None:
        """The stored log, up to its first damaged record. None if there is none, or its beginning is damaged."""
        if (raw := self.table.get(b"h")) is None:
            return None
        head = msgpack.decode(raw, type=Head)
        parts = [value for _, value in self.table.scan(b"s", b"t")]
        if len(parts) != head.parts:
            return None
        stored = Stored(head.state, msgpack.decode(b"".join(parts), type=Snapshot))
        serial = head.first
        for key, value in self.table.scan(b"r", b"s"):
            if key != _key(b"r", serial):
                break
            stored.apply(Write(head.state, None, msgpack.decode(value, type=list[LogEntry])))
            serial += 1
        if serial != head.serial + 1:
            head.problem = DAMAGED
            stored.state = HardState(head.state.term)
        if self._restore and head.restore != self._restore:
            head.problem = REJOINS
        return head, stored

    async def offer(self) -> bytes:
        """An id that no log has had, once it is on disk. It stays the same until a log takes it."""
        if (offered := self.offered) is None:
            offered = self.offered = self.new_id()
            self._offer_saved = asyncio.Event()
            self.table.write([(b"o", offered)], (), self._offer_saved.set)
        await self._offer_saved.wait()
        return offered

    def new_id(self) -> bytes:
        return bytes(self._context.id) + self._context.rng("voters").randbytes(TOKEN_BYTES)

    def create(self, head: Head, snapshot: Snapshot, saved: Callable[[], None]) -> None:
        """Replace everything with a new log. The offer ends in the same commit, so no id begins empty twice."""
        self.offered = None
        head.restore = self._restore
        self._write(head, Write(HardState(), snapshot, ()), [(b"o", b"p")], saved)

    def write(self, head: Head, write: Write, saved: Callable[[], None]) -> None:
        """Store ``write`` and ``head``. If the disk fails, it waits for the disk."""
        self._write(head, write, [], saved)

    def _write(self, head: Head, write: Write, deletes: list[tuple[bytes, bytes]], saved: Callable[[], None]) -> None:
        head.state = write.state
        head.serial += 1
        puts = [(_key(b"r", head.serial), msgpack.encode(write.entries))]
        if write.snapshot is not None:
            raw = msgpack.encode(write.snapshot)
            starts = range(0, len(raw), PART_BYTES)
            puts += [(_key(b"s", number), raw[at : at + PART_BYTES]) for number, at in enumerate(starts)]
            head.first = head.serial
            head.parts = len(starts)
            deletes.append((b"r", b"t"))
        self.table.write([*puts, (b"h", msgpack.encode(head))], deletes, saved)

    def write_head(self, head: Head) -> None:
        """Store a ``problem``."""
        self.table.write([(b"h", msgpack.encode(head))], (), lambda: None)

    def erase(self) -> None:
        """Remove the log. Its id is never used again."""
        self.table.write((), [(b"h", b"i"), (b"r", b"t")], lambda: None)
