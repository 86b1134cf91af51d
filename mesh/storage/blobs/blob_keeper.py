"""A keeper's additional rules for blobs: capacity, tombstones, and copies with damaged parts."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from copy import copy

from msgspec.structs import replace

from mesh.base.errors import StorageFault
from mesh.storage.blobs.keeper import Keeper
from mesh.storage.blobs.log import (
    FIRST,
    SLACK_MS,
    TOMBSTONE_MS,
    chained,
    is_complete,
    is_deleted,
    is_tombstone,
    lacks,
    last_delete,
    local_until,
    tombstone,
    with_delete,
)
from mesh.storage.blobs.record_store import NEARLY
from mesh.storage.blobs.wire import (
    DONE,
    FENCED,
    FULL,
    MISSING,
    Answer,
    Append,
    Claim,
    Create,
    Extend,
    Header,
    Line,
    Note,
    Offer,
    Question,
    Read,
    Version,
)
from mesh.transport.identity import NodeId

ABANDONED_S = 600.0  # an incomplete upload is kept this long
TOMBSTONES_MAX = 20_000  # on one keeper, about 12 MB of memory; beyond it, the oldest are removed


class BlobKeeper(Keeper):
    """Answers questions about the blobs of one node. A damaged copy continues to serve its intact parts."""

    _pruned_ms = 0  # tombstones that expire before this time were removed because there were too many

    async def ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        """Return the answers. If writing to disk fails, each write is answered with ``FULL``."""
        try:
            return await super().ask(questions, asker)
        except StorageFault:
            if self._store.buffer.has_ended:
                raise
        async with self._turn:
            is_read = [isinstance(each, Read | Offer) for each in questions]
            return [
                await self._answer(each, asker) if is_read[at] else Answer(FULL) for at, each in enumerate(questions)
            ]

    async def _header(self, id: str) -> Header | None:
        return await self._store.header(id)

    async def _about(
        self, question: Create | Claim | Append | Note | Read, header: Header | None, asker: NodeId
    ) -> Answer:
        id = question.id
        match question:
            case Read(is_single=True):
                return await self._read_part(id, header, question.after + 1)
            case Read():
                answer = await super()._about(question, header, asker)
                return replace(answer, is_damaged=id in self._store.damaged, now_ms=self._clock())
            case Create():
                return await self._reserve(question, header, asker)
            case Append() if header is not None and is_complete(header):
                return await self._append_again(header, question)
            case Append():
                question = replace(question, head=with_delete(question.head, question, header))
        answer = await super()._about(question, header, asker)
        if isinstance(question, Append) and answer.code == DONE:
            self._use(id)
            if question.closed_ms:
                self._incoming.end(id)
            else:
                self._incoming.advance(id, asker, sum(map(len, question.bodies)))
        return answer

    def _use(self, id: str) -> None:
        self._store.use(id, asyncio.get_running_loop().time())

    # -- parts -------------------------------------------------------------------------------------------------------

    async def _read_part(self, id: str, header: Header | None, seq: int) -> Answer:
        """Read one entry, even if the header or other entries are damaged."""
        line = await self._store.find_line(id, seq) if seq > 0 else None
        if line is not None:
            self._use(id)
            return Answer(DONE, lines=[line])
        if header is not None and 0 < seq <= header.seq:
            self._store.report_damage(id)
        return Answer(MISSING, is_damaged=id in self._store.damaged)

    async def _append_again(self, header: Header, new: Append) -> Answer:
        """Handle a second put of a complete copy: store the parts that are damaged here."""
        lines = chained(new.chain, new.epoch, new.bodies)
        await self._fill(header, new.after, lines)
        if new.closed_ms:
            self._join(header, new)
            header.epoch = max(header.epoch, new.epoch)
            self._keep(header, new, new.closed_ms)
            self._store.put(header, header.seq)
            self._store.damaged.discard(header.id)
        return Answer(DONE, lines[-1].chain if lines else new.chain)

    async def _fill(self, header: Header, after: int, lines: Sequence[Line]) -> None:
        if after == 1:
            after, lines = 0, [FIRST, *lines]
        for seq, line in enumerate(lines, after + 1):
            if seq <= header.seq and await self._store.find_line(header.id, seq) is None:
                self._store.replace_line(header.id, seq, line)

    # -- capacity ------------------------------------------------------------------------------------------------------

    def _fits(self, id: str, size: int, share: float = 1.0) -> bool:
        """Whether the whole blob fits, counting the space that is reserved for incoming copies."""
        return self._store.has_space(size - self._store.sizes.get(id, 0) + self._incoming.reserved(id), share)

    async def _reserve(self, new: Create, header: Header | None, asker: NodeId) -> Answer:
        """Begin an upload, if all of it fits."""
        if not is_complete(header):
            if not self._fits(new.id, new.size):
                return Answer(FULL)
            self._incoming.expect(new.id, asker, new.size)
        if header is None:
            return await self._create(new, None)
        copies = new.copies if is_tombstone(header) else max(header.copies, new.copies)
        if copies != header.copies:
            header.copies = copies
            self._store.put(header, header.seq)
        return Answer(DONE, header.chain, copy(header), is_damaged=new.id in self._store.damaged)

    def _refuses(self, mine: Header | None, theirs: Version, offer: Offer) -> bool:
        if mine is None and theirs.id in self._store.damaged:
            return True  # a tombstone too: without the header it is not known which of the two is newer
        if is_tombstone(theirs) or (mine is not None and is_tombstone(mine) and mine.epoch > theirs.epoch):
            return False
        if theirs.id in self._store.damaged:
            return True
        return not is_complete(mine) and not self._fits(theirs.id, theirs.size, 1.0 if offer.is_hand_over else NEARLY)

    # -- tombstones --------------------------------------------------------------------------------------------------

    def _lacks(self, mine: Header | None, theirs: Version) -> bool:
        if mine is None and is_tombstone(theirs):
            return theirs.until_ms > self._pruned_ms
        return lacks(mine, theirs)

    def _join(self, mine: Header, theirs: Header | Append) -> None:
        if mine.closed_ms and theirs.closed_ms and is_deleted(mine, theirs):
            mine.until_ms = 0  # the data is the same, but only the puts after the delete say how long it stays
            if isinstance(theirs, Header):
                mine.copies = theirs.copies
        mine.head = with_delete(mine.head, mine, theirs)

    async def _extend(self, more: Extend, mine: Header | None, asker: NodeId) -> Answer:
        theirs = more.header
        if is_tombstone(theirs):
            return await self._store_tombstone(more, mine)
        if mine is not None and is_tombstone(mine):
            # A member of version 1 may have accepted a put without raising the epoch, so its copy always wins.
            if not theirs.closed_ms or (more.now_ms and mine.epoch > theirs.epoch):
                return Answer(FENCED, mine.chain, copy(mine))
            if more.now_ms and not more.lines:  # the blob was put again, on other members
                self._store.remove(mine)
                return Answer(MISSING)
            if more.after <= mine.seq:
                mine.copies = theirs.copies
        elif mine is not None and more.now_ms and is_deleted(theirs, mine):
            return Answer(FENCED, mine.chain, copy(mine))
        more = replace(more, header=replace(theirs, head=with_delete(theirs.head, theirs, mine)))
        if mine is not None and is_complete(mine):
            await self._fill(mine, more.after, more.lines)
        elif not self._store.has_space(theirs.size - self._store.sizes.get(theirs.id, 0)):
            return Answer(FULL)
        answer = await super()._extend(more, mine, asker)
        if more.lines:
            self._use(theirs.id)
        return answer

    async def _store_tombstone(self, more: Extend, mine: Header | None) -> Answer:
        """Replace the copy by the tombstone, unless it is of a later put: that only notes the delete."""
        theirs, now = more.header, self._clock()
        if mine is None or theirs.epoch > mine.epoch:
            await self._store.purge(theirs.id)
            self._incoming.end(theirs.id)
            until = min(local_until(theirs, more.now_ms, now), now + TOMBSTONE_MS)
            mine = tombstone(theirs, until)
            self._store.put(mine, 0, 0, [FIRST])
        elif last_delete(theirs) > last_delete(mine):
            self._join(mine, theirs)
            self._store.put(mine, mine.seq)
        return Answer(DONE, mine.chain, copy(mine))

    # -- upkeep ------------------------------------------------------------------------------------------------------

    async def prune(self) -> None:
        """Remove abandoned uploads, and tombstones that are too old or too many."""
        store, now = self._store, asyncio.get_running_loop().time()
        async with self._turn:
            tombstones = sorted(filter(is_tombstone, store.open()), key=lambda each: each.until_ms)
            for at, each in enumerate(tombstones):
                if len(tombstones) - at > TOMBSTONES_MAX:
                    self._pruned_ms = each.until_ms + SLACK_MS
                elif each.until_ms > self._clock():
                    break
                store.remove(each)
            for each in store.open():
                is_upload = not is_tombstone(each) and each.id not in store.damaged
                if is_upload and store.used.setdefault(each.id, now) < now - ABANDONED_S:
                    store.expire(each, self._clock())

    async def discard(self, id: str) -> None:
        """Remove the remains of a damaged copy that is not worth a repair."""
        async with self._turn:
            header = await self._store.header(id)
            if is_tombstone(header):
                self._store.damaged.discard(id)
            elif not is_complete(header):
                await self._store.purge(id)
