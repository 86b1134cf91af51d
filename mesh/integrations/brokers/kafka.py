"""The Kafka driver: ``kafka://HOST,HOST/TOPIC?group=NAME``. The offsets are those of the consumer group."""

import asyncio
import re
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby, repeat
from typing import Any, Self

from confluent_kafka import OFFSET_END, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.worker import Worker
from gossamer.mesh.integrations.brokers.broker import (
    ID,
    NO_HEADERS,
    Broker,
    Record,
    RecordsRefused,
    read_ahead_of,
    use_senders_id,
)
from gossamer.transport.address import join_address

POLL_S = 0.25  # duration of one call that blocks the thread; closing waits for it
POLL_STEPS = 25  # so a commit waits 10 ms for the thread
ASK_S = (0.25, 0.5, 1.0, 2.0, 4.0)  # timeout per metadata request; their sum is below the supervisor's limit
LAG_S = 1.0  # for each answer that the lag needs; no poll runs meanwhile
PAUSE_AFTER_S = 2.0  # pausing discards what was fetched ahead, so a short stall does not pause
SESSION_S = 10  # session timeout, after which a crashed consumer's partitions are reassigned
CREATION_S = (0.1, 0.2, 0.4, 0.8)  # pauses while a broker may be creating the topic, which it does not announce
BATCH_BYTES_MAX = 1_000_000  # the client's default
REQUEST_OVERHEAD_BYTES = 500  # upper bounds of what the protocol adds
RECORD_OVERHEAD_BYTES = 100  # this also keeps a batch below the client's limit of 10,000 records
HEADER_OVERHEAD_BYTES = 10
MECHANISMS = ("plain", "scram-sha-256", "scram-sha-512")
COMPRESSIONS = ("none", "gzip", "snappy", "lz4", "zstd")

PRODUCER = {
    "enable.idempotence": True,  # retries keep the order, and add no copy
    "acks": "all",
    "partitioner": "murmur2_random",  # a key has the same partition as with Java's client
    "batch.size": BATCH_BYTES_MAX,
    "linger.ms": 10_000,  # ``flush`` ends a batch, and does not wait for this
    "sticky.partitioning.linger.ms": 2,  # for records without a key; the default is twice ``linger.ms``
    "message.timeout.ms": 25_000,
    "queue.buffering.max.messages": 0,  # no limit: it holds the records of one ``send``
}
CONSUMER = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "max.poll.interval.ms": 300_000,
    "fetch.queue.backoff.ms": 10,  # when its queue is full; the default of a second lets it run empty
    "topic.metadata.refresh.interval.ms": 10_000,  # by default, added partitions stay unread for five minutes
    "topic.metadata.propagation.max.ms": 0,  # by default, a deleted topic is not reported for 30 s
}

# After these errors the group rebalances, and each partition is read again from its last committed offset.
REBALANCING = {
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.ILLEGAL_GENERATION,
    KafkaError.UNKNOWN_MEMBER_ID,
    KafkaError._ASSIGNMENT_LOST,
}
NOT_CREATED = {KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.LEADER_NOT_AVAILABLE}
NO_ANSWER = {KafkaError._TIMED_OUT, KafkaError._MSG_TIMED_OUT, KafkaError._TRANSPORT, KafkaError._WAIT_COORD}
NEVER_TAKEN = {
    KafkaError.MSG_SIZE_TOO_LARGE: "the limit is the topic's max.message.bytes",
    KafkaError.RECORD_LIST_TOO_LARGE: "the limit is the topic's segment.bytes",
    KafkaError.INVALID_RECORD: "a compacted topic, for example, needs a key",
}
REMEDIES = {
    KafkaError._AUTHENTICATION: "Check the user, the password and mechanism= in the URL, and that this port uses SASL",
    KafkaError.GROUP_AUTHORIZATION_FAILED: "Let the user read the consumer group, or set group= in the URL",
    KafkaError.INVALID_SESSION_TIMEOUT: (
        "Set session= in the URL between the broker's group.min.session.timeout.ms (6 s by default) "
        "and group.max.session.timeout.ms"
    ),
}


