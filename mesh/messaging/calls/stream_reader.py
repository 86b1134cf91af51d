"""Receives a stream, with flow control: a slow reader slows the sender.

    StreamOpen   the request: names the handler, and grants the first credit in bytes
    StreamItem   one item. Items are numbered from 1 and read in order. Number 0 is a heartbeat
    StreamGrant  the total credit so far, as on a link (RFC 9000 section 4.1), and the last item received
    StreamEnd    the end of the stream, with the number of items or an error
    StreamStop   the reader wants no more items

A link loses messages only when it closes, so a stream on a link ends with that link. A relayed stream can lose any
message. Its reader therefore acknowledges every second, its sender repeats what is missing, and each side gives up
after ``SILENCE_S`` without a message. The request itself is handled at most once.

The body of a request can be a stream too. The handler's node then opens it, and the roles are reversed.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import Any

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import AnswerLost, HandlerFailed, MeshError
from gossamer.mesh.base.messages import Request, StreamEnd, StreamGrant, StreamItem, StreamOpen, StreamStop
from gossamer.mesh.messaging.content.failures import failure
from gossamer.mesh.messaging.content.handler import Handler
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.transport.base import SECOND, Env, Lane, Timer
from gossamer.transport.codec import decode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

WINDOW_BYTES = 256 << 10  # size of items in flight to one reader; the last item may exceed it, so that any value fits
ITEM_EXTRA = 64  # the credit that an item costs beside its body
BEAT_S = 1.0  # between the heartbeats of a relayed stream
SILENCE_S = 10.0  # without a message, after which a relayed stream is lost (an estimate)

ItemsOf = Callable[[NodeId, Request | StreamOpen, Handler], AsyncGenerator[Any]]


class _IncomingStream:
    """The receiving end of one stream."""

    __slots__ = (
        "arrived",
        "beat",
        "end",
        "filled",
        "granted",
        "have",
        "heard",
        "is_answered",
        "is_open",
        "is_relayed",
        "items",
        "name",
        "peer",
        "taken",
    )  # fmt: skip

    def __init__(self, peer: NodeId, name: str) -> None:
        self.peer = peer
        self.name = name
        self.is_relayed = False
        self.is_open = False  # the request was sent
        self.is_answered = False  # a message of the sender has arrived
        self.items: deque[bytes] = deque()  # received and unread
        self.filled = asyncio.Event()  # wakes the task that reads
        self.end: MeshError | StopAsyncIteration | None = None  # raised after the last item
        self.arrived = 0  # bytes received
        self.taken = 0  # bytes read
        self.granted = WINDOW_BYTES  # bytes that the sender may send in all
        self.have = 0  # the number of the last item received
        self.heard = 0  # when the last message arrived
        self.beat: Timer | None = None

    def finish(self, end: MeshError | StopAsyncIteration) -> None:
        self.end = self.end or end
        self.filled.set()


Begin = Callable[[ExitStack], tuple[bytes, int]]
"""Enters the scopes of a call. Returns its encoded metadata, and the number of its streamed body or 0."""
Take = Callable[[Any], Any]


class Items(AsyncGenerator[Any]):
    """A stream as the program reads it. It behaves like an async generator, except on cancellation.

    A cancelled read consumes nothing, and the next read continues. A real generator would end silently after a timeout,
    so that a part of the stream would look like the whole.
    """

    def __init__(
        self,
        streams: StreamReaders,
        opening: Callable[[ExitStack], tuple[_IncomingStream, StreamOpen]],
        take: Take | None,
    ) -> None:
        self._streams = streams
        self._opening = opening  # called by the first read
        self._take = take  # converts each item
        self._scope = ExitStack()  # holds the hooks and the streamed body until the end
        self._reader: _IncomingStream | None = None
        self._is_reading = False
        self._is_over = False

    async def __anext__(self) -> Any:
        if self._is_over:
            raise StopAsyncIteration
        if self._is_reading:
            raise RuntimeError("this stream is already being read: only one task may read it")
        self._is_reading = True
        try:
            if self._reader is None:
                self._loop = asyncio.get_running_loop()
                self._reader, self._request = self._opening(self._scope)
            reader = self._reader
            if not reader.is_open:
                await self._streams.open(reader, self._request)
            while not reader.items and reader.end is None:
                reader.filled.clear()
                await reader.filled.wait()
            if reader.items:
                value = self._streams.next_of(reader, self._request.number)
                return value if self._take is None else self._take(value)
            if isinstance(reader.end, MeshError):
                raise reader.end
        except Exception as error:
            self._end(error)
            raise
        finally:
            self._is_reading = False
        self._end(None)
        raise StopAsyncIteration

    def _end(self, error: BaseException | None) -> None:
        """End the stream, with ``error`` if it has failed. Raises what the iterator of a streamed body has raised."""
        if not self._is_over:
            self._is_over = True
            if self._reader is not None:
                self._streams.end(self._reader, self._request.number)
            self._scope.__exit__(type(error) if error else None, error, error.__traceback__ if error else None)

    async def asend(self, value: None) -> Any:
        """Read the next item. The value is ignored."""
        return await self.__anext__()

    async def athrow(self, kind: Any, error: Any = None, trace: TracebackType | None = None) -> Any:
        """End the stream with an exception."""
        if self._is_reading:
            raise RuntimeError("this stream is being read: stop reading it first")
        if isinstance(kind, BaseException):
            raised = kind
        elif isinstance(error, BaseException):
            raised = error
        else:
            raised = kind()
        self._end(raised)
        raise raised

    async def aclose(self) -> None:
        """End the stream, and ask its sender to stop."""
        with suppress(GeneratorExit):
            await self.athrow(GeneratorExit)

    def __del__(self) -> None:
        if self._reader is not None and not self._is_over:
            with suppress(RuntimeError):  # the loop is closed, so the stream has ended with its node
                self._loop.call_soon_threadsafe(self._end, GeneratorExit())


class StreamReaders:
    """The streams that this node reads.

    Their numbers follow ``first``, which differs after each start, since items of an earlier stream may still arrive.
    """

    def __init__(
        self, env: Env, out: Outgoing, *, on_fault: Callable[[NodeId, str], None], first: int
    ) -> None:  # fmt: skip
        self._env = env
        self._out = out
        self._on_fault = on_fault  # reports a peer that has broken the protocol
        self._reading: dict[int, _IncomingStream] = {}
        self._number = first
        self.handles: Handled = {StreamItem: self._on_item, StreamEnd: self._on_end}

    # -- the reader's side -------------------------------------------------------------------------------------------

    def items_of(self, peer: NodeId, request: Request | StreamOpen, handler: Handler) -> Items:
        """Open the streamed body of a request, with items of the type of ``handler``. Raises ``BodyRefused``."""
        take = handler.wanted.item_converter()
        items = request.items
        # A ``StreamOpen`` without a name asks for the streamed body with the number ``items``. Its own body is None.
        return self.read(peer, "", b"\xc0", lambda scope: (b"", items), take, f"the items of {request.name}")

    def read(
        self, peer: NodeId, name: str, body: bytes, begin: Begin, take: Take | None = None, what: str = ""
    ) -> Items:  # fmt: skip
        """Return the items that the handler ``name`` of ``peer`` yields. ``what`` names the stream in errors.

        Reading raises what ``request`` raises, and ``AnswerLost`` at any point. Closing or dropping the result closes
        the generator on ``peer``.
        """
        self._number += 1
        number = self._number

        def opening(scope: ExitStack) -> tuple[_IncomingStream, StreamOpen]:
            about, items = begin(scope)
            reader = self._reading[number] = _IncomingStream(peer, what or name)
            return reader, StreamOpen(number, name, reader.granted, body, about, items)

        return Items(self, opening, take)

    async def open(self, reader: _IncomingStream, request: StreamOpen) -> None:
        """Send the request. If this is cancelled, nothing was sent and it can be called again."""
        await self._out.send_linked(reader.peer, request)
        reader.is_open = True
        if not self._out.is_near(reader.peer):
            reader.is_relayed = True
            reader.heard = self._env.mono()
            self._beat(request.number)

    def next_of(self, reader: _IncomingStream, number: int) -> Any:
        """Remove and decode the next item, which must have arrived."""
        item = reader.items.popleft()
        try:
            value = decode_value(item, extended=True)
        except ValueRefused as error:
            raise HandlerFailed(reader.peer, reader.name, f"its response cannot be decoded: {error}") from None
        self._taken(number, reader, len(item) + ITEM_EXTRA)
        return value

    def end(self, reader: _IncomingStream, number: int) -> None:
        """Forget a stream, and stop its sender. A relayed sender keeps its items until then, even after its end."""
        del self._reading[number]
        self._out.retransmission.discard(reader.peer, StreamOpen, number)
        if reader.beat is not None:
            reader.beat.cancel()
        if reader.is_open and (reader.is_relayed or reader.end is None):
            self._out.send_soon(reader.peer, StreamStop(number))

    def _taken(self, number: int, reader: _IncomingStream, size: int) -> None:
        """Count ``size`` bytes as read. Grant new credit once a quarter of the window was read since the last grant."""
        reader.taken += size
        if reader.taken + WINDOW_BYTES - reader.granted >= WINDOW_BYTES // 4:
            reader.granted = reader.taken + WINDOW_BYTES
            self._grant(number, reader)

    def _grant(self, number: int, reader: _IncomingStream) -> None:
        self._out.send_soon(reader.peer, StreamGrant(number, reader.granted, reader.have))

    def _beat(self, number: int) -> None:
        """Acknowledge the items of a relayed stream, or fail it if its sender has been silent for too long."""
        reader = self._reading[number]
        now = self._env.mono()
        is_opening = self._out.retransmission.is_under_way(reader.peer, StreamOpen, number)
        if is_opening:
            reader.heard = now
        elif now - reader.heard > SILENCE_S * SECOND:
            reader.finish(AnswerLost(reader.peer, reader.name))
        if reader.end is None:
            if not is_opening:  # a grant that overtakes the request ends the stream
                grant = StreamGrant(number, reader.granted, reader.have)
                self._out.try_send(reader.peer, grant, Lane.DIRECT, reader.is_answered)
            reader.beat = self._env.call_at(now + int(BEAT_S * SECOND), lambda: self._beat(number))

    # -- messages from the sender ------------------------------------------------------------------------------------

    def _reader_of(self, peer: NodeId, number: int) -> _IncomingStream | None:
        """Record that the sender of a stream is alive. Return the stream if it expects further messages."""
        reader = self._reading.get(number)
        if reader is None or reader.peer != peer:
            if not self._out.is_near(peer):
                self._out.send_soon(peer, StreamStop(number))  # the first one may have been lost
            return None
        if not reader.is_answered:
            self._out.retransmission.discard(peer, StreamOpen, number)
        reader.heard = self._env.mono()
        reader.is_answered = True
        return reader if reader.end is None else None

    def _on_end(self, peer: NodeId, message: StreamEnd) -> None:
        reader = self._reader_of(peer, message.number)
        if reader is None:
            return
        if message.error:
            reader.finish(failure(peer, reader.name, message.error, message.body))
        elif reader.have == message.count or not reader.is_relayed:  # a relayed end can arrive while items are missing
            reader.finish(StopAsyncIteration())

    def _on_item(self, peer: NodeId, message: StreamItem) -> None:
        reader = self._reader_of(peer, message.number)
        if reader is None or (reader.is_relayed and message.seq != reader.have + 1):
            return  # a heartbeat, a duplicate or an item after a gap; the next grant asks for what is missing
        if reader.arrived >= reader.granted:
            self._on_fault(reader.peer, "a stream must not exceed its flow-control credit")
            return
        reader.have = message.seq
        reader.arrived += len(message.body) + ITEM_EXTRA
        reader.items.append(message.body)
        reader.filled.set()

    # -- lost peers and shutdown -------------------------------------------------------------------------------------

    def peers(self) -> list[NodeId]:
        """The members from which a stream is read."""
        return [reader.peer for reader in self._reading.values()]

    def lost(self, peer: NodeId) -> None:
        """Fail the streams that used the link to ``peer``."""
        for reader in list(self._reading.values()):
            if reader.peer == peer and not reader.is_relayed:
                reader.finish(AnswerLost(peer, reader.name))

    def close(self) -> None:
        for reader in self._reading.values():
            reader.finish(AnswerLost(reader.peer, reader.name))
