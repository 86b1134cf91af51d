"""Sends a message or a request to one node, and waits for the reply until the timeout.

A message is handled once or not at all. A question is answered, fails with a typed error, or its
time runs out; its handler is cancelled when nobody waits for it any more.
"""

from __future__ import annotations

import asyncio
from typing import Any, Literal

from mesh.base.dispatch import Handled
from mesh.base.errors import ON_MESSAGE, AnswerLost, Expired, HandlerFailed, NotReached, RequestTimeout
from mesh.base.messages import Abandon, Reply, Send
from mesh.base.messages import Request as RequestMessage
from mesh.messaging.content.failures import failure
from mesh.messaging.routing.outgoing import Outgoing
from mesh.transport.base import SECOND, Lane
from mesh.transport.codec import decode_value
from mesh.transport.deadlines import Timeout
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

BUDGET_MS_MAX = 7 * 24 * 3600 * 1000
PRIORITIES = ("high", "normal", "low")
Priority = Literal["high", "normal", "low"]
# The lane of each priority, and whether its messages overtake those that wait there.
_LANES = {"high": (Lane.DIRECT, True), "normal": (Lane.DIRECT, False), "low": (Lane.SYNC, False)}
AGAIN_S = 0.2  # how often a way is looked for (guess: a link comes up in less)


class Direct:
    """Messages and requests to other members, and the replies that this node waits for.

    Requests are numbered from ``first``, which differs in each run of a node: a reply to an earlier run may still come.
    """

    def __init__(self, out: Outgoing, *, first: int, timeout: Timeout) -> None:
        self._timeout = timeout
        self._out = out
        self._waiting: dict[int, tuple[NodeId, str, asyncio.Future[Any]]] = {}
        self._first = self._number = first
        self.messages_sent = 0
        self.handles: Handled = {Reply: self._on_reply}

    @property
    def requests_sent(self) -> int:
        """How many requests were begun."""
        return self._number - self._first

    # -- the caller's side -----------------------------------------------------------------------------------------

    async def send(
        self, peer: NodeId, body: bytes, about: bytes, ttl_s: float | None = None, priority: Priority = "normal"
    ) -> None:
        """Queue ``body`` for ``peer``; waits only for room on the way. Raises ``NotReached`` and ``Expired``: nothing
        was sent. What has not left this node after ``ttl_s`` never does, here or with those on the way. A low priority
        goes behind topics and repair, and has room of its own."""
        self.messages_sent += 1
        message, (lane, urgent) = Send(body, about), _LANES[priority]
        ttl_ns = 0 if ttl_s is None else max(1, int(ttl_s * SECOND))
        out = self._out
        if out.is_near(peer) and out.link_soon(peer) is None and out.try_send(peer, message, lane, urgent, ttl_ns):
            return
        try:
            async with asyncio.timeout(ttl_s) as scope:
                await self._out.send_linked(peer, message, lane, urgent, scope.when())
        except TimeoutError:
            assert ttl_s is not None
            raise Expired(peer, ttl_s) from None

    async def deliver(
        self, peer: NodeId, body: bytes, about: bytes, timeout_s: float, priority: Priority = "normal"
    ) -> None:
        """Return when the message handler of ``peer`` took ``body``. While there is no way, nothing was sent, and it is
        tried again until ``timeout_s`` is over. Raises what ``request`` raises."""
        loop = asyncio.get_running_loop()
        until = loop.time() + timeout_s
        while True:
            try:
                await self.request(peer, "", body, about, until - loop.time(), priority)
            except NotReached:
                if loop.time() + AGAIN_S >= until:
                    raise
                await asyncio.sleep(AGAIN_S)
            except RequestTimeout:
                raise RequestTimeout(peer, ON_MESSAGE, timeout_s) from None  # the whole time, not that of the last try
            else:
                return

    async def request(
        self, peer: NodeId, name: str, body: bytes, about: bytes, timeout_s: float | None,
        priority: Priority = "normal", items: int = 0,
    ) -> Any:  # fmt: skip
        """The answer of ``peer``'s handler ``name`` ("": the one for messages); ``items``: see ``messages.Request``.
        Raises ``NotReached``, ``AnswerLost``, ``RequestTimeout``, ``NoHandler``, ``HandlerFailed`` or ``Busy``; each
        says what became of the question."""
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
                self._waiting[number] = peer, name or ON_MESSAGE, answer  # what was not sent is not lost with a link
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
        """``peer`` is gone, or its link is: its questions fail."""
        for asked, name, answer in list(self._waiting.values()):
            if asked == peer and not answer.done():
                answer.set_exception(AnswerLost(peer, name))

    def is_open(self, peer: NodeId, number: int) -> bool:
        """Whether that request waits for a reply of ``peer``."""
        return (asked := self._waiting.get(number)) is not None and asked[0] == peer and not asked[2].done()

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
        return [each[0] for each in self._waiting.values()]

    def _on_reply(self, peer: NodeId, reply: Reply) -> None:
        """``peer`` answered."""
        asked = self._waiting.get(reply.number)
        if asked is None or asked[0] != peer or asked[2].done():
            return  # too late, or not asked of this peer: nobody waits
        _, name, answer = asked
        if reply.error:
            answer.set_exception(failure(peer, name, reply.error, reply.body))
            return
        try:
            answer.set_result(decode_value(reply.body, extended=True))
        except ValueRefused as wrong:
            answer.set_exception(HandlerFailed(peer, name, f"its answer cannot be decoded: {wrong}"))

    def close(self) -> None:
        """Fail every request that waits for its reply."""
        for peer, name, answer in self._waiting.values():
            if not answer.done():
                answer.set_exception(AnswerLost(peer, name))
