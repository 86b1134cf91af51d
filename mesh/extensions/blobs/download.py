"""Reads a blob from its keepers. Several parts are in flight at a time, so that the link is never idle."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.blobs.batcher import Outcome
from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES, unpack
from gossamer.mesh.extensions.blobs.log import FIRST, chained
from gossamer.mesh.extensions.blobs.lookup import PAUSES_S, Lookup, locate
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.wire import Header, Line, Read
from gossamer.mesh.extensions.storage.errors import BlobDamaged, KeepersUnreachable
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import start_later

AHEAD = 8  # parts to read ahead, each of at most 160 KiB


class Download:
    """One read of the blob with ``header``. Its record has an empty entry, followed by its parts."""

    def __init__(self, shard: Shard, header: Header) -> None:
        self._shard = shard
        self._id = header.id
        self._size = header.seq
        self._copies = header.copies
        self._is_small = header.size <= SMALL_BYTES
        self._part_bytes = header.size // max(1, header.seq - 1)  # on average
        self._ahead = AHEAD
        self._members: list[NodeId] = []
        self._pending: deque[asyncio.Future[Outcome]] = deque()  # from the first member, beginning with the next part

    async def _candidates(self) -> list[NodeId]:
        """The members to ask, beginning with this node if it has a complete copy."""
        own: list[NodeId] = []
        if self._id in self._shard.store.sizes:
            found = await Lookup.ask(self._shard, self._id, [self._shard.context.id])
            own = [*found.complete]
        placement = self._shard.placement
        return [*dict.fromkeys(own + placement.holders(self._id, self._copies) + placement.online)]

    async def parts(self) -> AsyncGenerator[bytes]:
        """Yield the data in order. If a member lacks a part or it is damaged there, continue with another member."""
        self._members = await self._candidates()
        line = FIRST
        try:
            for after in range(1, self._size):
                line, data = await self._part(after, line)
                yield data
        finally:
            self._forget()

    async def _part(self, after: int, previous: Line) -> tuple[Line, bytes]:
        """Return the entry that follows ``after``, and its data."""
        for pause in (*PAUSES_S, 0.0):
            damaged: list[NodeId] = []
            silent: list[NodeId] = []
            for _ in range(len(self._members)):
                member = self._members[0]
                for each in range(after + len(self._pending), min(after + self._ahead, self._size)):
                    self._pending.append(self._ask(member, each))
                answer = await self._pending[0]
                if isinstance(answer, MeshError):
                    silent.append(member)
                    self._ahead = 1  # the link may be too slow for more
                elif answer.lines and (data := _checked(answer.lines[0], previous)) is not None:
                    self._pending.popleft()
                    self._ahead = min(self._ahead + 1, AHEAD)
                    return answer.lines[0], data
                elif answer.lines or answer.is_damaged:
                    damaged.append(member)
                self._forget()
                self._members.append(self._members.pop(0))
            if damaged and not silent:
                break
            if not silent:
                await locate(self._shard, self._id)  # it raises if the blob was removed meanwhile
            await asyncio.sleep(pause)
            self._members = await self._candidates()
        if damaged:
            raise BlobDamaged(self._id, damaged)
        raise KeepersUnreachable(self._id, silent or self._members)

    def _ask(self, member: NodeId, after: int) -> asyncio.Future[Outcome]:
        request = Read(self._id, after, is_single=True)
        if self._is_small:  # it hardly loads the link, so it need not wait behind large blobs
            return start_later(self._shard.batcher.ask_unqueued(member, request), "part of a blob")
        return self._shard.reading.ask(member, request, self._part_bytes)

    def _forget(self) -> None:
        while self._pending:
            self._pending.popleft().cancel()


def _checked(line: Line, previous: Line) -> bytes | None:
    """Return the data of a part, or None if it is damaged.

    Copies from different uploads have different chains. At the boundary between two of them, only the checksum on the
    keeper's disk and the hash of the whole blob protect the data.
    """
    is_same_upload = previous is FIRST or previous.epoch == line.epoch
    if not is_same_upload or chained(previous.chain, line.epoch, [line.body])[0].chain == line.chain:
        with suppress(ValueError):
            return unpack(line.body)
    return None
