"""The RabbitMQ driver: ``amqp://HOST/VHOST?queue=NAME`` and ``?exchange=NAME``.

It uses the aiormq channel underneath aio-pika, whose messages cost less, and whose properties are not converted before
they are read: a conversion that fails would leave a message unacknowledged for ever.
"""

import asyncio
import hashlib
import logging
import time
from collections.abc import Awaitable, Callable, Iterator, MutableMapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Self

import aio_pika
import aiormq
from pamqp.exceptions import AMQPInternalError

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import CALL_S, OPEN_S
from gossamer.mesh.integrations.brokers.broker import Broker, Record, RecordsRefused, read_ahead_of
from gossamer.mesh.integrations.brokers.errors import BrokerFull
from gossamer.mesh.integrations.brokers.rabbitmq_bookmarks import Cluster, StreamPosition
from gossamer.mesh.integrations.brokers.rabbitmq_consumer import (
    OFFSET,
    PROPERTIES,
    QueueConsumer,
    check_channel,
    consumer_cancelled,
)
from gossamer.transport.address import join_address

NAME_BYTES_MAX = 255  # a short string of AMQP: names, routing keys and ids
HEADER_NAME_BYTES_MAX = 128  # the client would truncate a longer one
HEADER_BYTES_MAX = 64 * 1024  # all headers share one frame, which has 128 KiB by default
FIRST_PREFETCH = 64  # before any size is known; one round of tasks
DELIVERY_LIMIT = 20  # the default of a quorum queue since RabbitMQ 4; a client cannot ask for it
SEND_S = CALL_S - 2  # leaves time to find the cause, before the supervisor gives up
ALONE_BYTES = 64 * 1024  # a larger body is sent alone, since one that is too large closes the channel for all
HEARTBEAT_S = 15  # the client gives up on a silent server after three of them
PERSISTENT = 2
PRIORITY_MAX = 255
NOT_HEADERS = (*PROPERTIES, "CC", "BCC")  # the last two are more routing keys

log = logging.getLogger("gossamer.adapters")
_is_ours = ContextVar("is_ours", default=False)  # the tasks of a connection inherit it


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Filter out the client's logs and tracebacks for our connections, whose failures the supervisor reports."""
    return not _is_ours.get() or logging.getLogger(record.name).isEnabledFor(logging.DEBUG)


for _name in ("aiormq.connection", "aiormq.channel"):
    logging.getLogger(_name).addFilter(_is_worth_logging)


