"""Reads and writes all copies of one record, and finds the newest one."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random

from msgspec.structs import replace

from mesh.base.errors import MeshError
from mesh.core.extension import Context
from mesh.storage.batcher import LATER
from mesh.storage.blobs.base import COPIES
from mesh.storage.blobs.log import rank
from mesh.storage.blobs.placement import Placement
from mesh.storage.blobs.questions import QuestionBatcher
from mesh.storage.blobs.wire import (
    BEHIND,
    CLOSED,
    DIFFERS,
    DONE,
    FENCED,
    MISSING,
    Answer,
    Append,
    Claim,
    Header,
    Line,
    Read,
)
from mesh.storage.errors import KeepersUnreachable, RecordFenced, UnknownRecord
from mesh.transport.identity import NodeId

TRIES = 4
IN_FLIGHT_S = 0.02  # a record may still be in flight to a keeper: wait, and ask it again before a repair
PUSHED_S = 15.0  # time limit of a push; the next one continues where it stopped
HINTS_MAX = 10_000  # records of which a keeper missed a write; beyond it, the sweep finds them later
REPAIRED_AT_ONCE = 32
SINGLES_MAX = 256  # entries per page, where each needs its own question


@dataclass(slots=True)
class Copy:
    """The result of a read. ``lines`` follow the entry ``after``, at which the hash chain was ``chain``."""

    header: Header
    after: int
    chain: bytes
    lines: list[Line] = field(default_factory=list)


class Copies:
    """Queries the keepers of a record, and all members if the keepers do not have it."""

    def __init__(self, context: Context, push: str, placement: Placement, questions: QuestionBatcher) -> None:
        """``push`` names the request that makes a member send its copy to others."""
        self._context, self._push, self._placement, self._questions = context, push, placement, questions
        self._wanted: dict[str, int] = {}  # the number of copies, where it differs from the default
        self._hints: dict[str, None] = {}

    def keepers(self, id: str) -> list[NodeId]:
        """Return the keepers of the record."""
        return self._placement.keepers(id, self._wanted.get(id, COPIES))

    def holders(self, id: str) -> list[NodeId]:
        """Return its keepers, and the other members that may have a better copy."""
        return self._placement.holders(id, self._wanted.get(id, COPIES))

    async def first_keepers(self, id: str, copies: int) -> list[NodeId]:
        """Return the keepers of a new record."""
        await self._placement.probed()
        self._want(id, copies)
        return self.keepers(id)

    def _want(self, id: str, copies: int) -> None:
        """Remember how many copies the record should have."""
        self._wanted.pop(id, None)
        if copies != COPIES:
            self._wanted[id] = copies
            if len(self._wanted) > HINTS_MAX:
                del self._wanted[next(iter(self._wanted))]

    async def read(self, id: str, after: int, *, watch: bool = False) -> Copy:
        """Return the best copy, with entries after ``after``. Raises ``UnknownRecord`` and ``KeepersUnreachable``."""
        for _ in range(TRIES):
            holders = self.holders(id)  # the holders may change once they have answered
            answers = await self._questions.ask_all(holders, Read(id, -1), Read(id, after, watch))
            if holders[0] in answers and answers[holders[0]].code == LATER:
                del answers[holders[0]]
                if (page := await self._more(id, holders[0], after)) is not None:
                    answers[holders[0]] = page
            member, header = await self._best(id, answers)
            if any(answers[each].header is None for each in self.keepers(id) if each in answers):
                self.hint(id)
            answer = answers.get(member) if member == holders[0] else await self._more(id, member, after)
            copy = Copy(header, after, b"" if answer is None else answer.chain)
            while answer is not None and answer.header is not None:
                copy.header, copy.lines = answer.header, [*copy.lines, *answer.lines]
                if not answer.more:
                    return copy
                answer = await self._more(id, member, after + len(copy.lines))
        raise KeepersUnreachable(id, self.keepers(id))

    async def _more(self, id: str, member: NodeId, after: int) -> Answer | None:
        """Read the next page.

        A member of protocol version 1 makes pages of many entries too large for a message, so it is asked for those
        entries one by one.
        """
        answer = await self._questions.ask(member, Read(id, after))
        if isinstance(answer, MeshError) or answer.code != LATER:
            return None if isinstance(answer, MeshError) else answer
        asked = [self._questions.ask(member, Read(id, after + at, is_single=True)) for at in range(SINGLES_MAX)]
        page: Answer | None = None
        for each in await asyncio.gather(*asked):
            if isinstance(each, MeshError) or not each.lines:
                break
            before = each if page is None else replace(page, lines=page.lines + each.lines)
            page = replace(before, header=each.header, more=each.more)
        return page

    async def _best(self, id: str, answers: Mapping[NodeId, Answer]) -> tuple[NodeId, Header]:
        """Find the member with the best copy: among these answers, or else among all members."""
        found = _headers(answers)
        if not found:
            others = [each for each in self._placement.here if each not in answers]
            found = _headers(await self._questions.ask_all(others, Read(id, -1)))
        if not found:
            raise self.missing(id)
        member = max(found, key=lambda each: rank(found[each]))
        self._want(id, found[member].copies)
        return member, found[member]

    async def write(self, question: Claim | Append, first: Claim | None = None) -> dict[NodeId, Answer]:
        """Send a write to the keepers, and return the answers of those that accepted it.

        A keeper that lacks part of the record receives that part first.
        """
        id, answers, done = question.id, dict[NodeId, Answer](), dict[NodeId, Answer]()
        for number in range(TRIES):
            keepers = self.keepers(id)
            members = keepers if first is None else self.holders(id)
            answers = await self._questions.ask_all(members, question, first)
            for each in members[len(keepers) :]:  # they need not have it
                if each in answers and answers[each].code == MISSING:
                    del answers[each]
            for given in answers.values():
                if given.code in (FENCED, CLOSED, DIFFERS) and given.header is not None:
                    why = {CLOSED: "is closed", DIFFERS: "has other entries there"}.get(given.code, "")
                    raise RecordFenced(id, given.header.epoch[1], why)
            done = {member: each for member, each in answers.items() if each.code == DONE}
            if done and len(done) == len(answers) and len({_chain(each) for each in done.values()}) == 1:
                if len(done) < len(keepers):
                    self.hint(id)
                return done
            if not answers:
                raise KeepersUnreachable(id, keepers)
            if not number and any(each.code == MISSING for each in answers.values()):
                await asyncio.sleep(IN_FLIGHT_S)
            else:
                await self.repair(id)
        if not done:
            behind = [each.header for each in answers.values() if each.code == BEHIND and each.header is not None]
            if isinstance(question, Append) and any(each.seq >= question.after for each in behind):
                raise RecordFenced(id, behind[0].epoch[1], "went on without this owner on the other side of a cut")
            raise KeepersUnreachable(id, self._placement.away)
        self.hint(id)
        return done

    def missing(self, id: str) -> MeshError:
        """Return the error for a record that no online member has."""
        away = self._placement.away
        return KeepersUnreachable(id, away) if away else UnknownRecord(id)

    async def repair(self, id: str) -> None:
        """Send the best copy to every keeper. Raises ``UnknownRecord`` and ``KeepersUnreachable``."""
        best, _ = await self._best(id, await self._questions.ask_all(self.holders(id), Read(id, -1)))
        others = [bytes(each) for each in self.keepers(id) if each != best]
        try:
            pushed = await self._context.request(best, self._push, [id, others], timeout=PUSHED_S)
        except MeshError as failed:
            self.hint(id)
            raise KeepersUnreachable(id, [best]) from failed
        if len(pushed) < len(others):
            self.hint(id)

    def hint(self, id: str) -> None:
        """Schedule a repair, because a keeper may have missed a write."""
        if len(self._hints) < HINTS_MAX:
            self._hints[id] = None

    async def repair_hinted(self, rng: Random) -> None:
        """Repair the records of which a keeper may have missed a write."""
        hinted, self._hints = [*self._hints], {}
        rng.shuffle(hinted)
        for at in range(0, len(hinted), REPAIRED_AT_ONCE):
            part = hinted[at : at + REPAIRED_AT_ONCE]
            for id, wrong in zip(
                part, await asyncio.gather(*map(self.repair, part), return_exceptions=True), strict=True
            ):  # fmt: skip
                if isinstance(wrong, MeshError) and not isinstance(wrong, UnknownRecord):
                    self.hint(id)


def _headers(answers: Mapping[NodeId, Answer]) -> dict[NodeId, Header]:
    return {member: answer.header for member, answer in answers.items() if answer.header is not None}


def _chain(answer: Answer) -> bytes:
    return answer.header.chain if answer.header is not None else answer.chain
