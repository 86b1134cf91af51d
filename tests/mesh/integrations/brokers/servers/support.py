"""A queue, stream, topic or channel for one test, and short ways to use its driver."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from copy import copy
from dataclasses import dataclass
from typing import Any

import pytest

from bench.plain_clients import PlainClient, PlainKafka, PlainRabbit, PlainRedis
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.integrations.brokers.broker import Broker, Record
from gossamer.mesh.integrations.brokers.ends import DRIVERS
from gossamer.mesh.integrations.brokers.memory import MemoryBroker
from tests.lan.lan import NEVER_S

WINDOW = 1000
CLIENTS = {"redis": PlainRedis, "rabbitmq": PlainRabbit, "kafka": PlainKafka, "apache_kafka": PlainKafka}


def kinds(*names: str) -> Any:
    """Run a test for each of these brokers. ``kafka`` is the mock, and ``apache_kafka`` the real one."""
    marked = (pytest.param(each, marks=() if each.startswith("memory") else pytest.mark.services) for each in names)
    return pytest.mark.parametrize("kind", [*marked])


def driver(url: str) -> Broker:
    return DRIVERS.create(Url.parse(url))


@dataclass
class Place:
    """``plain`` is another program that uses it. ``kill`` and ``start`` block."""

    connect: Callable[[], Broker]
    kill: Callable[[], None]
    start: Callable[[], None]
    url: str = ""
    plain: Any = None

    async def send(self, records: Sequence[Record]) -> None:
        async with self.connect() as sender:
            await sender.send(records)

    @asynccontextmanager
    async def receiver(self) -> AsyncIterator[Broker]:
        async with self.connect() as receiver:
            await receiver.subscribe(WINDOW)
            yield receiver


@asynccontextmanager
async def open_place(kind: str, server: Any) -> AsyncIterator[Place]:
    name = f"test-{secrets.token_hex(6)}"  # a real Kafka keeps the topics of earlier runs
    if server is None:
        memory = MemoryBroker(name, durable=kind == "memory")
        yield Place(lambda: copy(memory), memory.fail, memory.recover)
        return
    if kind.endswith("kafka"):
        server.create_topic(name)
    plain: PlainClient
    async with CLIENTS[kind.partition("-")[0]](server.address, name) as plain:
        url = plain.url
        if kind.endswith("kafka"):
            url += f"&session={2 if server.is_mock else 6}"
        elif kind == "redis-channel":
            url = f"redis://{server.address}?channel={name}"
        elif kind == "rabbitmq-exchange":
            url = f"amqp://{server.address}?exchange={name}&create=true"
        yield Place(lambda: driver(url), server.kill, server.start, url, plain)


def numbered(numbers: range) -> list[Record]:
    """Records of one partition."""
    return [Record(b"%d" % each, f"id-{each}", subject="orders", key=b"same") for each in numbers]


def bodies(records: Sequence[Record]) -> list[Any]:
    return [each.body for each in records]


async def take(receiver: Broker, count: int) -> list[Record]:
    """The next ``count`` records."""
    records: list[Record] = []
    async with asyncio.timeout(NEVER_S):
        while missing := count - len(records):
            records += (some := await receiver.receive(missing))
            assert len(some) <= missing
    return records


async def until(probe: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(NEVER_S):
        while not await probe():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
