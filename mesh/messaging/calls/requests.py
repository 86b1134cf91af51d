"""Sends a message or a request to one node, and waits for the reply until the timeout.

A message is handled at most once. A request is answered, fails with a typed error, or times out. Its handler is
cancelled when the caller no longer waits.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Literal

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import ON_MESSAGE, AnswerLost, Expired, HandlerFailed, NotReached, RequestTimeout
from gossamer.mesh.base.messages import Abandon, Reply, Send
from gossamer.mesh.base.messages import Request as RequestMessage
from gossamer.mesh.base.state_config import TURN_NS_MAX
from gossamer.mesh.base.waits import retry
from gossamer.mesh.messaging.calls.overflow import Overflow
from gossamer.mesh.messaging.content.failures import LOST, failure
from gossamer.mesh.messaging.routing.link_losses import NOTICE
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.transport.base import SECOND, Env, Lane
from gossamer.transport.codec import decode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId
from gossamer.transport.runtime.deadlines import timeout_of
from gossamer.transport.tasks import settle_if_pending

# The budget of a request is its timeout as it is sent to the handler. A request without a timeout gets this one.
BUDGET_MS_MAX = 7 * 24 * 3600 * 1000
PRIORITIES = ("high", "normal", "low")
Priority = Literal["high", "normal", "low"]
# The lane of each priority, and whether its messages overtake those that wait there.
_LANES = {"high": (Lane.DIRECT, True), "normal": (Lane.DIRECT, False), "low": (Lane.SYNC, False)}
AGAIN_S = 0.2  # between attempts to reach a peer; an estimate of the time that a new link needs


class Direct:
    """Messages and requests to other members, and the replies that this node waits for.

    Requests are numbered from ``first``, which differs in each run of a node: a reply to an earlier run may still come.
    """

    def __init__(
        self, env: Env, out: Outgoing, *, first: int, is_in_transaction: Callable[[], bool], overflow: Overflow
    ) -> None:
        self._env = env
        self._timeout = timeout_of(env)
        self._out = out
        self._overflow = overflow
        self._is_in_transaction = is_in_transaction
        self._burst_began: int | None = None  # when the first message of this turn of the loop was sent
        # By number: the peer, the name and the answer.
        self._waiting: dict[int, tuple[NodeId, str, asyncio.Future[Any]]] = {}
        self._first = first
        self._number = first  # sequence number of the last request
        self.messages_sent = 0
        self.sent_at: int | None = None  # the end of the last turn with a message, when the link writes its queue
        self.handles: Handled = {Reply: self._on_reply}

    @property
    def requests_sent(self) -> int:
        """How many requests were begun."""
        return self._number - self._first

    # -- the caller's side -----------------------------------------------------------------------------------------

    async def send(
        self, peer: NodeId, body: bytes, about: bytes, ttl_s: float | None = None, priority: Priority = "normal"
    ) -> None:
        """Queue ``body`` for ``peer``, with the encoded metadata ``about``.

        This may wait for a link and for space, but not for delivery. After ``NotReached`` or ``Expired``, nothing was
        sent. This node and the relays drop a message that is still queued after ``ttl_s``. A message of low priority
        uses the lane of anti-entropy, behind topics.
        """
        self.messages_sent += 1
        message = Send(body, about)
        lane, urgent = _LANES[priority]
        ttl_ns = 0 if ttl_s is None else max(1, int(ttl_s * SECOND))
        out = self._out
        is_linked = out.is_near(peer) and out.link_soon(peer) is None
        if not (is_linked and out.try_send(peer, message, lane, urgent, ttl_ns)):
            try:
                async with asyncio.timeout(ttl_s) as scope:
                    await out.send_linked(peer, message, lane, urgent, scope.when())
            except TimeoutError:
                assert ttl_s is not None
                raise Expired(peer, ttl_s) from None
        await self._yield_in_burst()

    async def _yield_in_burst(self) -> None:
        """Give the event loop a turn if the caller has been sending for ``TURN_NS_MAX`` without one.

        Small messages take seconds to fill a lane. A loop that only sends would leave all probes unanswered meanwhile,
        and the peer would close the link with those messages in it.
        """
        now = self._env.mono()
        if self._burst_began is None:
            self._burst_began = now
            self._env.call_at(now, self._end_burst)
        elif now - self._burst_began >= TURN_NS_MAX and not self._is_in_transaction():  # a turn would undo it
            await self._env.sleep(0)

    def _end_burst(self) -> None:
        self._burst_began = None
        self.sent_at = self._env.mono()

    async def deliver(
        self, peer: NodeId, body: bytes, about: bytes, timeout_s: float, priority: Priority = "normal"
    ) -> None:
        """Return when the message handlers of ``peer`` have succeeded. Raises what ``request`` raises.

        ``NotReached`` means that nothing was sent, so it is safe to retry on it until ``timeout_s`` has passed.
        """
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        try:
            await retry(
                lambda: self.request(peer, "", body, about, until - loop.time(), priority),
                NotReached,
                AGAIN_S,
                gives_up=lambda: loop.time() + AGAIN_S >= until,
            )
        except RequestTimeout:
            raise RequestTimeout(peer, ON_MESSAGE, timeout_s) from None  # the whole time, not that of the last try

    async def request(
        self, peer: NodeId, name: str, body: bytes, about: bytes, timeout_s: float | None,
        priority: Priority = "normal", items: int = 0,
    ) -> Any:  # fmt: skip
        """Call the handler ``name`` of ``peer``, or with "" its message handlers, and return the answer.

        ``items`` is the number of a streamed body, or 0. Raises ``NotReached``, ``AnswerLost``, ``RequestTimeout``,
        ``NoHandler``, ``HandlerFailed`` or ``Busy``.
        """
        timeout_s = min(BUDGET_MS_MAX / 1000 if timeout_s is None else timeout_s, BUDGET_MS_MAX / 1000)
        budget_ms = max(0, int(timeout_s * 1000))
        lane, urgent = _LANES[priority]
        self._number += 1
        number = self._number
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        try:
            async with self._timeout(timeout_s):
                await self._out.send_linked(
                    peer, RequestMessage(number, name, budget_ms, body, about, items), lane, urgent
                )
                # Registered only now, so that a lost link does not fail a request that was never sent on it.
                self._waiting[number] = peer, name or ON_MESSAGE, answer
                return await answer
        except TimeoutError:
            if number not in self._waiting:
                raise NotReached(peer, f"the connection was busy for {timeout_s:g} s") from None
            raise RequestTimeout(peer, name or ON_MESSAGE, timeout_s) from None
        finally:
            self._out.retransmission.discard(peer, RequestMessage, number)
            if self._waiting.pop(number, None) and (answer.cancelled() or not answer.done()):
                self.disown(peer, number)

    # -- the link's side -------------------------------------------------------------------------------------------

    def lost(self, peer: NodeId) -> None:
        """Fail the requests to ``peer``, which is down or has lost its link."""
        for asked, name, answer in list(self._waiting.values()):
            if asked == peer and not answer.done():
                answer.set_exception(AnswerLost(peer, name))

    def is_open(self, peer: NodeId, number: int) -> bool:
        """Whether that request waits for a reply of ``peer``."""
        if number not in self._waiting:
            return False
        asked, _, answer = self._waiting[number]
        return asked == peer and not answer.done()

    def give_up(self, peer: NodeId, number: int) -> None:
        """Fail that request: no reply will come."""
        if self.is_open(peer, number):
            _, name, answer = self._waiting[number]
            answer.set_exception(AnswerLost(peer, name))

    def disown(self, peer: NodeId, number: int) -> None:
        """Ask ``peer`` to cancel the handler of that request."""
        self._out.try_send(peer, Abandon(number))

    def peers(self) -> list[NodeId]:
        """The members whose replies are outstanding."""
        return [peer for peer, _, _ in self._waiting.values()]

    def _on_reply(self, peer: NodeId, reply: Reply) -> None:
        if reply.number == NOTICE:
            if reply.error == LOST:
                self._out.losses.on_final_count(peer, reply.body)
            else:
                self._overflow.on_notice(peer, reply.body)
            return
        waiting = self._waiting.get(reply.number)
        if waiting is None:
            return  # the caller has given up
        asked, name, answer = waiting
        if asked != peer or answer.done():  # numbers can be guessed, so only the peer that was asked may answer
            return
        if reply.error:
            answer.set_exception(failure(peer, name, reply.error, reply.body))
            return
        try:
            answer.set_result(decode_value(reply.body, extended=True))
        except ValueRefused as error:
            answer.set_exception(HandlerFailed(peer, name, f"its response cannot be decoded: {error}"))

    def close(self) -> None:
        """Fail every request that waits for its reply."""
        for peer, name, answer in self._waiting.values():
            settle_if_pending(answer, AnswerLost(peer, name))
