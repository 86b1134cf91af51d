"""Writes a node's audit log to its disk in signed batches, and removes the oldest entries."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice

import msgspec

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.audit.chain import BEGINNING, Fields, Head, encode, read_entry, sign_batch
from gossamer.transport.base import StorageFault, Timer

TABLE = "audit"
STATE = b"state"
ENTRY = b"e"
END = b"f"
DEDUP = b"m"  # the keys from here to ``DEDUP_END`` name what is recorded only once
DEDUP_END = b"n"
BATCH_S = 0.2  # entries wait this long for others, to share two signatures and a commit; a crash loses them
SUMMARY_S = 60.0  # between two entries that count what was left out
PENDING_MAX = 10_000  # entries that wait for the disk; further ones are only counted
TEXT_CHARS_MAX = 256
FLUSH_S = 5.0


def key_of(seq: int) -> bytes:
    return ENTRY + seq.to_bytes(8, "big")


def read_state(raw: bytes | None) -> tuple[Head, int] | None:
    """The head of a log, and the bytes of its entries. None if that record is missing or damaged."""
    with suppress(msgspec.MsgspecError, ValueError):
        return msgspec.json.decode(raw or b"", type=tuple[Head, int])
    return None


class AuditLog:
    """The log writer. ``head`` covers only what is on disk, so a crash never looks like a truncated log."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._table = context.disk.table(TABLE)
        self.has_grown = asyncio.Event()  # set when ``head`` advances; ``Sharing`` clears it
        self.pending: list[tuple[int, str, Fields]] = []
        self._dedup_keys: list[bytes] = []  # of the pending entries
        self._omitted = Counter[str]()
        self._batch: Timer | None = None
        self._summary: Timer | None = None
        self._readers = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self.head, self._size = read_state(self._table.get(STATE)) or self._recover()
        self._written = self.head

    def _recover(self) -> tuple[Head, int]:
        """Continue behind the entries that can be read. It begins at 1, since no signature confirms a later start."""
        last = 0
        hash = BEGINNING
        size = 0
        for _, line in self._table.scan(ENTRY, END):
            size += len(line)
            if (entry := read_entry(line)) is not None:
                last = entry.seq
                hash = entry.hash
        if size:
            self.add("audit.recovered", {"last": last})
        return Head.sign(self._context.identity, 1, last, hash), size

    def add(self, event: str, fields: dict[str, object], dedup_key: bytes = b"") -> None:
        """Append an entry soon. Empty fields are omitted, and long texts truncated. ``dedup_key`` is stored with it."""
        if len(self.pending) >= PENDING_MAX:
            self.omit(event)
        else:
            self._queue(event, {key: _plain(value) for key, value in fields.items() if value not in (None, "")})
            if dedup_key:
                self._dedup_keys.append(dedup_key)

    def dedup_keys(self) -> set[bytes]:
        """Return the deduplication keys of all entries that have reached the disk, including removed ones."""
        return {key.removeprefix(DEDUP) for key, _ in self._table.scan(DEDUP, DEDUP_END)}

    def _queue(self, event: str, fields: Fields) -> None:
        self.pending.append((max(0, self._context.now_ms()), event, fields))
        self._write_soon()

    def omit(self, event: str, count: int = 1) -> None:
        """Count an event that gets no entry of its own."""
        self._omitted[event] += count
        if self._summary is None:
            self._summary = self._context.call_later(SUMMARY_S, self._summarize)

    def _summarize(self) -> None:
        if self._summary is not None:
            self._summary.cancel()
            self._summary = None
        if len(self.pending) > PENDING_MAX:
            self._summary = self._context.call_later(SUMMARY_S, self._summarize)
        elif self._omitted:
            self._queue("audit.omitted", dict(self._omitted))
            self._omitted.clear()

    def _write_soon(self) -> None:
        if self.pending and self._batch is None and self._idle.is_set():
            self._batch = self._context.call_later(BATCH_S, self._write)

    def _write(self) -> None:
        if self._batch is not None:
            self._batch.cancel()
            self._batch = None
        if not self.pending:
            return
        identity = self._context.identity
        events = self.pending
        self.pending = []
        entries = sign_batch(identity, self._written, events)
        puts = [(key_of(each.seq), encode(each)) for each in entries]
        self._size += sum(len(line) for _, line in puts)
        puts += [(DEDUP + each, b"") for each in self._dedup_keys]
        self._dedup_keys.clear()
        first = self._trim()
        deletes = [(ENTRY, key_of(first))] if first > self._written.first else []
        head = self._written = Head.sign(identity, first, entries[-1].seq, entries[-1].hash)
        self._idle.clear()
        self._table.write([*puts, (STATE, encode((head, self._size)))], deletes, lambda: self._saved(head))

    def _trim(self) -> int:
        """The first entry to keep. While the log is being read, it may grow to twice its limit."""
        first = self._written.first
        limit = self._context.config.audit.bytes_max * (2 if self._readers else 1)
        if self._size > limit:
            with suppress(StorageFault):  # the next batch tries again
                for key, line in islice(self._table.scan(key_of(first), END), 2 * PENDING_MAX):
                    first = int.from_bytes(key[1:], "big") + 1
                    self._size -= len(line)
                    if self._size <= limit:
                        break
        return first

    def _saved(self, head: Head) -> None:
        self.head = head
        self._idle.set()
        self._write_soon()
        self.has_grown.set()

    async def flush(self) -> bool:
        """Wait up to ``FLUSH_S`` until all that has happened is on disk. Returns whether it is."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_S):
                await self._idle.wait()
                if self._idle.is_set():
                    self._summarize()
                    self._write()
                await self._idle.wait()
                return True
        return False

    def describe_backlog(self) -> str:
        """What waits for the disk, and why."""
        count = self._written.last - self.head.last + len(self.pending) + self._omitted.total()
        why = self._table.fault or f"the write did not finish within {FLUSH_S:g} s"
        return f"the log lacks {count} of its latest events, which wait for the disk: {why}. Repair it before stopping"

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Keep the oldest entries during this block."""
        self._readers += 1
        try:
            yield
        finally:
            self._readers -= 1

    def lines(self, first: int, last: int) -> list[bytes]:
        """These entries as they are stored, without damaged ones. Raises ``StorageFault``."""
        return [line for _, line in self._table.scan(key_of(first), key_of(last + 1))]

    def close(self) -> None:
        """Pass the rest to the journal, which the node commits before it ends."""
        self._write()
        self._summarize()
        self._write()


def _plain(value: object) -> str | int:
    if type(value) is int:
        return value
    return str(value)[:TEXT_CHARS_MAX].encode(errors="backslashreplace").decode()
