"""Compares this node's copy of a record with the others: fetches what it lacks, verifies it, or drops it."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from mesh.core.extension import Context
from mesh.storage.records.client import Answers, Client
from mesh.storage.records.events import TaskDuplicated
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.log import copies_in, is_doubted, is_majority, is_obsolete, rank
from mesh.storage.records.members import UNKNOWN_S
from mesh.storage.records.wire import Answer, Code, Fetch, Header, Read, Row

ABANDONED_S = 60.0  # a record whose creator has not sent its last lines is kept for this long
SILENT_TRIES = 3  # a keeper that is present and does not answer delays the verification for this many rounds

log = logging.getLogger("gossamer.records")


class Reconciler:
    """At most one call runs for each key. Methods raise ``StorageFault`` and ``Closed``."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context, self._client, self._keeper = context, client, keeper
        self._members, self._store = client.members, keeper.store
        self._tries = Counter[str]()  # of unverified copies
        self._unfinished: dict[str, tuple[int, float]] = {}  # records without a head: their length, and since when

    def forget(self, key: str) -> None:
        """The copy is no longer open."""
        self._tries.pop(key, None)
        self._unfinished.pop(key, None)

    async def reconcile(self, key: str, hints: Sequence[bytes], *, is_new: bool) -> bool:
        """One round; whether another one is useless until the record or a member changes. ``hints``: further members to
        ask. ``is_new``: this node is about to become a keeper, so it keeps a copy that does not name it yet."""
        keeper, me = self._keeper, self._members.me
        row = await self._store.row(key)
        if key in keeper.unverified:
            await self._context.wait_for_mesh()
        answers = await self._client.survey(
            key, [me, *hints, *(row.header.config.members if row else ())], from_all=True
        )
        copies = copies_in(answers)
        best = next(iter(copies.values()), None)
        if best is None:
            return True
        if key in keeper.damaged:
            await self._replace_line(key, copies)
        if row is not None and row.header.is_sealed:
            return True
        if self._is_unwanted(best, answers, has_copy=row is not None, is_new=is_new):
            await self._drop(key, best)
            return True
        if not best.is_sealed and is_doubted(best.config, answers):
            if row is not None:
                keeper.doubted.add(key)
            present = filter(self._members.is_present, best.config.members)  # a lost answer may be the deciding one
            return all(each in answers and answers[each].code is not Code.REFUSED for each in present)
        if row is None or rank(best) > rank(row.header):
            for member in [member for member, each in copies.items() if rank(each) == rank(best) and member != me]:
                if await self._fetch(key, member):
                    break
            if row is None and not best.is_sealed and sum(bool(it.head) for it in await self._store.find(best.id)) > 1:
                self._context.emit(TaskDuplicated(best.id))
                keeper.on_twin(best.id)
        return await self._conclude(key, answers)

    def _is_unwanted(self, best: Header, answers: Answers, *, has_copy: bool, is_new: bool) -> bool:
        members = self._members
        if members.me not in best.config.members and not is_new:
            return not has_copy or best.is_sealed or best.committed >= best.config.seq
        if best.is_sealed:
            return False
        if not has_copy and best.term[0] == 0 and answers[members.me].code is Code.OTHER:
            return True  # it may be losing a race for its id
        if is_obsolete(best, answers, [each for each in best.config.keepers if members.is_retired(each)]):
            return True
        if best.head or not has_copy:
            self._unfinished.pop(best.key, None)
            return False
        seq, since = self._unfinished.setdefault(best.key, (best.seq, self._context.clock()))
        if seq != best.seq:
            del self._unfinished[best.key]
        is_late = seq == best.seq and self._context.clock() - since > ABANDONED_S
        return is_late and all(
            each in answers and answers[each].code is not Code.REFUSED for each in best.config.keepers
        )

    async def _drop(self, key: str, best: Header) -> None:
        async with self._keeper.turn():
            row = self._store.open.get(key)
            if row is not None and rank(row.header) <= rank(best):
                self._store.remove(row)

    async def _fetch(self, key: str, member: bytes) -> bool:
        """Make the copy here at least as good as that of ``member``; whether that worked."""
        row = await self._store.row(key)
        after, back = row.header.seq if row else 0, 1
        while True:
            answer = await self._client.ask(member, Read(key, after, with_parts=True))
            if answer is None or answer.header is None or answer.code is Code.DAMAGED:
                return False
            theirs = answer.header
            if answer.term is None:
                after = theirs.seq
                continue
            async with self._keeper.turn():
                row = await self._store.row(key)
                if row is not None and rank(row.header) >= rank(theirs):
                    return True
                is_last = after + len(answer.lines) == theirs.seq
                row = await self._extend(row, after, answer, is_last=is_last)
            if row is None and not after:
                return False
            if row is None:
                after, back = max(0, after - back), 2 * back
            elif is_last:
                return True
            else:
                after += len(answer.lines)

    async def _extend(self, row: Row | None, after: int, answer: Answer, *, is_last: bool) -> Row | None:
        """Add one page of a better copy. None: the logs differ before it."""
        keeper, theirs = self._keeper, answer.header
        assert theirs is not None and answer.term is not None
        before = row.header.config if row else None
        row = row or Row(Header(theirs.key, theirs.config), [])
        row = await keeper.extend(row, after, answer.term, answer.lines, theirs.head if is_last else b"")
        if row is None:
            return None
        if is_last and (theirs.is_sealed or row.header.seq == theirs.seq):
            row = self._store.put(row, replace(row.header, config=theirs.config, former=theirs.former))
            keeper.commit(row, theirs.committed, answer.ms)
        if row.header.config != before and not theirs.is_sealed:
            keeper.unverified.add(theirs.key)  # it has not heard from these keepers yet
        return row

    async def _conclude(self, key: str, answers: Answers) -> bool:
        """Take over what the others have promised and committed, verify the copy, and wake keepers that are behind."""
        keeper, members, copies = self._keeper, self._members, copies_in(answers)
        async with keeper.turn():
            row = self._store.open.get(key)
            if row is None:
                return True
            mine = row.header
            notes = {name: body for each in sorted(copies) for name, body in copies[each].notes.items()} | mine.notes
            promised = max(mine.promised, *(each.promised for each in copies.values()))
            if promised > mine.promised or notes != mine.notes:
                row = self._store.put(row, replace(mine, promised=promised, notes=notes))
            keeper.commit(row, max([0, *(each.committed for each in copies.values() if rank(each) == rank(mine))]), 0)
        others = [each for each in mine.config.members if each != members.me]
        heard = [each for each in others if each in answers and answers[each].code is not Code.REFUSED]
        is_current = all(rank(each) <= rank(mine) for each in copies.values()) and mine.config.seq <= mine.seq
        is_waiting = key in keeper.unverified and self._awaits(key, [each for each in others if each not in heard])
        if key in keeper.doubted or key in keeper.unverified:
            if is_majority(mine.config, copies):
                keeper.doubted.discard(key)
            if is_current and not is_waiting and is_majority(mine.config, [members.me, *heard]):
                keeper.unverified.discard(key)
                self._tries.pop(key, None)
            keeper.on_verified(key)
        behind = [
            each
            for each in filter(members.is_able, others)
            if each not in copies or (rank(copies[each]), copies[each].committed) < (rank(mine), mine.committed)
        ]
        for each in behind:
            self._client.send(each, Fetch(key, mine.config.members))
        is_keeper = members.me in mine.config.members  # else it waits to hear that the change of keepers is committed
        return is_current and is_keeper and not is_waiting and not behind and bool(mine.head)

    def _awaits(self, key: str, silent: Collection[bytes]) -> bool:
        """Whether one of these keepers may still answer, with votes that a restored backup has forgotten."""
        if self._context.clock() - self._context.began < UNKNOWN_S and None in map(self._members.peer, silent):
            return True
        if not any(map(self._members.is_present, silent)):
            return False
        self._tries[key] += 1
        return self._tries[key] < SILENT_TRIES

    async def _replace_line(self, key: str, copies: dict[bytes, Header]) -> None:
        """Get a damaged line from a keeper whose log ends with the same line, and so is the same."""
        seq, mine = self._keeper.damaged.pop(key), copies.get(self._members.me)
        for member, theirs in copies.items():
            if mine is None or member == self._members.me or theirs.seq < mine.seq:
                continue
            end = await self._client.ask(member, Read(key, mine.seq, last=mine.seq))
            answer = await self._client.ask(member, Read(key, seq - 1, with_parts=True, last=seq))
            if end is not None and end.term == mine.term and answer is not None and answer.lines:
                async with self._keeper.turn():
                    row = await self._store.row(key)
                    if row is not None and rank(row.header) == rank(mine) == min(rank(mine), rank(theirs)):
                        self._store.put_lines(key, seq - 1, answer.lines)
                return
