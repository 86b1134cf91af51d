"""Durable messages while nodes crash, handlers fail and disks refuse."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

from gossamer.mesh.base.errors import MeshError, StorageFailed
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import World
from tests import inside
from tests.mesh.messaging.test_durable import send


class Story:
    """Letters from a to b, either of which falls again and again; a handler that counts them in a space."""

    def __init__(self, world: World, fates: tuple[str, ...], fails: float = 0.0) -> None:
        self.world, self.fates, self.fails = world, fates, fails
        self.rng = world.seed.stream("handler")
        config = NodeConfig(messaging=MessagingConfig(tries_max=1000, retry_max_s=0.5))
        self.a, self.b = world.spawn(2, config=config)
        world.run_until(everybody_sees_everybody, within=10.0)
        self.there = self.b.node.id
        self.promised = self.started = 0
        self.got: list[int] = []

    def listen(self) -> None:
        node = self.b.node

        @node.on_message
        async def count(message: Any) -> None:
            if self.rng.random() < self.fails:
                raise RuntimeError("not now")
            self.got.append(message.body)
            node.counter("n").increment()

    async def write(self) -> None:
        while self.started < 150:
            self.started += 1
            try:
                await self.a.node.send(self.there, self.started, durable=True)
            except StorageFailed:  # then it was not promised
                await asyncio.sleep(0.1)
            else:
                self.promised += 1
            await asyncio.sleep(0.005)

    def tell(self) -> None:
        rng = self.world.seed.stream("story")
        self.listen()
        for _ in range(6):
            self.world.start_in(self.a, self.write())
            self.world.run_for(rng.random() * 0.3)
            fallen = (self.a, self.b)[rng.randrange(2)]
            fallen.crash(self.fates[rng.randrange(len(self.fates))])
            self.world.run_for(rng.random() * 5.0)
            fallen.restart()
            if fallen is self.b:
                self.listen()
            self.world.run_for(rng.random() * 5.0)
        self.world.run(self.write())
        self.world.run_until(lambda world: not inside.boxes(inside.outbox(self.a.node)), within=120.0)
        self.world.run_for(1.0)
        assert self.a.node.dead_letters() == []

    @property
    def counted(self) -> int:
        return self.b.node.counter("n").value


@pytest.mark.parametrize("seed", range(30))
def test_whoever_falls_and_when_none_is_lost_none_counted_twice(seed: int) -> None:
    """The handler's write and the mark that it ran are one commit, so the count is exact."""
    with World(seed=seed) as world:
        story = Story(world, ("lost", "kept", "torn"))
        story.tell()
        assert story.promised <= story.counted <= story.started == 150
        assert len(set(story.got)) == story.counted
        firsts = list(dict.fromkeys(story.got))
        assert firsts == sorted(firsts)


@pytest.mark.parametrize("seed", range(15))
def test_nor_when_handlers_fail_and_disks_refuse(seed: int) -> None:
    with World(seed=seed) as world:
        story = Story(world, ("lost", "kept"), fails=0.05)
        rng = world.seed.stream("disks")
        story.listen()
        world.start_in(story.a, story.write())
        for each in (story.a, story.b):
            with each.failing_disk() as fault:
                world.run_until(lambda world, fault=fault: fault.fired > 0 or story.started == 150, within=30.0)
                world.run_for(rng.random() * 0.1)
            world.run_for(rng.random() * 0.1)
        story.tell()
        assert story.promised <= story.counted <= story.started == 150
        assert len(set(story.got)) == story.counted
        firsts = list(dict.fromkeys(story.got))
        assert firsts == sorted(firsts)


@pytest.mark.parametrize("kind", ["durable", "idempotent"])
@pytest.mark.parametrize("seed", range(6))
def test_a_power_cut_never_separates_the_writes_of_a_handler_from_its_mark(seed: int, kind: str) -> None:
    """A first commit only adds records, and the simulated disk may tear such a one."""

    async def count(body: Any) -> None:
        receiver.node.counter("n").increment()
        runs.append(body)

    def listen(host: Any) -> None:
        host.node.on_message(count)
        host.node.on("count")(count)

    async def request() -> None:
        while True:
            with contextlib.suppress(MeshError):
                return await sender.node.request("n2", "count", 1, key="only")
            await asyncio.sleep(0.1)

    runs: list[Any] = []
    with World(seed=seed) as world:
        sender, receiver = world.spawn(2)
        world.run_until(everybody_sees_everybody, within=10.0)
        world.run_for(1.0)
        listen(receiver)
        world.on_start.append(listen)
        world.start_in(sender, sender.node.send("n2", 1, durable=True) if kind == "durable" else request())
        while not (runs and receiver.process.offloaded):
            world.run_for(0.0001)
        receiver.crash("torn")
        receiver.restart()
        world.run_for(30.0)
        assert receiver.node.counter("n").value == 1


@pytest.mark.parametrize("is_far", [False, True])
@pytest.mark.parametrize("seed", range(6))
def test_whatever_happens_while_a_handler_is_at_work_each_counts_once_and_in_order(seed: int, is_far: bool) -> None:
    """Handlers take their time here, so that disks refuse what came before, links end and attempts begin anew while one
    is at work. The law was tried with handlers that returned at once only: letters were lost, doubled, or stuck."""
    with World(seed=seed) as world:
        a, b, c = world.spawn(3, config=NodeConfig(messaging=MessagingConfig(tries_max=1000, retry_max_s=2.0)))
        world.run_until(everybody_sees_everybody, within=10.0)
        story, rng = world.seed.stream("story"), world.seed.stream("handler")
        got: list[int] = []

        @b.node.on_message
        async def count(message: Any) -> None:
            await asyncio.sleep(rng.random() * 2 * (message.body % 3))
            if rng.random() < 0.2:
                raise RuntimeError("not now")
            b.node.counter("n").increment()
            got.append(message.body)

        with world.partition([a], [b]) if is_far else contextlib.nullcontext():
            world.run_for(10.0)
            with b.failing_disk(0.2):
                world.run(send(a, b.node.id, range(20)))
                for _ in range(4):
                    world.run_for(story.random() * 5.0)
                    with world.partition([a], [b, c]):
                        world.run_for(3.0 + story.random() * 5.0)
            world.run_until(lambda: not inside.boxes(inside.outbox(a.node)), within=300.0)
        assert list(dict.fromkeys(got)) == list(range(20)) and b.node.counter("n").value == 20
