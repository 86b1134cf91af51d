"""Checks that the outcome which a caller sees matches what happened at the receiver.

- A request runs its handler at most once. It ran if it was answered, and did not if the error is in ``NOTHING_RAN``.
- With an idempotency key, the handler runs once in each process, however often the request is repeated.
- The reader of a stream, in either direction, gets a prefix of its items in order, and all unless it gets an error.
- A relay forwards each message once, and cannot read it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from gossamer.mesh.base.errors import Busy, Expired, MeshError, NoHandler, NotReached, UnknownMember
from tests import inside

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

NOTHING_RAN = (NotReached, NoHandler, Busy, Expired, UnknownMember)
MARK = "for nobody else to read"  # part of the payloads; a relay must never see it in plain text


class Miscalled(AssertionError):
    """The outcome that a caller saw does not match what happened at the receiver."""


class CallChecker:
    """Makes calls between the nodes of a world, gives each a unique name, and records both of its ends."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.seed.stream("calls")
        self.ran: Counter[str] = Counter()  # handler runs by call; with an idempotency key, by call and process
        self.answered: set[str] = set()
        self.refused: dict[str, str] = {}  # by call: the name of its error, which is one of NOTHING_RAN
        self._forwarded: Counter[tuple[str, bytes, int]] = Counter()  # by relay, sender and message number
        self._count = 0

    def serve(self, node: SimNode) -> None:
        """Register the handlers on ``node``, and observe its relay. Call it again after each restart."""
        program = node.node
        name = f"{node.name}/{node.machine.epoch}"

        @program.on("echo")  # type: ignore[untyped-decorator, unused-ignore]
        async def echo(request: Any) -> Any:
            call, _ = request.body
            self.ran[f"{call} {name}" if request.key else call] += 1
            await asyncio.sleep(self._rng.random() * 0.2)
            return [call, name]

        @program.on("items")  # type: ignore[untyped-decorator, unused-ignore]
        async def items(request: Any) -> AsyncIterator[Any]:
            call, count = request.body
            self.ran[call] += 1
            pause = self._rng.choice((0.0, 0.0, 0.1))
            for index in range(count):
                yield [index, MARK * 20]
                await asyncio.sleep(pause)

        @program.on("count")  # type: ignore[untyped-decorator, unused-ignore]
        async def count(request: Any) -> Any:
            read = 0
            async for call, index, _ in request.body:
                if read == 0:
                    self.ran[call] += 1
                if index != read:
                    raise Miscalled(f"{name} read item {index} of {call} after {read} others")
                read += 1
            return read

        @program.on_message  # type: ignore[untyped-decorator, unused-ignore]
        async def take(message: Any) -> None:
            self.ran[message.body[0]] += 1

        relay = node.inside.delivery.relay
        inside.put(relay, hand_on=partial(self._hand_on, node, inside.hand_on(relay)))

    def _hand_on(self, node: SimNode, hand_on: Any, message: Any, raw: bytes, source: Any) -> Any:
        key = f"{node.name}/{node.machine.epoch}", bytes(message.sender), message.number
        self._forwarded[key] += 1
        if self._forwarded[key] > 1:
            raise Miscalled(f"{node.name} relayed the same message twice")
        if MARK.encode() in raw:
            raise Miscalled(f"{node.name} could read a message that it relayed")
        return hand_on(message, raw, source)

    # -- calls -------------------------------------------------------------------------------------------------------

    def name(self, node: SimNode) -> str:
        self._count += 1
        return f"{node.name}-{self._count}"

    async def ask(self, node: SimNode, to: Any, timeout: float = 3.0) -> bool:
        """Send one request, and return whether it was answered."""
        call = self.name(node)
        try:
            answer = await node.node.request(to, "echo", [call, MARK], timeout=timeout)
        except MeshError as error:
            self._record_error(call, error)
            return False
        if answer[0] != call:
            raise Miscalled(f"{call} was answered with {answer[0]}")
        self.answered.add(call)
        return True

    async def insist(self, node: SimNode, to: Any) -> None:
        """Repeat a request with an idempotency key until it has two answers, which must be equal."""
        call = self.name(node)
        answers: list[Any] = []
        for _ in range(20):
            try:
                answers.append(await node.node.request(to, "echo", [call, MARK], timeout=1.0, key=call))
            except MeshError:
                await asyncio.sleep(1.0)
                continue
            if answers[-1][0] != call or answers[-1] != answers[0]:
                raise Miscalled(f"{call} was answered with {answers[-1]}, and before that with {answers[:-1]}")
            self.answered.add(" ".join(answers[-1]))
            if len(answers) == 2:
                return

    async def deliver(self, node: SimNode, to: Any) -> None:
        """Send a message, and wait for its acknowledgement."""
        call = self.name(node)
        priority: Literal["high", "normal", "low"] = self._rng.choice(("high", "normal", "low"))
        try:
            await node.node.send(to, [call, MARK], ack=True, ttl=3.0, priority=priority)
        except MeshError as error:
            self._record_error(call, error)
        else:
            self.answered.add(call)

    async def send(self, node: SimNode, to: Any) -> None:
        """Send a message without an acknowledgement."""
        call = self.name(node)
        try:
            await node.node.send(to, [call, MARK], ttl=3.0, priority=self._rng.choice(("high", "normal", "low")))
        except MeshError as error:
            self._record_error(call, error)

    async def read(self, node: SimNode, to: Any) -> bool:
        """Read a stream to its end, and return whether it was complete."""
        call = self.name(node)
        count = self._rng.randrange(40)
        got = 0
        try:
            async for index, _ in node.node.stream(to, "items", [call, count]):
                if index != got:
                    raise Miscalled(f"{call} got item {index} after {got} others")
                got += 1
        except MeshError as error:
            self._record_error(call, error)
            return False
        if got != count:
            raise Miscalled(f"{call} ended after {got} of {count} items")
        self.answered.add(call)
        return True

    async def give(self, node: SimNode, to: Any) -> None:
        """Send a request with a streamed body. A handler that answers must have read all of it."""
        call = self.name(node)
        count = self._rng.randrange(1, 40)

        async def items() -> AsyncIterator[Any]:
            for index in range(count):
                yield [call, index, MARK * 20]
                await asyncio.sleep(0)

        try:
            read = await node.node.request(to, "count", items(), timeout=15.0)
        except MeshError as error:
            self._record_error(call, error)
            return
        if read != count:
            raise Miscalled(f"{call} was answered after {read} of {count} items")
        self.answered.add(call)

    def _record_error(self, call: str, error: MeshError) -> None:
        if isinstance(error, NOTHING_RAN):
            self.refused[call] = type(error).__name__

    def check(self) -> None:
        """Check that no call ran twice, that each answered call ran, and that no refused call did."""
        for call, count in self.ran.items():
            if count > 1:
                raise Miscalled(f"{call} ran {count} times")
        for call in self.answered:
            if not self.ran[call]:
                raise Miscalled(f"{call} was answered, but its handler never ran")
        for call, error in self.refused.items():
            if self.ran[call]:
                raise Miscalled(f"{call} ran, but its caller received {error}")
