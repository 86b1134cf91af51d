"""Reads the journal of a task from its record, on any node."""

from collections.abc import Awaitable, Callable
from typing import Any

from msgspec import Raw

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.reader import RecordReader
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.wire import Watch
from gossamer.mesh.extensions.storage.errors import UnknownRecord
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Ended, JournalEntry, Submitted, decode
from gossamer.mesh.extensions.tasks.journal.head import Head, decode_head
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.store.duplicates import Record, find_all, is_dropped

GetBlob = Callable[[str], Awaitable[bytes]]


class RecordSource:
    """Implements ``Source``. ``get_blob`` loads the large values of an imported task."""

    def __init__(
        self, records: Records, reader: RecordReader, get_blob: GetBlob, context: Context | None = None
    ) -> None:
        self._records = records
        self.reader = reader
        self._get_blob = get_blob
        self._context = context
        self.namespace = records.namespace
        self._last_seq = 0  # the line of the last entry that was read
        self._is_stale = False  # the keepers must be asked before the next page
        self._has_moved = False  # to another record, which is read from its beginning
        self._first: list[JournalEntry | None] = []  # see ``begin``
        self.last_command: Any = None  # the ``Snapshot`` after the last command through this source

    def begin(self, entry: Submitted) -> None:
        """Take the only entry of the record as the first page, without asking the keepers."""
        self.reader.assume_current()
        self._is_stale = False
        self._first = [entry]

    @property
    def is_behind(self) -> bool:
        return bool(self._first) or self._has_moved or self.reader.is_behind

    @property
    def notes(self) -> dict[str, Any]:
        return {name: values.decode(body) for name, body in self.reader.header.notes.items()}

    def again(self) -> Source:
        other = RecordSource(self._records, self._records.reader(self.reader.header), self._get_blob, self._context)
        other.reader.follow(self.reader)
        other._is_stale = not self.reader.header.is_sealed
        return other

    def follow(self, other: Source) -> None:
        if isinstance(other, RecordSource):
            self.reader.follow(other.reader)

    async def poll(self) -> None:
        try:
            await self.reader.poll()
        except UnknownRecord:
            if not await self._move():
                raise

    async def page(self) -> list[JournalEntry | None] | None:
        try:
            entries = None if self._has_moved else await self._page()
            # The end of a duplicate is not the end of the task, which would otherwise seem canceled.
            if entries and isinstance(entries[-1], Ended) and is_dropped(entries[-1]):
                await self._move()
        except UnknownRecord:
            if not await self._move():
                raise
        if self._has_moved:
            self._has_moved = False
            return None
        return entries

    async def _page(self) -> list[JournalEntry | None] | None:
        if self._first:
            first = self._first
            self._first = []
            return first
        if self._is_stale:
            await self.reader.poll()
            self._is_stale = False
        entries = await self.reader.page()
        if entries is None:
            return None
        if entries:
            self._last_seq = entries[-1].seq
        return [decode(entry.body) for entry in entries]

    async def wait(self, *, for_end: bool) -> None:
        if self._context is not None and self._context.rights.guard is not None:
            # No change reaches a revoked node, so it would wait for ever.
            self._context.rights.guard.require_member("wait for a task")
        try:
            await self.reader.wait(Watch.COMMIT if for_end else Watch.CHANGE)
        except UnknownRecord:
            if not await self._move():
                raise

    async def _move(self) -> bool:
        """If this record was a duplicate, continue in the one that counts. Return whether there is one."""
        header = self.reader.header
        if not header.head:
            return False
        records, _ = await find_all(self._records, header.id)
        for record in records:
            if record.header.key != header.key and await self._replaces(record, decode_head(header.head)):
                self.reader = self._records.reader(record.header)
                self._first = []
                self._has_moved = True
                return True
        return False

    async def _replaces(self, record: Record, own: Head) -> bool:
        """Whether ``record`` holds the same task as the one with the head ``own``, which was dropped or removed."""
        if not own.unsettled:
            return record.is_of(own.at_ms)
        has_expired = own.ended_ms is not None and not is_dropped(own)
        if has_expired or not record.header.head or is_dropped(decode_head(record.header.head)):
            return False
        # With other arguments, the caller would take the result of different work for its own.
        reader = self._records.reader(record.header)
        entries = None
        while not entries and reader.is_behind:
            entries = await reader.page()
        first = decode(entries[0].body) if entries else None
        return isinstance(first, Submitted) and first.fingerprint == own.unsettled

    def holds_end(self) -> tuple[bool, bool]:
        header = self.reader.header
        if header.committed >= self._last_seq:
            return True, False
        # An end that is not committed may be replaced. It is shown only once a minority has stopped waiting.
        is_shown = self._records.members.minority_wait_s(header.config) == 0
        return is_shown, True

    def is_restored(self) -> bool:
        return self.reader.is_held

    def missing(self) -> list[str]:
        members = self._records.members
        header = self.reader.header
        # A sealed record cannot change, so it needs no majority.
        if header.is_sealed:
            return []
        return [members.why_not_voting(keeper) for keeper in members.missing(header.config)]

    async def load(self, stored: Raw) -> bytes:
        large = large_of(stored)
        if large is None:
            return bytes(stored)
        if large.blob:
            return await self._get_blob(large.blob)
        return await self.reader.parts(large.first, large.count, large.term)

    async def note(self, name: str, value: Any) -> Any:
        kept = await self._records.note(self.reader.header, name, values.encode(value))
        return values.decode(kept)
