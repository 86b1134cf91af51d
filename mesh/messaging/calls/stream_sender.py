"""Sends a stream: runs the async generator, and pauses it while the reader is slow.

``stream_reader.py`` describes the protocol. A feed is the sending end of one stream. An offer is the streamed body
of one of this node's own requests, which the handler's node opens like any other stream. The body ``0xc0`` is None in
MessagePack.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterator
from contextlib import aclosing, contextmanager, nullcontext, suppress
from functools import partial
from math import inf
from typing import Any

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.error_texts import summary
from gossamer.mesh.base.errors import AnswerLost, Closed, MeshError, NotReached
from gossamer.mesh.base.messages import StreamEnd, StreamGrant, StreamItem, StreamOpen, StreamStop
from gossamer.mesh.messaging.calls.capacity import Capacity
from gossamer.mesh.messaging.calls.handlers import STREAMED, cancel_if_stopping, size_of
from gossamer.mesh.messaging.calls.intake import Intake
from gossamer.mesh.messaging.calls.registry import Registry
from gossamer.mesh.messaging.calls.stream_reader import BEAT_S, ITEM_EXTRA, SILENCE_S, ItemsOf
from gossamer.mesh.messaging.content.body import encode_body
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.failures import (
    BUSY,
    DENIED,
    FAILED,
    LOST,
    NO_HANDLER,
    ONE,
    HandlerFault,
    denial_body,
    fault_of,
    shortened,
    with_hint,
)
from gossamer.mesh.messaging.content.handler import Handler
from gossamer.mesh.messaging.content.handler_tasks import HandlerTask, HandlerTasks
from gossamer.mesh.messaging.content.metadata import NOTHING, read_about
from gossamer.mesh.messaging.content.received import Request, handling
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import SECOND, Env, Lane, Timer
from gossamer.transport.codec import encode_value
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import unobserved_context

FEEDS_MAX = 1024  # generators that run at once; a further stream is answered "busy"
OF_ONE_PEER_MAX = 512


class _OutgoingStream:
    """The sending end of one stream."""

    __slots__ = (
        "allowed",
        "beat",
        "capacity",
        "end",
        "has_credit",
        "heard",
        "is_relayed",
        "kept",
        "sent",
        "seq",
        "size",
        "task",
    )

    task: HandlerTask

    def __init__(self, allowed: int, is_relayed: bool, now: int, capacity: Capacity, size: int) -> None:
        self.allowed = allowed  # bytes that the reader has granted in all
        self.is_relayed = is_relayed
        self.heard = now  # when the last grant arrived
        self.capacity = capacity
        self.size = size  # what the stream counts against its peer's share
        self.sent = 0  # bytes
        self.seq = 0  # the number of the last item
        self.has_credit = asyncio.Event()
        self.kept: deque[StreamItem] = deque()  # relayed and not acknowledged: at most one window and one item
        self.end: StreamEnd | None = None  # of a relayed stream, for repeats
        self.beat: Timer | None = None


class UploadStream(Handler):
    """A stream handler that ``peer`` may open once, to read the body of a request from this node."""

    __slots__ = ("_cause", "_items", "error", "feed", "peer", "request", "variables")

    def __init__(self, peer: NodeId, request: str, items: AsyncIterable[Any]) -> None:
        super().__init__(self._make)
        self.peer = peer
        self.request = request  # its name
        self.variables = unobserved_context()  # ``items`` is the caller's code
        self._items = items
        self._cause = handling.get()
        self.feed: _OutgoingStream | None = None  # once ``peer`` has opened it
        self.error: Exception | None = None  # raised by ``items``, and raised again to the caller of the request

    def fault(self, error: Exception) -> HandlerFault:
        """Keep the error for the caller, and return the fault to send to ``peer``."""
        self.error = error
        return HandlerFault(FAILED, shortened(summary(error)))

    async def _make(self, request: object) -> AsyncGenerator[Any]:
        handling.set(self._cause)  # calls that the iterator makes continue the trace of the caller
        try:
            async for item in self._items:
                yield item
        except Exception as error:
            self.error = error
            raise
        finally:
            if isinstance(self._items, AsyncGenerator):
                await self._items.aclose()


class StreamSenders:
    """The streams that this node sends.

    ``items_of`` opens the streamed body of a request. ``held`` limits the memory of each peer, for streams and handlers
    together. Generators wait for ``begun``, since links can open while the node still starts. The numbers of offers
    follow ``first``.
    """

    def __init__(
        self, env: Env, registry: Registry, out: Outgoing, *, on_fault: Callable[[NodeId, str], None],
        tasks: HandlerTasks, items_of: ItemsOf, held: Shares, held_for_mesh: Shares, begun: asyncio.Event, first: int,
        drop: Drops,
        intake: Intake,
    ) -> None:  # fmt: skip
        self._env = env
        self._registry = registry
        self._out = out
        self._on_fault = on_fault  # reports a peer that has broken the protocol
        self._tasks = tasks
        self._items_of = items_of
        self._drop = drop
        self._intake = intake
        self.for_program = Capacity(FEEDS_MAX, OF_ONE_PEER_MAX, held)
        self._for_mesh = Capacity(FEEDS_MAX, OF_ONE_PEER_MAX, held_for_mesh)
        self.interrupted = 0  # the program's streams that the stop has ended
        self._begun = begun
        self._is_stopping = False
        self._feeds: dict[tuple[NodeId, int], _OutgoingStream] = {}
        self._offers: dict[int, UploadStream] = {}  # streamed bodies that their receiver has not opened yet
        self._number = first
        self.handles: Handled = {StreamOpen: self._on_open, StreamGrant: self._on_grant, StreamStop: self._on_stop}

    @contextmanager
    def offer(self, peer: NodeId, request: str, items: AsyncIterable[Any]) -> Iterator[int]:
        """Let ``peer`` read ``items`` once during the block. Gives the number by which ``request`` names them.

        An exception of ``items`` is raised here, instead of the error that it causes on ``peer``.
        """
        self._number += 1
        number = self._number
        offer = UploadStream(peer, request, items)
        self._offers[number] = offer
        try:
            yield number
        except MeshError as remote_error:
            if offer.error is None:
                raise
            raise offer.error from remote_error
        finally:
            self._offers.pop(number, None)
            for key in [key for key, feed in self._feeds.items() if feed is offer.feed]:
                self._cancel(key)
                _, stream_number = key
                self._out.send_soon(peer, StreamEnd(stream_number, LOST, b"\xc0"))
        if offer.error is not None:
            raise offer.error

    # -- messages from the reader ------------------------------------------------------------------------------------

    def _on_open(self, peer: NodeId, message: StreamOpen) -> None:
        key = (peer, message.number)
        handler = self._take_handler(peer, message)
        is_relayed = not self._out.is_near(peer)
        size = size_of(message) + (STREAMED if is_relayed else 0)  # relayed items are kept until they are acknowledged
        name = handler.request if isinstance(handler, UploadStream) else message.name
        capacity = self._for_mesh if self._registry.is_for_mesh(name) else self.for_program
        if key in self._feeds:
            self._on_fault(peer, "stream numbers must be unique")
        elif message.name and (denial := self._registry.denial(peer, message.name)):
            self._out.send_soon(peer, StreamEnd(message.number, DENIED, denial_body(denial)))
        elif self._refuses(peer, message) or not capacity.may_start(peer) or not capacity.held.has_space(peer, size):
            self._out.send_soon(peer, StreamEnd(message.number, BUSY, b"\xc0"))
        elif handler is None:
            self._out.send_soon(peer, StreamEnd(message.number, NO_HANDLER if message.name else LOST, b"\xc0"))
        elif not handler.is_stream:
            self._out.send_soon(peer, StreamEnd(message.number, ONE, b"\xc0"))
        else:
            capacity.take(peer, size)
            feed = self._feeds[key] = _OutgoingStream(message.credit, is_relayed, self._env.mono(), capacity, size)
            if feed.is_relayed:
                self._beat(key)
            variables = None
            if isinstance(handler, UploadStream):
                handler.feed = feed
                variables = handler.variables
            work = partial(self._feed, peer, message, handler, feed)
            feed.task = self._tasks.spawn(work, f"stream {message.number} to {peer.short}", peer, variables)

    def _refuses(self, peer: NodeId, message: StreamOpen) -> bool:
        """Whether the node's stop rules out this stream. One without a name is the body of its own request."""
        if self._is_stopping:
            return True
        return bool(message.name) and self._intake.refuses(peer, message.name, message.about)

    def _take_handler(self, peer: NodeId, message: StreamOpen) -> Handler | None:
        """Return the named handler. Without a name, remove and return the body that was offered to ``peer``."""
        if message.name:
            return self._registry.by_name.get(message.name)
        offer = self._offers.get(message.items)
        return self._offers.pop(message.items) if offer is not None and offer.peer == peer else None

    def _on_stop(self, peer: NodeId, message: StreamStop) -> None:
        self._cancel((peer, message.number))

    def _on_grant(self, peer: NodeId, message: StreamGrant) -> None:
        if (feed := self._feeds.get((peer, message.number))) is None:
            if not self._out.is_near(peer):  # the ``StreamEnd`` was lost, or this node has restarted
                self._out.send_soon(peer, StreamEnd(message.number, LOST, b"\xc0"))
            return
        feed.heard = self._env.mono()
        is_behind = bool(feed.kept)
        while feed.kept and feed.kept[0].seq <= message.have:
            feed.kept.popleft()
        if message.total > feed.allowed:
            feed.allowed = message.total
            feed.has_credit.set()
        elif is_behind:  # a grant without new credit is a heartbeat, so the missing items are probably lost
            for item in feed.kept:
                if not self._out.retransmission.is_under_way(peer, StreamItem, item.number, item.seq):
                    self._out.try_send(peer, item)
        if feed.end is not None:
            self._out.try_send(peer, feed.end)

    def _beat(self, key: tuple[NodeId, int]) -> None:
        """Send the heartbeat of a relayed stream, or cancel it if its reader has been silent for too long."""
        peer, number = key
        feed = self._feeds[key]
        now = self._env.mono()
        if now - feed.heard > SILENCE_S * SECOND:
            self._drop(DropReason.STREAM_LOST)
            self._cancel(key)
            return
        self._out.try_send(peer, StreamItem(number, b"\xc0", 0), Lane.DIRECT, True)
        feed.beat = self._env.call_at(now + int(BEAT_S * SECOND), lambda: self._beat(key))

    # -- running generators ------------------------------------------------------------------------------------------

    async def _feed(self, peer: NodeId, message: StreamOpen, handler: Handler, feed: _OutgoingStream) -> None:
        key = (peer, message.number)
        context = NOTHING
        span = None
        fault: HandlerFault | None = None

        async def send_all(request: Request[Any]) -> None:
            async with aclosing(handler.call(request)) as values:
                async for value in values:
                    await self._send_one(key, feed, encode_body(value))

        try:
            await self._begun.wait()
            context = read_about(message.about)
            is_streamed = bool(message.name and message.items)
            body = self._items_of(peer, message, handler) if is_streamed else handler.wanted.read(message.body)
            request = Request(body, peer, inf, context, self._registry.caller(peer))
            hooks = self._registry.hooks.handling("stream", message.name, request) if message.name else nullcontext()
            with hooks as span:  # a streamed body is already inside the hooks of its request
                await self._tasks.run(send_all, request, handler.timeout or inf)
        except (AnswerLost, Closed, NotReached) as error:  # a lost connection is reported, but not logged
            if self._out.is_draining and not feed.is_relayed:  # ``close`` will not find it
                self._count_interrupted(feed)
            cancel_if_stopping(error, self._out)
            fault = HandlerFault(FAILED, shortened(summary(error)))
        except Exception as error:  # noqa: BLE001 - a handler may raise anything; it is logged and reported
            what = f"the stream {message.name!r} of {peer.short}"
            if isinstance(handler, UploadStream):
                fault = handler.fault(error)
            else:
                fault = with_hint(fault_of(error, what, context, span), error)
        finally:
            if not feed.is_relayed:
                self._forget(key)
        code, text = fault or ("", "")
        end = StreamEnd(message.number, code, encode_value(text), feed.seq)
        if feed.is_relayed:
            feed.end = end  # repeated until the reader sends ``StreamStop``
        try:
            await self._out.send(peer, end)  # behind the items, in the same lane
        except MeshError:
            if not feed.is_relayed:
                self._drop(DropReason.STREAM_LOST)  # the link ended: the reader learns that by itself

    async def _send_one(self, key: tuple[NodeId, int], feed: _OutgoingStream, body: bytes) -> None:
        while feed.sent >= feed.allowed:
            feed.has_credit.clear()
            await feed.has_credit.wait()
        feed.sent += len(body) + ITEM_EXTRA
        feed.seq += 1
        peer, number = key
        item = StreamItem(number, body, feed.seq)
        if feed.is_relayed:
            with suppress(NotReached):  # the reader's next heartbeat asks for it
                await self._out.send(peer, item)
            feed.kept.append(item)
        else:
            await self._out.send(peer, item)

    # -- lost peers and shutdown -------------------------------------------------------------------------------------

    def _forget(self, key: tuple[NodeId, int]) -> _OutgoingStream | None:
        if (feed := self._feeds.pop(key, None)) is not None:
            peer, _ = key
            feed.capacity.release(peer, feed.size)
            if feed.beat is not None:
                feed.beat.cancel()
        return feed

    def _cancel(self, key: tuple[NodeId, int]) -> None:
        if (feed := self._forget(key)) is not None:
            feed.task.cancel()

    def peers(self) -> list[NodeId]:
        """The members to which a stream is sent."""
        return [peer for peer, _ in self._feeds]

    def lost(self, peer: NodeId) -> None:
        """Close the generators whose streams used the link to ``peer``."""
        for (reader, number), feed in list(self._feeds.items()):
            if reader == peer and not feed.is_relayed:
                self._cancel((reader, number))

    def finish(self) -> None:
        """Accept no further streams, because the node is stopping."""
        self._is_stopping = True

    def close(self) -> None:
        for key, feed in list(self._feeds.items()):
            self._count_interrupted(feed)
            self._cancel(key)

    def _count_interrupted(self, feed: _OutgoingStream) -> None:
        if feed.capacity is self.for_program and feed.end is None and not feed.task.is_stopping_node:
            self.interrupted += 1
