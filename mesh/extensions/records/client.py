"""Quorum requests: sends one request to several keepers (replicas) of a task record, and collects the responses."""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from gossamer.mesh.base.errors import Closed, MeshError, NotReached, UnknownMember
from gossamer.mesh.extensions.records.log import Answers, best_of, code_of, copies_in, is_majority
from gossamer.mesh.extensions.records.members import COPIES, Members
from gossamer.mesh.extensions.records.wire import Answer, Code, Config, KeeperRequest, Read, encode, id_of
from gossamer.mesh.extensions.storage.batcher import LINGER_S, Batcher
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending

GRACE_S = 0.25  # once enough have answered, the others get this long (guess: a busy disk takes 50 ms)
JITTER_S = 0.003  # round trips that differ by less count as equal; a guess

NOT_SENT = Answer(Code.REFUSED)


class Client:
    """Sends requests to members that are online. A failed request raises nothing: its response is simply missing."""

    def __init__(self, batcher: Batcher[KeeperRequest, Answer], members: Members) -> None:
        self._batcher = batcher
        self.members = members
        self.is_closed = False

    def send(self, member: bytes, request: KeeperRequest, raw: bytes = b"") -> None:
        """Ask one member, and ignore its answer. ``raw`` is the encoded request, if the caller has it."""
        node = self._node_if_present(member)
        if node is not None:
            self._batcher.send(node, request, raw)

    def _node_if_present(self, member: bytes) -> NodeId | None:
        peer = self.members.peer(member)
        if self.is_closed or peer is None or not peer.is_present:
            return None
        return peer.id

    async def ask(self, member: bytes, request: KeeperRequest) -> Answer | None:
        """Return the answer of one member, if it gives one. Raises ``Closed``."""
        answers = await self.poll((member,), request)
        return answers.get(member)

    async def poll(
        self,
        members: Iterable[bytes],
        request: KeeperRequest,
        enough: Callable[[Answers], object] | None = None,
        *,
        with_grace: bool = False,
        reserve: bytes | None = None,
    ) -> Answers:
        """Return the answers of ``members`` when all requests have ended, or as soon as the answers are ``enough``.

        ``with_grace`` gives the remaining members ``GRACE_S`` more. The request to the member ``reserve`` is deferred,
        unless another member refuses. Raises ``Closed``.
        """
        raw = encode(request)
        ask_reserve = None if reserve is None else partial(self._batcher.flush, NodeId(reserve))
        poll = _Poll(enough, self._is_late if with_grace else None, ask_reserve)
        asked = []
        for member in members:
            node = self._node_if_present(member)
            if node is not None:
                asked.append((member, node))
                poll.pending.append(member)
        # A send can fail at once. That would end the poll if the other members were not pending yet.
        on_answer = poll.on_answer
        for member, node in asked:
            self._batcher.send(node, request, raw, partial(on_answer, member), is_deferred=member == reserve)
        if asked:
            await poll.done
        if self.is_closed:
            raise Closed("asking the keepers of a task", "the node stopped")
        return poll.answers

    async def survey(self, key: str, members: Iterable[bytes], *, from_all: bool = False) -> Answers:
        """Read the header of a record from ``members``, and follow it to its current keepers. Raises ``Closed``.

        ``from_all`` waits for all that are present, and not only for a majority and ``GRACE_S``.
        """
        answers: Answers = {}
        asked: set[bytes] = set()

        def is_enough(new: Answers) -> bool:
            return _is_conclusive(answers | new)

        while True:
            unasked = [member for member in dict.fromkeys(members) if member not in asked]
            if not unasked:
                return answers
            asked.update(unasked)
            answers |= await self.poll(unasked, Read(key), None if from_all else is_enough, with_grace=True)
            best = best_of(copies_in(answers))
            members = () if best is None else best.config.members
            if asked.issuperset(members):
                # A single keeper is its own majority, so no other keeper would show that its copy is outdated.
                is_unchecked = from_all and len(members) == 1
                if is_unchecked or not _is_conclusive(answers):
                    # The record may have moved. Replacements are chosen in the same order as the keepers of a new one.
                    members = self.members.place(id_of(key))

    def reserve_of(self, config: Config) -> bytes | None:
        """Return a keeper whose request can be deferred because the others should soon form a majority, if any."""
        members = self.members
        keepers = config.keepers
        if len(keepers) != COPIES or config.joining or not members.are_able(keepers):
            return None
        # This node's copy costs no request, and the first keeper assigns the task by its copy.
        reserve = keepers[1] if keepers[2] == members.me else keepers[2]
        # A write must not wait for a distant keeper, or a slow disk, while a fast one is left out.
        batcher = self._batcher
        limit_s = min(LINGER_S, 2 * batcher.round_trip_s(NodeId(reserve)) + JITTER_S)
        for keeper in map(NodeId, keepers):
            if keeper != reserve and (batcher.round_trip_s(keeper) > limit_s or batcher.lag_s(keeper) > LINGER_S):
                return None
        return reserve

    def _is_late(self, member: bytes) -> bool:
        return self._batcher.lag_s(NodeId(member)) > GRACE_S


def _is_conclusive(answers: Answers) -> bool:
    """Whether the best copy in ``answers`` must have every committed line."""
    copies = copies_in(answers)
    best = best_of(copies)
    return best is not None and (best.is_sealed or is_majority(best.config, copies))


class _Poll:
    """One request under way to several members. Without ``is_late`` it has no grace period."""

    __slots__ = ("_enough", "_is_late", "_on_refusal", "_timer", "answers", "done", "pending")

    def __init__(
        self,
        enough: Callable[[Answers], object] | None,
        is_late: Callable[[bytes], bool] | None,
        on_refusal: Callable[[], object] | None,
    ) -> None:
        self._enough = enough
        self._is_late = is_late
        self._on_refusal = on_refusal
        self._timer: asyncio.TimerHandle | None = None
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.pending: list[bytes] = []
        self.answers: Answers = {}

    def on_answer(self, member: bytes, outcome: Answer | MeshError) -> None:
        if self.done.done():
            return
        self.pending.remove(member)
        if isinstance(outcome, Answer):
            self.answers[member] = outcome
        elif isinstance(outcome, NotReached | UnknownMember):
            # This member has stored nothing for certain. After another error it may have, so it gets no answer.
            self.answers[member] = NOT_SENT
        if self._on_refusal is not None and code_of(member, self.answers) is not Code.DONE:
            self._on_refusal()
        if not self.pending:
            self._end()
        elif self._timer is None and self._enough is not None and self._enough(self.answers):
            # A member that is late already gets no grace, or one frozen keeper would delay every poll.
            if self._is_late is None or all(map(self._is_late, self.pending)):
                self._end()
            else:
                self._timer = self.done.get_loop().call_later(GRACE_S, self._end)

    def _end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        resolve_if_pending(self.done)
