"""Asks several keepers the same question, and collects their answers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import TypeAlias

from mesh.base.errors import Closed, MeshError, NotReached, UnknownMember
from mesh.storage.batcher import Batcher
from mesh.storage.records.log import copies_in, is_majority
from mesh.storage.records.members import Members
from mesh.storage.records.wire import Answer, Code, Question, Read, encode
from mesh.transport.identity import NodeId

PATIENCE_S = 0.25  # once enough have answered, the others get this long (guess: a busy disk takes 50 ms)

Answers: TypeAlias = dict[bytes, Answer]

NOT_SENT = Answer(Code.REFUSED)


class Client:
    """Sends questions to present members only. No call raises what a request raises: that member has no answer."""

    def __init__(self, batcher: Batcher[Question, Answer], members: Members) -> None:
        self._batcher, self.members = batcher, members
        self.is_closed = False

    def send(self, member: bytes, question: Question, raw: bytes = b"") -> None:
        """Ask one member if it is present, and ignore its answer."""
        if (node := self._present(member)) is not None:
            self._batcher.send(node, question, raw)

    def _present(self, member: bytes) -> NodeId | None:
        peer = self.members.peer(member)
        return None if self.is_closed or peer is None or not peer.is_present else peer.id

    async def ask(self, member: bytes, question: Question) -> Answer | None:
        """The answer of one member. Raises ``Closed``."""
        return (await self.poll((member,), question)).get(member)

    async def poll(
        self,
        members: Iterable[bytes],
        question: Question,
        enough: Callable[[Answers], object] | None = None,
        *,
        patient: bool = False,
    ) -> Answers:
        """The answers of all ``members`` that give one, or only those so far once they are ``enough``.

        ``patient``: then wait ``PATIENCE_S`` more, unless the others have been late for longer already. A member to
        which nothing was sent counts as ``REFUSED``. Raises ``Closed``.
        """
        raw, poll = encode(question), _Poll(enough, self._is_late if patient else None)
        asked = [(member, node) for member in members if (node := self._present(member)) is not None]
        poll.open = [member for member, _ in asked]
        for member, node in asked:
            self._batcher.send(node, question, raw, partial(poll.on_answer, member))
        if asked:
            await poll.done
        if self.is_closed:
            raise Closed("asking the keepers of a task", "the node stopped")
        return poll.answers

    async def survey(self, key: str, members: Iterable[bytes], *, from_all: bool = False) -> Answers:
        """The header of a record at ``members``, and at the keepers that the best of their copies names. If that is no
        majority, the record may have moved, so the members that would keep a new one are asked too.

        ``from_all``: wait for all that are present, not only for a majority and a moment more.
        """
        answers: Answers = {}
        asked = set[bytes]()

        def is_enough(new: Answers) -> bool:
            copies = copies_in(answers | new)
            return any(each.is_sealed or is_majority(each.config, copies) for each in islice(copies.values(), 1))

        while members := [each for each in dict.fromkeys(members) if each not in asked]:
            asked.update(members)
            answers |= await self.poll(members, Read(key), None if from_all else is_enough, patient=True)
            best = next(iter(copies_in(answers).values()), None)
            members = () if best is None else best.config.members
            if asked.issuperset(members) and (not is_enough({}) or (from_all and len(members) == 1)):
                members = self.members.place(key.partition("/")[0])
        return answers

    def _is_late(self, member: bytes) -> bool:
        return self._batcher.lag_s(NodeId(member)) > PATIENCE_S


class _Poll:
    """One question under way to several members."""

    __slots__ = ("_enough", "_is_late", "_timer", "answers", "done", "open")

    def __init__(self, enough: Callable[[Answers], object] | None, is_late: Callable[[bytes], bool] | None) -> None:
        self._enough, self._is_late = enough, is_late
        self._timer: asyncio.TimerHandle | None = None
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.open: list[bytes] = []
        self.answers: Answers = {}

    def on_answer(self, member: bytes, outcome: Answer | MeshError) -> None:
        if self.done.done():
            return
        self.open.remove(member)
        if isinstance(outcome, Answer):
            self.answers[member] = outcome
        elif isinstance(outcome, NotReached | UnknownMember):
            self.answers[member] = NOT_SENT
        if not self.open:
            self._end()
        elif self._timer is None and self._enough is not None and self._enough(self.answers):
            if self._is_late is None or all(map(self._is_late, self.open)):
                self._end()
            else:
                self._timer = self.done.get_loop().call_later(PATIENCE_S, self._end)

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self.done.done():
            self.done.set_result(None)
