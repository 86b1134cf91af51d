"""Writes to one record: claims it, appends lines, and changes its keepers. ``log`` explains why that is safe."""

import asyncio
from collections.abc import Sequence
from random import Random

from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.errors import NotWritten
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.log import (
    FIRST_TERM,
    LACKING,
    NONCE_BITS,
    Answers,
    best_of,
    code_of,
    copies_in,
    extended,
    is_majority,
    may_be_obsolete,
    members_with,
    next_ballot,
    pages,
    provisional_term,
)
from gossamer.mesh.extensions.records.reader import RecordReader
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import (
    Append,
    Claim,
    Code,
    Commit,
    Config,
    Fetch,
    Header,
    Kind,
    Line,
    Read,
    Term,
    encode,
    regular_term,
)

CATCH_UP_S = (0.002, 0.01, 0.03, 0.1, 0.3, 0.6)  # pauses while a keeper that is needed fetches what it lacks


class RecordWriter(RecordReader):
    """The proposer of Paxos. Call ``poll``, then ``claim`` or ``fork``, read all pages, and then ``append``.

    After ``NotWritten`` begin again. The lines may or may not be in the record: look for their numbers and term.
    """

    def __init__(self, client: Client, keeper: Keeper, watches: Watches, header: Header, rng: Random) -> None:
        super().__init__(client, keeper, watches, header)
        self._rng = rng
        self.own_term: Term | None = None  # None while it may not write

    @property
    def is_provisional(self) -> bool:
        """Whether it writes without a majority."""
        return self.own_term is not None and self.own_term.is_provisional

    def use_first_ballot(self) -> None:
        """Write without a claim. Only the one writer that the first keeper has chosen may call this."""
        self.own_term = FIRST_TERM

    def _next_ballot(self) -> int:
        seen = [self.header, *copies_in(self._answers).values()]
        return next_ballot(seen, self._rng.getrandbits(NONCE_BITS))

    async def claim(self) -> None:
        """Get the promise of a majority, and take the best of their copies as ``header``. Raises ``NotWritten``."""
        self.own_term = None
        config = self.header.config

        def has_majority(answers: Answers) -> bool:
            return is_majority(config, members_with(Code.DONE, answers))

        # The last poll serves as Raft's pre-vote. A claim that cannot win would still fence the current writer at the
        # keepers that it reaches.
        if not has_majority(self._answers):
            self._ask_to_fetch(self._answers)
            raise NotWritten
        ballot = self._next_ballot()
        answers = await self._client.poll(config.members, Claim(self.header.key, ballot), has_majority, with_grace=True)
        promises = {member: answers[member] for member in members_with(Code.DONE, answers)}
        best = best_of(copies_in(promises))
        # The keepers may have changed since the poll. A majority of the former ones would not fence the new ones.
        if best is None or not is_majority(best.config, promises):
            raise NotWritten
        # The headers of the poll do not suffice: the previous writer could commit more until the promises were given.
        self._adopt_best(promises)
        self.own_term = regular_term(ballot)

    def fork(self) -> None:
        """Continue the best copy of the last ``poll`` provisionally.

        Raises ``NotWritten`` while the other keepers are still waited for, and for a possibly obsolete copy.
        """
        self.own_term = None
        config = self.header.config
        if self._members.minority_wait_s(config) > 0 or may_be_obsolete(config, self._answers):
            raise NotWritten
        self.own_term = provisional_term(self.header, self._next_ballot())

    async def append(
        self,
        bodies: Sequence[tuple[Kind, bytes]],
        head: bytes = b"",
        *,
        with_grace: bool = False,
        quorum_first: bool = False,
    ) -> int:
        """Add lines, and return how many keepers have them: a majority, or for a provisional writer at least one.

        ``with_grace`` gives the other keepers ``client.GRACE_S`` to answer too. With ``quorum_first``, only a majority
        gets the lines at once, and the third keeper with its next request. Raises ``NotWritten``.
        """
        term = self.own_term
        # After a failure or a cancellation some keepers may have these lines. Other lines with the same numbers and
        # term would pass for them, so the term is given up unless the write succeeds.
        self.own_term = None
        assert term is not None and not self.is_behind
        *earlier_pages, last_page = pages([Line(term, kind, body) for kind, body in bodies])
        # The head describes all of the lines, so only the last page carries it.
        for page in earlier_pages:
            await self._append_page(page, b"", with_grace=False)
        reserve = self._client.reserve_of(self.header.config) if quorum_first and not with_grace else None
        copies = await self._append_page(last_page, head, with_grace=with_grace, reserve=reserve)
        self.own_term = term
        return copies

    async def _append_page(
        self, lines: list[Line], head: bytes, *, with_grace: bool, reserve: bytes | None = None
    ) -> int:
        header = extended(self.header, lines, head)
        request = Append(header.key, self.seq, self.term, lines, head)
        config = header.config
        receivers = config.members
        if config is not self.header.config:
            # Keepers that are no longer named get the line too, or they would still act for the record.
            receivers = tuple(dict.fromkeys(receivers + self.header.config.members))
        is_provisional = header.term.is_provisional

        def is_enough(answers: Answers) -> bool:
            accepted = members_with(Code.DONE, answers)
            if is_provisional:
                return any(member in config.members for member in accepted)
            return is_majority(config, accepted)

        for pause in CATCH_UP_S:
            answers = await self._client.poll(receivers, request, is_enough, with_grace=with_grace, reserve=reserve)
            if is_enough(answers):
                # The first lines can overtake the creation. A repeat costs less than the fetch that would follow.
                for keeper in members_with(Code.MISSING, answers):
                    self._client.send(keeper, request)
                self.header = header
                self._sources = members_with(Code.DONE, answers)
                self.move_to(header.seq, header.term)
                return len(self._sources)
            codes = {answer.code for answer in answers.values()}
            may_catch_up = bool(codes - {Code.DONE, Code.REFUSED})
            if Code.FENCED in codes or not may_catch_up:
                break
            self._ask_to_fetch(answers)
            await asyncio.sleep(pause)
        raise NotWritten

    def _ask_to_fetch(self, answers: Answers) -> None:
        """Name the keepers to those of them that have no header, and so cannot know where to get the record."""
        members = self.header.config.members
        for member in members:
            code = code_of(member, answers)
            if code in LACKING or code is Code.DAMAGED:
                self._client.send(member, Fetch(self.header.key, members))

    def commit(self, keep_ms: int = 0) -> None:
        """Notify the keepers that the last ``append`` had a majority. ``keep_ms`` above 0 seals the record."""
        header = self.header
        request = Commit(header.key, header.seq, header.term, keep_ms)
        raw = encode(request)
        receivers = header.config.members
        if header.former is not None and header.config.seq == header.seq:
            # Former keepers hold their copies until they know that the change is final.
            receivers += header.former.members
        for member in dict.fromkeys(receivers):
            self._client.send(member, request, raw)

    # -- keepers -----------------------------------------------------------------------------------------------------

    async def replace_keepers(self, keepers: tuple[bytes, ...]) -> None:
        """Do all steps of a change, unless another node makes one first. Call ``poll`` first. Raises ``NotWritten``."""
        config = self.header.config
        await self.prepare(keepers)
        await self.claim()
        if self.header.config == config:
            self.assume_current()
            await self.change_keepers(keepers)

    async def prepare(self, keepers: Sequence[bytes]) -> None:
        """Return when all of ``keepers`` that are new have a verified copy. Call ``poll`` first.

        A keeper without one cannot vote, so naming it first could cost the record its majority. Raises ``NotWritten``;
        the new keepers then continue to fetch.
        """
        config = self.header.config
        learners = [keeper for keeper in keepers if keeper not in config.keepers]
        # From its first line on, the change needs a majority of the next set. A keeper that stays may lack a copy too.
        if not is_majority(Config(tuple(keepers)), learners + members_with(Code.DONE, self._answers)):
            self._ask_to_fetch(self._answers)
            raise NotWritten
        await self.copy_to(learners)

    async def copy_to(self, learners: Sequence[bytes]) -> None:
        """Return when these members, which the record is about to name, have a verified copy. Raises ``NotWritten``."""
        request = Fetch(self.header.key, self.header.config.members, is_new=True)
        for pause in (*CATCH_UP_S, 0.0):
            answers = await self._client.poll(learners, request)
            if any(code_of(learner, answers) is Code.REFUSED for learner in learners):
                break
            learners = [learner for learner in learners if answers[learner].code is not Code.DONE]
            if not learners:
                return
            await asyncio.sleep(pause)
        raise NotWritten

    async def change_keepers(self, keepers: tuple[bytes, ...]) -> None:
        """Finish the change that is under way, or else change to ``keepers``.

        Call ``prepare`` and ``claim`` first. Raises ``NotWritten``.
        """
        config = self.header.config
        await self._commit_last_change()
        if not config.joining:
            joint = Config(config.keepers, joining=keepers)
            await self.append([(Kind.CONFIG, encode(joint))])
        # The joint line is committed, so the old keepers can no longer decide alone. Only now may the new ones.
        final = Config(config.joining or keepers)
        await self.append([(Kind.CONFIG, encode(final))])
        self.commit()

    async def change_stand_ins(self, stand_ins: tuple[bytes, ...]) -> None:
        """Name other stand-ins, or none. Call ``copy_to`` and ``claim`` first. Raises ``NotWritten``."""
        await self._commit_last_change()
        # The majorities stay the same, so one line is enough.
        config = Config(self.header.config.keepers, stand_ins=stand_ins)
        await self.append([(Kind.CONFIG, encode(config))])
        self.commit()
        # The keepers are about to leave, and a stand-in that is behind can fetch only from them.
        for pause in CATCH_UP_S:
            answers = await self._client.poll(stand_ins, Read(self.header.key))
            if all(copy.config == self.header.config for copy in copies_in(answers).values()):
                return
            await asyncio.sleep(pause)

    async def _commit_last_change(self) -> None:
        # Otherwise two sets that are two steps apart could both be in use, and their majorities need not overlap. Any
        # line that this writer has appended has committed it.
        if not self.header.is_config_committed and self.term != self.own_term:
            await self.append([(Kind.EMPTY, b"")])
