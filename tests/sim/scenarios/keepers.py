"""Tests that blobs move to their keepers while members crash, join and are partitioned."""

from __future__ import annotations

from gossamer.mesh.base.placement import rank
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

COPIES = 3
ROUNDS = 3
SETTLED_WITHIN_S = 90.0  # a copy that a sweep has missed moves with the next one


@scenario(nodes=5, seeds=range(20))
def keepers(world: World) -> None:
    """What either side of a partition has stored can be read in the end, and is on its keepers and only there."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    stored: dict[str, bytes] = {}
    for number in range(ROUNDS):
        nodes = rng.sample(world.nodes, len(world.nodes))
        with world.partition(nodes[:2], nodes[2:]):
            world.run_for(rng.random() * 8.0)
            for node in (nodes[0], nodes[-1]):
                data = rng.randbytes(2000)
                ref = world.run_in(node, node.node.blobs.put(data, COPIES))
                stored[ref.hash] = data
        world.run_until(everybody_sees_everybody, within=40.0)
        if number == 1:
            world.spawn(1)
        victim = rng.choice(nodes)
        victim.crash()
        world.run_for(rng.random() * 8.0)
        victim.restart()
        world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(lambda: all(is_settled(world, id) for id in stored), within=SETTLED_WITHIN_S)
    reader = world.nodes[-1]
    for id, data in stored.items():
        if world.run_in(reader, reader.node.blobs.get(id)) != data:
            raise Violated(f"{id} differs from the data that was put")
    world.found(f"{len(stored)} blobs on their keepers")


def is_settled(world: World, id: str) -> bool:
    """Whether the blob is on its keepers, and nowhere else."""
    nodes = [host.node for host in world.nodes]
    holders = {node.id for node in nodes if id in BlobsExtension.of(node).shard.store.sizes}
    return holders == {*rank(id, [node.id for node in nodes])[:COPIES]}
