"""Tests a space with ``replicas``, which nodes open, write and close under crashes, stops and partitions."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

from gossamer.mesh.base.errors import Closed, NotConfirmed, NotHandedOver, SpaceNotReady
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.mesh.state.base import records
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.scenarios.no_link import FEW_LINKS

SPACE = "orders"
REPLICAS = 2
FAULTS = 5
CONFIG = NodeConfig(
    state=StateConfig(gc_interval_s=4.0, fold_frames=8, fold_bytes=2048, durable_every_s=0.5),
    stack=StackConfig(hyparview=FEW_LINKS),
)


def stores(node: SimNode, space: str = SPACE) -> bool:
    """Whether the node's disk has a frame or a snapshot of the space."""
    key = records.stream_key(space)
    disk = node.inside.storage
    return any(any(disk.scan(table, key, records.after_prefix(key))) for table in (records.FRAMES, records.BASE))


def holders(world: World, space: str = SPACE) -> list[SimNode]:
    """The running nodes that have the space in memory or on disk."""
    return [node for node in world.nodes if node.alive and (space in node.node.spaces() or stores(node, space))]


class SpaceClients:
    """The programs that use the space, and a record of their writes that survives crashes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._numbers = count()
        self.attempted: set[int] = set()
        self.flushed: set[int] = set()
        self.removed: set[int] = set()
        self.is_over = False

    async def use(self, node: SimNode) -> None:
        rng = self._world.seed.stream(f"client/{node.name}/{next(self._numbers)}")
        with suppress(Closed):  # the node stops
            while not self.is_over:
                space = node.node.space(SPACE, replicas=REPLICAS)
                with suppress(SpaceNotReady):
                    await space.ready(timeout=rng.choice((0.001, 2.0)))
                for _ in range(rng.randrange(1, 6)):
                    number = next(self._numbers)
                    is_removed = rng.random() < 0.3
                    self.attempted.add(number)
                    space.set("s", remove_wins=True).add(number)
                    if is_removed:
                        space.set("s", remove_wins=True).discard(number)
                    await space.flush()
                    if is_removed:
                        self.removed.add(number)
                    else:
                        self.flushed.add(number)
                    await asyncio.sleep(rng.random())
                with suppress(NotConfirmed):
                    await space.confirm(timeout=0.5)
                with suppress(NotHandedOver):
                    await space.close(timeout=rng.choice((0.001, 2.0)))
                await asyncio.sleep(rng.choice((0.0, 0.003, 2.0)))

    async def visit(self, node: SimNode, ending: str) -> None:
        """Write at once after the start. ``ending`` names the call that must bring the write to the keepers."""
        space = node.node.space(SPACE, replicas=REPLICAS)
        number = next(self._numbers)
        self.attempted.add(number)
        space.set("s", remove_wins=True).add(number)
        if ending == "confirm":
            await space.confirm("all", timeout=30.0)
        else:
            await space.flush()
        if ending == "close":
            await space.close()
        self.flushed.add(number)

    async def check(self, node: SimNode) -> None:
        space = node.node.space(SPACE)
        await space.ready()
        held = set(space.set("s", remove_wins=True))
        if lost := self.flushed - held:
            raise Violated(f"{node.name} lacks {sorted(lost)[:5]}, which were flushed")
        if unexpected := held - (self.attempted - self.removed):
            raise Violated(f"{node.name} has {len(unexpected)} elements that were removed or never added")
        await space.close()


@scenario(nodes=6, seeds=range(200), config=CONFIG)
def partial_spaces(world: World) -> None:
    """Opened and closed under crashes, stops and partitions, a space loses no flushed write and ends on its keepers
    alone. That includes the writes of short-lived nodes. It then survives the loss of each keeper in turn."""
    world.run_until(everybody_sees_everybody, within=20.0)
    clients = SpaceClients(world)
    rng = world.seed.stream("story")
    users = {node: world.start_in(node, clients.use(node)) for node in rng.sample(world.nodes, 3)}
    for _ in range(FAULTS):
        world.run_for(0.05 + rng.random() * 2.0)
        victim = rng.choice(holders(world))
        seconds = 0.5 + rng.random() * 7.0
        others = rng.sample([node for node in world.nodes if node is not victim], 5)
        kind = rng.choice(("crash", "stop", "cut", "no link"))
        if kind in ("crash", "stop"):
            if kind == "crash":
                victim.crash()
            else:
                victim.stop()
            world.run_for(seconds)
            victim.restart()
            if victim in users:
                users[victim] = world.start_in(victim, clients.use(victim))
        else:
            beside = rng.randrange(3)
            sides = ([victim, *others[:beside]], others[beside:]) if kind == "cut" else ([victim], others[1:])
            with world.partition(*sides):
                world.run_for(2.0 + seconds)
    clients.is_over = True
    world.run_until(lambda _: all(task.done() for task in users.values()), within=20.0)
    world.run_until(everybody_sees_everybody, within=60.0)
    for ending in rng.sample(("confirm", "close", "stop"), 2):
        (visitor,) = world.spawn(1, data=None, bootstrap=rng.choice(world.nodes[:6]).node.addresses)
        world.run_in(visitor, clients.visit(visitor, ending))
        if ending == "stop":
            visitor.stop()
        else:
            visitor.kill()
    world.run_until(lambda _: len(holders(world)) == REPLICAS, within=60.0)
    for keeper in holders(world):
        keeper.crash()
        world.run_until(lambda _: sum(map(stores, holders(world))) >= REPLICAS, within=30.0)
        world.run_for(3.0)
    reader = next(node for node in world.nodes if node.alive and node not in holders(world))
    world.run(clients.check(reader))
    world.found(f"{len(clients.flushed)} writes kept")
