"""Checks idempotency keys under crashes: a repeat gets the first answer, and a handler's writes take effect once."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.errors import MeshError

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

SPACE = "bookings"


class Repeated(AssertionError):
    """A call with an idempotency key ran twice, got two different answers, or was lost."""


class Bookings:
    """Sends requests and durable messages with keys. The handler records ("books") each key in a space of its node."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.seed.stream("handlers")
        self.answers: dict[str, Any] = {}  # by key: the first answer that the caller received
        self.repeats = 0  # requests that were answered a second time
        self.promised: dict[str, list[str]] = {}  # by receiver: the keys of durable messages whose ``send`` returned
        self._violations: list[str] = []  # raised in ``check``, since a handler's error would only become its reply

    def serve(self, node: SimNode) -> None:
        """Register the handlers on ``node``. Call it again after each restart."""
        program = node.node

        async def book(key: str) -> int:
            if key in self.answers:
                self._violations.append(
                    f"{node.name} handled the key {key} again, although it was answered with {self.answers[key]}"
                )
            if self._rng.random() < 0.5:
                await asyncio.sleep(self._rng.random() * 0.2)
            space = program.space(f"{SPACE}-{node.name}")
            with space.transaction():
                space.counter("count").increment()
                space.set("seen").add(key)
            return int(space.counter("count").value)

        @program.on("book")  # type: ignore[untyped-decorator, unused-ignore]
        async def on_request(request: Any) -> int:
            return await book(request.key)

        @program.on_message  # type: ignore[untyped-decorator, unused-ignore]
        async def on_message(message: Any) -> None:
            await book(message.key)

    async def ask(self, node: SimNode, to: Any, key: str) -> None:
        """Repeat a request until it is answered. Later do so again, and check that the answer is the same."""
        answer = await self._until_answered(node, to, key)
        if self.answers.setdefault(key, answer) != answer:
            raise Repeated(f"the idempotency key {key} got two different responses: {self.answers[key]} and {answer}")
        await asyncio.sleep(self._rng.random() * 10.0)
        again = await self._until_answered(node, to, key)
        if again != answer:
            raise Repeated(f"{key} was answered with {answer}, but its retry with {again}")
        self.repeats += 1

    async def _until_answered(self, node: SimNode, to: Any, key: str) -> Any:
        while True:
            try:
                return await node.node.request(to, "book", timeout=1.0, key=key)
            except MeshError:
                await asyncio.sleep(self._rng.random())

    async def send_twice(self, node: SimNode, to: SimNode, node_id: Any, key: str) -> None:
        """Send a durable message twice, as a program does that is unsure whether it has sent it."""
        for _ in range(2):
            await node.node.send(node_id, None, durable=True, key=key)
            self.promised.setdefault(to.name, []).append(key)
            await asyncio.sleep(self._rng.random())

    def booked(self, node: SimNode) -> int:
        """Return the number of bookings in the space of ``node``."""
        return int(node.node.space(f"{SPACE}-{node.name}").counter("count").value)

    def delivered(self, world: World) -> bool:
        """Whether the key of every durable message is booked. For ``world.run_until``."""
        return all(set(self.promised.get(node.name, ())) <= self._seen(node) for node in world.nodes)

    def _seen(self, node: SimNode) -> set[str]:
        return set(node.node.space(f"{SPACE}-{node.name}").value.get("seen", ()))

    def check(self) -> None:
        """Check that every answered or promised key is booked exactly once."""
        if self._violations:
            raise Repeated(self._violations[0])
        booked: set[str] = set()
        for node in self._world.nodes:
            seen = self._seen(node)
            booked |= seen
            count = self.booked(node)
            if count != len(seen):
                raise Repeated(f"{node.name} ran the handler {count} times for {len(seen)} idempotency keys")
        promised = {key for keys in self.promised.values() for key in keys}
        lost = (set(self.answers) | promised) - booked
        if lost:
            raise Repeated(f"acknowledged, but missing: {sorted(lost)[:5]}")
