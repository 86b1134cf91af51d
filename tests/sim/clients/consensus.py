"""Simulated clients of linearizable keys and of a lock. They run on the nodes, so they crash and freeze with them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Any

from gossamer.mesh.extensions.consensus.base.errors import LeaseLost, LockTimeout, NoQuorum, VersionMismatch
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.linearizability import Answer, Operation, linearizable

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

TTL_S = 1.5
TIMEOUT_S = 2.0


class FencedResource:
    """A resource behind a lock. It rejects a fencing token that is older than one that it has seen."""

    def __init__(self) -> None:
        self.token = 0  # the highest that it has seen
        self.value = 0
        self.increments = 0  # exceeds ``value`` if an update was lost
        self._lease: Any = None  # the last that was granted

    def enter(self, lease: Any) -> None:
        """``lease`` was just granted. Raises ``Violated`` if an earlier one still counts, or has a newer token."""
        if lease.lost.is_set():
            return  # its holder was frozen
        if self._lease is not None and (self._lease.remaining or lease.token <= self._lease.token):
            raise Violated(f"lock safety: {lease} was granted after {self._lease}")
        self._lease = lease

    def accepts(self, token: int) -> bool:
        self.token = max(self.token, token)
        return token == self.token


class ConsensusUsers:
    """Each node reads, writes and compares one key, and increments a fenced resource under a lock."""

    def __init__(self, world: World) -> None:
        self.history: list[Operation | None] = []
        self.resource = FencedResource()
        self._world = world
        self._values = count(1)
        world.on_start.append(self._begin)
        for member in world.nodes:
            self._begin(member)

    def _begin(self, member: SimNode[Any]) -> None:
        self._world.start_in(member, self._use_key(member))
        self._world.start_in(member, self._use_lock(member))

    async def _use_key(self, member: SimNode[Any]) -> None:
        rng = self._world.seed.stream(f"keys/{member.name}/{member.machine.epoch}")
        loop = self._world.loop
        keys = member.node.kv("history", timeout=TIMEOUT_S)
        seen_value: int | None = None
        seen_version = 0
        while True:
            await asyncio.sleep(rng.random())
            # No value is written twice, so to compare versions is to compare values.
            value = next(self._values)
            what = rng.choice((("read",), ("read",), ("write", value), ("cas", seen_value, value)))
            kind = what[0]
            number = len(self.history)
            operation = Operation(loop.now, what)
            self.history.append(operation)  # without an end, in case the node crashes
            try:
                if kind == "read":
                    entry = await keys.entry("key")
                    seen_value = None if entry is None else entry.value
                    seen_version = 0 if entry is None else entry.version
                    result = seen_value
                else:
                    seen_version = await keys.put("key", value, if_version=seen_version if kind == "cas" else None)
                    seen_value = value
                    result = True
            except VersionMismatch:
                result = False
            except NoQuorum as error:
                self._world.sometimes(error.may_take_effect, "the outcome of a write was unknown")
                if not error.may_take_effect:
                    self.history[number] = None  # if it takes effect anyway, the history will not be linearizable
                continue
            self.history[number] = replace(operation, result=result, end=loop.now)

    async def _use_lock(self, member: SimNode[Any]) -> None:
        rng = self._world.seed.stream(f"lock/{member.name}/{member.machine.epoch}")
        resource = self.resource
        while True:
            await asyncio.sleep(3 * rng.random())
            with suppress(NoQuorum, LockTimeout, LeaseLost):
                async with member.node.lock("resource", ttl=TTL_S, timeout=TIMEOUT_S) as lease:
                    resource.enter(lease)
                    if resource.accepts(lease.token):
                        value = resource.value
                        await asyncio.sleep(rng.random() / 2)
                        if resource.accepts(lease.token):
                            resource.value = value + 1
                            resource.increments += 1
                        self._world.sometimes(resource.token > lease.token, "the resource refused an old token")

    def check(self) -> None:
        answer = linearizable([operation for operation in self.history if operation is not None])
        if answer is not Answer.YES:
            raise Violated(f"the history of the key is {answer.value}")
        if self.resource.value != self.resource.increments:
            raise Violated(f"{self.resource.increments} increments under the lock gave {self.resource.value}")
        self._world.sometimes(self.resource.increments, "the lock was held")
