"""Writes to one record: claims it, appends lines, and changes its keepers. ``log`` says why that is safe."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random

from mesh.storage.records.client import Answers, Client
from mesh.storage.records.errors import NotWritten
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.log import (
    GRANTED,
    LACKING,
    NONCE_BITS,
    copies_in,
    extended,
    is_doubted,
    is_majority,
    next_ballot,
    pages,
    provisional_term,
)
from mesh.storage.records.reader import Reader
from mesh.storage.records.watches import Watches
from mesh.storage.records.wire import Append, Claim, Code, Commit, Config, Fetch, Header, Kind, Line, Term, encode

CATCH_UP_S = (0.002, 0.01, 0.03, 0.1, 0.3, 0.6)  # pauses while a keeper that is needed fetches what it lacks


class Writer(Reader):
    """Use: ``poll``, ``claim`` or ``fork``, read all pages, then ``append``. After ``NotWritten`` begin again: the
    lines may or may not be in the record, which their numbers and term show."""

    def __init__(self, client: Client, keeper: Keeper, watches: Watches, header: Header, rng: Random) -> None:
        super().__init__(client, keeper, watches, header)
        self._rng = rng
        self.own_term: Term | None = None  # None: it may not write

    @property
    def is_provisional(self) -> bool:
        """Whether it writes without a majority."""
        return self.own_term is not None and self.own_term[2] > 0

    def use_first_ballot(self) -> None:
        """Write without a claim. Only for the one writer that the first keeper has chosen."""
        self.own_term = GRANTED, 0, 0

    def _ballot(self) -> int:
        return next_ballot([self.header, *copies_in(self._answers).values()], self._rng.getrandbits(NONCE_BITS))

    async def claim(self) -> None:
        """Get the promise of a majority, and take the best of their copies as ``header``. Raises ``NotWritten``.

        It is tried only if the last ``poll`` showed a majority, so that a node that is cut off disturbs no writer.
        """
        config, self.own_term = self.header.config, None
        if not is_majority(config, _done(self._answers)):
            self._ask_to_fetch(self._answers)
            raise NotWritten
        ballot = self._ballot()
        answers = await self._client.poll(
            config.members, Claim(self.header.key, ballot), lambda got: is_majority(config, _done(got)), patient=True
        )
        promised = {member: answers[member] for member in _done(answers)}
        best = next(iter(copies_in(promised).values()), None)
        if best is None or not is_majority(best.config, promised):
            raise NotWritten
        self._take(promised)
        self.own_term = ballot, 0, 0

    def fork(self) -> None:
        """Continue the best copy of the last ``poll`` provisionally. Raises ``NotWritten`` while the other keepers are
        still waited for, and for a copy that may be obsolete."""
        config, self.own_term = self.header.config, None
        if self._members.minority_wait_s(config) > 0 or is_doubted(config, self._answers):
            raise NotWritten
        self.own_term = provisional_term(self.header, self._ballot())

    async def append(self, bodies: Sequence[tuple[Kind, bytes]], head: bytes = b"", *, patient: bool = False) -> int:
        """Add lines, and return how many keepers have them: a majority, or for a provisional writer at least one.
        ``patient``: give the other keepers a moment too. Raises ``NotWritten``."""
        term, self.own_term = self.own_term, None  # unless all goes well, it must not write other lines in this term
        assert term is not None and not self.is_behind
        *others, last = pages([Line(term, kind, body) for kind, body in bodies])
        for page in others:
            await self._append(page, b"", patient=False)
        copies = await self._append(last, head, patient=patient)
        self.own_term = term
        return copies

    async def _append(self, lines: list[Line], head: bytes, *, patient: bool) -> int:
        before, header = self.header, extended(self.header, lines, head)
        config, question = header.config, Append(header.key, self.seq, self.term, lines, head)
        members = config.members
        if config is not before.config:  # those that are no longer named learn it too
            members = (*dict.fromkeys((*members, *before.config.members)),)

        def is_enough(answers: Answers) -> bool:
            done = _done(answers)
            return any(each in config.members for each in done) if header.term[2] else is_majority(config, done)

        for pause in CATCH_UP_S:
            answers = await self._client.poll(members, question, is_enough, patient=patient)
            if is_enough(answers):
                self.header, self._sources = header, _done(answers)
                self.move_to(header.seq, header.term)
                return len(self._sources)
            codes = {each.code for each in answers.values()}
            if Code.FENCED in codes or codes <= {Code.DONE, Code.REFUSED}:
                break
            self._ask_to_fetch(answers)
            await asyncio.sleep(pause)
        raise NotWritten

    def _ask_to_fetch(self, answers: Answers) -> None:
        """A keeper that lacks the record cannot know where to get it."""
        members = self.header.config.members
        for member in members:
            if member in answers and answers[member].code in (*LACKING, Code.DAMAGED):
                self._client.send(member, Fetch(self.header.key, members))

    def commit(self, keep_ms: int = 0) -> None:
        """Let the keepers know that the last ``append`` had a majority. ``keep_ms`` above 0 seals the record."""
        header = self.header
        question = Commit(header.key, header.seq, header.term, keep_ms)
        raw = encode(question)
        former = header.former.members if header.former is not None and header.config.seq == header.seq else ()
        for member in dict.fromkeys((*header.config.members, *former)):
            self._client.send(member, question, raw)

    # -- keepers -----------------------------------------------------------------------------------------------------

    async def prepare(self, keepers: Sequence[bytes]) -> None:
        """Return when all of ``keepers`` that are new, and a majority of them, have a verified copy. Raises
        ``NotWritten``; they go on fetching.

        A keeper without a copy cannot vote, so naming it first could cost the record its majority.
        """
        config = self.header.config
        new, question = (
            [each for each in keepers if each not in config.keepers],
            Fetch(self.header.key, config.members, True),
        )
        if not is_majority(Config(tuple(keepers)), [*new, *_done(self._answers)]):
            self._ask_to_fetch(self._answers)
            raise NotWritten
        for pause in (*CATCH_UP_S, 0.0):
            answers = await self._client.poll(new, question)
            if any(answers.get(each) is None or answers[each].code is Code.REFUSED for each in new):
                break
            new = [each for each in new if answers[each].code is not Code.DONE]
            if not new:
                return
            await asyncio.sleep(pause)
        raise NotWritten

    async def change_keepers(self, keepers: tuple[bytes, ...]) -> None:
        """Finish the change that is under way, or else change to ``keepers``, after ``prepare`` and ``claim``. Raises
        ``NotWritten``."""
        config = self.header.config
        if self.header.committed < config.seq and self.term != self.own_term:
            await self.append([(Kind.EMPTY, b"")])  # a change is written only behind one that is committed
        if not config.joining:
            await self.append([(Kind.CONFIG, encode(Config(config.keepers, keepers)))])
        await self.append([(Kind.CONFIG, encode(Config(config.joining or keepers)))])
        self.commit()


def _done(answers: Answers) -> list[bytes]:
    return [member for member, each in answers.items() if each.code is Code.DONE]
