"""Answers the requests that a keeper receives, by the rules of the record's log."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from copy import copy

from msgspec.structs import replace

from mesh.base.errors import StorageFault
from mesh.storage.blobs.base import UNOWNED
from mesh.storage.blobs.incoming import Incoming
from mesh.storage.blobs.log import chained, is_complete, joined_notes, lacks, local_until, rank, version
from mesh.storage.blobs.record_store import RecordStore, encoded_size
from mesh.storage.blobs.wire import (
    BEHIND,
    CLOSED,
    DIFFERS,
    DONE,
    FENCED,
    FULL,
    MISSING,
    Answer,
    Append,
    Changed,
    Claim,
    Create,
    Extend,
    Header,
    Note,
    Offer,
    Question,
    Read,
    Version,
    encode,
)
from mesh.transport.identity import NodeId

PAGE_BYTES_MAX = 250 << 10  # of headers and entries in one message, which has at most 256 KiB
NOTES_BYTES_MAX = 48 << 10  # of one record; they are sent with its header


class Keeper:
    """Answers questions about the records of one node, in the order of their arrival.

    ``watch`` is called with a record's id and the node that subscribes to its next change. ``changed`` is called when
    this node is notified of a change.
    """

    def __init__(
        self, store: RecordStore, clock: Callable[[], int], watch: Callable[[str, NodeId], object],
        changed: Callable[[str, bytes], object],
    ) -> None:  # fmt: skip
        self._store, self._clock, self._watch, self._on_changed = store, clock, watch, changed
        self._turn = asyncio.Lock()
        self._bytes_left = 0
        self._incoming = Incoming()
        self.hand_overs = 0  # offers of stopping members, which rely on the copies here from then on

    async def ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        """Return the answers once their changes are on disk. Raises ``StorageFault``, and then nothing was changed."""
        async with self._turn:
            self._bytes_left = PAGE_BYTES_MAX
            answers = [await self._answer(each, asker) for each in questions]
        await self._store.buffer.written()
        return answers

    async def drop(self, known: Header, hand_overs: int | None = None) -> bool:
        """Remove a record, unless it or the count of ``hand_overs`` changed. Returns whether it is absent now."""
        async with self._turn:
            header = await self._store.header(known.id)
            if header is not None and (lacks(known, version(header)) or hand_overs not in (None, self.hand_overs)):
                return False
            if header is not None and header.closed_ms and header.until_ms <= self._clock():
                self._store.expire(header, self._clock())
            elif header is not None:
                self._store.remove(header)
            return True

    async def _answer(self, question: Question, asker: NodeId) -> Answer:
        if isinstance(question, Changed):
            self._on_changed(question.id, question.row)
            return Answer(DONE)
        if isinstance(question, Offer):
            return await self._choose(question, asker)
        with suppress(StorageFault):  # an entry is damaged, which the store has reported
            if isinstance(question, Extend):
                return await self._extend(question, await self._header(question.header.id), asker)
            return await self._about(question, await self._header(question.id), asker)
        return Answer(MISSING)

    async def _header(self, id: str) -> Header | None:
        """A damaged record counts as missing, so that any other copy replaces it."""
        return None if id in self._store.damaged else await self._store.header(id)

    async def _about(
        self, question: Create | Claim | Append | Note | Read, header: Header | None, asker: NodeId
    ) -> Answer:
        if isinstance(question, Create):
            return await self._create(question, header)
        if isinstance(question, Read) and question.watch and (header is None or not header.closed_ms):
            self._watch(question.id, asker)
        if header is None:
            return Answer(MISSING)
        match question:
            case Append():
                return await self._append(header, question)
            case Claim():
                if question.epoch < header.epoch:
                    return Answer(FENCED, header.chain, copy(header))
                if question.epoch > header.epoch and not header.closed_ms:
                    header.epoch = question.epoch
                    self._store.put(header, header.seq)
                answer = await self._read(header, 0 if question.is_read else -1)
                return Answer(DONE, header.chain, answer.header, answer.lines, answer.more)
            case Note():
                if question.name not in header.notes:
                    if len(encode(header.notes)) + len(question.body) > NOTES_BYTES_MAX:
                        return Answer(FULL)
                    header.notes = {**header.notes, question.name: (question.ms, question.body)}
                    self._store.put(header, header.seq)
                return Answer(DONE, header.chain, copy(header))
            case Read():
                return await self._read(header, question.after, question.is_single)

    async def _read(self, header: Header, after: int, is_single: bool = False) -> Answer:
        """Return the header, as many entries as fit, and the chain before them."""
        if not 0 <= after <= header.seq:
            return Answer(DONE, header.chain, copy(header))
        self._bytes_left -= len(encode(header))
        last = min(after + 1, header.seq) if is_single else header.seq
        lines = await self._store.lines(header, after, self._bytes_left, last)
        self._bytes_left -= sum(map(encoded_size, lines))
        return Answer(DONE, await self._chain(header, after), copy(header), lines, after + len(lines) < header.seq)

    async def _chain(self, header: Header, seq: int) -> bytes:
        if seq == header.seq:
            return header.chain
        return (await self._store.line(header.id, seq)).chain if seq else b""

    # -- writers -----------------------------------------------------------------------------------------------------

    async def _create(self, new: Create, header: Header | None) -> Answer:
        if header is not None:
            return await self._read(header, 0)
        lines = chained(b"", UNOWNED, [new.body])
        if not self._store.has_space(len(new.body)):
            return Answer(FULL)
        header = Header(new.kind, new.id, new.copies, seq=1, chain=lines[0].chain, head=new.head, size=len(new.body))
        self._store.put(header, 0, 0, lines)
        return Answer(DONE, header.chain)

    async def _append(self, header: Header, new: Append) -> Answer:
        # Safety: a write is accepted only from the newest owner that this keeper knows, and only if it continues
        # this log. A first write has skipped the claim, so it must not replace another owner.
        if new.epoch < header.epoch or (new.is_first and header.epoch not in (UNOWNED, new.epoch)):
            return Answer(FENCED, header.chain, copy(header))
        if header.seq < new.after:
            return Answer(BEHIND, header.chain, copy(header))
        had, known = header.seq, 0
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
        header.seq, header.chain = new.after + len(lines), lines[-1].chain
        header.head, header.closed_ms, header.until_ms = new.head, 0, 0
        if new.closed_ms:
            self._keep(header, new, new.closed_ms)
        self._store.put(header, had, new.after + known, lines[known:])
        return Answer(DONE, header.chain)

    def _keep(self, header: Header, theirs: Header | Append, sender_ms: int) -> None:
        """Close ``header``, and keep it for at least the time that ``theirs`` has left."""
        now = max(1, self._clock())
        until = local_until(theirs, sender_ms, now)
        if not header.closed_ms or until > header.until_ms:
            header.closed_ms, header.until_ms = now, until

    # -- other keepers -----------------------------------------------------------------------------------------------

    async def _choose(self, offer: Offer, asker: NodeId) -> Answer:
        """Choose which of the offered copies this keeper wants."""
        now, answer = self._clock(), Answer(DONE)
        self.hand_overs += offer.is_hand_over
        for index, each in enumerate(offer.versions):
            theirs = replace(each, until_ms=local_until(each, offer.now_ms, now))
            if theirs.closed_ms and self._store.is_over(theirs.until_ms, now):
                continue
            mine = await self._header(theirs.id)
            if self._refuses(mine, theirs, offer):
                answer.expected.append(index)  # it is missing here, so a member of version 1 keeps its copy too
                answer.refused.append(index)
            elif not self._lacks(mine, theirs):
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
        return False

    def _lacks(self, mine: Header | None, theirs: Version) -> bool:
        return lacks(mine, theirs)

    def _join(self, mine: Header, theirs: Header | Append) -> None:
        """Change ``mine`` before it takes the time and the epoch of ``theirs``."""

    async def _extend(self, more: Extend, mine: Header | None, asker: NodeId) -> Answer:
        """Store part of another member's copy, if that copy is the better one."""
        theirs, id = more.header, more.header.id
        before = None if mine is None else copy(mine)
        if mine is None:
            mine = Header(theirs.kind, id, theirs.copies)
        had, is_better = mine.seq, rank(theirs) > rank(mine)
        if is_complete(mine) and more.now_ms:  # a member of version 1 would keep sending until its copy is accepted
            is_better = False
        if is_better:
            if more.after > had or await self._chain(mine, more.after) != more.chain:
                return Answer(BEHIND, mine.chain, None if before is None else before)
            size = sum(len(each.body) for each in more.lines)
            if not self._store.has_space(size):
                return Answer(FULL)
            mine.size = size + (mine.size if more.after else 0)
            mine.seq, mine.chain = more.after + len(more.lines), more.chain
            if more.lines:
                mine.last, mine.chain = more.lines[-1].epoch, more.lines[-1].chain
            mine.head, mine.closed_ms, mine.until_ms = theirs.head, 0, 0
        elif not mine.seq:
            return Answer(MISSING)  # only the owner and the notes were sent, and no entries
        self._join(mine, theirs)
        if theirs.closed_ms and (mine.closed_ms or mine.seq == theirs.seq):
            self._keep(mine, theirs, more.now_ms)
        mine.copies = max(mine.copies, theirs.copies)
        mine.epoch, mine.notes = max(mine.epoch, theirs.epoch), joined_notes(mine.notes, theirs.notes)
        if mine != before:
            self._store.put(mine, had, more.after, more.lines if is_better else ())
        if mine.seq >= theirs.seq:
            self._incoming.end(id)
        else:
            self._incoming.expect(id, asker, theirs.size - mine.size)
        return Answer(DONE, mine.chain, copy(mine))
