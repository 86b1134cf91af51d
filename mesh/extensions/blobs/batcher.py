"""Sends the same request to several keepers, and does not wait for one that is much slower than the others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

from gossamer.mesh.base.errors import MeshError, RequestTimeout
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.blobs.wire import Answer, KeeperRequest, decode_answers, encode
from gossamer.mesh.extensions.storage.batcher import Batcher, Queue
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending

PATIENCE_S = 1.0  # how long to wait for a member that is slower than others (guess: a disk may be that slow)

Outcome: TypeAlias = Answer | MeshError


class BlobBatcher(Batcher[KeeperRequest, Answer]):
    """Batches the requests about blobs. ``here`` answers for this node, and the handler ``name`` for others."""

    def __init__(
        self, context: Context, name: str, here: Callable[[list[KeeperRequest], NodeId], Awaitable[list[Answer]]]
    ) -> None:
        super().__init__(context, name, here, decode_answers)
        self._timer: asyncio.TimerHandle | None = None
        self._too_slow: RequestTimeout | None = None  # the latest error of ``_fail_slow_members``

    async def ask_all(
        self, members: Sequence[NodeId], request: KeeperRequest, *, is_needed: bool = False
    ) -> dict[NodeId, Answer]:
        """Return the answers of the members that answer. With ``is_needed``, they are asked by ``ask_needed``."""
        raw = encode(request)
        answers: dict[NodeId, Answer] = {}
        ask = self.ask_needed if is_needed else self.ask
        waiting = [(member, ask(member, request, raw)) for member in members]
        for _, answer in reversed(waiting):  # the last one was asked last: then most others have answered too
            if not answer.done():
                await answer
        for member, answer in waiting:
            if isinstance(outcome := answer.result(), Answer):
                answers[member] = outcome
        return answers

    def ask_needed(self, member: NodeId, request: KeeperRequest, raw: bytes = b"") -> asyncio.Future[Outcome]:
        """Like ``ask``, for a caller that cannot do without the answer.

        At a relay, a request may wait behind the parts of other blobs. It is then awaited, however fast others answer.
        """
        answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

        def on_answer(outcome: Outcome) -> None:
            # The request of a slow member stays in its queue, so its real outcome follows.
            if outcome is not self._too_slow or self._context.is_linked(member):
                resolve_if_pending(answer, outcome)

        self.send(member, request, raw, on_answer)
        return answer

    async def ask_batch(self, member: NodeId, requests: Sequence[KeeperRequest]) -> Sequence[Outcome]:
        """Like ``ask_unqueued``, for several requests. They must fit into one message, and so must their answers."""
        return await self._outcomes(member, requests, [*map(encode, requests)])

    async def _work(self, member: NodeId, queue: Queue) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(PATIENCE_S / 2, self._fail_slow_members)
        await super()._work(member, queue)

    def _fail_slow_members(self) -> None:
        """Stop waiting for a member that is much slower than another one."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        due = self._timer.when() if self._timer is not None else 0.0
        for member, queue in self._queues.items():
            queue.since += now - due  # this node itself was stalled that long, which is not the member's fault
            if queue.since < min(self._answered, now - PATIENCE_S):
                self._too_slow = RequestTimeout(member, self._name, PATIENCE_S)
                queue.fail(self._too_slow)
        self._timer = loop.call_later(PATIENCE_S / 2, self._fail_slow_members) if self._queues else None
