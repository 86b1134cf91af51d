"""``MemoryBroker``: a queue or channel in memory, for tests and for the simulator."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Self

from msgspec.structs import replace

from mesh.integrations.brokers import bodies
from mesh.integrations.brokers.broker import NO_HEADERS, RECEIVE_S, Broker, Record, RecordsRefused

RECORDS_MAX = 100_000  # then a queue takes no more, and a channel drops its oldest
BODY_BYTES_MAX = 1 << 20  # as Kafka's default
LATENCY_S = 0.001  # of each direction, so that a simulated crash can fall between a command and its answer
POLL_S = 0.05  # receivers may be on other threads or simulated machines, so nothing wakes them
SESSION_S = 5.0  # then the partitions of a silent receiver go to another one


@dataclass(slots=True)
class _Server:
    """``epoch`` grows with each outage. ``owners``: the connection that holds records of a partition."""

    records: dict[int, Record] = field(default_factory=dict)
    count: int = 0
    epoch: int = 0
    is_down: bool = False
    owners: dict[int | str, MemoryBroker] = field(default_factory=dict)


class MemoryBroker(Broker):
    """A broker without a server. Pass the same object to the routes of several nodes, also in a simulated world.

    With ``durable`` it is a queue, whose partitions each have one receiver at a time. Otherwise it is a channel.
    ``name`` is part of the id of each record, so give each object another one.
    """

    _is_value = True  # not bound to a node's loop

    def __init__(self, name: str = "queue", *, durable: bool = True) -> None:
        self.name, self.is_durable, self._server = name, durable, _Server()

    # -- for tests ---------------------------------------------------------------------------------------------------

    def put(self, value: Any, *, partition: int | str = 0, headers: Mapping[str, str] = NO_HEADERS) -> None:
        """Add a message as another program would: bytes, a text, or else the JSON of ``value``."""
        self._append(Record(bodies.encode(value)[0], partition=partition, headers=headers))

    @property
    def records(self) -> list[Record]:
        """What a queue holds that is not acknowledged, or the latest messages of a channel, as they were sent."""
        return [*self._server.records.values()]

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
        self._epoch, self._beats, self.lost = self._server.epoch, 0, 0
        self._held: dict[int | str, dict[int, None]] = {}
        self._heard: dict[int | str, tuple[MemoryBroker, int, float]] = {}
        await self._travel()
        return self

    async def __aexit__(self, *error: object) -> None:
        for partition in self._held:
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
            raise RecordsRefused(dict.fromkeys(large, f"its body has more than {BODY_BYTES_MAX} bytes"))

    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        await self._travel()
        self._next = self._server.count

    async def receive(self, limit: int) -> Sequence[Record]:
        for _ in range(round(RECEIVE_S / POLL_S)):
            await self._travel()
            self._beats += 1
            if (numbers := self._claim(limit) if self.is_durable else self._follow(limit)) or not limit:
                return [replace(self._server.records[at], id=f"{self.name}/{at}", receipt=at) for at in numbers]
            await asyncio.sleep(POLL_S)
        return ()

    async def acknowledge(self, records: Sequence[Record]) -> None:
        await self._travel()
        for each in records if self.is_durable else ():
            if self._server.owners.get(each.partition) is self:
                self._server.records.pop(each.receipt, None)
            (held := self._held.get(each.partition, {})).pop(each.receipt, None)
            if not held and self._server.owners.get(each.partition) is self:
                del self._server.owners[each.partition]
        await self._travel()

    async def _travel(self) -> None:
        await asyncio.sleep(LATENCY_S)
        if self._server.is_down or self._epoch != self._server.epoch:
            raise ConnectionError("the broker is down")

    def _append(self, record: Record) -> None:
        server = self._server
        if len(server.records) >= RECORDS_MAX:
            if self.is_durable:
                raise OverflowError(f"the queue holds {RECORDS_MAX} records, and takes no more")
            del server.records[server.count - RECORDS_MAX]
        server.records[server.count] = record
        server.count += 1

    def _follow(self, limit: int) -> list[int]:
        first = max(self._next, self._server.count - RECORDS_MAX)
        self.lost += first - self._next
        self._next = min(self._server.count, first + limit)
        return [*range(first, self._next)]

    def _claim(self, limit: int) -> list[int]:
        records = [*self._server.records.items()]
        free = (
            (at, each.partition)
            for at, each in records
            if self._may_own(each.partition) and at not in self._held.get(each.partition, ())
        )
        found = [*islice(free, limit)]
        for at, partition in found:
            self._server.owners[partition] = self
            self._held.setdefault(partition, {})[at] = None
        return [at for at, _ in found]

    def _may_own(self, partition: int | str) -> bool:
        """Each simulated machine has its own clock, so each receiver times the silence of the others itself."""
        owner, now = self._server.owners.get(partition), asyncio.get_running_loop().time()
        if owner is self:
            return True
        if self._held.get(partition):
            return False  # this receiver has lost the partition, and still works on old records
        if owner is None:
            return True
        if self._heard.get(partition, ())[:2] != (owner, owner._beats):
            self._heard[partition] = owner, owner._beats, now
        return now - self._heard[partition][2] >= SESSION_S
