"""Queues the requests to each member. Those that wait are sent together in one batch."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, Protocol, TypeAlias

import msgspec

from gossamer.mesh.base.errors import Busy, Closed, HandlerFailed, MeshError, RequestTimeout
from gossamer.mesh.core.extension import Context
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId

MESSAGE_BYTES_MAX = 255 << 10  # a body has 256 KiB
WAITING_BYTES_MAX = 64 << 20  # for one member; beyond it, a request fails with ``Busy`` at once
ANSWERED_S = 10.0
RELAYED_S = 11.5  # the same without a link, which leaves time to find a path
CONGESTED_S = 90.0  # the same while that path is congested; a full batch takes 16 s over two idle links of 256 kbit/s
RECHECK_S = 3.0  # between looks at a congested path
LINGER_S = 0.05  # how long a deferred request waits for another one to the same member
TIMED_MAX = 1024  # members whose round trips are remembered
LATER = 7  # the code of an answer that did not fit into the reply: its request is sent again

_encode = msgspec.msgpack.Encoder().encode
_MARKER = _encode([LATER])  # shorter than any request, so the markers for one batch always fit


class Coded(Protocol):
    """An answer with a result code."""

    @property
    def code(self) -> int: ...


Asked: TypeAlias = tuple[Any, bytes, Callable[[Any], object] | None]  # a request, its encoding, and who gets the answer


@dataclass(slots=True)
class Queue:
    """The requests to one member. ``since`` is the loop time at which the batch in flight was sent."""

    waiting: deque[Asked] = field(default_factory=deque)
    in_flight: list[Asked] = field(default_factory=list)
    since: float = 0.0
    size: int = 0  # of the waiting requests, in bytes

    def add(self, each: Asked) -> None:
        self.waiting.append(each)
        self.size += len(each[1])

    def take(self) -> Asked:
        each = self.waiting.popleft()
        self.size -= len(each[1])
        return each

    def fail(self, why: MeshError) -> None:
        """Return the error ``why`` to all callers that still wait."""
        for _, _, on_answer in [*self.in_flight, *self.waiting]:
            if on_answer is not None:
                on_answer(why)


class Batcher[Q, A: Coded]:
    """Keeps one queue and at most one batch in flight for each member, so requests arrive in order.

    ``name`` is the handler on other members, ``here`` answers for this node, ``decode`` reads a reply. A
    request may be delivered twice, so it must be idempotent.

    ``notify`` may send a batch that needs no answers in a cheaper way, and returns whether it has.
    """

    def __init__(
        self,
        context: Context,
        name: str,
        here: Callable[[list[Q], NodeId], Awaitable[list[A]]],
        decode: Callable[[bytes], list[A]],
        notify: Callable[[NodeId, Sequence[Q]], bool] = lambda member, requests: False,
    ) -> None:
        self._notify = notify
        self._context, self._name, self._here, self._decode = context, name, here, decode
        self._queues: dict[NodeId, Queue] = {}
        self._answered = 0.0  # when the latest answered batch was sent
        self._lingering: dict[NodeId, asyncio.TimerHandle] = {}  # the queues that have only deferred requests
        # Moving averages, of the members that answer.
        self._round_trips_s: BoundedDict[NodeId, float] = BoundedDict(TIMED_MAX)

    def ask(self, member: NodeId, request: Q, raw: bytes = b"") -> asyncio.Future[A | MeshError]:
        """Like ``send``, but return a future for the answer or the error; it never raises."""
        answer: asyncio.Future[A | MeshError] = asyncio.get_running_loop().create_future()
        self.send(member, request, raw, lambda outcome: None if answer.done() else answer.set_result(outcome))
        return answer

    def send(
        self,
        member: NodeId,
        request: Q,
        raw: bytes = b"",
        on_answer: Callable[[A | MeshError], object] | None = None,
        *,
        is_deferred: bool = False,
    ) -> None:
        """Queue a request. ``on_answer`` is called with the answer of ``member`` or the error, perhaps at once.

        ``raw`` is the encoded request, if the caller already has it. One that ``is_deferred`` waits up to ``LINGER_S``
        for a batch that is sent anyway.
        """
        queue = self._queues.get(member)
        if queue is None:
            queue = self._queues[member] = Queue(since=asyncio.get_running_loop().time())
            if is_deferred:
                self._lingering[member] = asyncio.get_running_loop().call_later(LINGER_S, self.flush, member)
            else:
                self._start(member)
        elif not is_deferred and member in self._lingering:
            self.flush(member)
        raw = raw or _encode(request)
        if queue.size + len(raw) <= WAITING_BYTES_MAX:
            queue.add((request, raw, on_answer))
        elif on_answer is not None:
            on_answer(Busy(member, self._name))

    def flush(self, member: NodeId) -> None:
        """Send the deferred requests to ``member`` now."""
        timer = self._lingering.pop(member, None)
        if timer is not None:
            timer.cancel()
            self._start(member)

    def _start(self, member: NodeId) -> None:
        self._context.spawn(self._work(member, self._queues[member]), "questions to a keeper")

    def close(self) -> None:
        """Drop the deferred requests."""
        while self._lingering:
            member, timer = self._lingering.popitem()
            timer.cancel()
            self._queues.pop(member).fail(Closed("a pending storage request"))

    def round_trip_s(self, member: NodeId) -> float:
        """Return how long ``member`` usually takes to answer, or infinity unless it has answered its last batch."""
        return self._round_trips_s.get(member, inf)

    def _note_round_trip(self, member: NodeId, seconds: float) -> None:
        average_s = self._round_trips_s.pop(member, seconds)
        self._round_trips_s[member] = average_s + (seconds - average_s) / 8  # as in TCP

    async def ask_unqueued(self, member: NodeId, request: Q) -> A | MeshError:
        """Like ``ask``, but bypass the queue. Use it only for a request that may arrive out of order."""
        outcomes = await self._outcomes(member, [request], [_encode(request)])
        return outcomes[0]

    def fill(self) -> tuple[int, int]:
        """Return the most bytes that wait for one member, and their limit."""
        return max((each.size for each in self._queues.values()), default=0), WAITING_BYTES_MAX

    def lag_s(self, member: NodeId) -> float:
        """Return for how many seconds a reply from ``member`` has been outstanding."""
        queue = self._queues.get(member)
        return 0.0 if queue is None else asyncio.get_running_loop().time() - queue.since

    async def _work(self, member: NodeId, queue: Queue) -> None:
        loop, waiting = asyncio.get_running_loop(), queue.waiting
        is_stalled = False  # the markers filled the last reply, so no answer fitted: send one request alone
        try:
            while waiting:
                queue.since = loop.time()
                batch = queue.in_flight = [queue.take()]
                size = len(batch[0][1])
                while waiting and not is_stalled and size + len(waiting[0][1]) < MESSAGE_BYTES_MAX:
                    size += len(waiting[0][1])
                    batch.append(queue.take())
                requests, raws, _ = zip(*batch, strict=True)
                if member != self._context.id and self._notify(member, requests):
                    queue.in_flight = []
                    continue
                outcomes = await self._outcomes(member, requests, raws)
                if isinstance(outcomes[0], MeshError):
                    self._round_trips_s.pop(member, None)
                else:
                    self._answered = max(self._answered, queue.since)
                    self._note_round_trip(member, loop.time() - queue.since)
                later = [len(batch) > 1 and not isinstance(it, MeshError) and it.code == LATER for it in outcomes]
                is_stalled, queue.in_flight = all(later), []
                for each, outcome, is_later in zip(batch, outcomes, later, strict=True):
                    if is_later:
                        queue.add(each)
                    elif each[2] is not None:
                        each[2](outcome)
        finally:
            del self._queues[member]
            if waiting or queue.in_flight:
                queue.fail(Closed("a pending storage request"))

    async def _outcomes(self, member: NodeId, requests: Sequence[Q], raws: Sequence[bytes]) -> Sequence[A | MeshError]:
        """Send ``requests`` in one batch and return the answers. ``raws`` are their encodings."""
        try:
            if member == self._context.id:
                return await self._here([*requests], member)
            raw = _encode([*map(msgspec.Raw, raws)])
            answers = self._decode(await self._request(member, raw))
            if len(answers) != len(requests):
                raise msgspec.DecodeError(f"{len(answers)} responses to {len(requests)} requests")
            return answers
        except MeshError as wrong:
            return [wrong] * len(requests)
        except msgspec.MsgspecError as wrong:
            return [HandlerFailed(member, self._name, f"malformed storage response: {wrong}")] * len(requests)

    async def _request(self, member: NodeId, raw: bytes) -> Any:
        if self._context.is_linked(member):
            return await self._context.request(member, self._name, raw, timeout=ANSWERED_S)
        loop = asyncio.get_running_loop()
        began = loop.time()
        timer: asyncio.TimerHandle

        def check() -> None:
            # Giving up on data that is still in transit would only put a second copy behind it.
            nonlocal timer
            if self._context.is_congested(member):
                timer = loop.call_later(RECHECK_S, check)
            else:
                deadline.reschedule(loop.time())

        timer = loop.call_later(RELAYED_S, check)
        try:
            async with asyncio.timeout(None) as deadline:
                return await self._context.request(member, self._name, raw, timeout=CONGESTED_S)
        except TimeoutError:
            raise RequestTimeout(member, self._name, round(loop.time() - began, 1)) from None
        finally:
            timer.cancel()


def encode_reply(answers: Sequence[Coded]) -> bytes:
    """Encode the reply to one batch. An answer that does not fit is replaced by a ``LATER`` marker."""
    free, parts = MESSAGE_BYTES_MAX - len(answers) * len(_MARKER), []
    for each in answers:
        raw = _encode(each)
        if len(raw) - len(_MARKER) >= free:
            raw = _MARKER
        free -= len(raw) - len(_MARKER)
        parts.append(msgspec.Raw(raw))
    return _encode(parts)
