"""Anti-entropy for one record: compares the local copy with the others, then updates, verifies or drops it."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.events import TaskDuplicated
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.log import (
    Answers,
    best_of,
    code_of,
    copies_in,
    is_majority,
    is_obsolete,
    may_be_obsolete,
    progress,
    rank,
    same_log,
)
from gossamer.mesh.extensions.records.restored import may_release
from gossamer.mesh.extensions.records.wire import CREATED, Answer, Code, Fetch, Header, Read, Resume, Row

ABANDONED_S = 60.0  # a record whose creator has not sent its last lines is kept for this long
SILENT_TRIES = 3  # a keeper that is present and does not answer delays the verification for this many rounds


class _Creation(NamedTuple):
    """A record whose creator has not sent its last page. It has had ``seq`` lines since the time ``since``."""

    seq: int
    since: float


class Reconciler:
    """Does the comparisons for ``Repair``, one at a time for each key. Methods raise ``StorageFault`` or ``Closed``."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context = context
        self._client = client
        self._keeper = keeper
        self._members = client.members
        self._store = keeper.store
        self._silent_tries = Counter[str]()  # by the key of an unverified copy
        self._creations: dict[str, _Creation] = {}

    def forget(self, key: str) -> None:
        """Drop what is known about a copy that is no longer open."""
        self._silent_tries.pop(key, None)
        self._creations.pop(key, None)

    async def reconcile(self, key: str, hints: Sequence[bytes], *, is_learner: bool) -> bool:
        """Compare the copy once. Return True if another round is useless until the record or a member changes.

        ``hints`` are further members to ask. A learner is about to become a keeper, so it keeps a copy that does not
        name it yet.
        """
        keeper = self._keeper
        me = self._members.me
        row = await self._store.row(key)
        if key in keeper.unverified:
            # Right after a start no other member is present, so this copy would pass for the best.
            await self._context.wait_for("first member")
        keepers = () if row is None else row.header.config.members
        if row is not None and (row.header.is_restored or not any(map(self._members.is_present, keepers))):
            # This is a restored or a kept copy. Its keepers may have handed the record to any member since.
            hints = self._members.present()
        answers = await self._client.survey(key, [me, *hints, *keepers], from_all=True)
        copies = copies_in(answers)
        best = best_of(copies)
        if best is None:
            return True
        if key in keeper.damaged:
            await self._replace_line(key, copies)
        if row is not None and row.header.is_sealed:
            return True
        if self._is_unwanted(best, answers, has_copy=row is not None, is_learner=is_learner):
            await self._drop(key, best)
            return True
        if not best.is_sealed and may_be_obsolete(best.config, answers):
            if row is not None:
                keeper.maybe_obsolete.add(key)
            # A lost answer may be the deciding one. Nothing else would cause another round, and the copy would stay.
            present = filter(self._members.is_present, best.config.members)
            return all(_has_answered(member, answers) for member in present)
        if row is None or rank(best) > rank(row.header):
            for member in same_log(best, copies):
                if member != me and await self._fetch(key, member):
                    break
            if row is None and not best.is_sealed:
                await self._report_duplicate(best.id)
        return await self._conclude(key, answers)

    async def prepare_take_over(self, key: str) -> bool:
        """Fetch the newest copy of a record whose keepers are all retired. Return whether this node continues it."""
        members = self._members
        await self._context.wait_for("first member")
        # A record does not name the members that have kept a copy.
        present = members.present()
        answers = await self._client.poll(present, Read(key))
        copies = copies_in(answers)
        best = best_of(copies)
        if best is None or best.is_sealed or not members.are_all_retired(best.config):
            return False
        if not all(_has_answered(member, answers) for member in present):
            return False
        # The order must not depend on the lines, which may still grow on stand-ins: two members could come first.
        holders = [member for member, copy in copies.items() if members.are_all_retired(copy.config)]
        able = filter(members.is_able, holders)
        first = min(able, key=lambda member: (not members.has_disk(member), member), default=None)
        if first != members.me:
            return False
        return await self._fetch(key, next(iter(copies)))

    async def _report_duplicate(self, id: str) -> None:
        # The first pages of a creation that was given up are not a task.
        complete = [header for header in await self._store.find(id) if header.head]
        if len(complete) > 1:
            self._context.emit(TaskDuplicated(id))

    # -- dropping ----------------------------------------------------------------------------------------------------

    def _is_unwanted(self, best: Header, answers: Answers, *, has_copy: bool, is_learner: bool) -> bool:
        """Whether this node should neither keep nor fetch the record."""
        members = self._members
        if members.me not in best.config.members and not is_learner:
            if not has_copy:
                return True
            # A change that is not committed can be undone, and the record would then need this copy again.
            if not best.is_sealed and not best.is_config_committed:
                return False
            if not members.should_keep_copy(best.config):
                return True
        if best.is_sealed:
            return False
        # It may be losing a race for its id. Fetching it would be a second vote, and both records could win.
        if not has_copy and best.term.ballot == CREATED.ballot and answers[members.me].code is Code.OTHER:
            return True
        retired = [keeper for keeper in best.config.keepers if members.is_retired(keeper)]
        if is_obsolete(best, answers, retired):
            return True
        if best.head or not has_copy:
            self._creations.pop(best.key, None)
            return False
        return self._is_abandoned(best, answers)

    def _is_abandoned(self, best: Header, answers: Answers) -> bool:
        """Whether the creator of a record without a head has given up. The first call starts the time for that."""
        now = self._context.clock()
        creation = self._creations.setdefault(best.key, _Creation(best.seq, now))
        if creation.seq != best.seq:
            del self._creations[best.key]
            return False
        # A silent keeper may have the last page.
        have_all_answered = all(_has_answered(keeper, answers) for keeper in best.config.keepers)
        return have_all_answered and now - creation.since > ABANDONED_S

    async def _drop(self, key: str, best: Header) -> None:
        async with self._keeper.changing():
            row = self._store.open.get(key)
            # If the copy has accepted newer lines since the survey, a writer counts on it.
            if row is not None and rank(row.header) <= rank(best):
                self._store.remove(row)

    # -- fetching ----------------------------------------------------------------------------------------------------

    async def _fetch(self, key: str, member: bytes) -> bool:
        """Make the copy here at least as good as that of ``member``. Return whether that worked."""
        row = await self._store.row(key)
        after = 0 if row is None else row.header.seq
        step_back = 1
        while True:
            answer = await self._client.ask(member, Read(key, after, with_parts=True))
            if answer is None or answer.header is None or answer.code is Code.DAMAGED:
                return False
            theirs = answer.header
            if answer.term is None:
                # The better log can be the shorter one.
                after = theirs.seq
                continue
            is_last = after + len(answer.lines) == theirs.seq
            async with self._keeper.changing():
                row = await self._store.row(key)
                # A writer may have reached this copy meanwhile. Only a better log is sure to have its committed lines.
                if row is not None and rank(row.header) >= rank(theirs):
                    return True
                has_matched = await self._add_page(row, after, answer, is_last=is_last)
            if has_matched:
                if is_last:
                    return True
                after += len(answer.lines)
            elif after == 0:
                return False
            else:
                # Doubling finds a common line in few round trips. Going too far is harmless: equal lines are skipped.
                after = max(0, after - step_back)
                step_back *= 2

    async def _add_page(self, row: Row | None, after: int, answer: Answer, *, is_last: bool) -> bool:
        """Add one page of a better copy. Return False if the logs differ before it."""
        keeper = self._keeper
        theirs = answer.header
        assert theirs is not None and answer.term is not None
        config_before = None if row is None else row.header.config
        if row is None:
            row = Row(Header(theirs.key, theirs.config, is_restored=theirs.is_restored), [])
        head = theirs.head if is_last else b""
        row = await keeper.extend(row, after, answer.term, answer.lines, head)
        if row is None:
            return False
        if is_last and (theirs.is_sealed or row.header.seq == theirs.seq):
            # The lines do not suffice for these: the first keepers have no line, nor have new ones of a sealed record.
            row = self._store.put(row, replace(row.header, config=theirs.config, former=theirs.former))
            keeper.commit(row, theirs.committed, answer.ms)
        if row.header.config != config_before and not theirs.is_sealed:
            # This copy does not have the promises of these keepers yet, so it could vote for a fenced writer.
            keeper.unverified.add(theirs.key)
        return True

    async def _replace_line(self, key: str, copies: dict[bytes, Header]) -> None:
        """Get the damaged line of this node's copy from another keeper."""
        seq = self._keeper.damaged.pop(key)
        mine = copies.get(self._members.me)
        if mine is None:
            return
        for member, theirs in copies.items():
            if member == self._members.me or theirs.seq < mine.seq:
                continue
            end = await self._client.ask(member, Read(key, mine.seq, last=mine.seq))
            answer = await self._client.ask(member, Read(key, seq - 1, with_parts=True, last=seq))
            # The term of the damaged line is unknown. But a log that has the last line of this one has all before it.
            has_same_lines = end is not None and end.term == mine.term
            if not has_same_lines or answer is None or not answer.lines:
                continue
            async with self._keeper.changing():
                row = await self._store.row(key)
                is_unchanged = row is not None and rank(row.header) == rank(mine)
                if is_unchanged and rank(mine) <= rank(theirs):
                    self._store.put_lines(key, seq - 1, answer.lines)
            return

    # -- verifying ---------------------------------------------------------------------------------------------------

    async def _conclude(self, key: str, answers: Answers) -> bool:
        """Verify the copy if possible, and notify the keepers that are behind. The result is that of ``reconcile``."""
        keeper = self._keeper
        me = self._members.me
        copies = copies_in(answers)
        async with keeper.changing():
            row = self._store.open.get(key)
            if row is None:
                return True
            mine = row.header
            self._learn_from(copies, row)

        others = [member for member in mine.config.members if member != me]
        heard = [member for member in others if _has_answered(member, answers)]
        silent = [member for member in others if member not in heard and member in mine.config.voters]
        is_partly_fetched = mine.seq < mine.config.seq
        is_current = not is_partly_fetched and all(rank(copy) <= rank(mine) for copy in copies.values())
        is_waiting = key in keeper.unverified and self._should_wait_for(key, silent)
        lacks_keeper = mine.is_restored and not all(map(self._members.is_retired, silent))
        if lacks_keeper:
            # The return of an absent keeper causes another round.
            is_waiting = any(map(self._members.is_present, silent))
        elif mine.is_restored and is_current and may_release(mine, copies):
            await keeper.ask([Resume(key)], self._context.id)
        if key in keeper.maybe_obsolete or key in keeper.unverified:
            if is_majority(mine.config, copies):
                keeper.maybe_obsolete.discard(key)
            # Only the answers of all keepers would prove that no vote was forgotten. After the wait a majority has to
            # do, or a plain restart would block the record for as long as another keeper is down.
            if is_current and not is_waiting and not lacks_keeper and is_majority(mine.config, [me, *heard]):
                keeper.unverified.discard(key)
                self._silent_tries.pop(key, None)
            keeper.on_status(key)

        # A keeper that has missed the last write has no reason of its own to compare its copy.
        able = filter(self._members.is_able, others)
        behind = [member for member in able if member not in copies or progress(copies[member]) < progress(mine)]
        for member in behind:
            self._client.send(member, Fetch(key, mine.config.members))

        # A former keeper can miss the commit of its replacement, and an abandoned creation never changes again. Without
        # further rounds both copies would stay for good.
        may_be_replaced = me not in mine.config.members and any(map(self._members.is_present, mine.config.voters))
        may_become_unwanted = may_be_replaced or not mine.head
        return is_current and not is_waiting and not behind and not may_become_unwanted

    def _learn_from(self, copies: dict[bytes, Header], row: Row) -> None:
        """Add the notes, promises and commits of ``copies`` to this node's copy."""
        mine = row.header
        notes: dict[str, bytes] = {}
        for member in sorted(copies):
            notes.update(copies[member].notes)
        notes.update(mine.notes)
        # This keeper may have given the same promise, and forgotten it. A promise too many only costs a writer a claim.
        promised = max(copy.promised for copy in (mine, *copies.values()))
        if promised > mine.promised or notes != mine.notes:
            row = self._store.put(row, replace(mine, promised=promised, notes=notes))
        # In a different log the same numbers may stand for other lines.
        committed = max((copy.committed for copy in same_log(mine, copies).values()), default=0)
        self._keeper.commit(row, committed)

    def _should_wait_for(self, key: str, silent: Collection[bytes]) -> bool:
        """Whether one of these keepers may still answer, with votes that a restored backup has forgotten.

        Each call while one of them is present counts towards ``SILENT_TRIES``.
        """
        if any(map(self._members.is_expected, silent)):
            return True
        if not any(map(self._members.is_present, silent)):
            return False
        self._silent_tries[key] += 1
        return self._silent_tries[key] < SILENT_TRIES


def _has_answered(member: bytes, answers: Answers) -> bool:
    return code_of(member, answers) is not Code.REFUSED
