"""Reads a RabbitMQ queue within a limit in bytes, although the server limits only the count of messages."""

import asyncio
import json
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.integrations.brokers.broker import RECEIVE_S, Record
from gossamer.mesh.integrations.brokers.rabbitmq_bookmarks import StreamPosition
from gossamer.mesh.integrations.brokers.read_ahead import is_suspect, size_of

PREFETCH_MAX = 65_535
# Messages come one by one. While more arrive, they are returned together.
BURST_LOOKS = 20
BURST_LOOK_S = 0.001
OFFSET = "x-stream-offset"

# The headers of a record that stand for properties of a message.
PROPERTIES = {
    "content-type": "content_type",
    "content-encoding": "content_encoding",
    "amqp.correlation-id": "correlation_id",
    "amqp.reply-to": "reply_to",
    "amqp.type": "message_type",
    "amqp.app-id": "app_id",
    "amqp.priority": "priority",
}


class Receipt(NamedTuple):
    """The tag of a delivery on its channel, and the offset if it is from a stream."""

    tag: int
    offset: int | None


class QueueConsumer:
    """Takes nothing until it is asked, then one message, and then as many as fit if they are of that size.

    The prefetch count of a consumer is fixed, so a new consumer replaces it to raise the count. If much larger messages
    follow, the excess is dropped on arrival. It returns to the queue with the channel, once the rest is finished.
    """

    def __init__(
        self,
        queue: str,
        open_channel: Callable[[], Awaitable[Any]],
        count_max: int,
        bytes_max: int,
        position: StreamPosition | None,
    ) -> None:
        self._queue = queue
        self._open_channel = open_channel
        self._count_max = min(count_max, PREFETCH_MAX)
        self._bytes_max = bytes_max
        self._position = position
        self._channel: Any = None
        self._tag = ""  # of the current consumer
        self._prefetch = 0
        self._unsettled: dict[int, str] = {}  # the consumer of each delivery, by its tag
        self._arrived: deque[Record] = deque()  # those of them that the route has not taken yet
        self._arrived_bytes = 0
        self._has_settled = False
        self._is_dropping = False
        self._dropped = 0  # messages that have yet to arrive again
        self._dropped_size = 0  # of the largest of them
        self._has_news = asyncio.Event()
        self._settling = asyncio.Lock()

    @property
    def unfinished(self) -> int:
        """How many messages the queue has delivered here, and still holds."""
        return len(self._unsettled) + (self._dropped if self._is_dropping else 0)

    @property
    def _taken(self) -> int:
        return len(self._unsettled) - len(self._arrived)

    async def receive(self, limit: int) -> list[Record]:
        """As ``Broker.receive``. The id of a record is its bare ``message_id``."""
        if limit:
            if self._channel is None or (self._is_dropping and not self._unsettled):
                await self.start(1)
            await self._widen(limit)
            await self._wait_for_one()
            await self._widen(limit)
            await self._wait_for_burst(limit)
        self._check()
        count = min(limit, len(self._arrived), self._count_max - self._taken)
        records = [self._arrived.popleft() for _ in range(count)]
        self._arrived_bytes -= sum(map(size_of, records))
        return records

    async def acknowledge(
        self, records: Sequence[Record], *, waits_for_socket: bool = True, confirm: bool = False
    ) -> None:
        # A second acknowledgement of one delivery would close the channel.
        if not records or records[-1].receipt.tag not in self._unsettled:
            return
        last: Receipt = records[-1].receipt
        if self._position is not None and last.offset is not None:
            self._position.commit(last.offset)
        async with self._settling:
            self._check()
            # A queue is one partition, so all earlier deliveries of this channel are finished too.
            await self._channel.basic_ack(last.tag, multiple=True, wait=waits_for_socket)
            if confirm:
                # An acknowledgement has no reply, but a channel handles its methods in order. This one changes nothing.
                await self._channel.basic_qos(prefetch_count=self._prefetch)
            self._forget(records)

    async def reject(self, record: Record) -> None:
        async with self._settling:
            self._check()
            await self._channel.basic_reject(record.receipt.tag, requeue=False)
            self._forget([record])

    def _forget(self, records: Sequence[Record]) -> None:
        self._has_settled = True
        for record in records:
            self._unsettled.pop(record.receipt.tag, None)
        if self._is_dropping:
            self._has_news.set()

    def _check(self) -> None:
        if self._channel is not None:
            check_channel(self._channel, self._closing)
            if not self._channel.consumers:
                raise consumer_cancelled()

    async def start(self, prefetch: int) -> None:
        """Consume on a new channel. ``receive`` does so when it has to."""
        if self._channel is not None:
            await self._channel.close()
        self._channel = await self._open_channel()
        self._closing = self._channel.closing
        self._closing.add_done_callback(lambda _: self._has_news.set())
        self._is_dropping = False
        await self._consume(min(prefetch, self._count_max))

    async def _consume(self, prefetch: int) -> None:
        await self._channel.basic_qos(prefetch_count=prefetch)
        self._prefetch = prefetch
        self._tag = f"gossamer.{prefetch:05}"
        arguments = None if self._position is None else {OFFSET: self._position.attach()}
        await self._channel.basic_consume(self._queue, self._on_message, consumer_tag=self._tag, arguments=arguments)

    async def _widen(self, limit: int) -> None:
        """Raise the prefetch count if it holds the route up, and is far below what fits."""
        if not self._has_settled and self._arrived and is_suspect(self._arrived[0]):
            return
        enough = min(2 * self._prefetch, self._count_max)
        wanted = min(self._taken + limit, self._count_max)
        if self._is_dropping or wanted < enough or wanted <= self._prefetch:
            return
        # Dropped messages must fit when they come again, since a quorum queue counts each return.
        size = max(1, self._dropped_size if self._dropped else 0, *map(size_of, self._arrived))
        wanted = min(wanted, self._bytes_max // size)
        async with self._settling:
            # A full consumer gets nothing while nothing is settled, so the two cannot get messages out of order.
            old = self._tag
            is_full = [*self._unsettled.values()].count(old) >= self._prefetch
            if is_full and wanted >= enough:
                self._check()
                await self._consume(wanted)
                await self._channel.basic_cancel(old)  # only now, since a queue may end with its last consumer

    async def _wait_for_one(self) -> None:
        if not self._arrived:
            self._has_news.clear()
            await wait_for_event(self._has_news, RECEIVE_S)

    async def _wait_for_burst(self, limit: int) -> None:
        for _ in range(BURST_LOOKS):
            count = len(self._arrived)
            if not 0 < count < limit:
                break
            await asyncio.sleep(BURST_LOOK_S)
            if len(self._arrived) == count:
                break

    async def _on_message(self, message: Any) -> None:
        record = _record_of(message)
        consumer = message.delivery.consumer_tag
        size = size_of(record)
        if not self._is_dropping and self._arrived_bytes > 2 * self._bytes_max:
            self._is_dropping = True
            self._dropped = self._dropped_size = 0
        if not self._is_dropping and self._position is not None and record.receipt.offset is not None:
            if consumer != self._tag:
                return  # each consumer of a stream gets all messages, so the new one has it too
            self._is_dropping = not self._position.accept(record.receipt.offset)
        if self._is_dropping:
            self._dropped += 1
            self._dropped_size = max(self._dropped_size, size)
        else:
            self._dropped = max(0, self._dropped - 1)
            self._unsettled[record.receipt.tag] = consumer
            self._arrived.append(record)
            self._arrived_bytes += size
        self._has_news.set()


def consumer_cancelled() -> AdapterError:
    return AdapterError("RabbitMQ has cancelled the consumer", "Check that the queue still exists")


def check_channel(channel: Any, closing: asyncio.Future[Any]) -> None:
    """Raises ``ConnectionError`` with the server's reason if the channel is closed."""
    if channel.is_closed:
        cause = closing.exception() if closing.done() and not closing.cancelled() else None
        raise ConnectionError(str(cause or "") or "RabbitMQ has closed the channel")


def _record_of(message: Any) -> Record:
    properties = message.header.properties
    delivery = message.delivery
    values = dict(properties.headers or {})
    # These describe one delivery, and would be wrong in a dead letter.
    returns = values.pop("x-delivery-count", None)
    offset = values.pop(OFFSET, None)
    for header, name in PROPERTIES.items():
        if value := getattr(properties, name):
            values[header] = value
    record = Record(
        message.body,
        properties.message_id or "",
        subject=delivery.routing_key,
        headers={name: _text(value) for name, value in values.items()},
        receipt=Receipt(delivery.delivery_tag, offset if isinstance(offset, int) else None),
    )
    if delivery.redelivered:
        record.deliveries += max(1, returns) if isinstance(returns, int) else 1  # only a quorum queue counts
    return record


def _text(value: object) -> str:
    """The value of a header, which may be a number, a time, a list or a table."""
    if isinstance(value, bytes | bytearray):
        return value.decode(errors="replace")
    return value if isinstance(value, str) else json.dumps(value, default=str)