class KafkaBroker(Broker):
    """One topic. The client blocks, and a call of a consumer waits for any other. So all calls run on one thread, with
    their callbacks."""

    def __init__(self, url: Url) -> None:
        url.check_options("group", "session", "mechanism", "compression", "bytes_max", "start", "read_ahead")
        self.read_ahead_bytes = read_ahead_of(url)
        self.skips_backlog = url.choice("start", ("oldest", "newest"), "oldest") == "newest"
        self._url = url
        self._topic = url.path
        self._servers = ",".join(join_address(*each) for each in url.addresses(9092))
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,249}", self._topic) or self._topic in (".", ".."):
            raise url.invalid("has no valid topic", "Write kafka://HOST/TOPIC, with letters, digits and . _ -")
        self._session_ms = int(1000 * url.number("session", SESSION_S, least=1, most=300))
        self._mechanism = url.choice("mechanism", MECHANISMS, "plain").upper()
        self._compression = url.choice("compression", COMPRESSIONS, "none")
        self._bytes_max = url.integer("bytes_max", 1_000_000, least=1000, most=10**9)
        if not url.user and ("mechanism" in url.options or url.names_password):
            raise url.invalid("has no user to log in", "Write kafka://USER@HOST/TOPIC")
        self._worker = Worker("kafka")
        self._commit_waits = False  # for the thread, so a poll ends early
        self._client: Any = None
        self._is_producer = False
        self._errors: deque[Any] = deque(maxlen=16)  # the latest of the client, which reconnects by itself
        self._failure: Exception | None = None  # it stays, since the ``receive`` that met it may be cancelled
        self._fetched: list[Record] = []  # the result of one poll, which a cancelled ``receive`` must not lose
        self._assigned: set[int] = set()
        self._generation = 0  # each rebalance takes all partitions; a receipt has this number and the offset
        self._paused: set[int] = set()
        self._next: dict[int, int] = {}  # by partition, the offset that is expected
        self._committed: dict[int, int] = {}  # by partition, the last offset that this member has committed
        self._read = Counter[int]()  # by partition, the records since it was assigned
        self._start: list[Any] = []  # where a new group begins, until that is known to be committed
        self._polled_at = 0.0

    async def __aenter__(self) -> Self:
        try:
            await self._worker.run(self._replace_client, Producer, {"allow.auto.create.topics": False})
            metadata = await self._metadata()
        except BaseException:
            await self.__aexit__()
            raise
        self._origin = f"kafka:{metadata.cluster_id}/{self._topic}"
        addresses = [join_address(broker.host, broker.port) for broker in metadata.brokers.values()]
        self._listeners_remedy = f"Check that the brokers are reachable at advertised.listeners {addresses!r:.200}"
        return self

    async def __aexit__(self, *error: object) -> None:
        self._on_revoke()
        await self._worker.close(self._close_client)

    async def send(self, records: Sequence[Record]) -> None:
        if not self._is_producer:
            settings = {**PRODUCER, "compression.type": self._compression, "message.max.bytes": self._bytes_max}
            await self._worker.run(self._replace_client, Producer, settings)
            await self._check_topic(CREATION_S)
            self._is_producer = True
        refused: dict[int, str] = {}
        # A broker refuses a whole batch for one record, or for their sum. Its records are then sent one by one, so the
        # next batch must wait, or it would overtake them.
        for batch in _batches(records, min(self._bytes_max, BATCH_BYTES_MAX)):
            reasons = await self._deliver(batch)
            if len(reasons) > 1:
                for at in sorted(reasons):
                    refused |= await self._deliver({at: records[at]})
            else:
                refused |= reasons
        if refused:
            raise RecordsRefused(refused)

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        self._unacknowledged_max = unacknowledged_max
        self._group = self._url.options.get("group") or group
        settings = {
            "group.id": self._group,
            "session.timeout.ms": self._session_ms,
            "heartbeat.interval.ms": self._session_ms // 10,
            "on_commit": self._on_commit,
            "queued.max.messages.kbytes": self.read_ahead_bytes // 1024,  # the client limits a fetch by this too
        }
        await self._worker.run(self._replace_client, Consumer, CONSUMER | settings)
        await self._check_topic()
        await self._check_coordinator()
        if self.skips_backlog:
            await self._worker.run(self._skip_if_new, (await self._metadata()).topics[self._topic].partitions)
            self.skips_backlog = bool(self._start)  # a start that is not committed would end with this connection
        callbacks = {"on_assign": self._on_assign, "on_revoke": self._on_revoke}
        await self._worker.run(self._client.subscribe, [self._topic], **callbacks)

    async def receive(self, limit: int) -> Sequence[Record]:
        now = asyncio.get_running_loop().time()
        if limit or now - self._polled_at >= PAUSE_AFTER_S:
            self._polled_at = now
            await self._worker.run(self._poll, limit)
        if self._errors:
            await self._check_topic()
        if self._failure is not None:
            raise self._failure
        records = self._fetched[:limit]
        del self._fetched[: len(records)]
        return records

    async def acknowledge(self, records: Sequence[Record]) -> None:
        self._commit_waits = True
        await self._worker.run(self._commit, records, asynchronous=True)  # closing waits for the answer

    async def acknowledge_confirmed(self, records: Sequence[Record]) -> Sequence[Record]:
        self._commit_waits = True
        return await self._worker.run(self._commit, records, asynchronous=False)

    def is_still_assigned(self, record: Record) -> bool:
        generation, _ = record.receipt
        return bool(generation == self._generation)

    async def measure_lag(self) -> int | None:
        """Return the lag of the partitions that are assigned to this consumer."""
        try:
            return await self._worker.run(self._lag)
        except KafkaException:
            return None  # ``receive`` reports an outage

    async def _metadata(self) -> Any:
        """Fetch the metadata. If no broker responds, raise an error with the cause that the client has reported."""
        for timeout_s in ASK_S:
            self._errors.clear()
            try:
                return await self._worker.run(self._client.list_topics, self._topic, timeout_s)
            except KafkaException as failed:
                cause = failed.args[0]
            serve_callbacks = self._poll if isinstance(self._client, Consumer) else self._client.poll
            await self._worker.run(serve_callbacks, 0)
            if any(each.code() == KafkaError._ALL_BROKERS_DOWN or each.fatal() for each in self._errors):
                break
        cause = next((each for each in self._errors if each.code() != KafkaError._ALL_BROKERS_DOWN), cause)
        raise _as_exception(cause)

    async def _check_topic(self, creation_pauses_s: Sequence[float] = ()) -> None:
        """A broker with ``auto.create.topics.enable`` reports a topic as unknown while it creates it for a producer."""
        if fatal := next((each for each in self._errors if each.fatal()), None):
            raise ConnectionError(fatal.str())
        pauses_s = deque(creation_pauses_s)
        while error := (await self._metadata()).topics[self._topic].error:
            if not pauses_s or error.code() not in NOT_CREATED:
                raise self._note_topic_error(error)
            await asyncio.sleep(pauses_s.popleft())

    async def _check_coordinator(self) -> None:
        """The client would wait for it silently and for ever, while the address in the URL still serves metadata."""
        for timeout_s in ASK_S * 2:  # it takes two more connections
            try:
                await self._worker.run(self._client.committed, [TopicPartition(self._topic, 0)], timeout_s)
            except KafkaException as failed:
                if failed.args[0].code() in NO_ANSWER:  # joining the group retries or reports any other error
                    await self._worker.run(self._poll, 0)  # only a poll reports that access is denied
                    continue
            return
        remedy = f"{self._listeners_remedy}, and that there are enough for offsets.topic.replication.factor"
        raise AdapterError(f"the coordinator of the group {self._group!r} does not respond", remedy)

    def _note_topic_error(self, error: Any) -> AdapterError:
        if error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
            self.skips_backlog = False  # all records of a topic that is created later are new
        reason = f"the topic {self._topic!r} cannot be used: {error.str()}"
        return AdapterError(reason, "Create it, and give the user access to it")

    async def _deliver(self, records: Mapping[int, Record]) -> dict[int, str]:
        """Produce the records, and return the reason for each one that Kafka rejects permanently."""
        failures: dict[int, Any] = {}
        await self._worker.run(self._produce, records, failures)
        while await self._worker.run(self._client.flush, POLL_S):
            if self._errors:
                await self._check_topic()
        if error := next((each for each in failures.values() if each.code() not in NEVER_TAKEN), None):
            if error.code() in NO_ANSWER:
                raise AdapterError(error.str(), self._listeners_remedy)
            raise ConnectionError(error.str())
        return {at: error.str() for at, error in failures.items()}

    # -- on the thread -------------------------------------------------------------------------------------------------

    def _replace_client(self, kind: Any, settings: Mapping[str, Any]) -> None:
        self._close_client()
        shared = {"bootstrap.servers": self._servers, "client.id": "gossamer", "socket.keepalive.enable": True}
        quiet = {"error_cb": self._on_error, "log_level": 0}  # it would write to standard error
        self._client = kind({**shared, **quiet, **security_settings(self._url, self._mechanism), **settings})

    def _close_client(self) -> None:
        client = self._client
        self._client = None
        if isinstance(client, Consumer):
            client.close()
        elif client is not None:
            client.purge(blocking=False)  # the route sends them again, and a late copy would be out of order
            client.poll(0)

    def _produce(self, records: Mapping[int, Record], failures: dict[int, Any]) -> None:
        def on_delivery(at: int, error: Any, _: Any) -> None:
            if error is not None:
                hint = NEVER_TAKEN.get(error.code())
                failures[at] = KafkaError(error.code(), f"{error.str()} ({hint})") if hint else error

        for at, each in records.items():
            headers = _headers_to_send(each)
            key = _key_to_send(each)
            try:
                self._client.produce(self._topic, each.body, key, headers=headers, on_delivery=partial(on_delivery, at))
            except KafkaException as failed:
                failures[at] = failed.args[0]
                if (code := failures[at].code()) == KafkaError.MSG_SIZE_TOO_LARGE:  # the client blames the broker
                    reason = f"the message with headers is too large for bytes_max={self._bytes_max} in the URL"
                    failures[at] = KafkaError(code, reason)

    def _skip_if_new(self, partitions: Iterable[int]) -> None:
        """Let a group without offsets begin at the end. ``auto.offset.reset`` would also skip at each later start."""
        ends = [TopicPartition(self._topic, partition, OFFSET_END) for partition in partitions]
        if not self._is_new(ends):
            return
        start = self._client.offsets_for_times(ends, ASK_S[-1])
        try:
            self._client.commit(offsets=start, asynchronous=False)
        except KafkaException as failed:
            if failed.args[0].code() not in REBALANCING:
                raise
            # A group with members, such as the route of another topic, takes commits only from a member.
            self._start = start

    def _is_new(self, places: Sequence[Any]) -> bool:
        """Whether the group has no offset in any of these partitions."""
        asked = [TopicPartition(self._topic, place.partition) for place in places]
        return all(place.offset < 0 for place in self._client.committed(asked, ASK_S[-1]))

    def _commit(self, records: Sequence[Record], *, asynchronous: bool) -> list[Record]:
        """Return the records, without those that a rebalance is known to deliver again."""
        self._commit_waits = False
        assigned = [*filter(self.is_still_assigned, records)]  # committing the rest would set another member back
        if not assigned:
            return []
        last = {record.partition: record.receipt for record in assigned}
        offsets = [TopicPartition(self._topic, partition, offset + 1) for partition, (_, offset) in last.items()]
        try:
            answers = self._client.commit(offsets=offsets, asynchronous=asynchronous) or ()
        except KafkaException as failed:
            if failed.args[0].code() in REBALANCING:
                return []
            raise _as_exception(failed.args[0]) from failed
        if error := next((place.error for place in answers if place.error), None):
            raise _as_exception(error)
        self._committed.update((place.partition, place.offset) for place in offsets)
        return assigned

    def _is_finished(self, partition: int) -> bool:
        return self._next.get(partition, 0) <= self._committed.get(partition, 0)

    def _commit_markers(self) -> None:
        """Commit the markers that end transactions. They have offsets but hold no data, so they would stay as lag."""
        finished = [*filter(self._is_finished, self._assigned)]
        positions = self._client.position([TopicPartition(self._topic, each) for each in finished]) if finished else ()
        ahead = [place for place in positions if place.offset > self._committed.get(place.partition, 0)]
        if ahead:
            self._client.commit(offsets=ahead, asynchronous=True)
            self._committed.update((place.partition, place.offset) for place in ahead)

    def _lag(self) -> int | None:
        client = self._client
        places = [TopicPartition(self._topic, partition, OFFSET_END) for partition in sorted(self._assigned)]
        if not places:
            return None
        # Each fetch brings the ends of its partitions, but a route that is held up fetches nothing.
        ends = {end.partition: end.offset for end in client.offsets_for_times(places, LAG_S)} if self._paused else {}
        lag = 0
        for place in client.committed(places, LAG_S):
            first, end = client.get_watermark_offsets(place, cached=True)
            end = max(end, ends.get(place.partition, end))
            if end < 0:
                return None
            lag += max(0, end - max(0, first, place.offset))
        return lag

    def _poll(self, limit: int) -> None:
        """Fetch up to ``limit`` records. With 0, only stay in the group, which excludes a member that does not poll."""
        client = self._client
        try:
            if not limit:
                self._paused |= self._assigned
                client.pause([TopicPartition(self._topic, each) for each in self._assigned])
                self._keep(client.consume(1, 0))
            elif not self._fetched:
                if self._paused:  # a partition stays paused while another member has it
                    client.resume([TopicPartition(self._topic, each) for each in self._paused])
                    self._paused.clear()
                self._keep(client.consume(limit, 0) or self._wait_for_message())  # it would wait until it has all
                if self._failure is None:  # else the client may be past records that were never kept
                    self._commit_markers()
        except Exception as failed:
            self._failure = _as_exception(failed.args[0]) if isinstance(failed, KafkaException) else failed
            raise self._failure from failed

    def _wait_for_message(self) -> Sequence[Any]:
        """Poll in short steps while an acknowledgement may arrive, since the client cannot be woken."""
        steps = 1 if all(map(self._is_finished, self._assigned)) else POLL_STEPS
        for _ in range(steps):
            messages: Sequence[Any] = self._client.consume(1, POLL_S / steps)
            if messages or self._commit_waits:
                break
        return messages

    def _keep(self, messages: Sequence[Any]) -> None:
        if error := next(filter(None, map(Message.error, messages)), None):
            raise KafkaException(error)
        records: list[Record] = []
        for partition, group in groupby(messages, Message.partition):  # by columns, which takes half the time
            if partition not in self._assigned:  # it was revoked during this poll
                continue
            offsets = [*map(Message.offset, some := [*group])]
            self._count_deleted(partition, offsets)
            # The time distinguishes a record from that of an earlier topic with the same name.
            prefix = f"{self._origin}/{partition}/"
            times = map(Message.timestamp, some)
            headers = [*map(Message.headers, some)]
            first = len(records)
            records += map(
                Record,
                [each or b"" for each in map(Message.value, some)],
                [f"{prefix}{offset}/{time}" for offset, (_, time) in zip(offsets, times, strict=True)],
                repeat(partition),
                repeat(self._topic),
                map(Message.key, some),
                [_as_text(each) if each else NO_HEADERS for each in headers],
                zip(repeat(self._generation), offsets),
                headers,
            )
            if any(headers):
                for number, record in enumerate(records[first:], self._read[partition]):
                    use_senders_id(record, f"{self._origin}/", may_be_redelivered=number < self._unacknowledged_max)
            self._read[partition] += len(some)
        self._fetched += records

    def _count_deleted(self, partition: int, offsets: Sequence[int]) -> None:
        """Count what retention has deleted unread. Compaction and transactions leave gaps too, but not at the start."""
        place = TopicPartition(self._topic, partition)
        end = offsets[-1] + 1
        is_first_read = partition not in self._next
        if (expected := self._next.get(partition)) is None:
            expected = self._client.committed([place], ASK_S[-1])[0].offset
        self._next[partition] = end
        if 0 <= expected < end - len(offsets):
            first, _ = self._client.get_watermark_offsets(place, cached=True)
            self.lost += max(0, min(first, end) - expected - bisect_left(offsets, first))
            if is_first_read:  # so that the next member does not count them again
                self._client.commit(offsets=[TopicPartition(self._topic, partition, offsets[0])], asynchronous=True)

    def _on_assign(self, _: Any, partitions: Sequence[Any]) -> None:
        self._assigned = {each.partition for each in partitions}
        self._next.clear()
        self._committed.clear()
        self._read.clear()
        if self._start and self._is_new(self._start):
            # All partitions are committed, since a later member skips nothing once the group has any offset.
            self._client.commit(offsets=self._start, asynchronous=True)
            start = {place.partition: place for place in self._start}
            self._client.assign([start.get(place.partition, place) for place in partitions])
        else:
            self._start = []

    def _on_revoke(self, *_: Any) -> None:
        self._assigned = set()
        self._generation += 1

    def _on_error(self, error: Any) -> None:
        self._errors.append(error)
        if self._assigned and error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
            # The client would keep its positions for a new topic of this name, and skip the first records.
            self._on_revoke()
            self._failure = self._note_topic_error(error)

    def _on_commit(self, error: Any, partitions: Sequence[Any]) -> None:
        for each in filter(None, (error, *(each.error for each in partitions))):
            if each.code() not in REBALANCING:
                reason = f"the offsets of the group {self._group!r} cannot be committed: {each.str()}"
                self._failure = AdapterError(reason, "Check that the brokers run, and that the user may read the group")


