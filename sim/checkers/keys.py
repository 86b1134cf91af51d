"""Idempotency keys: whoever falls, a repeat gets the first answer, and a handler's writes to a space are there once."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from mesh.base.errors import MeshError

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

SPACE = "bookings"


class Repeated(AssertionError):
    """What was done under a key was done again, or answered in another way."""


class Bookings:
    """Questions, messages and letters under keys, each counted by its handler in a space of its node."""

    def __init__(self, world: World) -> None:
        self._world, self._rng = world, world.seed.stream("handlers")
        self.answers: dict[str, Any] = {}  # by key: what its asker was told
        self.repeats = 0  # questions asked again after their answer came, and answered
        self.promised: dict[str, list[str]] = {}  # by receiver: keys of letters
        self._wrong: list[str] = []  # what a handler saw; raised there it would be an answer

    def serve(self, node: SimNode) -> None:
        """Handle what comes to this life of ``node``."""
        life = node.node

        async def book(key: str) -> int:
            if key in self.answers:
                self._wrong.append(f"{node.name} books {key} again, though it was answered with {self.answers[key]}")
            if self._rng.random() < 0.5:
                await asyncio.sleep(self._rng.random() * 0.2)
            space = life.space(f"{SPACE}-{node.name}")
            with space.transaction():
                space.counter("count").increment()
                space.set("seen").add(key)
            return int(space.counter("count").value)

        @life.on("book")  # type: ignore[untyped-decorator, unused-ignore]
        async def asked(request: Any) -> int:
            return await book(request.key)

        @life.on_message  # type: ignore[untyped-decorator, unused-ignore]
        async def told(message: Any) -> None:
            await book(message.key)

    async def ask(self, node: SimNode, to: Any, key: str) -> None:
        """A question, asked until it is answered; and once more, later: the answer is the same."""
        answer = await self._until_answered(node, to, key)
        if self.answers.setdefault(key, answer) != answer:
            raise Repeated(f"{key} was answered with {self.answers[key]}, and with {answer}")
        await asyncio.sleep(self._rng.random() * 10.0)
        if (again := await self._until_answered(node, to, key)) != answer:
            raise Repeated(f"{key} was answered with {answer}, and asked again with {again}")
        self.repeats += 1

    async def _until_answered(self, node: SimNode, to: Any, key: str) -> Any:
        while True:
            try:
                return await node.node.request(to, "book", timeout=1.0, key=key)
            except MeshError:
                await asyncio.sleep(self._rng.random())

    async def tell(self, node: SimNode, to: SimNode, there: Any, key: str) -> None:
        """The same letter twice, as a program does that does not know whether it had sent it."""
        for _ in range(2):
            await node.node.send(there, None, durable=True, key=key)
            self.promised.setdefault(to.name, []).append(key)
            await asyncio.sleep(self._rng.random())

    def booked(self, node: SimNode) -> int:
        """How often a handler of ``node`` booked, as far as it knows."""
        return int(node.node.space(f"{SPACE}-{node.name}").counter("count").value)

    def delivered(self, world: World) -> bool:
        """Every letter's key is booked. For ``world.run_until``."""
        return all(set(self.promised.get(each.name, ())) <= self._seen(each) for each in world.nodes)

    def _seen(self, node: SimNode) -> set[str]:
        return set(node.node.space(f"{SPACE}-{node.name}").value.get("seen", ()))

    def check(self) -> None:
        """Everything answered or promised is booked, and nothing twice."""
        if self._wrong:
            raise Repeated(self._wrong[0])
        booked: set[str] = set()
        for each in self._world.nodes:
            seen = self._seen(each)
            booked |= seen
            if (count := self.booked(each)) != len(seen):
                raise Repeated(f"{each.name} booked {count} times under {len(seen)} keys")
        if lost := (set(self.answers) | {key for keys in self.promised.values() for key in keys}) - booked:
            raise Repeated(f"answered or promised, and not there: {sorted(lost)[:5]}")
