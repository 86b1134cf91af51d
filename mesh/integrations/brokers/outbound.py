"""Outbound routes: forward topic messages or calls from the mesh to a message broker."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any, NamedTuple

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.call import Call
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import PROBLEM_CHARS_MAX
from gossamer.mesh.integrations.brokers import bodies, via
from gossamer.mesh.integrations.brokers.broker import Record
from gossamer.mesh.integrations.brokers.ends import Ends
from gossamer.mesh.integrations.brokers.errors import Unusable
from gossamer.mesh.integrations.brokers.flow import Flow, send
from gossamer.mesh.integrations.brokers.table import LOOK_S, SPREAD_S, RouteTable
from gossamer.mesh.integrations.gateway.base.external_functions import add_function
from gossamer.mesh.messaging.content.received import Request, handling
from gossamer.mesh.messaging.topics.subscription import Subscription, TopicMessage
from gossamer.transport.tasks import resolve_if_pending

QUEUED_MAX = 256  # records that wait for the broker, and are sent together; further ones wait in their source
SIGNED_S = 0.05  # what this node has just published reaches its own subscriptions within this time


class _Item(NamedTuple):
    """A queued record. A caller awaits ``confirmed``, which gives the broker's reason for a refusal, or ""."""

    record: Record
    confirmed: asyncio.Future[str] | None = None


class _Outbound(Flow):
    """Sends a queue of records in order. After a failure it sends the same records again, with the same ids."""

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        super().__init__(context, ends, table)
        self._queue = asyncio.Queue[_Item](QUEUED_MAX)
        self._unsent = 0  # records that the route has taken, and the broker has not answered

    def loops(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._send_all]

    async def _send_all(self) -> None:
        await self._send([])
        self.ready.set()
        while True:
            items = [await self._queue.get()]
            items += [self._queue.get_nowait() for _ in range(self._queue.qsize())]
            await self._send(items)
            for _ in items:
                self._queue.task_done()

    async def _send(self, items: list[_Item]) -> None:
        while True:
            items = [each for each in items if not (each.confirmed and each.confirmed.done())]  # their callers left
            error = self.broker.error
            answers = await send(self.broker, [each.record for each in items])
            if self.broker.error is not error:
                self.show()
            if answers is not None or len(items) > 1:
                break
        answers = answers or {}
        for at, refusal in answers.items():
            await self._settle(items[at], refusal)
        # The rest goes one by one. Each failed attempt may leave copies, as when only one queue of an exchange is full.
        for at, item in enumerate(items):
            if at not in answers:
                await self._send([item])

    async def _settle(self, item: _Item, refusal: str) -> None:
        self.counts.delivered += not refusal
        if item.confirmed is not None:
            self.counts.rejected += bool(refusal)
            resolve_if_pending(item.confirmed, refusal)
        else:
            if refusal:
                await self.reject(item.record, refusal)
            self._unsent -= 1


def _record(value: Any, id: str, subject: str, hops: str, trace: Any) -> Record:
    body, content_type = bodies.encode(value)
    headers = {bodies.CONTENT_TYPE: content_type, via.VIA: hops}
    if trace is not None:
        headers |= {"traceparent": str(trace)} | ({"tracestate": trace.state} if trace.state else {})
    return Record(body, id, subject=subject, key=subject.encode() or None, headers=headers)