def security_settings(url: Url, mechanism: str) -> dict[str, str]:
    """The client's settings for TLS and SASL. Raises ``AdapterError`` if a file or the password is missing."""
    settings = {"security.protocol": ("sasl_" if url.user else "") + ("ssl" if url.tls() else "plaintext")}
    if url.has_tls:
        files = {"ca": url.cacert, "certificate": url.cert, "key": url.key or url.cert}
        settings |= {f"ssl.{name}.location": str(path) for name, path in files.items() if path}
        settings["ssl.endpoint.identification.algorithm"] = "https"
    if url.user:
        password = url.required_password()
        settings |= {"sasl.mechanism": mechanism, "sasl.username": url.user, "sasl.password": password}
    return settings


def _as_exception(error: Any) -> Exception:
    remedy = REMEDIES.get(error.code())
    return AdapterError(error.str(), remedy) if remedy else ConnectionError(error.str())


def _batches(records: Sequence[Record], bytes_max: int) -> Iterator[dict[int, Record]]:
    """The records by index, in portions that the client sends as one batch for each partition."""
    batch: dict[int, Record] = {}
    batch_bytes = REQUEST_OVERHEAD_BYTES
    for at, record in enumerate(records):
        size = RECORD_OVERHEAD_BYTES + len(record.body) + len(_key_to_send(record) or b"")
        for name, value in _headers_to_send(record):
            size += HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"")
        if batch and batch_bytes + size > bytes_max:
            yield batch
            batch = {}
            batch_bytes = REQUEST_OVERHEAD_BYTES
        batch[at] = record
        batch_bytes += size
    if batch:
        yield batch


def _as_text(headers: Sequence[tuple[str, bytes | None]]) -> dict[str, str]:
    return {name: (value or b"").decode(errors="replace") for name, value in headers}


def _key_to_send(record: Record) -> bytes | None:
    return record.key if record.key is not None else record.subject.encode() or None


def _headers_to_send(record: Record) -> list[tuple[str, bytes | None]]:
    """Return the headers, with unchanged ones as they were received. The client would truncate a str at NUL."""
    texts = {ID: record.id, **record.headers} if record.id else record.headers
    received = _as_text(raw := record.raw_headers or ())
    kept = [(name, value) for name, value in raw if texts.get(name) == received[name]]
    return [*kept, *((name, text.encode()) for name, text in texts.items() if text != received.get(name))]
