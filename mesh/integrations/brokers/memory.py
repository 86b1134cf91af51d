"""``MemoryBroker``: a queue or channel in memory, for tests and for the simulator."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from msgspec.structs import replace

from gossamer.mesh.integrations.brokers import bodies
from gossamer.mesh.integrations.brokers.broker import NO_HEADERS, RECEIVE_S, Broker, Record, RecordsRefused
from gossamer.mesh.integrations.brokers.read_ahead import is_suspect, size_of

RECORDS_MAX = 100_000  # then a queue takes no more, and a channel drops its oldest
BODY_BYTES_MAX = 1 << 20  # as Kafka's default
LATENCY_S = 0.001  # one-way delay, so that a simulated crash can fall between a command and its answer
POLL_S = 0.05  # receivers may be on other threads or simulated machines, so nothing wakes them
SESSION_S = 5.0  # then the partitions of a silent receiver go to another one


@dataclass(slots=True)
class _Server:
    """The broker's state. ``epoch`` grows with each outage. ``owners``: the connection that has each partition."""

    records: dict[int, Record] = field(default_factory=dict)
    deliveries: dict[int, int] = field(default_factory=dict)
    rejected: list[Record] = field(default_factory=list)
    count: int = 0
    epoch: int = 0
    is_down: bool = False
    owners: dict[int | str, MemoryBroker] = field(default_factory=dict)


class _Receipt(int):
    """The number of a record. Each delivery has an object of its own."""


