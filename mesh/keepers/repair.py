"""Repairs missing copies: sends them to the members that should have them, and deletes surplus ones.

When a member comes or goes, other members become keepers of some records. Everybody who has a copy offers it to those
that are new among its keepers; these say which they lack. A node that is no keeper any more forgets its copy once all
keepers have it. A round that did not reach everybody is done again.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from mesh import Closed, MeshError, NodeId, Request
from mesh.keepers.keeper import Keeper
from mesh.keepers.log import lacks, rank, version
from mesh.keepers.placement import Placement, Seat, ranked
from mesh.keepers.questions import Questions
from mesh.keepers.record_store import RecordStore
from mesh.keepers.wire import DONE, FULL, Answer, Extend, Header, Offer, Read

PAGE_BYTES_MAX = 176 << 10  # of a record's entries, sent at a time
OFFERED_AT_ONCE = 500  # headers: some 60 KiB
PUSHED_AT_ONCE = 32
FAILURES_MAX = 3  # of a push: the copy there may change meanwhile
ABANDONED_MS = 600_000  # a blob that was not sent to its end is kept for so long


class Repair:
    """Sends this node's copies to other keepers."""

    def __init__(
        self, me: NodeId, store: RecordStore, keeper: Keeper, questions: Questions, placement: Placement
    ) -> None:
        self._me, self._store, self._keeper, self._questions, self._placement = me, store, keeper, questions, placement
        self._has_strays = False  # others took this node for a keeper, and sent it something
        self._done: frozenset[Seat] = frozenset()  # who was here when everything was last where it belongs

    async def on_push(self, request: Request[tuple[str, list[bytes]]]) -> list[bytes]:
        """Send a record to members; which of them have it now."""
        id, members = request.body
        with suppress(Closed):  # this node ends
            return [each for each in members if await self.push(id, NodeId(each))]
        return []

    async def push(self, id: str, member: NodeId) -> bool:
        """Make the copy of ``member`` at least as good as the one here; whether that is so."""
        theirs, failures = await self._ask(member, Read(id, -1)), 0
        while theirs is not None and failures < FAILURES_MAX:
            mine, their = await self._store.header(id), theirs.header
            if mine is None:
                return False
            after = 0
            if their is not None and 0 < their.seq <= mine.seq and await self._chain(mine, their.seq) == their.chain:
                after = their.seq
            lines = await self._store.lines(mine, after, PAGE_BYTES_MAX, mine.seq)
            theirs = await self._ask(member, Extend(mine, after, await self._chain(mine, after), lines))
            if theirs is None or theirs.code == FULL:
                return False
            failures += theirs.code != DONE
            if theirs.header is not None and rank(theirs.header) >= rank(mine):
                if theirs.header.epoch > mine.epoch or theirs.header.notes != mine.notes:
                    await self._keeper.ask([Extend(theirs.header, 0, b"", [])], self._me)
                return True
        return False

    async def _chain(self, header: Header, seq: int) -> bytes:
        return (await self._store.line(header.id, seq)).chain if seq else b""

    async def _ask(self, member: NodeId, question: Read | Extend) -> Answer | None:
        answer = await self._questions.ask(member, question)
        return answer if isinstance(answer, Answer) else None

    # -- everything --------------------------------------------------------------------------------------------------

    @property
    def is_wanted(self) -> bool:
        """Whether members came or went since everything was where it belongs, or something came that does not."""
        return self._has_strays or self._done != frozenset(self._placement.seats)

    def look(self, changed: Iterable[Header]) -> None:
        """These changed here."""
        self._has_strays |= any(self._me not in self._placement.keepers(each.id, each.copies) for each in changed)

    async def sweep(self) -> int:
        """See to every record here; how many there are."""
        now, self._has_strays = frozenset(self._placement.seats), False
        before = [(node, has_disk) for node, has_disk, _ in self._done]
        stayed = {node for node, _, _ in self._done & now}  # in the same life
        is_whole, count = True, 0
        batches: dict[NodeId, list[Header]] = defaultdict(list)
        foreign: dict[str, tuple[Header, set[NodeId]]] = {}  # what does not belong here, and who has to have it
        async for header in self._store.headers():
            count += 1
            new = self._placement.keepers(header.id, header.copies)
            if self._me not in new:
                foreign[header.id] = header, {*new}
            elif self._done == now:
                continue
            else:
                old = ranked(header.id, before, header.copies)
                new = [each for each in new if each != self._me and not (each in old and each in stayed)]
            for member in new:
                batches[member].append(header)
                if len(batches[member]) >= OFFERED_AT_ONCE:
                    is_whole &= await self._offer(member, batches.pop(member), foreign)
                    await self._drop(foreign)
        for member, headers in batches.items():
            is_whole &= await self._offer(member, headers, foreign)
        await self._drop(foreign)
        if is_whole and not foreign:
            self._done = now
        else:
            self._has_strays = True
        return count

    async def _offer(
        self, member: NodeId, headers: list[Header], foreign: dict[str, tuple[Header, set[NodeId]]]
    ) -> bool:
        """Give a member what it lacks of these; whether it has them all now."""
        answer = await self._questions.ask(member, Offer([version(each) for each in headers]))
        if isinstance(answer, MeshError):
            return False
        lacking = {*answer.expected}
        for at in range(0, len(answer.wanted), PUSHED_AT_ONCE):
            places = [each for each in answer.wanted[at : at + PUSHED_AT_ONCE] if 0 <= each < len(headers)]
            pushed = await asyncio.gather(*(self.push(headers[each].id, member) for each in places))
            lacking |= {place for place, is_there in zip(places, pushed, strict=True) if not is_there}
        for place, header in enumerate(headers):
            if place not in lacking and header.id in foreign:
                foreign[header.id][1].discard(member)
        return not lacking

    async def abandon(self, before_ms: int) -> None:
        """Forget what somebody began to send, and did not go on with since then."""
        for header in self._store.open():
            if self._store.used_ms.setdefault(header.id, before_ms + ABANDONED_MS) < before_ms:
                await self._keeper.drop(header)

    async def evict(self) -> None:
        """Make room: forget the copies that were not read for longest, of what another keeper has too. The first of
        those who have it never does, so the last copy stays."""
        used = self._store.used_ms
        for id in sorted(self._store.sizes, key=lambda id: used.get(id, 0)):
            header = await self._store.header(id)
            if header is None or not header.closed_ms:
                continue
            others = [each for each in self._placement.keepers(id, header.copies) if each != self._me]
            answers = await self._questions.ask_all(others, Read(id, -1)) if others else {}
            having = [
                each for each, answer in answers.items() if answer.header and not lacks(answer.header, version(header))
            ]
            if having and ranked(id, [(each, True) for each in [*having, self._me]], 1) != [self._me]:
                await self._keeper.drop(header)
            if self._store.has_spare:
                return

    async def _drop(self, foreign: dict[str, tuple[Header, set[NodeId]]]) -> None:
        """Forget what all its keepers have by now."""
        for id in [id for id, (_, missing) in foreign.items() if not missing]:
            if await self._keeper.drop(foreign[id][0]):  # else it changed meanwhile, and the next look sees to it
                del foreign[id]
