"""Checks the delivery guarantees of topics and of durable messages.

A subscriber receives only published messages, each at most once, and in the order of each publisher. If no publisher
crashes, the messages that it received and those that it counts as dropped add up to all that were published.

If ``send`` has returned, a durable message is eventually handled, and in order, unless it expires. Its handler's writes
take effect exactly once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

SPACE = "letters"


class Undelivered(AssertionError):
    """A delivery guarantee was violated."""


class TopicReader:
    """Subscribes one node to all topics, and checks each message."""

    def __init__(self, world: World, node: SimNode) -> None:
        self.node = node
        self.bodies: Counter[Any] = Counter()
        self.origins: Counter[str] = Counter()
        self._last: dict[str, int] = {}  # by origin: the number of its latest message
        self._messages = node.node.subscribe("**")
        world.start_in(node, self._read())

    @property
    def dropped(self) -> int:
        """The number of messages that the subscription reports as missed."""
        return int(self._messages.dropped)

    async def _read(self) -> None:
        async with self._messages as messages:
            async for message in messages:
                origin, _, number = message.id.partition("/")
                if int(number) <= self._last.get(origin, 0):
                    raise Undelivered(f"{self.node.name} got {message.id} after number {self._last[origin]}")
                self._last[origin] = int(number)
                self.bodies[message.body] += 1
                self.origins[origin] += 1

    def check(self, published: set[Any]) -> None:
        """Check the totals when no message is in flight. ``published`` has all bodies since this reader began."""
        invented = set(self.bodies) - published
        if invented or any(count > 1 for count in self.bodies.values()):
            raise Undelivered(
                f"{self.node.name} got unpublished or duplicate messages: {sorted(map(str, invented))[:5]}"
            )
        if len(self.bodies) + self.dropped != len(published):
            raise Undelivered(
                f"{self.node.name} received {len(self.bodies)} messages and counted {self.dropped} as dropped, but "
                f"{len(published)} were published"
            )


class DurableMessages:
    """Sends durable messages between the nodes of a world. The handler counts each in a space of its node.

    A message's name is ``PREFIX-NUMBER``, where the prefix identifies one process of one sender. Messages with one
    prefix must be handled in order. One with a time to live may instead become a dead letter of its sender.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.seed.stream("handlers")
        self.started: dict[str, list[str]] = {}  # by receiver: the messages for which ``send`` was called
        self.promised: dict[str, list[str]] = {}  # those for which it returned
        self.expiring: dict[str, set[str]] = {}  # those that have a time to live
        self.again: set[str] = set()  # dead letters that were sent again, and so may be late
        self._out_of_order: list[str] = []  # raised later, since the node would catch a handler's error
        self._order: dict[str, list[str]] = {}  # by receiver and prefix: the promised messages that never expire

    def listen(self, node: SimNode) -> None:
        """Register the handler on ``node``. Call it again after each restart."""
        program = node.node

        @program.on_message  # type: ignore[untyped-decorator, unused-ignore]
        async def on_message(message: Any) -> None:
            if self._rng.random() < 0.3:
                await asyncio.sleep(self._rng.random() * 0.1)
            space = program.space(f"{SPACE}-{node.name}")
            self._check_order(node.name, message.body, space)
            with space.transaction():
                space.counter("count").increment()
                space.set("seen").add(message.body)

    def _check_order(self, receiver: str, name: str, space: Any) -> None:
        seen = space.set("seen")
        prefix, _, digits = name.rpartition("-")
        number = int(digits)
        for other in self._order.get(f"{receiver} {prefix}", ())[-64:]:
            other_number = int(other.rpartition("-")[2])
            if other_number < number and other not in seen:
                self._out_of_order.append(f"out of order: {receiver} handles {name} before {other}")
            if other_number > number and other in seen and name not in self.again:
                self._out_of_order.append(f"out of order: {receiver} handles {name} after {other}")

    async def send(self, sender: SimNode, receiver: SimNode, to: Any, name: str, ttl: float | None = None) -> None:
        """Send one durable message. Its delivery is promised once this returns."""
        self.started.setdefault(receiver.name, []).append(name)
        if ttl is not None:
            self.expiring.setdefault(receiver.name, set()).add(name)
        await sender.node.send(to, name, durable=True, ttl=ttl)
        self.promised.setdefault(receiver.name, []).append(name)
        if ttl is None:
            self._order.setdefault(f"{receiver.name} {name.rpartition('-')[0]}", []).append(name)

    def delivered(self, world: World) -> bool:
        """Whether every promised message is handled or has become a dead letter. For ``world.run_until``."""
        self._demand_order()
        return not any(self._lacking(node) for node in world.nodes)

    def _demand_order(self) -> None:
        if self._out_of_order:
            raise Undelivered(self._out_of_order[0])

    def explain(self, world: World) -> str:
        """Describe how many messages each node has yet to handle."""
        return f"durable messages not handled: { {node.name: len(self._lacking(node)) for node in world.nodes} }"

    def handled(self, node: SimNode) -> int:
        """Return the number of handled messages in the space of ``node``."""
        return int(node.node.space(f"{SPACE}-{node.name}").counter("count").value)

    def _lacking(self, node: SimNode) -> set[str]:
        return set(self.promised.get(node.name, ())) - self._seen(node) - self._dead(node)

    def _dead(self, receiver: SimNode) -> set[str]:
        """Return the expiring messages to ``receiver`` that their senders list as dead letters."""
        dead = {letter.body for node in self._world.nodes for letter in node.node.dead_letters()}
        return dead & self.expiring.get(receiver.name, set())

    def _seen(self, node: SimNode) -> set[str]:
        return set(node.node.space(f"{SPACE}-{node.name}").value.get("seen", ()))

    def check(self) -> None:
        """Check that no message was lost, duplicated, invented or handled out of order."""
        self._demand_order()
        for node in self._world.nodes:
            seen = self._seen(node)
            count = self.handled(node)
            if count != len(seen):
                raise Undelivered(f"{node.name} handled {count} durable messages, {len(seen)} of them distinct")
            if invented := seen - set(self.started.get(node.name, ())):
                raise Undelivered(f"{node.name} handled messages that were never sent: {sorted(invented)[:5]}")
            if lost := self._lacking(node):
                raise Undelivered(f"{node.name} never handled {sorted(lost)[:5]}")
