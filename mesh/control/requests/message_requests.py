"""The control requests that send, publish and inspect messages, for commands and clients."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Annotated, Any

from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.control_request import (
    ControlRequest,
    ControlStream,
    DangerousRequest,
    Name,
    Priority,
    Seconds,
    member,
)
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.messaging.content.received import Message
from gossamer.transport.codec import decode_value

TAPPED_MAX = 256  # messages that wait for a slow reader; further ones are only counted


class Send(ControlRequest, frozen=True, tag="send"):
    """A message to one node. ``durable``: answered with its id once it is on disk, else with an empty one; ``ack``:
    answered once the handler there succeeded."""

    to: Name
    body: Any
    durable: bool = False
    ack: bool = False
    ttl: Annotated[float, Meta(gt=0, le=10**9)] | None = None
    priority: Priority = "normal"
    key: Annotated[str, Meta(max_length=128)] = ""

    async def answer(self, node: CoreNode) -> Any:
        return await node.send(
            member(self.to), self.body, durable=self.durable, ack=self.ack, ttl=self.ttl, priority=self.priority,
            key=self.key,
        )  # fmt: skip


class Ask(ControlRequest, frozen=True, tag="request"):
    """A request to a handler of one node."""

    to: Name
    name: Name
    body: Any
    timeout: Seconds = 10.0
    priority: Priority = "normal"
    key: Annotated[str, Meta(max_length=128)] = ""

    async def answer(self, node: CoreNode) -> Any:
        return await node.request(
            member(self.to), self.name, self.body, timeout=self.timeout, priority=self.priority, key=self.key
        )


class Publish(ControlRequest, frozen=True, tag="publish"):
    """A message to all subscribers of a topic."""

    topic: Name
    body: Any

    async def answer(self, node: CoreNode) -> Any:
        await node.publish(self.topic, self.body)
        return True


class Subscribe(ControlStream, frozen=True, tag="subscribe"):
    """Messages on topics from now on: a stream, in which ``{"dropped": n}`` counts what did not arrive."""

    for_clients = True
    right = "reader"  # the topic of each message is checked

    pattern: Name

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        reported = 0
        guard = Process.of(node).context.rights.guard
        async with node.subscribe(self.pattern) as messages:
            async for message in messages:
                if messages.dropped > reported:
                    yield {"dropped": messages.dropped - reported}
                    reported = messages.dropped
                if guard is None or guard.allows(guard.actor, guard.topic(message.topic)._replace(access="read")):
                    yield {
                        "topic": message.topic,
                        "body": message.body,
                        "sender": str(message.sender),
                        "id": message.id,
                    }


class Tap(ControlStream, frozen=True, tag="tap"):
    """The messages that this node's handlers receive from now on. ``{"dropped": n}`` counts those not shown."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        waiting = asyncio.Queue[Message[bytes]](TAPPED_MAX)
        dropped = 0

        def on_message(message: Message[bytes]) -> None:
            nonlocal dropped
            if waiting.full():
                dropped += 1
            else:
                waiting.put_nowait(message)

        remove = node._registry.taps.add(on_message)
        try:
            while True:
                message = await waiting.get()
                yield {
                    "id": message.id,
                    "sender": str(message.sender),
                    "to": str(node.id),
                    "time": message.time and message.time.isoformat(timespec="milliseconds"),
                    "ttl": message.ttl,
                    "priority": message.priority,
                    "body": decode_value(message.body, extended=True),
                }
                if dropped:
                    count = dropped
                    dropped = 0
                    yield {"dropped": count}
        finally:
            remove()


class DeadLetters(ControlRequest, frozen=True, tag="dead-letters"):
    """Durable messages that could not be delivered."""

    async def answer(self, node: CoreNode) -> Any:
        return [
            {"id": each.id, "to": str(each.to), "body": each.body, "reason": each.reason, "tries": each.tries,
             "made_ms": each.created_ms}
            for each in node.dead_letters()
        ]  # fmt: skip


class Redeliver(ControlRequest, frozen=True, tag="redeliver"):
    """Send a dead letter again, or to another member; answered with its new id."""

    letter: Name
    to: Name | None = None

    async def answer(self, node: CoreNode) -> Any:
        return await node.redeliver(self.letter, None if self.to is None else member(self.to))


class PendingLetters(ControlRequest, frozen=True, tag="pending-letters"):
    """Durable messages that were not handled yet; all, or those to one member."""

    to: Name | None = None

    async def answer(self, node: CoreNode) -> Any:
        return [
            {"id": each.id, "to": str(each.to), "body": each.body, "tries": each.tries, "made_ms": each.created_ms}
            for each in node.pending_letters(None if self.to is None else member(self.to))
        ]


class DiscardLetters(DangerousRequest, frozen=True, tag="discard-letters"):
    """Discard the pending messages to one member; answered with their number."""

    to: Name

    async def danger(self, node: CoreNode) -> Danger | None:
        return node._danger_of_discard(member(self.to))

    async def answer(self, node: CoreNode) -> Any:
        return node.discard_letters(member(self.to))