class RabbitBroker(Broker):
    """A queue, an exchange, or a queue that is bound to an exchange.

    A receiver of an exchange alone has a queue of its own, which ends with its connection.
    """

    def __init__(self, url: Url) -> None:
        url.check_options(
            "queue", "exchange", "routing_key", "create", "heartbeat", "start", "read_ahead", "delivery_limit"
        )
        self._url = url
        self._addresses = url.addresses(5671 if url.has_tls else 5672)
        self._queue = url.options.get("queue", "")
        self._exchange = url.options.get("exchange", "")
        self._routing_key = url.options.get("routing_key")
        self._creates = url.flag("create")
        self._heartbeat_s = url.integer("heartbeat", HEARTBEAT_S, least=1, most=3600)
        if not (self._queue or self._exchange):
            raise url.invalid("names no queue and no exchange", "Add ?queue=NAME or ?exchange=NAME")
        if self._routing_key is not None and not self._exchange:
            raise url.invalid("has routing_key= without exchange=", "Add exchange=NAME, or remove the key")
        if any(len(each.encode()) > NAME_BYTES_MAX for each in (url.path, *url.options.values())):
            raise url.invalid("has a name that is too long", f"RabbitMQ allows {NAME_BYTES_MAX} bytes")
        self.is_durable = self.can_reject = bool(self._queue)
        self.read_ahead_bytes = read_ahead_of(url)
        self.returns_max = url.integer("delivery_limit", DELIVERY_LIMIT, least=1) if self._queue else None
        self._starts_at_newest = url.choice("start", ("oldest", "newest"), "newest") == "newest"
        self._bookmarks: MutableMapping[str, Any] = {}
        self._position: StreamPosition | None = None
        self._owners: list[Any] = []  # each closes its channel when it is freed

    async def __aenter__(self) -> Self:
        with _as_ours():
            self._connection = await self._connect()
            try:
                await self._open_channel()
                await self._declare()
            except BaseException:
                await self.__aexit__()
                raise
        return self

    async def __aexit__(self, *error: object) -> None:
        with _as_ours():
            await self._connection.close()

    async def send(self, records: Sequence[Record]) -> None:
        try:
            async with asyncio.timeout(SEND_S):
                await self._send(records)
        except TimeoutError:
            if await self._is_blocked():
                raise AdapterError(
                    "RabbitMQ blocks publishers, because it is low on memory or disk space",
                    "Let consumers empty its queues, or add what `rabbitmq-diagnostics alarms` reports as low",
                ) from None
            raise TimeoutError(f"no confirmation within {SEND_S:g} s") from None

    async def _is_blocked(self) -> bool:
        try:
            async with asyncio.timeout(0):
                await self._channel.connection.ready()
        except TimeoutError:
            return not self._channel.is_closed
        return False

    async def _send(self, records: Sequence[Record]) -> None:
        refused = {at: reason for at, each in enumerate(records) if (reason := self._fault(each))}
        confirmed: list[int] = []
        with _as_ours():
            for group in _groups(records, [at for at in range(len(records)) if at not in refused]):
                check_channel(self._channel, self._closing)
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
                        # Later ones may have taken a freed place. They are sent again, so that the newest comes last.
                        raise BrokerFull(
                            "a queue did not take a message", "Check whether it is at its max-length", confirmed
                        )
                    elif isinstance(outcome, BaseException):
                        raise outcome
                    else:
                        confirmed.append(at)
        if refused:
            raise RecordsRefused(refused)

    async def prepare_receiver(
        self, body_bytes_max: int | None, open_bookmarks: Callable[[], Awaitable[MutableMapping[str, Any]]]
    ) -> None:
        if self._queue:
            self._bookmarks = await open_bookmarks()

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        self._cluster = Cluster(
            self._bookmarks,
            place=f"{self._url.path or '/'}/{self._queue or self._exchange}",
            reported=self._channel.connection.server_properties.get("cluster_name", ""),
            hosts=[join_address(*address) for address in self._addresses],
        )
        self._cluster.prefixes()  # the other bridges learn of this server before its first message
        with _as_ours():
            if not (queue := self._queue):
                queue = (await self._channel.queue_declare(exclusive=True)).queue
                await self._bind(queue)
            elif await self._is_stream():
                self.can_reject = False
                self._position = StreamPosition(self._bookmarks, self._cluster, group)
                self._position.begin(int(time.time()) if self._starts_at_newest else 0)
        self._consumer = QueueConsumer(
            queue, self._new_channel, unacknowledged_max, self.read_ahead_bytes, self._position
        )
        with _as_ours():
            found = await self._channel.queue_declare(queue, passive=True)
            if self._position is None and not (found.message_count or found.consumer_count):
                # No message has been delivered before, so there is no reason to look at the first one alone.
                await self._consumer.start(FIRST_PREFETCH)

    async def _is_stream(self) -> bool:
        """Detect a stream by consuming with an offset, which other queue types refuse. AMQP cannot query the type."""
        channel = await self._new_channel()
        await channel.basic_qos(prefetch_count=1)
        try:
            await channel.basic_consume(self._queue, lambda _: None, arguments={OFFSET: "next"})
        except aiormq.ChannelPreconditionFailed:
            return False
        await channel.close()
        return True

    async def receive(self, limit: int) -> Sequence[Record]:
        with _as_ours():
            try:
                records = await self._consumer.receive(limit)
            except aiormq.ChannelNotFoundEntity:
                raise consumer_cancelled() from None
            check_channel(self._channel, self._closing)
            if not self.is_durable:
                # A cancellation during a wait would lose the records.
                await self._consumer.acknowledge(records, waits_for_socket=False)
        if self._position is not None:
            self.lost = self._position.lost
        if records:
            self._complete_ids(records)
        return records

    def _complete_ids(self, records: Sequence[Record]) -> None:
        prefix, *former_prefixes = self._cluster.prefixes()
        for record in records:
            if record.id:
                if record.deliveries > 1:
                    record.former_ids = [former + record.id for former in former_prefixes]
                record.id = prefix + record.id

    async def acknowledge(self, records: Sequence[Record]) -> None:
        if self.is_durable:
            with _as_ours():
                await self._consumer.acknowledge(records)

    async def acknowledge_confirmed(self, records: Sequence[Record]) -> Sequence[Record]:
        if self.is_durable:
            with _as_ours():
                await self._consumer.acknowledge(records, confirm=True)
        return records

    async def reject_record(self, record: Record) -> None:
        with _as_ours():
            await self._consumer.reject(record)

    async def measure_lag(self) -> int | None:
        """Return the lag, without what other consumers hold. A stream reports its length, but not its last offset."""
        if not self._queue or self._position is not None:
            return None
        with _as_ours():
            queue = await self._channel.queue_declare(self._queue, passive=True)
        return int(queue.message_count) + self._consumer.unfinished

    async def _connect(self) -> Any:
        """A connection to the first host that answers."""
        url = self._url
        failure = Exception()
        password = url.password() or "guest"
        context = url.tls()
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
            except aiormq.InvalidFrameError, AMQPInternalError:
                # The server has closed the connection after the login, and the client drops its reason.
                raise AdapterError(
                    f"RabbitMQ refused the virtual host {url.path or '/'!r} to the user {url.user or 'guest'!r}",
                    "Check the path of the URL, the user's permissions there, and limits on connections",
                ) from None
            except OSError as failed:
                failure = failed
        raise failure

    async def _new_channel(self) -> Any:
        owner = await self._connection.channel(on_return_raises=True)
        self._owners = [*(other for other in self._owners if not other.is_closed), owner]
        return await owner.get_underlay_channel()

    async def _open_channel(self) -> None:
        self._channel = await self._new_channel()
        self._closing = self._channel.closing

    async def _declare(self) -> None:
        is_new = False
        if self._exchange:
            is_new |= await self._require("exchange", self._exchange, exchange_type="topic")
        if self._queue:
            is_new |= await self._require("queue", self._queue)
        if not (self._exchange and self._queue):
            return
        # A binding outlasts the route, and "#" would bring an existing queue messages that its owner has left out.
        if is_new or self._routing_key is not None:
            await self._bind(self._queue)
        elif not self._creates:
            log.warning("%s leaves the queue's bindings as they are: add routing_key=KEY to bind it", self._url)

    async def _require(self, kind: str, name: str, **settings: str) -> bool:
        """Check that a queue or exchange exists, and return whether it had to be created.

        The check comes first, since declaring one again with other arguments is an error.
        """
        try:
            await getattr(self._channel, f"{kind}_declare")(name, passive=True)
        except aiormq.ChannelNotFoundEntity:
            if not self._creates:
                raise AdapterError(f"there is no {kind} {name!r}", "Create it, or add create=true to the URL") from None
            await self._open_channel()
            await getattr(self._channel, f"{kind}_declare")(name, durable=True, **settings)
            return True
        return False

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
            *((f"{name} has", record.headers[name], NAME_BYTES_MAX) for name in PROPERTIES if name in record.headers),
            *(("header has a name of", name, HEADER_NAME_BYTES_MAX) for name in record.headers),
            ("headers have", "".join(f"{name}......{text}" for name, text in record.headers.items()), HEADER_BYTES_MAX),
        ):
            if len(text.encode()) > bytes_max:
                return f"the message's {what} more than {bytes_max:,} bytes"
        return ""

    async def _publish(self, record: Record) -> None:
        is_long = len(record.id.encode()) > NAME_BYTES_MAX
        values: dict[str, Any] = {name: record.headers.get(header) for header, name in PROPERTIES.items()}
        priority = values.pop("priority") or ""
        properties = aiormq.spec.Basic.Properties(
            **values,
            priority=min(int(priority), PRIORITY_MAX) if priority.isdecimal() else None,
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


@contextmanager
def _as_ours() -> Iterator[None]:
    """Wrap calls of the client, which may cancel them when it loses a connection. That would end their caller."""
    token = _is_ours.set(True)
    task = asyncio.current_task()
    try:
        yield
    except asyncio.CancelledError:
        if task is None or task.cancelling():
            raise
        raise ConnectionError("the connection to RabbitMQ was lost") from None
    except aiormq.ChannelInvalidStateError:
        raise ConnectionError("the channel to RabbitMQ is closed") from None
    except aiormq.ChannelAccessRefused as refused:
        raise AdapterError(str(refused), "Check the user's permissions for this queue or exchange") from None
    finally:
        _is_ours.reset(token)


def _groups(records: Sequence[Record], indexes: Sequence[int]) -> Iterator[list[int]]:
    """The indexes, in groups that can be sent at once. No id is twice in a group, since the client recognizes a
    returned message by its id."""
    group: dict[object, int] = {}
    was_large = False
    for at in indexes:
        is_large = len(records[at].body) > ALONE_BYTES
        id = records[at].id or at
        if group and (is_large or was_large or id in group):
            yield list(group.values())
            group = {}
        group[id] = at
        was_large = is_large
    if group:
        yield list(group.values())
