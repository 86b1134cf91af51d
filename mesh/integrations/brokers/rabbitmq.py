"""RabbitMQ: ``amqp://HOST/VHOST?queue=NAME`` and ``?exchange=NAME``.

It uses the channel below aio-pika's, whose messages cost less, and whose properties are not converted before they are
read: a conversion that fails would leave a message unacknowledged for ever.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Self

import aio_pika
import aiormq

from mesh.base.urls.errors import AdapterError
from mesh.base.urls.url import Url
from mesh.integrations.brokers.broker import RECEIVE_S, Broker, Record, RecordsRefused
from mesh.integrations.connections.supervisor import OPEN_S

NAME_BYTES_MAX = 255  # a short string of AMQP: names, routing keys and ids
HEADER_NAME_BYTES_MAX = 128  # the client would cut a longer one
HEADER_BYTES_MAX = 64 * 1024  # all headers share one frame, which has 128 KiB by default
PREFETCH_MAX = 65_535
ALONE_BYTES = 64 * 1024  # a larger body is sent alone, since one that is too large closes the channel for all
HEARTBEAT_S = 15  # the client gives up on a silent server after three of them
BURST_LOOKS, BURST_LOOK_S = 20, 0.001  # messages come one by one; while more arrive, they are returned together
PERSISTENT = 2
NOT_HEADERS = ("content-type", "content-encoding", "CC", "BCC")  # properties, and more routing keys

_is_ours = ContextVar("is_ours", default=False)  # the tasks of a connection inherit it


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """The client logs each failure, some with a traceback. Those of our connections are reported by the supervisor."""
    return not _is_ours.get() or logging.getLogger(record.name).isEnabledFor(logging.DEBUG)


for _name in ("aiormq.connection", "aiormq.channel"):
    logging.getLogger(_name).addFilter(_is_worth_logging)


class RabbitBroker(Broker):
    """A queue, an exchange, or a queue that is bound to an exchange.

    A receiver of an exchange alone has a queue of its own, which ends with its connection.
    """

    def __init__(self, url: Url) -> None:
        url.check_options("queue", "exchange", "routing_key", "create", "heartbeat")
        self._url, self._addresses = url, url.addresses(5671 if url.has_tls else 5672)
        self._queue, self._exchange = url.options.get("queue", ""), url.options.get("exchange", "")
        self._routing_key = url.options.get("routing_key")
        self._creates, self._heartbeat_s = url.flag("create"), url.integer("heartbeat", HEARTBEAT_S, least=1, most=3600)
        if not (self._queue or self._exchange):
            raise url.invalid("names no queue and no exchange", "Add ?queue=NAME or ?exchange=NAME")
        if self._routing_key is not None and not self._exchange:
            raise url.invalid("has routing_key= without exchange=", "Add exchange=NAME, or remove the key")
        if any(len(each.encode()) > NAME_BYTES_MAX for each in (url.path, *url.options.values())):
            raise url.invalid("has a name that is too long", f"RabbitMQ allows {NAME_BYTES_MAX} bytes")
        self.is_durable = bool(self._queue)
        self._delivered: list[Record] = []  # bounded by the prefetch count
        self._acknowledged = 0  # the tag of a delivery
        self._has_news = asyncio.Event()

    async def __aenter__(self) -> Self:
        with _as_ours():
            self._connection = await self._connect()
            try:
                await self._open_channel()
                await self._declare()
            except BaseException:
                await self.__aexit__()
                raise
        # Nodes may reach one cluster by different addresses, so its name stands for it.
        cluster = self._channel.connection.server_properties.get("cluster_name", "")
        self._origin = f"amqp:{cluster}/{self._url.path or '/'}/{self._queue or self._exchange}/"
        return self

    async def __aexit__(self, *error: object) -> None:
        with _as_ours():
            await self._connection.close()

    async def send(self, records: Sequence[Record]) -> None:
        refused = {at: reason for at, each in enumerate(records) if (reason := self._fault(each))}
        with _as_ours():
            for group in _groups(records, [at for at in range(len(records)) if at not in refused]):
                self._check_channel()
                outcomes = await asyncio.gather(*(self._publish(records[at]) for at in group), return_exceptions=True)
                for at, outcome in zip(group, outcomes, strict=True):
                    if isinstance(outcome, aiormq.ChannelPreconditionFailed) and len(group) == 1:
                        refused[at] = str(outcome)
                        await self._open_channel()
                    elif isinstance(outcome, aiormq.exceptions.PublishError):
                        if not self._exchange:
                            raise AdapterError(f"the queue {self._queue!r} was deleted", "Create it again")
                        refused[at] = f"no queue is bound to the exchange for the key {self._key_of(records[at])!r}"
                    elif isinstance(outcome, aiormq.DeliveryError):
                        raise AdapterError("a queue did not take a message", "Check whether it is at its max-length")
                    elif isinstance(outcome, BaseException):
                        raise outcome
        if refused:
            raise RecordsRefused(refused)

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        with _as_ours():
            if not (queue := self._queue):
                queue = (await self._channel.queue_declare(exclusive=True)).queue
                await self._bind(queue)
            await self._channel.basic_qos(prefetch_count=min(unacknowledged_max, PREFETCH_MAX))
            await self._channel.basic_consume(queue, self._on_message)

    async def receive(self, limit: int) -> Sequence[Record]:
        if limit and not self._delivered:
            self._has_news.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(RECEIVE_S):
                    await self._has_news.wait()
        for _ in range(BURST_LOOKS):
            if not 0 < (count := len(self._delivered)) < limit:
                break
            await asyncio.sleep(BURST_LOOK_S)
            if len(self._delivered) == count:
                break
        self._check_channel()
        if not self._channel.consumers:
            raise AdapterError("RabbitMQ has cancelled the consumer", "Check that the queue still exists")
        records = self._delivered[:limit]
        if not self.is_durable:
            await self._ack(records)
        del self._delivered[: len(records)]
        return records

    async def acknowledge(self, records: Sequence[Record]) -> None:
        if self.is_durable:
            await self._ack(records)

    async def _ack(self, records: Sequence[Record]) -> None:
        # A queue is one partition, so all earlier deliveries of this channel are finished too. A second
        # acknowledgement of one delivery would close the channel.
        if records and records[-1].receipt > self._acknowledged:
            with _as_ours():
                self._check_channel()
                self._acknowledged = records[-1].receipt
                await self._channel.basic_ack(self._acknowledged, multiple=True)

    async def _connect(self) -> Any:
        """A connection to the first host that answers."""
        url, failure = self._url, Exception()
        password, context = url.password() or "guest", url.tls()
        for host, port in self._addresses:
            try:
                async with asyncio.timeout(OPEN_S / len(self._addresses) if self._addresses[1:] else None):
                    return await aio_pika.connect(
                        host=host,
                        port=port,
                        login=url.user or "guest",
                        password=password,
                        virtualhost=url.path or "/",
                        ssl=url.has_tls,
                        ssl_context=context,
                        heartbeat=self._heartbeat_s,
                        name="gossamer",
                    )
            except aiormq.ProbableAuthenticationError:
                raise AdapterError(
                    f"RabbitMQ refused the user {url.user or 'guest'!r} or its password",
                    f"Write amqp://USER@HOST, and give the password by password_file= or in {url.password_variable}",
                ) from None
            except OSError as failed:
                failure = failed
        raise failure

    async def _open_channel(self) -> None:
        self._owner = await self._connection.channel(on_return_raises=True)  # it closes the channel when it is freed
        self._channel = await self._owner.get_underlay_channel()
        self._closing = self._channel.closing
        self._closing.add_done_callback(lambda _: self._has_news.set())

    def _check_channel(self) -> None:
        if self._channel.is_closed:
            cause = self._closing.exception() if self._closing.done() and not self._closing.cancelled() else None
            raise ConnectionError(str(cause or "") or "RabbitMQ has closed the channel")

    async def _declare(self) -> None:
        if self._exchange:
            await self._require("exchange", self._exchange, exchange_type="topic")
        if self._queue:
            await self._require("queue", self._queue)
        if self._exchange and self._queue:
            await self._bind(self._queue)

    async def _require(self, kind: str, name: str, **settings: str) -> None:
        """Only ask for it first: to declare an existing one with other arguments is an error."""
        try:
            await getattr(self._channel, f"{kind}_declare")(name, passive=True)
        except aiormq.ChannelNotFoundEntity:
            if not self._creates:
                raise AdapterError(f"there is no {kind} {name!r}", "Create it, or add create=true to the URL") from None
            await self._open_channel()
            await getattr(self._channel, f"{kind}_declare")(name, durable=True, **settings)

    async def _bind(self, queue: str) -> None:
        await self._channel.queue_bind(queue, self._exchange, "#" if self._routing_key is None else self._routing_key)

    def _key_of(self, record: Record) -> str:
        if not self._exchange:
            return self._queue
        return record.subject if self._routing_key is None else self._routing_key

    def _fault(self, record: Record) -> str:
        """Why AMQP cannot carry the record, or ""."""
        for what, text, bytes_max in (
            ("routing key has", self._key_of(record), NAME_BYTES_MAX),
            ("content type has", record.headers.get("content-type", ""), NAME_BYTES_MAX),
            ("content encoding has", record.headers.get("content-encoding", ""), NAME_BYTES_MAX),
            *(("header has a name of", name, HEADER_NAME_BYTES_MAX) for name in record.headers),
            ("headers have", "".join(f"{name}......{text}" for name, text in record.headers.items()), HEADER_BYTES_MAX),
        ):
            if len(text.encode()) > bytes_max:
                return f"its {what} more than {bytes_max:,} bytes"
        return ""

    async def _publish(self, record: Record) -> None:
        is_long = len(record.id.encode()) > NAME_BYTES_MAX
        properties = aiormq.spec.Basic.Properties(
            content_type=record.headers.get("content-type"),
            content_encoding=record.headers.get("content-encoding"),
            headers={name: text for name, text in record.headers.items() if name not in NOT_HEADERS},
            delivery_mode=PERSISTENT,
            message_id=hashlib.sha256(record.id.encode()).hexdigest() if is_long else record.id,
        )
        await self._channel.basic_publish(
            record.body,
            exchange=self._exchange,
            routing_key=self._key_of(record),
            properties=properties,
            mandatory=True,
            wait=False,  # for the socket; it still waits for the confirm
        )

    async def _on_message(self, message: Any) -> None:
        properties, delivery = message.header.properties, message.delivery
        headers = {name: _text(value) for name, value in (properties.headers or {}).items()}
        if properties.content_type:
            headers["content-type"] = properties.content_type
        if properties.content_encoding:
            headers["content-encoding"] = properties.content_encoding
        id = self._origin + properties.message_id if properties.message_id else ""
        self._delivered.append(Record(message.body, id, 0, delivery.routing_key, None, headers, delivery.delivery_tag))
        self._has_news.set()


@contextmanager
def _as_ours() -> Iterator[None]:
    """Around calls of the client. When it loses a connection it may cancel those, which would end their caller."""
    token, task = _is_ours.set(True), asyncio.current_task()
    try:
        yield
    except asyncio.CancelledError:
        if task is None or task.cancelling():
            raise
        raise ConnectionError("the connection to RabbitMQ was lost") from None
    finally:
        _is_ours.reset(token)


def _groups(records: Sequence[Record], indexes: Sequence[int]) -> Iterator[list[int]]:
    """The indexes, in groups that can be sent at once. No id is twice in a group, since the client recognizes a
    returned message by its id."""
    group: dict[object, int] = {}
    was_large = False
    for at in indexes:
        is_large, id = len(records[at].body) > ALONE_BYTES, records[at].id or at
        if group and (is_large or was_large or id in group):
            yield list(group.values())
            group = {}
        group[id], was_large = at, is_large
    if group:
        yield list(group.values())


def _text(value: object) -> str:
    """The value of a header, which may be a number, a time, a list or a table."""
    if isinstance(value, bytes | bytearray):
        return value.decode(errors="replace")
    return value if isinstance(value, str) else json.dumps(value, default=str)
