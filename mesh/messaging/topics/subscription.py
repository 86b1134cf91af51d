"""One subscription: a bounded queue of messages, which drops the oldest when it is read too slowly."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from types import TracebackType
from typing import Annotated, Any

import msgspec

from gossamer.mesh.base.bodies import as_type, check_type
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.messages import ABOUT
from gossamer.mesh.messaging.content.body import INVALID, decode_bodies
from gossamer.mesh.messaging.content.metadata import NOTHING, Context, WithMetadata, read_about
from gossamer.mesh.messaging.topics.pattern import TOPIC_BYTES_MAX, Pattern
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import SECOND
from gossamer.transport.codec import VALUE_BYTES_MAX
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId, Origin

ENTRY_BYTES = 160  # bytes of memory that a queued message costs beside its body
READS_PER_TURN = 4096  # before the reader yields to the loop; more than arrive in one turn, so it can catch up
CREDIT_BYTES_MIN = 256 << 10  # bytes that a publisher may always have unread in a subscription: one full frame
FIRST_READ_S = 10.0  # guess: publishers wait this long for a subscription that has never been read
BATCH_MESSAGE_S = 1.0  # guess: a reader gets this much more time for each message of its last batch

log = escaping_logger("gossamer.topics")


class ReceivedItem(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One message as a frame has it. Further fields, of a newer version, are ignored."""

    topic: Annotated[str, msgspec.Meta(max_length=TOPIC_BYTES_MAX)]
    body: Annotated[bytes, msgspec.Meta(max_length=VALUE_BYTES_MAX)]
    about: ABOUT = b""
    summary: msgspec.Raw = msgspec.Raw()  # not for readers
    envelope: bytes = b""  # with the real item, on a private topic


class Chunk(msgspec.Struct):
    """The messages of one frame that match a subscription. They stay encoded until they are read."""

    origin: Origin
    items: Sequence[ReceivedItem]
    numbers: Sequence[int]  # of these in the log of ``origin``
    encoded_bytes: int

    @property
    def size(self) -> int:
        return self.encoded_bytes + ENTRY_BYTES * len(self.items)


class TopicMessage[Result = Any](WithMetadata, msgspec.Struct, frozen=True, gc=False):
    """A message on a topic. It has a trace if it was published inside a handler, or with a ``cause``."""

    topic: str
    body: Result
    origin: Origin
    seq: int
    about: bytes = b""

    @property
    def context(self) -> Context:
        """The metadata that was sent with the body. It is empty if the publisher sent invalid metadata."""
        try:
            return read_about(self.about)
        except ValueRefused:
            return NOTHING

    @property
    def sender(self) -> NodeId:
        """The node that published and signed it."""
        return self.origin.node

    @property
    def id(self) -> str:
        """A unique id, the same at every receiver: the sender's log and a sequence number. The numbers of one log only
        grow, and a gap means that messages were missed."""
        return f"{self.origin}/{self.seq}"

    def __repr__(self) -> str:
        return f"TopicMessage({self.topic!r}, {self.body!r}, from {self.sender.short})"


