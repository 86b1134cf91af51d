"""Sends a stream: runs the async generator, and pauses it while the reader is slow."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import aclosing, contextmanager, nullcontext, suppress
from math import inf
from typing import Any

from mesh.base.dispatch import Handled
from mesh.base.error_texts import summary
from mesh.base.errors import AnswerLost, Closed, MeshError, NotReached
from mesh.base.messages import StreamEnd, StreamGrant, StreamItem, StreamOpen, StreamStop
from mesh.messaging.calls.handlers import STREAMED, cancel_if_stopping, size_of
from mesh.messaging.calls.registry import Registry
from mesh.messaging.calls.stream_reader import BEAT_S, ITEM_EXTRA, SILENCE_S, ItemsOf
from mesh.messaging.calls.upload import UploadStream
from mesh.messaging.content.body import encode_body
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.failures import (
    BUSY,
    DENIED,
    FAILED,
    LOST,
    NO_HANDLER,
    ONE,
    Fault,
    denial_body,
    fault_of,
    shortened,
)
from mesh.messaging.content.handler import Handler, run_handler
from mesh.messaging.content.metadata import NOTHING, read_about
from mesh.messaging.content.received import Request
from mesh.messaging.content.shares import Shares
from mesh.messaging.routing.outgoing import Outgoing
from mesh.protocol.reasons import DropReason
from mesh.transport.base import SECOND, Env, Lane, Timer
from mesh.transport.codec import encode_value
from mesh.transport.deadlines import timeout_of
from mesh.transport.identity import NodeId

FEEDS_MAX = 1024  # generators at work here at once; the next is answered "busy"
OF_ONE_PEER_MAX = 512


class _Feed:
    """How far one generator of ours may send; over others also what its reader has not got yet."""

    __slots__ = ("allowed", "beat", "end", "heard", "is_far", "kept", "room", "sent", "seq", "size", "task")

    task: Timer

    def __init__(self, allowed: int, is_far: bool, now: int, size: int) -> None:
        self.allowed, self.is_far, self.heard, self.size = allowed, is_far, now, size
        self.sent = self.seq = 0
        self.room = asyncio.Event()
        self.kept: deque[StreamItem] = deque()  # at most one window and one item
        self.end: StreamEnd | None = None
        self.beat: Timer | None = None


class StreamSenders:
    """The streams that this node sends. ``items_of``, ``held`` and ``begun`` are as in ``Handlers``, ``first`` as in
    ``Direct``."""

    def __init__(
        self, env: Env, registry: Registry, out: Outgoing, *, on_fault: Callable[[NodeId, str], None],
        items_of: ItemsOf, held: Shares, begun: asyncio.Event, first: int, drop: Drops,
    ) -> None:  # fmt: skip
        self._env, self._registry, self._out = env, registry, out
        self._on_fault, self._items_of, self._drop = on_fault, items_of, drop
        self._held, self._begun, self._is_over = held, begun, False
        self._feeds: dict[tuple[NodeId, int], _Feed] = {}
        self._of_peer: Counter[NodeId] = Counter()
        self._offers: dict[int, UploadStream] = {}
        self._number = first
        self.handles: Handled = {StreamOpen: self._on_open, StreamGrant: self._on_grant, StreamStop: self._on_stop}

    @contextmanager
    def offer(self, peer: NodeId, items: AsyncIterable[Any]) -> Iterator[int]:
        """While this lasts ``peer`` may read ``items``, once: the body of a question, which names them by this number.
        What they raise, this raises."""
        self._number += 1
        number, offer = self._number, UploadStream(peer, items)
        self._offers[number] = offer
        try:
            yield number
        except MeshError as told:
            if offer.wrong is None:
                raise
            raise offer.wrong from told
        finally:
            self._offers.pop(number, None)
            for key in [key for key, feed in self._feeds.items() if feed is offer.feed]:
                self._cancel(key)
                self._out.send_soon(peer, StreamEnd(key[1], LOST, b"\xc0"))
        if offer.wrong is not None:
            raise offer.wrong

    # -- the reader's side -------------------------------------------------------------------------------------------

    def fill(self) -> tuple[int, int]:
        """The streams that are being sent, and their limit."""
        return len(self._feeds), FEEDS_MAX

    def _on_open(self, peer: NodeId, message: StreamOpen) -> None:
        key, handler = (peer, message.number), self._maker(peer, message)
        is_far = not self._out.is_near(peer)
        size = size_of(message) + (STREAMED if is_far else 0)  # kept until the reader has it
        is_crowded = len(self._feeds) >= FEEDS_MAX or self._of_peer[peer] >= OF_ONE_PEER_MAX
        if key in self._feeds:
            self._on_fault(peer, "a stream has a number of its own")
        elif message.name and (denial := self._registry.denial(peer, message.name)):
            self._out.send_soon(peer, StreamEnd(message.number, DENIED, denial_body(denial)))
        elif self._is_over or is_crowded or not self._held.has_room(peer, size):
            self._out.send_soon(peer, StreamEnd(message.number, BUSY, b"\xc0"))
        elif handler is None:
            self._out.send_soon(peer, StreamEnd(message.number, NO_HANDLER if message.name else LOST, b"\xc0"))
        elif not handler.is_stream:
            self._out.send_soon(peer, StreamEnd(message.number, ONE, b"\xc0"))
        else:
            self._of_peer[peer] += 1
            self._held.take(peer, size)
            feed = self._feeds[key] = _Feed(message.credit, is_far, self._env.mono(), size)
            if feed.is_far:
                self._beat(key)
            if isinstance(handler, UploadStream):
                handler.feed = feed
            feed.task = self._env.spawn(
                self._feed(peer, message, handler, feed), f"stream {message.number} to {peer.short}"
            )

    def _maker(self, peer: NodeId, message: StreamOpen) -> Handler | None:
        """A handler of that name; without one, what was offered to ``peer``, which is its once."""
        if message.name:
            return self._registry.by_name.get(message.name)
        offer = self._offers.get(message.items)
        return self._offers.pop(message.items) if offer is not None and offer.peer == peer else None

    def _on_stop(self, peer: NodeId, message: StreamStop) -> None:
        self._cancel((peer, message.number))

    def _on_grant(self, peer: NodeId, message: StreamGrant) -> None:
        if (feed := self._feeds.get((peer, message.number))) is None:
            if not self._out.is_near(peer):  # it ended, and our word for that got lost; or this node is a new one
                self._out.send_soon(peer, StreamEnd(message.number, LOST, b"\xc0"))
            return
        feed.heard = self._env.mono()
        is_behind = bool(feed.kept)
        while feed.kept and feed.kept[0].seq <= message.have:
            feed.kept.popleft()
        if message.total > feed.allowed:
            feed.allowed = message.total
            feed.room.set()
        elif is_behind:  # a beat, not an increase: what it lacks is most likely lost
            for item in feed.kept:
                if not self._out.retransmission.is_under_way(peer, StreamItem, item.number, item.seq):
                    self._out.try_send(peer, item)
        if feed.end is not None:
            self._out.try_send(peer, feed.end)

    def _beat(self, key: tuple[NodeId, int]) -> None:
        """Over others: say that it is still made, and give up a reader that says nothing for long."""
        feed, now = self._feeds[key], self._env.mono()
        if now - feed.heard > SILENCE_S * SECOND:
            self._drop(DropReason.STREAM_LOST)
            self._cancel(key)
            return
        self._out.try_send(key[0], StreamItem(key[1], b"\xc0", 0), Lane.DIRECT, True)
        feed.beat = self._env.call_at(now + int(BEAT_S * SECOND), lambda: self._beat(key))

    # -- at work -----------------------------------------------------------------------------------------------------

    async def _feed(self, peer: NodeId, message: StreamOpen, handler: Handler, feed: _Feed) -> None:
        key, context, span = (peer, message.number), NOTHING, None
        fault: Fault | None = None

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
            with hooks as span:  # the items of a call of ours are a part of that
                await run_handler(send_all, request, handler.timeout or inf, timeout_of(self._env))
        except (AnswerLost, Closed, NotReached) as wrong:  # a way is gone: tell whoever still listens
            cancel_if_stopping(wrong, self._out)
            fault = Fault(FAILED, shortened(summary(wrong)))
        except Exception as wrong:  # noqa: BLE001 - a user's handler may raise anything; it is logged, and told
            what = f"the stream {message.name!r} of {peer.short}"
            fault = handler.fault(wrong) if isinstance(handler, UploadStream) else fault_of(wrong, what, context, span)
        finally:
            if not feed.is_far:
                self._forget(key)
        error, words = fault or ("", "")
        end = StreamEnd(message.number, error, encode_value(words), feed.seq)
        if feed.is_far:
            feed.end = end  # goes again until the reader stops it
        try:
            await self._out.send(peer, end)  # behind the items, in the same lane
        except MeshError:
            if not feed.is_far:
                self._drop(DropReason.STREAM_LOST)  # the link ended: the reader learns that by itself

    async def _send_one(self, key: tuple[NodeId, int], feed: _Feed, body: bytes) -> None:
        while feed.sent >= feed.allowed:
            feed.room.clear()
            await feed.room.wait()
        feed.sent += len(body) + ITEM_EXTRA
        feed.seq += 1
        item = StreamItem(key[1], body, feed.seq)
        if feed.is_far:
            with suppress(NotReached):  # the reader's next beat asks for it
                await self._out.send(key[0], item)
            feed.kept.append(item)
        else:
            await self._out.send(key[0], item)

    # -- ends --------------------------------------------------------------------------------------------------------

    def _forget(self, key: tuple[NodeId, int]) -> _Feed | None:
        if (feed := self._feeds.pop(key, None)) is not None:
            self._held.take(key[0], -feed.size)
            self._of_peer[key[0]] -= 1
            if not self._of_peer[key[0]]:
                del self._of_peer[key[0]]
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
        """The link to ``peer`` ended: generators that worked over it are closed."""
        for key in [key for key, feed in self._feeds.items() if key[0] == peer and not feed.is_far]:
            self._cancel(key)

    def finish(self) -> None:
        """The node ends: begin no more of them."""
        self._is_over = True

    def close(self) -> None:
        """End them all."""
        for key in list(self._feeds):
            self._cancel(key)
