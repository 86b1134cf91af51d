"""Receives a stream, with flow control: a slow reader slows the sender.

    StreamOpen   the question; names the handler and how many bytes of items may be sent
    StreamItem   one answer; they are numbered from 1 and come in order. Number 0: none, I am still here
    StreamGrant  "in all, you may send this many bytes", absolute, as on a link (RFC 9000 section 4.1); and what I have
    StreamEnd    there are no more, and so many there were, or why not; StreamStop: I want no more

Over a link nothing gets lost but with the link, and so the stream ends with it. Without a link, over others, anything
may get lost: then the reader says every second what it has, the maker sends again what is missing, and each gives up
the other after ``SILENCE_S`` without a word. The question itself is handled at most once.

The body of a question may be a stream, too: then whoever was asked opens it at the asker, and all of this is the same
the other way round (``upload.py``).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import Any

from mesh.base.dispatch import Handled
from mesh.base.errors import AnswerLost, HandlerFailed, MeshError
from mesh.base.messages import Request, StreamEnd, StreamGrant, StreamItem, StreamOpen, StreamStop
from mesh.messaging.content.failures import failure
from mesh.messaging.content.handler import Handler
from mesh.messaging.routing.outgoing import Outgoing
from mesh.transport.base import SECOND, Env, Lane, Timer
from mesh.transport.codec import decode_value
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

WINDOW_BYTES = 256 << 10  # of items on their way to one reader; one item more, so that any value fits
ITEM_EXTRA = 64  # what an item costs of the window beside its body
BEAT_S, SILENCE_S = 1.0, 10.0  # over others: how often each says what it has, and when it gives up (guess)

ItemsOf = Callable[[NodeId, Request | StreamOpen, Handler], AsyncGenerator[Any, None]]


class _Reader:
    """Items that came and were not read yet."""

    __slots__ = ("arrived", "beat", "end", "filled", "granted", "have", "heard", "is_answered", "is_far", "is_open",
                 "items", "name", "peer", "taken")  # fmt: skip

    def __init__(self, peer: NodeId, name: str) -> None:
        self.peer, self.name, self.is_far, self.is_open = peer, name, False, False
        self.is_answered = False
        self.items: deque[bytes] = deque()
        self.filled = asyncio.Event()
        self.end: MeshError | StopAsyncIteration | None = None
        self.arrived = self.taken = self.have = self.heard = 0
        self.granted = WINDOW_BYTES
        self.beat: Timer | None = None

    def finish(self, end: MeshError | StopAsyncIteration) -> None:
        self.end = self.end or end
        self.filled.set()


Begin = Callable[[ExitStack], tuple[bytes, int]]
"""What surrounds the call until its end; what travels beside it, and under which number its body is streamed, or 0."""
Take = Callable[[Any], Any]


class Items(AsyncGenerator[Any, None]):
    """One stream, as its program reads it: an async generator to all who use it, but for one thing.

    A read that is called off, by a timeout around it, takes nothing, and the next one goes on. (It would end a
    generator, silently: what was read so far would look like the whole.)
    """

    def __init__(
        self, streams: StreamReaders, opening: Callable[[ExitStack], tuple[_Reader, StreamOpen]], take: Take | None
    ) -> None:
        self._streams, self._opening, self._take = streams, opening, take
        self._scope = ExitStack()
        self._reader: _Reader | None = None
        self._is_read = self._is_over = False

    async def __anext__(self) -> Any:
        if self._is_over:
            raise StopAsyncIteration
        if self._is_read:
            raise RuntimeError("this stream is already being read: only one task may read it")
        self._is_read = True
        try:
            if self._reader is None:
                self._loop = asyncio.get_running_loop()
                self._reader, self._question = self._opening(self._scope)
            reader = self._reader
            if not reader.is_open:
                await self._streams.open(reader, self._question)
            while not reader.items and reader.end is None:
                reader.filled.clear()
                await reader.filled.wait()
            if reader.items:
                value = self._streams.next_of(reader, self._question.number)
                return value if self._take is None else self._take(value)
            if isinstance(reader.end, MeshError):
                raise reader.end
        except Exception as wrong:
            self._end(wrong)
            raise
        finally:
            self._is_read = False
        self._end(None)
        raise StopAsyncIteration

    def _end(self, wrong: BaseException | None) -> None:
        """It is over, by ``wrong``. Raises what making a streamed body raised."""
        if not self._is_over:
            self._is_over = True
            if self._reader is not None:
                self._streams.end(self._reader, self._question.number)
            self._scope.__exit__(type(wrong) if wrong else None, wrong, wrong.__traceback__ if wrong else None)

    async def asend(self, value: None) -> Any:
        """As of a generator that does not look at what it is sent."""
        return await self.__anext__()

    async def athrow(self, kind: Any, wrong: Any = None, trace: TracebackType | None = None) -> Any:
        """End it with an exception."""
        if self._is_read:
            raise RuntimeError("this stream is being read: stop reading it first")
        raised = kind if isinstance(kind, BaseException) else wrong if isinstance(wrong, BaseException) else kind()
        self._end(raised)
        raise raised

    async def aclose(self) -> None:
        """End it: its maker is told to stop."""
        with suppress(GeneratorExit):
            await self.athrow(GeneratorExit)

    def __del__(self) -> None:
        if self._reader is not None and not self._is_over:
            with suppress(RuntimeError):  # its loop is closed, and so is all that it was about
                self._loop.call_soon_threadsafe(self._end, GeneratorExit())


class StreamReaders:
    """The streams that this node reads. ``first`` is the first number, as in ``Direct``."""

    def __init__(
        self, env: Env, out: Outgoing, *, on_fault: Callable[[NodeId, str], None], first: int
    ) -> None:  # fmt: skip
        self._env, self._out, self._on_fault = env, out, on_fault
        self._reading: dict[int, _Reader] = {}
        self._number = first
        self.handles: Handled = {StreamItem: self._on_item, StreamEnd: self._on_end}

    # -- the reader's side -------------------------------------------------------------------------------------------

    def items_of(self, peer: NodeId, question: Request | StreamOpen, handler: Handler) -> Items:
        """The body of a ``question`` of ``peer`` that is streamed, as ``handler`` takes it. Raises ``BodyRefused``."""
        take, items = handler.wanted.each(), question.items
        return self.read(peer, "", b"\xc0", lambda scope: (b"", items), take, f"the items of {question.name}")

    def read(
        self, peer: NodeId, name: str, body: bytes, begin: Begin, take: Take | None = None, what: str = ""
    ) -> Items:  # fmt: skip
        """What the handler ``name`` of ``peer`` yields. Raises what ``request`` raises; ``AnswerLost`` in the middle
        too. Closing it, or dropping it, ends the generator there. ``what`` errors call it."""
        self._number += 1
        number = self._number

        def opening(scope: ExitStack) -> tuple[_Reader, StreamOpen]:
            about, items = begin(scope)
            reader = self._reading[number] = _Reader(peer, what or name)
            return reader, StreamOpen(number, name, reader.granted, body, about, items)

        return Items(self, opening, take)

    async def open(self, reader: _Reader, question: StreamOpen) -> None:
        """Ask. Called off meanwhile nothing was sent, and it can be called again."""
        await self._out.send_linked(reader.peer, question)
        reader.is_open = True
        if not self._out.is_near(reader.peer):
            reader.is_far, reader.heard = True, self._env.mono()
            self._beat(question.number)

    def next_of(self, reader: _Reader, number: int) -> Any:
        """Take out the next item; there is one."""
        item = reader.items.popleft()
        try:
            value = decode_value(item, extended=True)
        except ValueRefused as wrong:
            raise HandlerFailed(reader.peer, reader.name, f"its answer cannot be decoded: {wrong}") from None
        self._taken(number, reader, len(item) + ITEM_EXTRA)
        return value

    def end(self, reader: _Reader, number: int) -> None:
        """It is read no more."""
        del self._reading[number]
        self._out.retransmission.discard(reader.peer, StreamOpen, number)
        if reader.beat is not None:
            reader.beat.cancel()
        if reader.is_open and (reader.is_far or reader.end is None):
            self._out.send_soon(reader.peer, StreamStop(number))

    def _taken(self, number: int, reader: _Reader, size: int) -> None:
        reader.taken += size
        if reader.taken + WINDOW_BYTES - reader.granted >= WINDOW_BYTES // 4:
            reader.granted = reader.taken + WINDOW_BYTES
            self._grant(number, reader)

    def _grant(self, number: int, reader: _Reader) -> None:
        self._out.send_soon(reader.peer, StreamGrant(number, reader.granted, reader.have))

    def _beat(self, number: int) -> None:
        """Over others: say what is here, and give up who says nothing for long."""
        reader = self._reading[number]
        now = self._env.mono()
        is_opening = self._out.retransmission.is_under_way(reader.peer, StreamOpen, number)
        if is_opening:
            reader.heard = now
        elif now - reader.heard > SILENCE_S * SECOND:
            reader.finish(AnswerLost(reader.peer, reader.name))
        if reader.end is None:
            if not is_opening:  # a grant that overtakes the question ends the stream
                grant = StreamGrant(number, reader.granted, reader.have)
                self._out.try_send(reader.peer, grant, Lane.DIRECT, reader.is_answered)
            reader.beat = self._env.call_at(now + int(BEAT_S * SECOND), lambda: self._beat(number))

    # -- the maker's side --------------------------------------------------------------------------------------------

    def _reader_of(self, peer: NodeId, number: int) -> _Reader | None:
        """Who reads the stream ``number`` of ``peer``, and still waits for more of it."""
        reader = self._reading.get(number)
        if reader is None or reader.peer != peer:
            if not self._out.is_near(peer):
                self._out.send_soon(peer, StreamStop(number))  # our word that we want no more got lost
            return None
        if not reader.is_answered:
            self._out.retransmission.discard(peer, StreamOpen, number)
        reader.heard, reader.is_answered = self._env.mono(), True
        return reader if reader.end is None else None

    def _on_end(self, peer: NodeId, message: StreamEnd) -> None:
        reader = self._reader_of(peer, message.number)
        if reader is None:
            return
        if message.error:
            reader.finish(failure(peer, reader.name, message.error, message.body))
        elif reader.have == message.count or not reader.is_far:
            reader.finish(StopAsyncIteration())

    def _on_item(self, peer: NodeId, message: StreamItem) -> None:
        reader = self._reader_of(peer, message.number)
        if reader is None or (reader.is_far and message.seq != reader.have + 1):
            return  # none, or again, or one before it is missing: the next beat says what is here
        if reader.arrived >= reader.granted:
            self._on_fault(reader.peer, "a stream keeps to its credit")
            return
        reader.have = message.seq
        reader.arrived += len(message.body) + ITEM_EXTRA
        reader.items.append(message.body)
        reader.filled.set()

    # -- ends --------------------------------------------------------------------------------------------------------

    def peers(self) -> list[NodeId]:
        """The members from which a stream is read."""
        return [each.peer for each in self._reading.values()]

    def lost(self, peer: NodeId) -> None:
        """The link to ``peer`` ended: readers are told."""
        for reader in list(self._reading.values()):
            if reader.peer == peer and not reader.is_far:
                reader.finish(AnswerLost(peer, reader.name))

    def close(self) -> None:
        """End them all."""
        for reader in self._reading.values():
            reader.finish(AnswerLost(reader.peer, reader.name))