class Subscription[Result = Any]:
    """The messages of the topics that match a pattern.

        async with node.subscribe("orders.*") as messages:
            async for message in messages:
                ...

    The messages of one sender arrive in order. Iteration ends when the block ends or the node stops; messages that are
    already queued can still be read. In a private namespace it raises ``AccessDenied`` when this node loses its grant.

    ``dropped`` counts the messages that this reader is known to have missed: the oldest ones if it read too slowly,
    invalid ones, and those lost on the network, whatever their topic. Each matching message is read, queued or counted.

    Internal: ``put``, ``lose``, ``end``, ``queued_bytes``, ``queued_bytes_from``, ``is_stalled``.
    """

    _ends_with_node = True  # also in the blocking form

    def __init__(
        self, pattern: str, bytes_max: int, *, opened: Callable[[Subscription], None],
        closed: Callable[[Subscription], None], drop: Callable[[DropReason, int], None],
        check: Callable[[], None], returns: Any = None,
    ) -> None:  # fmt: skip
        self.pattern = Pattern(pattern)
        self.dropped = 0
        if returns is not None:
            check_type(returns)
        self._returns = returns
        self._has_warned = False
        self._bytes_max = bytes_max
        self._bytes = 0
        self._reads = 0  # messages since the reader last yielded to the loop
        self._opened = opened
        self._closed = closed
        self._drop = drop
        self._check = check  # raises if the reader is about to wait where its node could never wake it
        self._chunks: deque[Chunk] = deque()
        self._decoded: deque[TopicMessage] = deque()  # the unread messages of the chunks that were decoded
        self._size = 0  # of those chunks, which counts until they are read to their end
        self._decoded_count = 0  # all messages that were ever decoded
        self._batch_length = 0  # of the last list of ``batches``
        self._progress: tuple[int, int] | None = None  # the messages read, and since when ``is_stalled`` has seen that
        self._waiter: asyncio.Future[None] | None = None
        self._is_open = False
        self._was_open = False
        self._error: Exception | None = None

    # -- the node's side -------------------------------------------------------------------------------------------

    def put(self, chunk: Chunk) -> None:
        """Queue the messages of a frame, and drop the oldest beyond the limit. The node calls this."""
        self._chunks.append(chunk)
        self._bytes += chunk.size
        while self._bytes > self._bytes_max and len(self._chunks) > 1:
            oldest = self._chunks.popleft()
            self._bytes -= oldest.size
            self._skip(DropReason.READ_TOO_SLOWLY, len(oldest.items))
        self._wake()

    @property
    def queued_bytes(self) -> int:
        """The size of the unread messages."""
        return self._bytes

    def queued_bytes_from(self, counts: Callable[[NodeId], bool]) -> int:
        """The size of the messages that wait behind the frame that is being read, of each sender that ``counts``."""
        return sum(chunk.size for chunk in self._chunks if counts(chunk.origin.node))

    def is_stalled(self, now: int, handler_s: float) -> bool:
        """Whether messages have waited for too long without a read. A reader may take as long as a handler.

        The time counts from the first call that sees them waiting, so that a read need not look at the clock.
        """
        read = self._decoded_count - len(self._decoded)
        if not self._chunks:
            self._progress = None
            return False
        if self._progress is None or self._progress[0] != read:
            self._progress = (read, now)
        _, since = self._progress
        patience_s = handler_s + BATCH_MESSAGE_S * self._batch_length if read else FIRST_READ_S
        return now - since >= patience_s * SECOND

    def lose(self, count: int) -> None:
        """Count ``count`` messages as lost on the network, whatever their topic. The node calls this."""
        self.dropped += count

    def end(self, error: Exception | None = None) -> None:
        """End the iteration after the messages that are already queued, with ``error`` if there is one."""
        self._is_open = False
        self._error = error
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    # -- the reader's side -----------------------------------------------------------------------------------------

    async def __aenter__(self) -> Subscription[Result]:
        if self._is_open:
            raise RuntimeError("this subscription is already open: create one for each reader")
        self._is_open = True
        self._was_open = True
        self._error = None
        self._opened(self)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed(self)
        self.end()

    def __aiter__(self) -> Subscription[Result]:
        if not self._was_open:
            raise RuntimeError(
                "this subscription is not open: read a subscription or group inside `async with … as messages:`, or "
                "`with` without asyncio"
            )
        return self

    def batches(self) -> AsyncIterator[list[TopicMessage[Result]]]:
        """``async for messages in subscription.batches()`` reads the same messages in lists, which is faster.

        A list has all unread messages, and at least one, so a slow reader gets longer lists. It never waits for more,
        and need not match a call of ``publish_many``.
        """
        return _Batches(aiter(self))

    async def __anext__(self) -> TopicMessage[Result]:
        while True:
            while not self._decoded:
                await self._wait_for_chunk()
                self._decode(self._chunks.popleft())
            message = self._decoded.popleft()
            if self._returns is None:
                return message
            if (typed := self._typed(message)) is not None:
                return typed

    async def _next_batch(self) -> list[TopicMessage]:
        batch = [await anext(self)]
        # Nothing may wait from here on, or a cancellation would lose the batch.
        while self._chunks:
            self._decode(self._chunks.popleft())
        if self._returns is None:
            batch += self._decoded
            self._decoded.clear()
        while self._decoded:
            try:
                typed = self._typed(self._decoded[0])
            except Exception:  # noqa: BLE001 - from the program's class; the next read raises it, after this batch
                break
            self._decoded.popleft()
            if typed is not None:
                batch.append(typed)
        if not self._decoded:
            self._release()  # so that the whole queue is free while the program works on the batch
        self._batch_length = len(batch)
        return batch

    def _release(self) -> None:
        self._bytes -= self._size
        self._size = 0

    async def _wait_for_chunk(self) -> None:
        if self._reads >= READS_PER_TURN:
            self._reads = 0
            await asyncio.sleep(0)
        self._release()
        while not self._chunks:
            await self._wait()

    def _decode(self, chunk: Chunk) -> None:
        self._size += chunk.size
        self._reads += len(chunk.items)
        bodies = decode_bodies([item.body for item in chunk.items])
        valid = [
            TopicMessage(item.topic, body, chunk.origin, number, item.about)
            for item, body, number in zip(chunk.items, bodies, chunk.numbers, strict=True)
            if body is not INVALID
        ]
        self._decoded += valid
        self._decoded_count += len(chunk.items)
        if len(valid) < len(bodies):
            self._skip(DropReason.INVALID_VALUE, len(bodies) - len(valid))

    def _typed(self, message: TopicMessage) -> TopicMessage | None:
        """Convert the body to the type of ``returns``. A message that does not fit is skipped, since an error would
        let one publisher end the loop of every subscriber."""
        try:
            return msgspec.structs.replace(message, body=as_type(message.body, self._returns))
        except ValueRefused as error:
            self._skip(DropReason.INVALID_BODY, 1)
            if not self._has_warned:
                self._has_warned = True
                text = "messages that do not fit `returns=` are skipped, the first on %r: %.300s"
                log.warning(text, message.topic, error.rule)
            return None

    def _skip(self, reason: DropReason, count: int) -> None:
        self.dropped += count
        self._drop(reason, count)

    async def _wait(self) -> None:
        if not self._is_open:
            aiter(self)  # which raises if it never was
            raise self._error or StopAsyncIteration
        self._check()
        if self._waiter is not None:
            raise RuntimeError("this subscription is already being read: only one task may read it")
        self._waiter = asyncio.get_running_loop().create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None


class _Batches(AsyncIterator[list[TopicMessage]]):
    """The iterator of ``batches()``. Unlike a generator, it stays usable after a timeout has cancelled one read."""

    _ends_with_node = True  # also in the blocking form

    def __init__(self, subscription: Subscription) -> None:
        self._subscription = subscription

    async def __anext__(self) -> list[TopicMessage]:
        return await self._subscription._next_batch()
