"""Reads one record from its keepers, page by page, and waits for it to change."""

from typing import NamedTuple

from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.log import (
    Answers,
    best_of,
    code_of,
    copies_in,
    is_obsolete,
    may_be_obsolete,
    progress,
    rank,
    same_log,
)
from gossamer.mesh.extensions.records.restored import is_held
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import CREATED, Answer, Code, Header, Kind, Read, Term, Watch
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownRecord
from gossamer.transport.identity import NodeId

_NO_ANSWER = Answer(Code.REFUSED)


class EntryLine(NamedTuple):
    """A line of the kind ``ENTRY``. Its number and term identify it for good."""

    seq: int
    term: Term
    body: bytes


class RecordReader:
    """A position in a record: ``seq`` and ``term`` are those of the last line read. ``header`` is the best copy seen.

    Lines above ``header.committed`` may still be replaced. The reader then starts again from the first line. Methods
    raise ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``. One caller at a time reads pages; others may
    poll and wait meanwhile.
    """

    def __init__(self, client: Client, keeper: Keeper, watches: Watches, header: Header) -> None:
        self._client = client
        self._keeper = keeper
        self._watches = watches
        self._members = client.members
        self.header = header
        self.seq = 0
        self.term = CREATED
        self.is_held = False  # at the last ``poll``; see ``restored``
        self._sources: list[bytes] = []  # members whose copy is ``header``
        self._answers: Answers = {}  # of the last ``poll``
        self._incarnations: tuple[int, ...] | None = None  # of the keepers at the last ``poll``
        self._page: Answer | None = None  # the lines after ``seq``, if they came with the header

    @property
    def is_behind(self) -> bool:
        """Whether ``header`` has lines that were not read yet."""
        return self.seq != self.header.seq or self.term != self.header.term

    @property
    def is_on_all_keepers(self) -> bool:
        """Whether each keeper is known to have all lines of ``header``."""
        return all(keeper in self._sources for keeper in self.header.config.members)

    def move_to(self, seq: int, term: Term) -> None:
        """Continue after that line."""
        self.seq = seq
        self.term = term
        self._page = None

    def follow(self, other: RecordReader) -> None:
        """Take the header that another reader of the record has seen, unless this one's is newer."""
        if other.header.key == self.header.key and progress(other.header) >= progress(self.header):
            self.header = other.header
            self._sources = other._sources
            self.is_held = other.is_held

    def assume_current(self) -> None:
        """Move to the end of ``header`` without asking a keeper. The caller has just written or claimed it."""
        self.move_to(self.header.seq, self.header.term)
        self._sources = list(self.header.config.keepers)
        self._incarnations = self._members.incarnations(self.header.config)

    async def poll(self, *, exact: bool = False) -> None:
        """Ask all keepers for their headers, and take the best.

        A reader that has read a better copy than they show keeps that one, unless the poll is ``exact``.
        """
        key = self.header.key
        # They are noted first, so that a keeper that returns during this poll causes another one.
        incarnations = self._members.incarnations(self.header.config)
        answers = await self._client.survey(key, self.header.config.members)
        best = best_of(copies_in(answers))
        if best is None:
            # All keepers that this reader knows of may have been replaced.
            others = [member for member in self._members.present() if member not in answers]
            answers |= await self._client.survey(key, others)
            best = best_of(copies_in(answers))
        if best is None or not best.is_sealed:
            if is_obsolete(best or self.header, answers):
                raise UnknownRecord(self.header.id)
            if best is None or may_be_obsolete(best.config, answers):
                raise self._why_unreadable(best, answers)
        self._answers = answers
        self.is_held = is_held(best, copies_in(answers))
        self._incarnations = incarnations
        # Unread lines can only come from a copy in reach, even if that is worse than the header seen before.
        if exact or self.is_behind or rank(best) >= rank(self.header):
            self._adopt_best(answers)

    def _why_unreadable(self, best: Header | None, answers: Answers) -> UnknownRecord | KeepersUnreachable:
        """Return the error for a poll that has found no copy, or a possibly obsolete one."""
        keepers = (best or self.header).config.members
        silent = [keeper for keeper in keepers if code_of(keeper, answers) is Code.REFUSED]
        damaged = [keeper for keeper in keepers if code_of(keeper, answers) is Code.DAMAGED]
        # A copy that cannot be read still proves that the record exists.
        if damaged:
            why = f"its copies on {self._members.names(damaged)} are damaged, so it has no majority"
            return KeepersUnreachable(self.header.id, [NodeId(keeper) for keeper in silent or damaged], why)
        if best is None and not silent:
            return UnknownRecord(self.header.id)
        return self._members.unreachable(self.header.id, silent or keepers)

    def _adopt_best(self, answers: Answers) -> None:
        copies = copies_in(answers)
        best = best_of(copies)
        assert best is not None
        self.header = best
        # This node comes first, since reading its copy takes no round trip.
        self._sources = sorted(same_log(best, copies), key=lambda member: member != self._members.me)
        self._page = None

    async def page(self) -> list[EntryLine] | None:
        """Return the next entries. Call it while ``is_behind``.

        None means that lines were replaced: discard all that was read, since the reader starts again.
        """
        answer = self._page or await self._read()
        self._page = None
        assert answer.header is not None
        if answer.term != self.term:
            # The logs differ at the last line that was read, and it is unknown how far back they do.
            self.header = answer.header
            self.move_to(0, CREATED)
            return None
        lines = enumerate(answer.lines, self.seq + 1)
        entries = [EntryLine(seq, line.term, line.body) for seq, line in lines if line.kind is Kind.ENTRY]
        if answer.lines:
            self.move_to(self.seq + len(answer.lines), answer.lines[-1].term)
        if self.seq >= self.header.seq and self.is_behind:
            # The copy has changed since its header was read, so the end of that header would never be reached.
            self.header = answer.header
        return entries

    async def _read(self) -> Answer:
        """Get the next page from a copy that is at least as good as ``header``."""
        damaged: dict[bytes, None] = {}
        for is_last_try in (False, True):
            last = self.header.seq if self.seq < self.header.seq else 0
            request = Read(self.header.key, self.seq, last=last)
            for member in self._sources:
                answer = await self._ask(member, request)
                if answer.code is Code.DAMAGED:
                    damaged[member] = None
                elif answer.header is not None and rank(answer.header) >= rank(self.header):
                    return answer
            if not is_last_try:
                await self.poll(exact=True)
        if damaged:
            why = f"its line {self.seq + 1} is damaged on the disk of {self._members.names(damaged)}"
            raise KeepersUnreachable(self.header.id, [NodeId(member) for member in damaged], why)
        raise self._members.unreachable(self.header.id, self._sources)

    async def _ask(self, member: bytes, request: Read) -> Answer:
        if member == self._members.me:
            return await self._keeper.read(request)
        return await self._client.ask(member, request) or _NO_ANSWER

    async def parts(self, first: int, count: int, term: tuple[int, int, int]) -> bytes:
        """Return the joined bodies of ``count`` lines of that term from ``first`` on. It may run beside other calls."""
        key = self.header.key
        after = first - 1
        bodies: list[bytes] = []
        for is_last_try in (False, True):
            members = [*self._sources, *self.header.config.members]
            if is_last_try:
                answers = await self._client.survey(key, members)
                members = list(copies_in(answers))
            for member in dict.fromkeys(members):
                while len(bodies) < count:
                    request = Read(key, after + len(bodies), with_parts=True, last=after + count)
                    answer = await self._client.ask(member, request) or _NO_ANSWER
                    # Number and term identify a line, so any copy will do. Another term means another value.
                    if not answer.lines or any(line.term != term for line in answer.lines):
                        break
                    bodies += [line.body for line in answer.lines]
            if len(bodies) == count:
                return b"".join(bodies)
        raise self._members.unreachable(self.header.id, self.header.config.members)

    async def wait(self, watch: Watch) -> None:
        """Return when the record may have changed. The caller checks ``header``, and calls again."""
        key = self.header.key
        # The watch comes before the read, or a change between the two would be missed.
        woken = self._watches.add(key, watch)
        try:
            if await self._refresh(watch):
                return
            row = await woken
        finally:
            self._watches.remove(key, woken)
        if row is not None and self.seq <= len(row.lines):
            # The whole sealed record came with the notification, which saves a round trip for a short task.
            term = row.lines[self.seq - 1].term if self.seq else CREATED
            self.header = row.header
            self._sources = list(row.header.config.keepers)
            self._page = Answer(Code.DONE, row.header, term, tuple(row.lines[self.seq :])) if self.is_behind else None

    def _is_left_to_repair(self) -> bool:
        """Whether this node's copy is compared with the others in bulk, which saves a poll for each reader."""
        keeper = self._keeper
        key = self.header.key
        config = self.header.config
        if not keeper.has_many or not keeper.is_sound(key) or key in keeper.unverified:
            return False
        members = self._members
        return members.me in config.voters and members.is_able(members.me) and not members.missing(config)

    async def _refresh(self, watch: Watch) -> bool:
        """Read from one keeper, and leave a watch there. Return whether ``header`` has changed."""
        members = self._members
        before = self.header
        # One keeper is not enough after keepers came or went: it may be the one that has missed lines.
        have_changed = self._incarnations != members.incarnations(before.config) and not self._is_left_to_repair()
        was_held = self.is_held
        if have_changed or was_held:
            await self.poll()
            if progress(self.header) != progress(before) or self.is_held != was_held:
                return True
            # The poll has replaced the header by an equal one, which must not pass for a change below.
            before = self.header
        keepers = before.config.members
        if members.me in keepers:
            keepers = (members.me, *keepers)
        for keeper in dict.fromkeys(filter(members.is_able, keepers)):
            position = (self.seq, self.term)
            answer = await self._ask(keeper, Read(before.key, self.seq, watch))
            if answer.header is None or answer.code is Code.DAMAGED:
                continue
            if progress(answer.header) <= progress(self.header):
                # Another caller may have polled meanwhile.
                return self.header is not before
            self.header = answer.header
            self._sources = [keeper]
            # If another caller has read a page meanwhile, these lines are no longer the next ones.
            has_moved = position != (self.seq, self.term)
            self._page = answer if self.is_behind and not has_moved else None
            return True
        await self.poll()
        return progress(self.header) != progress(before)
