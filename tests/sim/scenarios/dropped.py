"""Tests dropping a space repeatedly, while all nodes write to it and some are offline."""

from __future__ import annotations

import asyncio

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base import records
from gossamer.mesh.state.spaces import Spaces
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import Converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests import inside

SPACE = "jobs"
ROUNDS = 5
COMPACTING = NodeConfig(state=StateConfig(gc_interval_s=5.0, fold_frames=8, fold_bytes=2048, durable_every_s=0.5))


class FlushedWrites:
    """Records each flushed write by its generation: the number of drops that its node knew of."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.by_generation: dict[int, set[str]] = {}

    async def write(self, node: SimNode, epoch: int) -> None:
        """Write until the node stops. The space is opened for each write, since it may have been dropped."""
        rng = self.world.seed.stream(f"client/{node.name}/{epoch}")
        for number in range(10_000):
            space = node.node.space(SPACE)
            generation = known_drops(node)
            name = f"{node.name}-{epoch}-{number}"
            try:
                space.set("s").add(name)
                await space.flush()
                self.by_generation.setdefault(generation, set()).add(name)
            except MeshError:  # the space was dropped before the flush ended
                pass
            await asyncio.sleep(rng.random() * 0.5)

    def check(self) -> None:
        """Check that all members hold the writes of the last generation, and nothing older."""
        drops = {known_drops(node) for node in self.world.nodes}
        if len(drops) != 1:
            raise Violated(f"members disagree on how often the space was dropped: {sorted(drops)}")
        (last,) = drops
        for node in self.world.nodes:
            held = set(node.node.space(SPACE).set("s"))
            if lacking := self.by_generation.get(last, set()) - held:
                raise Violated(f"{node.name} lacks {sorted(lacking)[:3]}, written after drop {last}")
            for before in range(last):
                if old := self.by_generation.get(before, set()) & held:
                    raise Violated(f"{node.name} still has {sorted(old)[:3]}, written before drop {before + 1}")
            stored = records.streams(inside.services(spaces_of(node)).storage)
            streams = [stream for stream in stored if read_stream(stream)[0] == SPACE]
            if rest := [stream for stream in streams if read_stream(stream)[1] != last]:
                raise Violated(f"{node.name} has {rest} on its disk")


def spaces_of(node: SimNode) -> Spaces:
    runtime = inside.runtime(node.node)
    assert runtime is not None
    return runtime.spaces


def known_drops(node: SimNode) -> int:
    """How often the space was dropped, as far as ``node`` knows."""
    return inside.decisions(spaces_of(node)).generations[SPACE]


@scenario(nodes=4, seeds=range(200), config=COMPACTING)
def dropped(world: World) -> None:
    """A space is dropped on both sides of partitions, and while members are offline. All nodes end with exactly the
    writes of its last generation."""
    world.run_until(everybody_sees_everybody, within=10.0)
    writes = FlushedWrites(world)
    rng = world.seed.stream("story")
    tasks = {node.name: world.start_in(node, writes.write(node, 0)) for node in world.nodes}
    for epoch in range(1, ROUNDS + 1):
        world.run_for(rng.random() * 5.0)
        one, other, *rest = rng.sample(list(world.nodes), 4)
        if rng.random() < 0.5:
            with world.partition([one], [other, *rest]):
                for node in (one, other)[: rng.randrange(1, 3)]:
                    world.run(node.node.drop_space(SPACE))
                world.run_for(2.0 + rng.random() * 10.0)
        else:
            one.crash("kept" if rng.random() < 0.5 else "drawn")
            world.run(other.node.drop_space(SPACE))
            world.run_for(rng.random() * 10.0)
            one.restart()
            tasks[one.name] = world.start_in(one, writes.write(one, epoch))
    world.run_for(2.0)
    for task in tasks.values():
        task.cancel()
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_until(Converged("gossamer.decisions"), within=60.0)
    world.run_until(Converged(SPACE), within=60.0)
    world.run_for(2.0)  # until that is on disk
    writes.check()
    world.found(f"{len(writes.by_generation)} generations")
