"""One server of each kind for all tests of this folder, and a new queue, stream or topic for each test."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.mesh.integrations.brokers.servers.support import Place, open_place
from tests.services import ApacheKafka, Kafka, RabbitMQ, Redis

RABBITMQ_BYTES_MAX = 1 << 20


@pytest.fixture(scope="package")
def redis() -> Iterator[Redis]:
    with Redis() as server:
        yield server


@pytest.fixture(scope="package")
def rabbitmq() -> Iterator[RabbitMQ]:
    with RabbitMQ(flags=[f"max_message_size = {RABBITMQ_BYTES_MAX}"]) as server:
        yield server


@pytest.fixture(scope="package")
def apache_kafka() -> Iterator[ApacheKafka]:
    with ApacheKafka() as server:
        yield server


@pytest.fixture
def kafka() -> Iterator[Kafka]:
    with Kafka() as server:
        yield server


@pytest.fixture
def server(kind: str, request: pytest.FixtureRequest) -> object:
    """``kind`` is a parameter of the test, or a fixture of its file."""
    return None if kind.startswith("memory") else request.getfixturevalue(kind.partition("-")[0])


@pytest.fixture
async def place(kind: str, server: object) -> AsyncIterator[Place]:
    async with open_place(kind, server) as opened:
        yield opened
