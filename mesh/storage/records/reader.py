"""Reads one record from its keepers, page by page, and waits for it to change."""

from __future__ import annotations

from typing import NamedTuple

from mesh.storage.errors import KeepersUnreachable, UnknownRecord
from mesh.storage.records.client import Answers, Client
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.log import Rank, copies_in, is_doubted, is_obsolete, rank
from mesh.storage.records.watches import Watches
from mesh.storage.records.wire import CREATED, Answer, Code, Header, Kind, Read, Term, Watch
from mesh.transport.identity import NodeId


class Entry(NamedTuple):
    """A line of the record's user. Its number and term identify it for good."""

    seq: int
    term: Term
    body: bytes


class Reader:
    """``header`` is the best copy seen so far, and ``seq`` and ``term`` are of the last line that was read.

    Lines above ``header.committed`` may still be replaced. The reader then starts again from the first line. Methods
    raise ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``. One caller at a time reads pages; others may
    poll and wait meanwhile.
    """

    def __init__(self, client: Client, keeper: Keeper, watches: Watches, header: Header) -> None:
        self._client, self._keeper, self._watches, self._members = client, keeper, watches, client.members
        self.header = header
        self.seq, self.term = 0, CREATED
        self._sources: list[bytes] = []  # members whose copy is ``header``
        self._answers: Answers = {}  # of the last ``poll``
        self._standing: list[int] | None = None  # of the keepers then
        self._page: Answer | None = None  # the lines behind ``seq``, if they came with the header

    @property
    def is_behind(self) -> bool:
        """Whether ``header`` has lines that were not read yet."""
        return self.seq != self.header.seq or self.term != self.header.term

    def move_to(self, seq: int, term: Term) -> None:
        """Continue behind that line."""
        self.seq, self.term, self._page = seq, term, None

    def follow(self, other: Reader) -> None:
        """Take the header that another reader of the record has seen, unless this one's is newer."""
        if other.header.key == self.header.key and _progress(other.header) >= _progress(self.header):
            self.header, self._sources = other.header, other._sources

    def assume_current(self) -> None:
        """The caller wrote ``header`` a moment ago: there is nothing to read, and no keeper to ask."""
        self.move_to(self.header.seq, self.header.term)
        self._sources, self._standing = [*self.header.config.keepers], self._members.standing(self.header.config)

    async def poll(self, *, exact: bool = False) -> None:
        """Ask all keepers for their headers, and take the best. Unless it is ``exact``, a reader that has seen a better
        copy than they show keeps that."""
        client, key, standing = self._client, self.header.key, self._members.standing(self.header.config)
        answers = await client.survey(key, self.header.config.members)
        if not copies_in(answers):
            others = [each for each in self._members.present() if each not in answers]
            answers |= await client.survey(key, others)
        best = next(iter(copies_in(answers).values()), None)
        if not (best and best.is_sealed) and is_obsolete(best or self.header, answers):
            raise UnknownRecord(self.header.id)
        if best is None or (not best.is_sealed and is_doubted(best.config, answers)):
            keepers = (best or self.header).config.members
            away = [each for each in keepers if answers.get(each, _SILENT).code is Code.REFUSED]
            if best is None and not away:
                raise UnknownRecord(self.header.id)
            if damaged := [each for each in keepers if answers.get(each, _SILENT).code is Code.DAMAGED]:
                why = f"its copies on {', '.join(map(self._members.name, damaged))} are damaged, so it has no majority"
                raise KeepersUnreachable(self.header.id, [*map(NodeId, away or damaged)], why)
            raise self._members.unreachable(self.header.id, away or keepers)
        self._answers, self._standing = answers, standing
        if exact or self.is_behind or rank(best) >= rank(self.header):
            self._take(answers)

    def _take(self, answers: Answers) -> None:
        copies = copies_in(answers)
        self.header = next(iter(copies.values()))
        self._sources = [member for member, each in copies.items() if rank(each) == rank(self.header)]
        self._sources.sort(key=lambda each: each != self._members.me)
        self._page = None

    async def page(self) -> list[Entry] | None:
        """The next entries, while ``is_behind``. None: what was read before does not count, and is read again."""
        answer = self._page or await self._read()
        self._page = None
        assert answer.header is not None
        if answer.term != self.term:
            self.header = answer.header
            self.move_to(0, CREATED)
            return None
        lines = enumerate(answer.lines, self.seq + 1)
        entries = [Entry(seq, line.term, line.body) for seq, line in lines if line.kind is Kind.ENTRY]
        if answer.lines:
            self.move_to(self.seq + len(answer.lines), answer.lines[-1].term)
        if self.seq >= self.header.seq and self.is_behind:  # the copy has changed since its header was read
            self.header = answer.header
        return entries

    async def _read(self) -> Answer:
        damaged = dict[bytes, None]()
        for is_last_try in (False, True):
            question = Read(self.header.key, self.seq, last=self.header.seq if self.seq < self.header.seq else 0)
            for member in self._sources:
                answer = await self._ask(member, question)
                if answer.code is Code.DAMAGED:
                    damaged[member] = None
                elif answer.header and rank(answer.header) >= rank(self.header):
                    return answer
            if not is_last_try:
                await self.poll(exact=True)
        if damaged:
            why = f"its line {self.seq + 1} is damaged on the disk of {', '.join(map(self._members.name, damaged))}"
            raise KeepersUnreachable(self.header.id, [*map(NodeId, damaged)], why)
        raise self._members.unreachable(self.header.id, self._sources)

    async def _ask(self, member: bytes, question: Read) -> Answer:
        if member == self._members.me:
            return await self._keeper.read(question)
        return await self._client.ask(member, question) or _SILENT

    async def parts(self, first: int, count: int, term: Term) -> bytes:
        """The bodies of ``count`` lines of that term from ``first`` on, joined. It may run beside other calls."""
        key, bodies = self.header.key, list[bytes]()
        for is_last_try in (False, True):
            members = [*self._sources, *self.header.config.members]
            if is_last_try:
                members = [*copies_in(await self._client.survey(key, members))]
            for member in dict.fromkeys(members):
                while len(bodies) < count:
                    question = Read(key, first - 1 + len(bodies), with_parts=True, last=first - 1 + count)
                    lines = (await self._client.ask(member, question) or _SILENT).lines
                    if not lines or any(each.term != term for each in lines):
                        break
                    bodies += [each.body for each in lines]
            if len(bodies) == count:
                return b"".join(bodies)
        raise self._members.unreachable(self.header.id, self.header.config.members)

    async def wait(self, watch: Watch) -> None:
        """Return when ``header`` has changed, or may have: the caller looks, and calls again."""
        key = self.header.key
        woken = self._watches.add(key, watch)
        try:
            if await self._look(watch):
                return
            row = await woken
        finally:
            self._watches.remove(key, woken)
        if row is not None and self.seq <= len(row.lines):
            term = row.lines[self.seq - 1].term if self.seq else CREATED
            self.header, self._sources = row.header, [*row.header.config.keepers]
            self._page = Answer(Code.DONE, row.header, term, row.lines[self.seq :]) if self.is_behind else None

    async def _look(self, watch: Watch) -> bool:
        """Ask one keeper, and leave a watch there; whether ``header`` has changed. All are asked if one has changed."""
        before, config, members = self.header, self.header.config, self._members
        if self._standing != members.standing(config):
            await self.poll()
            if _progress(self.header) != _progress(before):
                return True
        candidates = [members.me] if members.me in config.members else []
        for member in dict.fromkeys(filter(members.is_able, [*candidates, *config.members])):
            position = self.seq, self.term
            answer = await self._ask(member, Read(before.key, self.seq, watch))
            if answer.header is None or answer.code is Code.DAMAGED:
                continue
            if _progress(answer.header) <= _progress(self.header):
                return self.header is not before
            self.header, self._sources = answer.header, [member]
            self._page = answer if self.is_behind and position == (self.seq, self.term) else None
            return True
        await self.poll()
        return _progress(self.header) != _progress(before)


_SILENT = Answer(Code.REFUSED)


def _progress(header: Header) -> tuple[Rank, int]:
    return rank(header), header.committed
