"""Another program at a message broker, written with its client library alone: the reference of the bench of bridges,
and the oracle of their tests."""

import asyncio
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Self

GROUP = "routes"  # of the bridges
BATCH = 1000  # records that are read, and acknowledged, at once

Handle = Callable[[list[bytes]], object]


class PlainClient(ABC):
    """One queue, stream or topic, which exists inside of ``async with``. ``url`` names it for a route."""

    url: str

    def __init__(self, address: str, name: str) -> None:
        self.address, self.name = address, name
        self._groups = (f"plain-{name}-{each}" for each in itertools.count())

    @abstractmethod
    async def __aenter__(self) -> Self: ...

    @abstractmethod
    async def __aexit__(self, *error: object) -> None: ...

    @abstractmethod
    async def put(self, bodies: Sequence[bytes]) -> None:
        """Return when the broker has confirmed them. Each gets an id of its own."""

    @abstractmethod
    async def read(self, count: int, handle: Handle) -> None:
        """Pass the first ``count`` bodies to ``handle`` in batches, and acknowledge each batch after that."""

    @abstractmethod
    async def unacknowledged(self) -> int:
        """How many records the routes have not acknowledged. RabbitMQ leaves out those that a consumer holds."""


class PlainRedis(PlainClient):
    async def __aenter__(self) -> Self:
        import redis.asyncio

        self.url = f"redis://{self.address}?stream={self.name}&group={GROUP}"
        self.redis = redis.asyncio.from_url(f"redis://{self.address}", protocol=2)
        if not await self.redis.exists(self.name):
            await self.redis.xgroup_create(self.name, GROUP, 0, mkstream=True)
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.redis.aclose()

    async def put(self, bodies: Sequence[bytes]) -> None:
        for at in range(0, len(bodies), BATCH):
            pipeline = self.redis.pipeline()
            for each in bodies[at : at + BATCH]:
                pipeline.xadd(self.name, {"body": each})
            await pipeline.execute()

    async def read(self, count: int, handle: Handle) -> None:
        await self.redis.xgroup_create(self.name, group := next(self._groups), 0)
        while count > 0:
            for _, entries in await self.redis.xreadgroup(group, "one", {self.name: ">"}, min(count, BATCH), 1000):
                handle([fields[b"body"] for _, fields in entries])
                await self.redis.xack(self.name, group, *(id for id, _ in entries))
                count -= len(entries)

    async def unacknowledged(self) -> int:
        (group,) = (each for each in await self.redis.xinfo_groups(self.name) if each["name"] == GROUP.encode())
        return int(group["pending"] + group["lag"])


class PlainRabbit(PlainClient):
    """A queue has no groups, so the routes and this client share its messages."""

    _ids = itertools.count()

    async def __aenter__(self) -> Self:
        import aio_pika

        self.url = f"amqp://{self.address}?queue={self.name}"
        self._connection = await aio_pika.connect(f"amqp://{self.address}")
        self.channel = await self._connection.channel(on_return_raises=True)
        await self.channel.declare_queue(self.name, durable=True)
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._connection.close()

    async def put(self, bodies: Sequence[bytes]) -> None:
        from aiormq import spec

        channel = await self.channel.get_underlay_channel()

        def publish(body: bytes) -> Any:
            properties = spec.Basic.Properties(delivery_mode=2, message_id=str(next(self._ids)))
            return channel.basic_publish(body, routing_key=self.name, properties=properties, wait=False)

        for at in range(0, len(bodies), BATCH):
            await asyncio.gather(*map(publish, bodies[at : at + BATCH]))

    async def read(self, count: int, handle: Handle) -> None:
        messages = asyncio.Queue[Any]()
        async with self._connection.channel() as channel:
            await channel.set_qos(prefetch_count=4 * BATCH)
            await (await channel.get_queue(self.name)).consume(messages.put)
            while count > 0:
                batch = [await messages.get() for _ in range(min(count, BATCH))]
                handle([each.body for each in batch])
                await batch[-1].ack(multiple=True)
                count -= len(batch)

    async def unacknowledged(self) -> int:
        return int((await self.channel.declare_queue(self.name, passive=True)).declaration_result.message_count)


class PlainKafka(PlainClient):
    """The topic must exist. The client blocks, so it runs on threads."""

    async def __aenter__(self) -> Self:
        from confluent_kafka import Consumer, Producer

        self.url = f"kafka://{self.address}/{self.name}?group={GROUP}-{self.name}"
        self._shared = {"bootstrap.servers": self.address, "log_level": 0}
        # The mock cluster answers a fetch with one batch of each partition.
        self.producer = Producer({**self._shared, "enable.idempotence": True, "sticky.partitioning.linger.ms": 0})
        self._observer = Consumer({**self._shared, "group.id": f"{GROUP}-{self.name}"})  # it never joins
        return self

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self._observer.close)

    async def put(self, bodies: Sequence[bytes]) -> None:
        errors = []
        for each in bodies:
            self.producer.produce(self.name, each, on_delivery=lambda error, _: errors.append(error))
        await asyncio.to_thread(self.producer.flush)
        if any(errors):
            raise ConnectionError(next(filter(None, errors)))

    async def read(self, count: int, handle: Handle) -> None:
        await asyncio.to_thread(self.read_messages, count, lambda batch: handle([each.value() for each in batch]))

    def read_messages(self, count: int, handle: Callable[[list[Any]], object]) -> None:
        from confluent_kafka import Consumer

        group = {"group.id": next(self._groups), "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({**self._shared, **group, "fetch.queue.backoff.ms": 10})
        try:
            consumer.subscribe([self.name])
            while count > 0:
                if batch := consumer.consume(min(count, BATCH), 0.1):
                    handle(batch)
                    consumer.commit(asynchronous=True)
                    count -= len(batch)
        finally:
            consumer.close()

    async def unacknowledged(self) -> int:
        from confluent_kafka import TopicPartition

        def lag() -> int:
            partitions = self._observer.list_topics(self.name).topics[self.name].partitions
            committed = self._observer.committed([TopicPartition(self.name, each) for each in partitions])
            return sum(self._observer.get_watermark_offsets(each)[1] - max(0, each.offset) for each in committed)

        return await asyncio.to_thread(lag)