class MemoryBroker(Broker):
    """A broker without a server. Pass the same object to the routes of several nodes, also in a simulated world.

    With ``durable`` it is a queue, whose partitions each have one receiver at a time. Otherwise it is a channel.
    ``name`` is part of the id of each record, so give each object another one. With ``delivery_limit``, a queue
    drops a record that has returned more often, as a quorum queue of RabbitMQ does.
    """

    _is_value = True  # not bound to a node's loop

    def __init__(self, name: str = "queue", *, durable: bool = True, delivery_limit: int | None = None) -> None:
        self.name = name
        self.is_durable = durable
        self._server = _Server()
        self.can_reject = durable
        self.returns_max = delivery_limit

    # -- for tests ---------------------------------------------------------------------------------------------------

    def put(self, value: Any, *, partition: int | str = 0, headers: Mapping[str, str] = NO_HEADERS) -> None:
        """Add a message as another program would: bytes, a text, or else the JSON of ``value``."""
        self._append(Record(bodies.encode(value)[0], partition=partition, headers=headers))

    @property
    def records(self) -> list[Record]:
        """What a queue holds that is not acknowledged, or the latest messages of a channel, as they were sent."""
        return [*self._server.records.values()]

    @property
    def rejected_records(self) -> list[Record]:
        """The latest dead letters of routes with ``rejected="source"``."""
        return [*self._server.rejected]

    def fail(self) -> None:
        """Begin an outage: all connections fail. The records stay."""
        self._server.is_down = True
        self._server.epoch += 1
        self._server.owners.clear()

    def recover(self) -> None:
        """End the outage."""
        self._server.is_down = False

    # -- the interface -----------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        self._epoch = self._server.epoch
        self._beats = 0
        self.lost = 0
        self._held: dict[int | str, dict[int, _Receipt]] = {}
        self._heard: dict[int | str, tuple[MemoryBroker, int, float]] = {}
        await self._travel()
        return self

    async def __aexit__(self, *error: object) -> None:
        for partition, held in self._held.items():
            for at in held if self.returns_max is None else ():
                if at in self._server.deliveries:
                    self._server.deliveries[at] = 1  # it has not killed this receiver
            if self._server.owners.get(partition) is self:
                del self._server.owners[partition]

    async def send(self, records: Sequence[Record]) -> None:
        await self._travel()
        large = [at for at, each in enumerate(records) if len(each.body) > BODY_BYTES_MAX]
        for at, each in enumerate(records):
            if at not in large:
                self._append(each)
        await self._travel()
        if large:
            raise RecordsRefused(dict.fromkeys(large, f"the message body has more than {BODY_BYTES_MAX} bytes"))

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        await self._travel()
        self._next = self._server.count

    async def receive(self, limit: int) -> Sequence[Record]:
        for _ in range(round(RECEIVE_S / POLL_S)):
            await self._travel()
            self._beats += 1
            if (records := self._claim(limit) if self.is_durable else self._follow(limit)) or not limit:
                return records
            await asyncio.sleep(POLL_S)
        return ()

    async def acknowledge(self, records: Sequence[Record]) -> None:
        await self._travel()
        for record in records if self.is_durable else ():
            self._settle(record)
        await self._travel()

    async def reject_record(self, record: Record) -> None:
        await self._travel()
        if self.is_still_assigned(record):
            self._server.rejected.append(self._server.records[record.receipt])
            del self._server.rejected[:-RECORDS_MAX]
            self._settle(record)
        await self._travel()

    def is_still_assigned(self, record: Record) -> bool:
        if not self.is_durable:
            return True
        is_owner = self._server.owners.get(record.partition) is self
        return is_owner and self._held.get(record.partition, {}).get(record.receipt) is record.receipt

    async def measure_lag(self) -> int | None:
        return len(self._server.records) if self.is_durable else None

    def _settle(self, record: Record) -> None:
        if self._server.owners.get(record.partition) is self:
            held = self._held[record.partition]
            self._remove(record.receipt)
            held.pop(record.receipt, None)
            if not held:
                del self._server.owners[record.partition]

    def _remove(self, at: int) -> None:
        self._server.records.pop(at, None)
        self._server.deliveries.pop(at, None)

    async def _travel(self) -> None:
        await asyncio.sleep(LATENCY_S)
        if self._server.is_down or self._epoch != self._server.epoch:
            raise ConnectionError("the broker is down")

    def _append(self, record: Record) -> None:
        server = self._server
        if len(server.records) >= RECORDS_MAX:
            if self.is_durable:
                raise OverflowError(f"the queue is full ({RECORDS_MAX} records)")
            del server.records[server.count - RECORDS_MAX]
        server.records[server.count] = record
        server.count += 1

    def _follow(self, limit: int) -> list[Record]:
        first = max(self._next, self._server.count - RECORDS_MAX)
        self.lost += first - self._next
        self._next = min(self._server.count, first + limit)
        return [*map(self._as_received, range(first, self._next))]

    def _as_received(self, at: int) -> Record:
        deliveries = self._server.deliveries.get(at, 0) + 1
        return replace(self._server.records[at], id=f"{self.name}/{at}", receipt=_Receipt(at), deliveries=deliveries)

    def _claim(self, limit: int) -> list[Record]:
        server = self._server
        self._held = {partition: held for partition, held in self._held.items() if server.owners.get(partition) is self}
        found: list[Record] = []
        size = 0
        for at, stored in [*server.records.items()]:
            if len(found) == limit or size >= self.read_ahead_bytes or (found and is_suspect(found[0])):
                break
            if not self._may_own(stored.partition) or at in self._held.get(stored.partition, ()):
                continue
            record = self._as_received(at)
            if found and is_suspect(record):
                break
            if self.returns_max is not None and record.deliveries - 1 > self.returns_max:
                self._remove(at)
                continue
            server.deliveries[at] = record.deliveries
            server.owners[record.partition] = self
            self._held.setdefault(record.partition, {})[at] = record.receipt
            found.append(record)
            size += size_of(record)
        return found

    def _may_own(self, partition: int | str) -> bool:
        """Whether this receiver may take a partition. Simulated clocks differ, so it times the owner's silence."""
        owner = self._server.owners.get(partition)
        now = asyncio.get_running_loop().time()
        if owner is self or owner is None:
            return True
        if self._heard.get(partition, ())[:2] != (owner, owner._beats):
            self._heard[partition] = owner, owner._beats, now
        return now - self._heard[partition][2] >= SESSION_S
