"""The server side of the blob store: handles reads, uploads, capacity checks, tombstones and damaged copies."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from copy import copy

from msgspec.structs import replace

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.blobs.incoming import Incoming
from gossamer.mesh.extensions.blobs.log import (
    FIRST,
    chained,
    digest,
    has_more_puts,
    is_complete,
    is_deleted,
    is_tombstone,
    joined,
    lacks,
    local_until,
    puts_of,
    rank,
    tombstone,
    version,
)
from gossamer.mesh.extensions.blobs.puts import Puts
from gossamer.mesh.extensions.blobs.record_store import HIGH_WATER, RecordStore, encoded_size
from gossamer.mesh.extensions.blobs.token_rows import LIVE
from gossamer.mesh.extensions.blobs.wire import (
    BEHIND,
    CLOSED,
    DIFFERS,
    DONE,
    FENCED,
    FULL,
    MISSING,
    UNOWNED,
    Answer,
    Append,
    Create,
    Extend,
    Header,
    KeeperRequest,
    Line,
    Offer,
    Read,
    Version,
    encode,
)
from gossamer.transport.identity import NodeId

PAGE_BYTES_MAX = 250 << 10  # size of headers and entries in one message, which has at most 256 KiB
ABANDONED_S = 600.0  # an incomplete upload is kept this long
REORDER_S = 0.25  # a part waits this long for those that it has overtaken; then its sender has to repeat it


class Keeper:
    """Answers requests about the blobs of one node. A damaged copy continues to serve its intact parts."""

    def __init__(self, store: RecordStore, clock: Callable[[], int]) -> None:
        self._store = store
        self._clock = clock
        self._upload_advanced = asyncio.Condition()  # notified when an upload has advanced
        self._bytes_left = 0
        self._incoming = Incoming()
        self.hand_overs = 0  # offers of stopping members, which rely on the copies here from then on

    async def ask(self, requests: list[KeeperRequest], asker: NodeId) -> list[Answer]:
        """Return the answers once their changes are on disk. If that fails, each write is answered with ``FULL``."""
        try:
            async with self._upload_advanced:
                if len(requests) == 1 and isinstance(requests[0], Append):
                    await self._wait_for_earlier_parts(requests[0])
                self._bytes_left = PAGE_BYTES_MAX
                answers = [await self._answer(request, asker) for request in requests]
            await self._store.buffer.written()
            return answers
        except StorageFault:
            if self._store.buffer.has_ended:
                raise
        async with self._upload_advanced:
            return [
                await self._answer(request, asker) if isinstance(request, Read | Offer) else Answer(FULL)
                for request in requests
            ]

    async def drop(self, known: Header, hand_overs: int | None = None) -> bool:
        """Remove a record, unless it or the count of ``hand_overs`` changed. Returns whether it is absent now."""
        async with self._upload_advanced:
            header = await self._store.header(known.id)
            if header is not None and (lacks(known, version(header)) or hand_overs not in (None, self.hand_overs)):
                return False
            if header is not None and header.closed_ms and header.until_ms <= self._clock():
                self._store.expire(header)
            elif header is not None:
                self._store.remove(header)
                if header.rest is not None:
                    self._store.tokens.clear(header.id)
            return True

    async def _answer(self, request: KeeperRequest, asker: NodeId) -> Answer:
        if isinstance(request, Offer):
            return await self._choose(request, asker)
        id = request.header.id if isinstance(request, Extend) else request.id
        with suppress(StorageFault):  # an entry is damaged, which the store has reported
            header = await self._store.header(id)
            if header is not None and header.rest is not None:
                header = await self._view_for(request, header)
            match request:
                case Read(is_single=True):
                    return await self._read_part(id, header, request.after + 1)
                case Read():
                    answer = Answer(MISSING) if header is None else await self._read(header, request.after)
                    return replace(answer, is_damaged=id in self._store.damaged, now_ms=self._clock())
                case Create():
                    return await self._reserve(request, header, asker)
                case Extend():
                    return await self._extend(request, header, asker)
                case Append() if header is not None:
                    return await self._receive(header, request, asker)
        return Answer(MISSING)

    def _use(self, id: str) -> None:
        self._store.use(id, asyncio.get_running_loop().time())

    # -- blobs with many references ------------------------------------------------------------------------------------

    async def view(self, id: str, tokens: Collection[str]) -> Header | None:
        """Return a copy of the header that lists what is known of ``tokens``. Raises ``StorageFault``."""
        async with self._upload_advanced:
            return copy(await self._view(id, tokens))

    async def recount(self, id: str) -> None:
        """Correct the summary of a blob's tokens."""
        async with self._upload_advanced:
            await self._recount(id)
        self._store.buffer.flush()

    async def _recount(self, id: str) -> None:
        before = await self._store.header(id)
        rest = await self._store.tokens.recount(id)
        header = await self._store.header(id)  # it may have expired meanwhile
        if header is None or before is None or header.rest != before.rest:
            return
        if header.rest not in (None, rest):
            self._store.put(replace(header, rest=rest), header.seq)

    async def _view(self, id: str, tokens: Collection[str]) -> Header | None:
        for _ in range(2):
            if (header := await self._store.header(id)) is None:
                return None
            if (view := await self._store.tokens.view(header, tokens)) is not None:
                return view
            await self._recount(id)
        raise StorageFault(f"the references of {id} cannot be read on this disk")

    async def _view_for(self, request: Create | Append | Read | Extend, header: Header) -> Header | None:
        """Return ``header`` with the tokens that ``request`` names."""
        id = header.id
        if isinstance(request, Create):
            return header
        if isinstance(request, Read):
            after = request.tokens_after
            page = [] if after is None else self._store.tokens.next_tokens(LIVE, id, after)
            return await self._view(id, [*request.tokens, *page])
        theirs = puts_of(request.header if isinstance(request, Extend) else request)
        if Puts.join([puts_of(header), theirs]).ended != puts_of(header).ended:
            await self._release_ended(id, theirs)
        return await self._view(id, [*theirs.tokens, *theirs.released])

    async def _release_ended(self, id: str, deletes: Puts) -> None:
        """Release the puts that a delete of the whole blob ends by their witness, since no request will name them."""
        for tokens in self._store.tokens.pages(LIVE, id):
            if (view := await self._view(id, tokens)) is None:
                return
            puts = puts_of(view)
            if ended := [token for token in puts.tokens if not deletes.spares(token, puts.live[token])]:
                released = Puts(released=dict.fromkeys(ended, deletes.last_delete))
                view.head = Puts.join([puts, released]).write(view.head)
                self._store.put(view, view.seq)

    # -- parts -------------------------------------------------------------------------------------------------------

    async def _read(self, header: Header, after: int) -> Answer:
        """Return the header, as many entries as fit, and the chain before them."""
        if not 0 <= after <= header.seq:
            return Answer(DONE, header.chain, copy(header))
        self._bytes_left -= len(encode(header))
        lines = await self._store.lines(header, after, self._bytes_left, header.seq)
        self._bytes_left -= sum(map(encoded_size, lines))
        return Answer(DONE, await self._chain(header, after), copy(header), lines, after + len(lines) < header.seq)

    async def _chain(self, header: Header, seq: int) -> bytes:
        if seq == header.seq:
            return header.chain
        return (await self._store.line(header.id, seq)).chain if seq else b""

    async def _read_part(self, id: str, header: Header | None, seq: int) -> Answer:
        """Read one entry, even if the header or other entries are damaged."""
        line = await self._store.find_line(id, seq) if seq > 0 else None
        if line is not None:
            self._use(id)
            return Answer(DONE, lines=[line])
        if header is not None and 0 < seq <= header.seq:
            self._store.report_damage(id)
        return Answer(MISSING, is_damaged=id in self._store.damaged)

    async def _wait_for_earlier_parts(self, new: Append) -> None:
        """Wait for overtaken parts. Each part is a separate request, and handlers may start out of order."""
        deadline = asyncio.get_running_loop().time() + REORDER_S
        with suppress(TimeoutError, StorageFault):  # the answer reports either
            while (header := await self._store.header(new.id)) is not None and _is_early(new, header):
                async with asyncio.timeout_at(deadline):
                    await self._upload_advanced.wait()

    async def _receive(self, header: Header, new: Append, asker: NodeId) -> Answer:
        """Take the next parts of an upload."""
        if is_complete(header):
            return await self._append_again(header, new)
        answer = await self._append(header, replace(new, head=joined(new, header).write(new.head)))
        if answer.code == DONE:
            self._upload_advanced.notify_all()
            self._use(new.id)
            if new.closed_ms:
                self._incoming.end(new.id)
            else:
                self._incoming.advance(new.id, asker, sum(map(len, new.bodies)))
        return answer

    async def _append(self, header: Header, new: Append) -> Answer:
        # Safety: a write is accepted only from the newest owner that this keeper knows, and only if it continues
        # this log.
        if new.epoch < header.epoch:
            return Answer(FENCED, header.chain, copy(header))
        if header.seq < new.after:
            return Answer(BEHIND, header.chain, copy(header))
        had = header.seq
        known = 0
        chain = await self._chain(header, new.after)
        if new.chain not in (b"", chain):
            # The logs diverged in a partition. Either this copy has lost, or the writer's has and it does not know yet.
            return Answer(BEHIND, header.chain, copy(header))
        lines = chained(chain, new.epoch, new.bodies)
        if new.after < had:
            known = min(had - new.after, len(lines))
            if await self._chain(header, new.after + known) != lines[known - 1].chain:
                if header.last >= new.epoch:
                    return Answer(DIFFERS, header.chain, copy(header))
                known = 0  # the entries here are from an earlier owner, and the new owner never saw them: replace them
            elif known == len(lines) and (header.closed_ms or not new.closed_ms):
                return Answer(DONE, lines[-1].chain)  # a retry of entries that are already stored
            elif known < had - new.after:
                return Answer(DIFFERS, header.chain, copy(header))
        if header.closed_ms:
            return Answer(CLOSED, header.chain, copy(header))
        size = sum(len(each.body) for each in lines[known:])
        if not self._store.has_space(size):
            return Answer(FULL)
        header.size = size + (header.size if new.after else 0)
        header.epoch = header.last = new.epoch
        header.seq = new.after + len(lines)
        header.chain = lines[-1].chain
        header.head = new.head
        header.closed_ms = 0
        header.until_ms = 0
        if new.closed_ms:
            self._keep(header, new, new.closed_ms)
        self._store.put(header, had, new.after + known, lines[known:])
        return Answer(DONE, header.chain)

    def _keep(self, header: Header, theirs: Header | Append, sender_ms: int) -> None:
        """Close ``header``, and keep it for at least the time that ``theirs`` has left."""
        now = max(1, self._clock())
        until = local_until(theirs, sender_ms, now)
        if not header.closed_ms or until > header.until_ms:
            header.closed_ms = now
            header.until_ms = until
        self._limit_expiry(header)

    def _limit_expiry(self, header: Header) -> None:
        """Keep a complete copy for no longer than its remaining puts may need it, since a deleted one set the time."""
        puts = puts_of(header)
        now = max(1, self._clock())
        keeps_ms = [put.keep_ms for put in puts.live.values()]
        if header.rest is not None:
            keeps_ms += [longest_ms for _, longest_ms in header.rest.live.values()]
        if keeps_ms and digest(header):
            until = now + max(keeps_ms)
            if until < header.until_ms:
                header.closed_ms = now
                header.until_ms = until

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
            after = 0
            lines = [FIRST, *lines]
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
            return self._create(new)
        copies = new.copies if is_tombstone(header) else max(header.copies, new.copies)
        if copies != header.copies:
            header.copies = copies
            self._store.put(header, header.seq)
        return Answer(DONE, header.chain, copy(header), is_damaged=new.id in self._store.damaged)

    def _create(self, new: Create) -> Answer:
        lines = chained(b"", UNOWNED, [new.body])
        if not self._store.has_space(len(new.body)):
            return Answer(FULL)
        header = Header(new.kind, new.id, new.copies, seq=1, chain=lines[0].chain, head=new.head, size=len(new.body))
        self._store.put(header, 0, 0, lines)
        return Answer(DONE, header.chain)

    # -- other keepers -----------------------------------------------------------------------------------------------

    async def _choose(self, offer: Offer, asker: NodeId) -> Answer:
        """Choose which of the offered copies this keeper wants."""
        now = self._clock()
        answer = Answer(DONE)
        self.hand_overs += offer.is_hand_over
        for index, each in enumerate(offer.versions):
            theirs = replace(each, until_ms=local_until(each, offer.now_ms, now))
            if theirs.closed_ms and self._store.is_over(theirs.until_ms, now):
                continue
            mine = await self._store.header(theirs.id)
            if self._refuses(mine, theirs, offer):
                answer.expected.append(index)
                answer.refused.append(index)
            elif not lacks(mine, theirs):
                continue
            elif is_complete(mine):
                answer.wanted.append(index)  # only its header changes
            elif self._incoming.sender(theirs.id) not in (None, asker):
                answer.expected.append(index)
            else:
                self._incoming.expect(theirs.id, asker, theirs.size)
                answer.wanted.append(index)
        return answer

    def _refuses(self, mine: Header | None, theirs: Version, offer: Offer) -> bool:
        """Whether this keeper can neither take the copy nor vouch for its own."""
        if mine is None and theirs.id in self._store.damaged:
            return True  # a tombstone too: without the header it is not known which of the two is newer
        if is_tombstone(theirs):
            return False
        if mine is not None and is_tombstone(mine) and (mine.epoch > theirs.epoch or digest(mine)):
            return False  # the sender may have to learn of a delete
        if theirs.id in self._store.damaged:
            return True
        return not is_complete(mine) and not self._fits(
            theirs.id, theirs.size, 1.0 if offer.is_hand_over else HIGH_WATER
        )

    def _join(self, mine: Header, theirs: Header | Append) -> None:
        head = joined(mine, theirs).write(mine.head)
        if mine.closed_ms and theirs.closed_ms and is_deleted(mine, theirs):
            mine.until_ms = 0  # the data is the same, but only the puts after the delete say how long it stays
            if isinstance(theirs, Header):
                mine.copies = theirs.copies
        mine.head = head

    async def _extend(self, more: Extend, mine: Header | None, asker: NodeId) -> Answer:
        theirs = more.header
        if is_tombstone(theirs):
            return await self._store_tombstone(more, mine)
        if mine is not None and is_tombstone(mine):
            if not theirs.closed_ms or is_deleted(theirs, mine):
                return Answer(FENCED, mine.chain, copy(mine))
            if not more.lines:  # the blob was put again, on other members
                if mine.rest is None and not puts_of(mine).has_deletes_beyond(puts_of(theirs)):
                    self._store.remove(mine)
                return Answer(MISSING)
            if more.after <= mine.seq:
                mine.copies = theirs.copies
        elif mine is not None and theirs.closed_ms and is_deleted(theirs, mine):
            return Answer(FENCED, mine.chain, copy(mine))
        more = replace(more, header=replace(theirs, head=joined(theirs, mine).write(theirs.head)))
        if mine is not None and is_complete(mine):
            await self._fill(mine, more.after, more.lines)
        elif not self._store.has_space(theirs.size - self._store.sizes.get(theirs.id, 0)):
            return Answer(FULL)
        answer = await self._store_page(more, mine, asker)
        if more.lines:
            self._use(theirs.id)
        return answer

    async def _store_page(self, more: Extend, mine: Header | None, asker: NodeId) -> Answer:
        """Store part of another member's copy, if that copy is the better one."""
        theirs = more.header
        id = theirs.id
        before = None if mine is None else copy(mine)
        if mine is None:
            mine = Header(theirs.kind, id, theirs.copies)
            if theirs.rest is not None and id in self._store.damaged:
                mine.rest = await self._store.tokens.recount(id)  # the rows have outlasted their header
        had = mine.seq
        is_better = rank(theirs) > rank(mine) and not is_complete(mine)
        if is_better:
            if more.after > had or await self._chain(mine, more.after) != more.chain:
                return Answer(BEHIND, mine.chain, None if before is None else before)
            size = sum(len(each.body) for each in more.lines)
            if not self._store.has_space(size):
                return Answer(FULL)
            mine.size = size + (mine.size if more.after else 0)
            mine.seq = more.after + len(more.lines)
            mine.chain = more.chain
            if more.lines:
                mine.last = more.lines[-1].epoch
                mine.chain = more.lines[-1].chain
            mine.head = theirs.head
            mine.closed_ms = 0
            mine.until_ms = 0
        elif not mine.seq:
            return Answer(MISSING)  # only the header was sent, and no entries
        self._join(mine, theirs)
        if theirs.closed_ms and (mine.closed_ms or mine.seq == theirs.seq):
            self._keep(mine, theirs, more.now_ms)
        mine.copies = max(mine.copies, theirs.copies)
        mine.epoch = max(mine.epoch, theirs.epoch)
        if mine != before:
            self._store.put(mine, had, more.after, more.lines if is_better else ())
        if mine.seq >= theirs.seq:
            self._incoming.end(id)
        else:
            self._incoming.expect(id, asker, theirs.size - mine.size)
        return Answer(DONE, mine.chain, copy(mine))

    async def _store_tombstone(self, more: Extend, mine: Header | None) -> Answer:
        """Replace the copy with the tombstone. A copy with another put stays, and only records the delete."""
        theirs = more.header
        puts = joined(mine, theirs)
        if mine is None and theirs.id in self._store.damaged and puts.is_partly_deleted:
            return Answer(MISSING, is_damaged=True)  # the copy here may have other puts
        if mine is None or is_tombstone(mine):
            is_ended = True
        elif is_complete(mine):
            is_ended = not puts.live and not has_more_puts(mine)
        else:
            is_ended = theirs.epoch > mine.epoch
        if mine is None or is_ended:
            await self._store.purge(theirs.id)
            self._incoming.end(theirs.id)
            mine = replace(tombstone(theirs.id, theirs.copies, puts), rest=None if mine is None else mine.rest)
            self._store.put(mine, 0)
        elif puts.has_deletes_beyond(puts_of(mine)):
            mine.head = puts.write(mine.head)
            self._limit_expiry(mine)
            self._store.put(mine, mine.seq)
        return Answer(DONE, mine.chain, copy(mine))

    # -- upkeep ------------------------------------------------------------------------------------------------------

    async def prune(self) -> None:
        """Remove abandoned uploads."""
        store = self._store
        now = asyncio.get_running_loop().time()
        async with self._upload_advanced:
            for upload in store.open():
                if upload.id not in store.damaged and store.used.setdefault(upload.id, now) < now - ABANDONED_S:
                    store.expire(upload)

    async def discard(self, id: str) -> None:
        """Remove the remains of a damaged copy that is not worth a repair."""
        async with self._upload_advanced:
            header = await self._store.header(id)
            if is_tombstone(header):
                self._store.damaged.discard(id)
            elif not is_complete(header):
                await self._store.purge(id)
                self._store.tokens.clear(id)


def _is_early(new: Append, header: Header) -> bool:
    """Whether parts of the same upload are missing before ``new``."""
    stored = header.seq if header.last == new.epoch else 1  # those of another upload are replaced
    return new.after > stored and new.epoch >= header.epoch and not is_complete(header)
