"""The drivers for streams and channels of Redis 7 or Valkey.

    redis://HOST[:PORT][/DB]?stream=NAME[&group=NAME][&maxlen=N][&start=newest][&read_ahead=BYTES]
    redis://HOST[:PORT]?channel=NAME

They use the client's connections directly: its commands would reconnect unnoticed, and convert each reply twice.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from contextlib import suppress
from typing import Any, Self

import msgspec
from redis.asyncio.connection import Connection
from redis.exceptions import RedisError, ResponseError

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.extensions.connections.redis_url import OPTIONS, RedisUrl
from gossamer.mesh.integrations.brokers import redis_scripts
from gossamer.mesh.integrations.brokers.broker import (
    ERROR,
    ID,
    NO_HEADERS,
    RECEIVE_S,
    Broker,
    Record,
    RecordsRefused,
    read_ahead_of,
    use_senders_id,
)
from gossamer.mesh.integrations.brokers.read_ahead import USUAL_DELIVERIES
from gossamer.transport.tasks import cancel_and_wait, start_later

CLAIM_AFTER_S = 5.0  # then the entries of a silent consumer go to another one; a live one renews them every second
CATCH_UP_S = 0.1  # interval between checks of the entries that an earlier consumer has left
QUEUED_BYTES_MAX = 32 << 20  # unread bytes per channel, like the server's own limit; then the oldest are dropped
MESSAGE_BYTES = 200  # what such a message weighs beside its body
PING_S = 5.0  # between the pings of a subscription
SILENCE_S = 15.0  # a subscription that is silent for this long has failed

BODY = b"body"
HEADER = b"header."
SUBJECT = "message.subject"
TRACE = (b"traceparent", b"tracestate")
PLAIN_HEADERS = frozenset((*TRACE, b"content-type", b"via", ID.encode(), SUBJECT.encode()))
HEADERS_CHANNEL = "gossamer.headers:"

_REMEDIES = {
    "WRONGTYPE": "That key is not a stream, and lists are not supported. Name another one in stream=",
    "DB index is out of range": "Give a lower database number in the path of the URL",
    "'maxmemory'": "The server's memory is full. Trim its streams, or raise maxmemory",
    "permissions": "Allow the key or channel, and +@stream +@pubsub +@transaction +@connection +eval +time",
    "read only replica": "Name the primary server in the URL",
}


def create(url: Url) -> Broker:
    if bool(url.options.get("stream")) == bool(url.options.get("channel")):
        raise url.invalid("must name one stream or one channel", "Add ?stream=NAME or ?channel=NAME")
    return RedisStream(url) if url.options.get("stream") else RedisChannel(url)


class _Redis(Broker):
    """The base of both drivers. ``_commands`` is the connection for commands, and ``_reader`` for blocking reads."""

    def __init__(self, url: Url) -> None:
        self._url = url
        self._server = RedisUrl(url)
        self._opened: list[Connection] = []
        self._lock = asyncio.Lock()

    async def __aenter__(self) -> Self:
        self._commands = await self._connect()
        return self

    async def __aexit__(self, *error: object) -> None:
        while self._opened:
            await self._opened.pop().disconnect(nowait=True)

    async def _connect(self) -> Connection:
        made: Connection = self._server.connection_class(**self._server.arguments())
        try:
            await made.connect()
            await _ask(made, ("PING",))  # a server that wants a password accepts the connection
        except BaseException as failed:
            await made.disconnect(nowait=True)
            _raise_with_remedy(failed)
            raise
        self._opened.append(made)
        return made

    async def _run(self, *commands: Sequence[Any]) -> Any:
        async with self._lock:
            return await _ask(self._commands, *commands)


async def _ask(connection: Connection, *commands: Sequence[Any]) -> Any:
    """Send the commands at once, and return the reply to the last one."""
    if not connection.is_connected:
        raise ConnectionError("the connection is closed")
    try:
        await connection.send_packed_command(connection.pack_commands(commands), check_health=False)
        return [await connection.read_response() for _ in commands][-1]
    except BaseException as failed:
        await connection.disconnect(nowait=True)  # further replies are unread
        _raise_with_remedy(failed)
        raise


def _raise_with_remedy(failed: BaseException) -> None:
    """Raise ``AdapterError`` if this is an answer of the server that has a known remedy."""
    for words, remedy in _REMEDIES.items():
        if isinstance(failed, ResponseError) and words in str(failed):
            raise AdapterError(str(failed), remedy) from None


def _headers_of(record: Record) -> dict[str, str]:
    return {**record.headers, **{name: text for name, text in ((ID, record.id), (SUBJECT, record.subject)) if text}}


class RedisStream(_Redis):
    """A stream, which is read in a consumer group. It has one partition."""

    def __init__(self, url: Url) -> None:
        super().__init__(url)
        url.check_options("stream", "group", "maxlen", "start", "read_ahead", *OPTIONS)
        self.read_ahead_bytes = read_ahead_of(url)
        self.skips_backlog = url.choice("start", ("oldest", "newest"), "oldest") == "newest"
        self._body_bytes_max = 0  # no limit
        self._stream = url.options["stream"]
        self._trim = ("MAXLEN", "~", maxlen) if (maxlen := url.integer("maxlen", 0, least=1)) else ()
        self._held: dict[bytes, float] = {}  # the entries that are not acknowledged, and when they came; oldest first

    async def __aexit__(self, *error: object) -> None:
        try:
            if self._held:
                with suppress(AdapterError, RedisError, OSError):
                    # These have not killed their receiver, so earlier deliveries no longer count against them.
                    await self._renew("IDLE", round(CLAIM_AFTER_S * 1000), "RETRYCOUNT", 1)
        finally:
            await super().__aexit__(*error)

    async def send(self, records: Sequence[Record]) -> None:
        if records:
            await self._run(*(("XADD", self._stream, *self._trim, "*", *_fields_of(each)) for each in records))

    async def prepare_receiver(
        self, body_bytes_max: int | None, open_bookmarks: Callable[[], Awaitable[MutableMapping[str, Any]]]
    ) -> None:
        self._body_bytes_max = body_bytes_max or 0

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        self._group = self._url.options.get("group") or group
        self._clock = asyncio.get_running_loop().time
        self._reader = await self._connect()
        self._consumer = f"gossamer.reader.{await self._unique()}"
        await self._prepare()
        self._began = self._tick_at = self._clock()
        self._is_claiming = True  # it looks for entries that other consumers have left
        self._is_catching_up = True

    async def _unique(self) -> str:
        seconds, micros = await self._run(("TIME",))
        return f"{int(seconds) * 10**6 + int(micros):x}-{await self._run(('CLIENT', 'ID'))}"

    async def _prepare(self) -> None:
        unique = await self._unique()
        found = await self._run(self._script(redis_scripts.PREPARE, unique, "$" if self.skips_backlog else "0"))
        self.skips_backlog = False  # in a stream that is created again, all entries are new
        self._prefix = f"redis/{found.decode(errors='replace')}/"

    def _script(self, text: str, *arguments: str | int) -> Sequence[Any]:
        return "EVAL", text, 1, self._stream, self._group, self._consumer, *arguments

    async def receive(self, limit: int) -> Sequence[Record]:
        if (now := self._clock()) >= self._tick_at:
            self._tick_at = now + RECEIVE_S / 2
            self._is_claiming = True
            await self._prepare()  # the stream may have been created again
            if now - next(iter(self._held.values()), now) >= RECEIVE_S / 2:
                await self._renew()
        if not limit:
            return ()
        bounds = limit, self.read_ahead_bytes // 2, self._body_bytes_max  # a route reads when half is free
        if self._is_claiming:
            return await self._claim(bounds)
        if self._is_catching_up and await self._has_leftovers():
            await asyncio.sleep(CATCH_UP_S)
            return ()
        self._is_catching_up = False
        records, last_id = await self._read(bounds)
        if not records and await self._has_entry_after(last_id):
            records, _ = await self._read(bounds)
        return records

    async def _read(self, bounds: Sequence[int]) -> tuple[list[Record], bytes]:
        lost, entries, last_id = await _ask(self._reader, self._script(redis_scripts.READ, *bounds))
        self.lost += lost
        return self._hold(entries, are_claimed=False), last_id

    async def _has_entry_after(self, id: bytes) -> bool:
        """Block until a later entry exists, which a Lua script cannot do."""
        wait = "XREAD", "COUNT", 1, "BLOCK", round(RECEIVE_S * 1000), "STREAMS", self._stream, id
        return bool(await _ask(self._reader, wait))

    async def _claim(self, bounds: Sequence[int]) -> Sequence[Record]:
        idle_ms = round(CLAIM_AFTER_S * 1000)
        claim = self._script(redis_scripts.CLAIM, *bounds, idle_ms, len(self._held), USUAL_DELIVERIES)
        lost, entries, counts = await _ask(self._reader, claim)
        self.lost += lost
        self._is_claiming = bool(lost or entries)
        deliveries = {id: count for (id, _), count in zip(entries, counts, strict=True)}
        records = self._hold([entry for entry in entries if entry[0] not in self._held], are_claimed=True)
        for record in records:
            record.deliveries = deliveries[record.receipt]
        return records

    async def measure_lag(self) -> int | None:
        lost, lag = await self._run(self._script(redis_scripts.LAG))
        self.lost += lost
        return None if lag is None else int(lag)

    async def _has_leftovers(self) -> bool:
        """Whether a consumer holds entries that it has not renewed since this one began. New entries would overtake
        them. Within ``CLAIM_AFTER_S`` they are renewed, acknowledged, or claimed."""
        idle_ms = round((self._clock() - self._began) * 1000)
        found = await self._run(("XPENDING", self._stream, self._group, "IDLE", idle_ms, "-", "+", 1))
        return bool(found)

    async def _renew(self, *options: str | int) -> None:
        await self._run(self._script(redis_scripts.RENEW, len(self._held), *options, "JUSTID"))

    def _hold(self, entries: list[Any], *, are_claimed: bool) -> list[Record]:
        self._held.update(dict.fromkeys([id for id, _ in entries], self._clock()))
        prefix = self._prefix
        stream = self._stream
        records = [
            Record(fields[1], prefix + id.decode(), 0, stream, None, NO_HEADERS, id)
            if type(fields) is list and len(fields) == 2 and fields[0] == BODY
            else _record_of(fields, prefix + id.decode(), stream, id)
            for id, fields in entries
        ]
        for record in records:
            if record.headers:
                use_senders_id(record, prefix, may_be_redelivered=are_claimed)
        return records

    async def acknowledge(self, records: Sequence[Record]) -> None:
        if ids := [each.receipt for each in records]:
            await self._run(("XACK", self._stream, self._group, *ids))
            for each in ids:
                self._held.pop(each, None)


def _fields_of(record: Record) -> list[Any]:
    fields: list[Any] = [BODY, record.body]
    for name, text in _headers_of(record).items():
        raw = name.encode()
        fields += raw if raw in PLAIN_HEADERS else HEADER + raw, text
    return fields


def _record_of(flat: list[bytes] | int, id: str, stream: str, receipt: bytes) -> Record:
    """An entry with ``body`` and only headers beside it is a message. Any other entry is an object of its fields."""
    if isinstance(flat, int):
        return Record(b"", id, subject=stream, receipt=receipt, omitted_bytes=flat)
    fields = dict(zip(flat[::2], flat[1::2], strict=True))
    body: bytes | dict[bytes, bytes]
    if BODY in fields and all(each == BODY or each in PLAIN_HEADERS or each.startswith(HEADER) for each in fields):
        body = fields.pop(BODY)
        found = fields
    else:
        found = {name: fields.pop(name) for name in TRACE if name in fields}
        body = fields
    headers = {
        name.removeprefix(HEADER).decode(errors="replace"): raw.decode(errors="replace") for name, raw in found.items()
    }
    return Record(body, id, subject=headers.pop(SUBJECT, stream), headers=headers, receipt=receipt)


class RedisChannel(_Redis):
    """A channel. Its messages have no headers, so these go ahead on a second channel, in the same transaction."""

    is_durable = False

    def __init__(self, url: Url) -> None:
        super().__init__(url)
        url.check_options("channel", *OPTIONS)
        self._channel = url.options["channel"]
        if "*" in self._channel:
            raise url.invalid("has a pattern in channel=", "Name one channel, and add a route for each further one")
        self._queued: deque[Record] = deque()
        self._bytes = 0
        self._arrived = asyncio.Event()
        self._listening: asyncio.Task[None] | None = None

    async def __aexit__(self, *error: object) -> None:
        try:
            if self._listening is not None:
                await cancel_and_wait([self._listening])
        finally:
            await super().__aexit__(*error)

    async def send(self, records: Sequence[Record]) -> None:
        commands: list[Sequence[Any]] = []
        for each in records:
            commands.append(("PUBLISH", HEADERS_CHANNEL + self._channel, msgspec.json.encode(_headers_of(each))))
            commands.append(("PUBLISH", self._channel, each.body))
        receivers = (await self._run(("MULTI",), *commands, ("EXEC",)))[1::2]
        if unheard := [at for at, each in enumerate(records) if ERROR in each.headers and not receivers[at]]:
            raise RecordsRefused(dict.fromkeys(unheard, "the channel has no subscriber; a stream would keep it"))

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        self._reader = await self._connect()
        self._clock = asyncio.get_running_loop().time
        await _ask(self._reader, ("SUBSCRIBE", HEADERS_CHANNEL + self._channel, self._channel))
        self._heard_at = self._pinged_at = self._clock()
        self._listening = start_later(self._listen(), "redis channel", asyncio.get_running_loop())

    async def _listen(self) -> None:
        """Read without a pause, since the server disconnects a subscriber that lags."""
        channel = self._channel.encode()
        headers: dict[str, str] = {}
        try:
            while True:
                reply = await self._reader.read_response()
                self._heard_at = self._clock()
                match reply:
                    case [b"message", name, body] if name == channel:
                        self._queue(Record(body, subject=headers.pop(SUBJECT, self._channel), headers=headers))
                        headers = {}
                    case [b"message", _, text]:
                        with suppress(ValueError):
                            headers = msgspec.json.decode(text, type=dict[str, str])
        finally:
            self._arrived.set()

    def _queue(self, record: Record) -> None:
        self._queued.append(record)
        self._bytes += len(record.body) + MESSAGE_BYTES
        while self._bytes > QUEUED_BYTES_MAX and len(self._queued) > 1:
            self._take()
            self.lost += 1
        self._arrived.set()

    def _take(self) -> Record:
        self._bytes -= len(self._queued[0].body) + MESSAGE_BYTES
        return self._queued.popleft()

    async def receive(self, limit: int) -> Sequence[Record]:
        assert self._listening is not None
        if limit and not self._queued and not self._listening.done():
            self._arrived.clear()
            await wait_for_event(self._arrived, RECEIVE_S)
        if self._listening.done():
            if not self._queued:
                self._listening.result()
        elif (now := self._clock()) - self._pinged_at >= PING_S:
            if self._pinged_at - self._heard_at >= SILENCE_S:
                raise ConnectionError(f"the server has not answered for {SILENCE_S:g} s")
            self._pinged_at = now
            await self._reader.send_command("PING", check_health=False)
        return [self._take() for _ in range(min(limit, len(self._queued)))]

    async def acknowledge(self, records: Sequence[Record]) -> None:
        """Do nothing, since a channel never redelivers."""
