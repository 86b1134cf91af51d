"""Deduplicates tasks with the same idempotency key, before a ``once`` step, a child or a scheduled run begins.

Both sides of a partition can accept a key. A record is settled when a quorum search (``records.electorate``) finds no
rival: no other record with its key. Of two rivals one is dropped first, by an entry in its own journal. That entry is
written only while the record is unsettled, so no record is both settled and dropped.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from gossamer.mesh.core.extension import UNREACHED, Context
from gossamer.mesh.extensions.records.electorate import awaited, electors
from gossamer.mesh.extensions.records.errors import NotWritten
from gossamer.mesh.extensions.records.events import TaskDuplicated
from gossamer.mesh.extensions.records.log import stamp_of
from gossamer.mesh.extensions.records.members import COPIES
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.wire import Header
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownRecord
from gossamer.mesh.extensions.tasks.journal.entries import KeyAwaited, KeySearch, KeySettled
from gossamer.mesh.extensions.tasks.store.duplicates import dropped, is_dropped
from gossamer.mesh.extensions.tasks.store.record_journal import RecordJournal
from gossamer.transport.backoff import Backoff
from gossamer.transport.upkeep import Upkeep

AGAIN_S = 0.1  # the first pause between searches; a change of members ends every pause
AGAIN_MAX_S = 5.0
RIVAL_S = 10.0  # how long one try to drop a record waits for a majority
LOST = "its key was submitted twice while members were apart, and the other task counts"


class KeySettlement:
    """Settles the key of the task whose owner writes ``journal``. ``journal_of`` returns a writer for any record."""

    def __init__(
        self, context: Context, records: Records, journal: RecordJournal, journal_of: Callable[[Header], RecordJournal]
    ) -> None:
        self._context = context
        self._records = records
        self._members = records.members
        self._journal = journal
        self._journal_of = journal_of
        self.has_schedule = False  # its function has one, and that needs a quorum
        self._is_uncontested = False
        if journal.status.count:
            # The first ballot was granted, so the record has won its id on these keepers: see ``records.unique``.
            self.settle_if_uncontested()

    def precedes_run(self) -> bool:
        """Whether the function must not be called before the key is settled. Each side of a partition may have it."""
        status = self._journal.status
        is_scheduled = self.has_schedule and status.task.by == "schedule"
        return is_scheduled and status.may_lose_key and self._records.has_electors

    def settle_if_uncontested(self) -> None:
        """Settle the key without a search if the mesh is healthy. The entry is sent with the start of the task.

        No elector had a record when this one was submitted. Any other since then was offered to the same keepers, and
        each of them takes only one, or else it has to search and finds this one.
        """
        journal = self._journal
        if journal.status.task.key_search is not KeySearch.COMPLETE:
            return
        members = self._members
        has_usual_keepers = journal.config.keepers == members.place(journal.status.id)
        if has_usual_keepers and set(members.usable).issuperset(electors(self._context)):
            journal.add(KeySettled())
            self._is_uncontested = True

    async def settle(self) -> None:
        """Return when the key is settled. If the record is dropped instead, its journal is lost. Raises ``Closed``."""
        if self._is_uncontested:
            await self._journal.write(None, decision=True)
            if self._journal.status.submission.is_key_settled:
                return
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._context.rng("journals"))
        recorded = ""
        while obstacle := await self._try():
            if obstacle != recorded:
                self._journal.add(KeyAwaited(obstacle))
                recorded = obstacle
            with Upkeep():
                await self._members.changed(backoff.next_s())
        await self._journal.write(KeySettled(), decision=True)

    async def _try(self) -> str:
        """Return what keeps the key from being settled, or "" if nothing does."""
        await self._context.wait_for("first member")
        # The first search shows that the copies are in place. Only one that begins after that is sure to see a rival.
        return await self._search() or await self._search()

    async def _search(self) -> str:
        members = self._members
        own = self._journal.header
        electorate = await self._records.keeper.survivor.electors()
        if missing := members.last_disks() or awaited(electorate, members.present()):
            return members.describe_awaited(missing)
        if self._context.joining.awaits("required member"):
            return UNREACHED
        needs_successors = self._journal.status.task.key_search is KeySearch.WITHOUT_SUCCESSORS
        search = await self._records.find_rivals(own, electorate, needs_successors=needs_successors)
        for rival in search.rivals:
            if not await self._eliminate(rival):
                return "another task has the same key, and one of the two is being dropped"
        if search.missing:
            return members.describe_awaited(search.missing)
        if search.copies < self._records.keeper.survivor.copies_needed(electorate):
            await self._replace_unusable_keepers()
            return "too few members have a copy of the task yet"
        return ""

    async def _replace_unusable_keepers(self) -> None:
        """Try to get more copies now. Repair would wait a minute for a keeper that is silent, or has a full disk."""
        members = self._members
        writer = self._records.writer(self._journal.header)
        with suppress(NotWritten, KeepersUnreachable):
            await writer.poll(exact=True)
            config = writer.header.config
            usable = tuple(keeper for keeper in config.keepers if keeper in members.usable)
            target = tuple(dict.fromkeys(usable + members.place(writer.header.id)))[:COPIES]
            if config.joining or usable == config.keepers or usable == target:
                return
            await writer.replace_keepers(target)

    async def _eliminate(self, rival: Header) -> bool:
        """Drop either ``rival`` or this task's record. Return whether the rival is out of the way."""
        own = self._journal.header
        journal = self._decider(rival)
        with suppress(KeepersUnreachable, TimeoutError):
            async with asyncio.timeout(RIVAL_S):
                try:
                    # What is not committed may be replaced, and both records could then be dropped for each other.
                    if not await journal.finish(None, lambda: not journal.is_committed) and not journal.is_committed:
                        return False
                except UnknownRecord:
                    return True
                status = journal.status
                if status.end is not None and is_dropped(status.end):
                    return True
                is_younger = stamp_of(rival.key) > stamp_of(own.key)
                if is_younger and status.may_lose_key:
                    return await self._drop(rival)
                await self._drop(own)
        return False

    async def _drop(self, header: Header) -> bool:
        """End a record unless it has been settled meanwhile, and return whether it was ended."""
        self._context.emit(TaskDuplicated(header.id))
        journal = self._decider(header)
        with suppress(UnknownRecord):
            return await journal.finish(dropped(self._context.now_ms(), LOST), lambda: journal.status.may_lose_key)
        return False

    def _decider(self, header: Header) -> RecordJournal:
        """Return a writer that never continues as a minority."""
        journal = self._journal_of(header)
        journal.is_exclusive = True
        return journal