class FromTopics(_Outbound):
    """Forwards topic messages. Every node with this route subscribes, and one of them sends.

    When that one stops gracefully, the others pause. It then records its position, and the next one continues there.
    """

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        super().__init__(context, ends, table)
        self._messages: Subscription = context.node.subscribe(ends.mesh.name)
        self._subscribed = AsyncExitStack()
        self._has_ended = asyncio.Event()
        self._hop = via.topic_hop(context.mesh.id, ends.mesh.name)
        self._broker_hop = ends.broker.hop
        self._dropped = 0
        self._taken: dict[str, int] = {}  # ``Row.taken`` of the node that sent before
        self._last: dict[str, int] = {}  # the same of this one, while it stops
        self._is_leaving = False

    def loops(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._take, *super().loops()]

    async def _take(self) -> None:
        async with self._subscribed:
            await self._subscribed.enter_async_context(self._messages)
            await self.enter()
            async for message in self._messages:
                if self.context.clock() >= self._first_until:
                    await self._follow_hand_over()
                if self._is_first:
                    self._count_dropped()
                    if self._claim(message):
                        await self._forward(message)
                else:
                    self._dropped = self._messages.dropped
        self._has_ended.set()

    async def _follow_hand_over(self) -> None:
        """Find out whether this node sends. While another one stops, messages wait in the subscription."""
        while any(each.is_leaving for each in self._table.others(self.name)) and not self._is_leaving:
            if self.stopping.is_set():
                break
            await asyncio.sleep(LOOK_S)
        if not self._is_first:
            for each in self._table.others(self.name):
                self._taken = {**(each.taken or self._taken)}
        self.is_first()

    def _claim(self, message: TopicMessage) -> bool:
        """Claim a message for sending. Returns False if the previously active node has taken it."""
        if self._taken and message.seq <= self._taken.get(str(message.origin), -1):
            return False
        if self._is_leaving:
            self._last[str(message.origin)] = message.seq
        return True

    async def _forward(self, message: TopicMessage) -> None:
        context = message.context
        if via.has_hop(context.via, self._broker_hop):
            self.counts.looped += 1
            return
        try:
            hops = via.with_hop(context.via, self._hop)
        except Unusable as wrong:
            await self.reject(_record(message.body, message.id, message.topic, self._hop, context.trace), str(wrong))
        else:
            self._unsent += 1
            await self._queue.put(_Item(_record(message.body, message.id, message.topic, hops, context.trace)))

    def _count_dropped(self) -> None:
        if (count := self._messages.dropped - self._dropped) > 0:
            self._dropped += count
            self.lose(count, "the broker was slower than the publishers, or this node has missed messages in the mesh")

    async def drain(self) -> None:
        if not self._table.is_first(self.name):
            self._table.update(self.name, rank=0)
        elif self._has_successor():
            self._is_leaving = True
            self._table.update(self.name, is_leaving=True)
        await asyncio.sleep(SIGNED_S)
        await self._spread()
        await self._subscribed.aclose()  # what it has received can still be read
        if self._messages.queued_bytes or self._unsent:
            await self._has_ended.wait()
            await self._queue.join()
        if self._is_leaving:
            self._table.update(self.name, rank=0, is_leaving=False, taken=self._last)
            await self._spread()

    def _has_successor(self) -> bool:
        return any(each.rank for each in self._table.others(self.name))

    async def _spread(self) -> None:
        if self._is_leaving and self._has_successor():
            await asyncio.sleep(SPREAD_S)

    async def close(self) -> None:
        if self._unsent:  # else nothing has held up the subscription
            self._count_dropped()
            unread = len([None async for _ in self._messages])
            self.lose(self._unsent + unread, "the route has stopped before the broker had confirmed the messages")
        await super().close()


class FromCalls(_Outbound):
    """An agent whose one capability sends its arguments, and returns the record's id when the broker has it."""

    def __init__(self, context: Context, ends: Ends, table: RouteTable) -> None:
        self._host = AgentsExtension.of(context.node).host
        self._agent = Agent(f"bridge-{via.digest(str(ends).encode())}", namespace=ends.mesh.namespace, type="bridge")
        add_function(self._agent, ends.mesh.name, self._answer, description="Sends its arguments to a message broker.")
        self._host.add(self._agent)
        super().__init__(context, ends, table)
        self._hop = via.call_hop(context.mesh.id, ends.mesh.namespace, ends.mesh.name)
        self._waiting: dict[asyncio.Future[str], None] = {}

    async def _answer(self, arguments: Any, _: Call) -> str:
        request = handling.get()
        assert isinstance(request, Request)
        id = request.key or f"{self.context.rng('bridges').getrandbits(128):032x}"
        confirmed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting[confirmed] = None
        try:
            await self._queue.put(_Item(_record(arguments, id, "", self._hop, request.trace), confirmed))
            if refusal := await confirmed:
                raise ValueError(f"{self.ends.broker} has not confirmed the message: {refusal}")
        finally:
            del self._waiting[confirmed]
        return id

    def show(self) -> None:
        """While the broker is down, callers choose another node with this route, or fail at once."""
        super().show()
        error = self.broker.error
        problem = f"{self.ends.broker}: {error.reason}"[:PROBLEM_CHARS_MAX] if error else ""
        with suppress(MeshError):  # writing to disk failed; the agent itself still refuses calls
            self._host.update(self._agent, self._agent.functions, problem)

    async def drain(self) -> None:
        with suppress(MeshError):
            await self._host.runners[self._agent].drain()

    async def close(self) -> None:
        for each in self._waiting:
            resolve_if_pending(each, "the route has stopped, and the message may or may not have arrived")
        while not self._queue.empty():  # callers that wait for space in the queue continue
            self._queue.get_nowait()
            await asyncio.sleep(0)
        self._host.remove(self._agent)
        await super().close()
