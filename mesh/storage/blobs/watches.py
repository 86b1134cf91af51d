"""Notifies readers when a record changes.

A reader on a keeper reads the local copy. Other readers receive a notification from the first keeper, and then ask for
the new entries. So no entry is duplicated or skipped, even if the keeper fails. A reader also asks when a member joins
or leaves, and periodically. If a small record is closed, the notification includes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from copy import copy as copied
from typing import Any

from mesh.base.errors import Closed
from mesh.storage.blobs.copies import Copies, Copy
from mesh.storage.blobs.log import version
from mesh.storage.blobs.questions import QuestionBatcher
from mesh.storage.blobs.record_store import RecordStore
from mesh.storage.blobs.wire import Answer, Changed, Header, Read, decode_row
from mesh.storage.errors import KeepersUnreachable, UnknownRecord
from mesh.transport.identity import NodeId

WATCHED_MAX = 100_000  # records; watchers of further ones rely on polling


class Watches:
    """Tracks this node's readers, and the other nodes that watch its records."""

    def __init__(self, me: NodeId, store: RecordStore, copies: Copies, questions: QuestionBatcher) -> None:
        self._me, self._store, self._copies, self._questions = me, store, copies, questions
        self._readers: dict[str, list[asyncio.Future[bytes]]] = {}  # waiting for the next change of a record
        self._watchers: dict[str, set[NodeId]] = {}
        self._is_over = False

    # -- as a keeper -------------------------------------------------------------------------------------------------

    def watch(self, id: str, asker: NodeId) -> None:
        """Notify ``asker`` of the next change."""
        self._watchers.setdefault(id, set()).add(asker)
        if len(self._watchers) > WATCHED_MAX:
            del self._watchers[next(iter(self._watchers))]

    def notify(self, changed: dict[str, Header], written: Mapping[str, Any]) -> None:
        """Notify the local readers and the remote watchers of these records."""
        for id in [each for each in changed if each in self._watchers or each in self._readers]:
            row = written.get(f"c/{id}") or b""
            self.wake(id, row)
            for member in sorted(self._watchers.pop(id, ())):
                self._questions.ask(member, Changed(id, row))

    # -- as a reader -------------------------------------------------------------------------------------------------

    def wake(self, id: str | None = None, row: bytes = b"") -> None:
        """Wake the readers of a record, or all readers. ``row`` is the encoded record, if it was closed."""
        for each in [*self._readers] if id is None else [id]:
            for reader in self._readers.pop(each, ()):
                if not reader.done():
                    reader.set_result(row)

    def close(self) -> None:
        """Wake all readers, which then raise ``Closed``."""
        self._is_over = True
        self.wake()

    def _changed(self, id: str) -> asyncio.Future[bytes]:
        """Return a future for the next change. Read the record after this call to miss none. Raises ``Closed``."""
        if self._is_over:
            raise Closed(f"waiting for the record {id!r}", "the node stopped")
        reader: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._readers.setdefault(id, []).append(reader)
        return reader

    def _leave(self, id: str, changed: asyncio.Future[bytes]) -> None:
        """Remove a reader that no longer waits."""
        waiting = self._readers.get(id, [])
        if changed in waiting:
            waiting.remove(changed)
            if not waiting:
                del self._readers[id]

    async def more(self, id: str, after: int) -> Copy:
        """Wait until the record has entries after ``after`` or is closed, and return it with those entries."""
        changed = self._changed(id)
        try:
            copy: Copy | None = await self._ask(id, after)
            while copy is None or not (copy.header.seq > after or copy.header.closed_ms):
                copy = _from_notification(await changed, after)
                if copy is None:
                    changed = self._changed(id)
                    copy = await self._poll(id, after)
            return copy
        finally:
            self._leave(id, changed)

    async def follow(self, id: str, after: int) -> AsyncGenerator[Copy, None]:
        """Yield the record with its entries after ``after``, then the new entries after each change."""
        first, seen, shown = after, list[bytes](), None
        changed = self._changed(id)
        try:
            copy: Copy | None = await (self._ask(id, after) if after else self._best(id, 0))
            base = copy.chain if copy else b""
            while True:
                if copy is not None and copy.chain != (seen[-1] if seen else base):
                    copy = await self._read_diverged(id, first, seen)  # the other side of a partition has won
                    if copy is not None:
                        first = min(first, copy.after)
                        del seen[copy.after - first :]
                        base = base if seen else copy.chain
                if copy is not None and version(copy.header) != shown:
                    shown = version(copy.header)
                    seen += [each.chain for each in copy.lines]
                    yield copy
                    if copy.header.closed_ms:
                        return
                row = await changed
                changed = self._changed(id)
                after = first + len(seen)
                copy = _from_notification(row, after) or await self._poll(id, after)
        finally:
            self._leave(id, changed)

    async def _poll(self, id: str, after: int) -> Copy | None:
        """Return the entries after ``after``, or None if no member can supply them now."""
        with suppress(KeepersUnreachable, UnknownRecord):  # an open record never expires, so it will be back
            return await self._ask(id, after)
        return None

    async def _ask(self, id: str, after: int) -> Copy:
        """Read after ``after``, locally or at the first keeper. If that copy is too short, read the best one."""
        keepers = self._copies.keepers(id)
        is_here = self._me in keepers
        mine = self._store.opened(id) if is_here else None
        if mine is not None and mine.seq == after:
            return Copy(copied(mine), after, mine.chain)
        answer = None
        if keepers:
            answer = await self._questions.ask(self._me if is_here else keepers[0], Read(id, after, watch=not is_here))
        if isinstance(answer, Answer) and answer.header is not None and not answer.more and answer.header.seq >= after:
            return Copy(answer.header, after, answer.chain, answer.lines)
        return await self._best(id, after)

    async def _best(self, id: str, after: int) -> Copy:
        return await self._copies.read(id, after, watch=self._me not in self._copies.keepers(id))

    async def _read_diverged(self, id: str, first: int, seen: list[bytes]) -> Copy | None:
        """Read from the first entry that differs from what the reader has seen. Returns None as ``_poll`` does."""
        try:
            copy = await self._copies.read(id, first)
            if copy.header.seq < first:
                return await self._copies.read(id, 0)
        except (KeepersUnreachable, UnknownRecord):
            return None
        same = 0
        while same < min(len(seen), len(copy.lines)) and seen[same] == copy.lines[same].chain:
            same += 1
        return Copy(copy.header, first + same, seen[same - 1] if same else copy.chain, copy.lines[same:])


def _from_notification(row: bytes, after: int) -> Copy | None:
    """Return the record after ``after``, if the notification included all of it."""
    if not row:
        return None
    found = decode_row(row)
    if len(found.lines) < max(after, 1):
        return None
    return Copy(found.header, after, found.lines[after - 1].chain if after else b"", found.lines[after:])
